//! TLS on one port, with files that are reloaded when they change.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, RwLock, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::os::sync::{MutexExt, RwLockExt};

use super::certificate::Certificate;
use super::files::{self, Contents, Fault, Faults, Material};
use super::outgoing;
use super::peer_connection::PresentedCertificate;
use super::self_signed::SelfSigned;
use super::server::Server;
use super::settings::{Options, PeerIdentity, Role, Settings};
use super::verify::verifier::Servers;

/// TLS on one port. Clones share everything.
#[derive(Clone)]
pub struct Port(Arc<Inner>);

struct Inner {
    settings: Settings,
    options: Options,
    self_signed: Option<SelfSigned>,
    role: Role,
    current: RwLock<Arc<Loaded>>,
    confirmed_at: Mutex<Instant>,
}

/// The content of the files as they were last loaded.
struct Loaded {
    server: Server,
    dialling: Arc<ClientConfig>,
    material: Material,
}

impl Loaded {
    fn load(
        settings: &Settings,
        options: &Options,
        role: Role,
        contents: &Contents,
        now_s: i64,
    ) -> Result<Self, Faults> {
        let material = files::parse(settings, options, contents, now_s)?;
        let servers = if options.is_self_signed {
            Servers::Any
        } else {
            // Without a CA file nothing is trusted, so no member can be dialled.
            Servers::Members(material.trust.clone().unwrap_or_default(), settings.clone().into())
        };
        let provider = Arc::clone(&material.provider);
        let pair = Some(Arc::clone(&material.client_pair));
        let dialling = Arc::new(outgoing::config(provider, settings.min_version, servers, pair));
        let server = Server::new(settings, options.caller_names, role, &material);
        Ok(Self { server, dialling, material })
    }

    fn is_valid(&self, now_s: i64) -> bool {
        let (from_s, until_s) = self.material.validity;
        (from_s..=until_s).contains(&now_s)
    }
}

impl Inner {
    fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read_locked())
    }

    /// Loads new files and checks whether they should replace the current ones. A certificate that
    /// is not valid yet must wait while the current one is valid, since clients would refuse it.
    fn load_new(&self, contents: &Contents, now_s: i64) -> Result<Loaded, Faults> {
        let loaded = Loaded::load(&self.settings, &self.options, self.role, contents, now_s)?;
        if !loaded.is_valid(now_s) && self.current().is_valid(now_s) {
            return Err(files::not_valid_yet(&self.settings));
        }
        Ok(loaded)
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Port").field(&self.0.settings).finish()
    }
}

impl Port {
    /// Loads the files in `settings`. [`Watcher::look`] has to be called regularly to reload them.
    /// A certificate that is [not valid yet](Self::not_valid_yet) is used all the same.
    pub fn open(settings: &Settings, role: Role) -> Result<(Self, Watcher), Faults> {
        Self::open_with(settings, &Options::default(), role, &[])
    }

    /// Like [`open`](Self::open), with `options`. If they ask for a self-signed certificate, it is
    /// generated for `hosts`.
    pub(crate) fn open_with(
        settings: &Settings,
        options: &Options,
        role: Role,
        hosts: &[String],
    ) -> Result<(Self, Watcher), Faults> {
        let generated = options.is_self_signed.then(|| SelfSigned::generate(hosts, files::now_s()));
        let self_signed = generated.transpose().map_err(|error| {
            Faults::of(format!("{}SELF_SIGNED", settings.variables), &settings.cert_file, error)
        })?;
        let contents = files::read(settings, options, self_signed.as_ref())?;
        let loaded = Loaded::load(settings, options, role, &contents, files::now_s())?;
        let current = RwLock::new(Arc::new(loaded));
        let (settings, options) = (settings.clone(), options.clone());
        let confirmed_at = Mutex::new(Instant::now());
        let inner = Arc::new(Inner { settings, options, self_signed, role, current, confirmed_at });
        let port = Arc::downgrade(&inner);
        Ok((Self(inner), Watcher { port, served: contents, found: None, reported: None }))
    }

    /// The first expiry of a certificate that this port needs, its CAs' included, in seconds since
    /// 1970.
    pub(crate) fn expires_s(&self) -> Option<i64> {
        Some(self.0.current().material.expiry()?.at_s)
    }

    /// The subject of the certificate that ends at [`Self::expires_s`], if that is a CA's.
    pub(crate) fn expiring_ca(&self) -> Option<String> {
        self.0.current().material.expiry()?.ca
    }

    /// When the first revocation list expires, in seconds since 1970.
    pub(crate) fn revocations_expire_s(&self) -> Option<i64> {
        self.0.current().material.trust.as_ref()?.revocations_expire_s()
    }

    /// When the files on disk were last seen to be those in use.
    pub(crate) fn confirmed_at(&self) -> Instant {
        *self.0.confirmed_at.locked()
    }

    /// Returns a fault if the current certificate is not valid yet. Clients and peers refuse the
    /// certificate until it is valid by their own clocks.
    pub(crate) fn not_valid_yet(&self) -> Option<Faults> {
        let (from_s, _) = self.0.current().material.validity;
        (files::now_s() < from_s).then(|| files::not_valid_yet(&self.0.settings))
    }

    /// Whether the current certificate is valid for this host name or IP address.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        Certificate::new(&self.0.current().material.pair.cert[0]).is_valid_for(host)
    }

    /// Returns this port's certificate for outgoing connections, as a peer with the same settings
    /// would interpret it.
    pub(crate) fn as_caller(&self) -> Certificate {
        let current = self.0.current();
        let der = &current.material.client_pair.cert[0];
        Certificate::of_caller(der, self.identity(), self.0.options.caller_names)
    }

    pub(super) fn identity(&self) -> PeerIdentity {
        self.0.settings.identity
    }

    pub(super) fn dialling(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.current().dialling)
    }

    /// Begins the TLS handshake on an accepted connection. The handshake stores the client's
    /// certificate in `presented`.
    pub fn accept(&self, stream: TcpStream, presented: PresentedCertificate) -> Accepting {
        let is_anonymous = match self.0.role {
            Role::Clients => !self.0.options.names_users,
            Role::Peers => self.0.options.is_self_signed,
        };
        if is_anonymous {
            presented.set_anonymous();
        }
        let current = self.0.current();
        Accepting(Box::pin(async move { current.server.accept(stream, &presented).await }))
    }
}

type Accepted = std::io::Result<TlsStream<TcpStream>>;

/// A handshake in progress.
pub struct Accepting(Pin<Box<dyn Future<Output = Accepted> + Send + Sync>>);

impl Future for Accepting {
    type Output = Accepted;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Accepted> {
        self.0.as_mut().poll(cx)
    }
}

/// Reloads the files of one port. It compares their content, not their names or dates, so it also
/// notices a symbolic link that leads elsewhere.
pub struct Watcher {
    port: Weak<Inner>,
    served: Contents,
    /// The result of the latest read of the TLS files, if it differs from the contents in use.
    found: Option<Result<Contents, Faults>>,
    /// The faults that were reported last, which are not reported again.
    reported: Option<Faults>,
}

impl Watcher {
    /// Whether the port still exists.
    pub(crate) fn is_needed(&self) -> bool {
        self.port.strong_count() > 0
    }

    /// The path of the port's certificate, which tells the ports apart in the log.
    pub(crate) fn cert_file(&self) -> Option<String> {
        self.port.upgrade().map(|port| port.settings.cert_file.display().to_string())
    }

    /// The warnings about the files in use.
    pub(crate) fn warnings(&self) -> Vec<Fault> {
        self.port.upgrade().map_or_default(|port| port.current().material.warnings.clone())
    }

    /// Polls the files. Returns `Ok` if new files were loaded, or the faults if they are unusable,
    /// in which case the port keeps the old ones. Returns `None` if there is nothing new to report.
    ///
    /// New files are checked only once they are unchanged since the last poll, because files are
    /// often replaced one at a time. They are checked again at each later poll: a certificate may
    /// have become valid, or the local clock may have been corrected.
    pub fn look(&mut self) -> Option<Result<(), Faults>> {
        self.look_at(files::now_s())
    }

    /// Like `look`, at the Unix time `now_s`.
    pub(super) fn look_at(&mut self, now_s: i64) -> Option<Result<(), Faults>> {
        let inner = self.port.upgrade()?;
        let found = files::read(&inner.settings, &inner.options, inner.self_signed.as_ref());
        if found.as_ref().is_ok_and(|found| *found == self.served) {
            *inner.confirmed_at.locked() = Instant::now();
            self.found = None;
            self.reported = None;
            return None;
        }
        if self.found.as_ref() != Some(&found) {
            self.found = Some(found);
            self.reported = None;
            return None;
        }
        let loaded = found.and_then(|contents| Ok((inner.load_new(&contents, now_s)?, contents)));
        match loaded {
            Ok((loaded, contents)) => {
                *inner.current.write_locked() = Arc::new(loaded);
                self.served = contents;
                self.found = None;
                self.reported = None;
                Some(Ok(()))
            }
            Err(faults) if self.reported.as_ref() == Some(&faults) => None,
            Err(faults) => {
                self.reported = Some(faults.clone());
                Some(Err(faults))
            }
        }
    }
}
