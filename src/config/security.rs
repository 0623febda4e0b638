//! Variables for TLS on both ports and for the peers' secret. Only the names of files are handled
//! here.

use std::num::NonZeroU64;
use std::path::PathBuf;

use crate::net::tls::{
    CIPHER_SUITES, CallerNames, ClientAuth, MinVersion, Options, PeerIdentity, Settings,
};

use super::{Reader, pod, value};

pub(super) struct Security {
    pub(super) clients: Option<Settings>,
    pub(super) peers: Option<Settings>,
    pub(super) client_options: Options,
    pub(super) peer_options: Options,
    pub(super) peer_secret_file: Option<PathBuf>,
}

/// The variables of one port.
pub(super) struct Names {
    prefix: &'static str,
    pub(super) cert: &'static str,
    key: &'static str,
    ca: &'static str,
    crl: &'static str,
    allowed_cn: &'static str,
    allowed_hostnames: &'static str,
    min_version: &'static str,
    max_version: &'static str,
    cipher_suites: &'static str,
    self_signed: &'static str,
}

impl Names {
    /// Whether the port is meant to have TLS.
    pub(super) fn is_on(&self, reader: &Reader) -> bool {
        reader.is_set(self.cert) || reader.is_set(self.self_signed)
    }
}

pub(super) const CLIENTS: Names = Names {
    prefix: "RAFT_TLS_",
    cert: "RAFT_TLS_CERT_FILE",
    key: "RAFT_TLS_KEY_FILE",
    ca: "RAFT_TLS_CA_FILE",
    crl: "RAFT_TLS_CRL_FILE",
    allowed_cn: "RAFT_TLS_ALLOWED_CN",
    allowed_hostnames: "RAFT_TLS_ALLOWED_HOSTNAMES",
    min_version: "RAFT_TLS_MIN_VERSION",
    max_version: "RAFT_TLS_MAX_VERSION",
    cipher_suites: "RAFT_TLS_CIPHER_SUITES",
    self_signed: "RAFT_TLS_SELF_SIGNED",
};

pub(super) const PEERS: Names = Names {
    prefix: "RAFT_PEER_TLS_",
    cert: "RAFT_PEER_TLS_CERT_FILE",
    key: "RAFT_PEER_TLS_KEY_FILE",
    ca: "RAFT_PEER_TLS_CA_FILE",
    crl: "RAFT_PEER_TLS_CRL_FILE",
    allowed_cn: "RAFT_PEER_TLS_ALLOWED_CN",
    allowed_hostnames: "RAFT_PEER_TLS_ALLOWED_HOSTNAMES",
    min_version: "RAFT_PEER_TLS_MIN_VERSION",
    max_version: "RAFT_PEER_TLS_MAX_VERSION",
    cipher_suites: "RAFT_PEER_TLS_CIPHER_SUITES",
    self_signed: "RAFT_PEER_TLS_SELF_SIGNED",
};

const CLIENT_AUTH: &str = "RAFT_TLS_CLIENT_AUTH";
const CALLER_NAMES: &str = "RAFT_PEER_TLS_CALLER_NAMES";
const CLIENT_CERT: &str = "RAFT_PEER_TLS_CLIENT_CERT_FILE";
const CLIENT_KEY: &str = "RAFT_PEER_TLS_CLIENT_KEY_FILE";
const IDENTITY: &str = "RAFT_PEER_TLS_IDENTITY";

/// The placeholder that messages show as the file name of a self-signed certificate.
const NO_FILE: &str = "(self-signed)";

/// Reads the security settings of both ports. `id` is the member id that the peer certificate must
/// name. `has_https` says whether any TCP client address uses TLS.
pub(super) fn read(reader: &mut Reader, id: Option<NonZeroU64>, has_https: bool) -> Security {
    let clients = clients(reader);
    let peers = peers(reader, id);
    let names_users = reader.get("RAFT_TLS_CERT_USERS", value::switch).unwrap_or(true);
    let client_options = options(reader, &CLIENTS, clients.as_ref());
    let (clients, elsewhere) = if has_https { (clients, None) } else { (None, clients) };
    let client_files = client_files(reader);
    let caller_names = reader.get(CALLER_NAMES, caller_names).unwrap_or(CallerNames::Required);
    Security {
        client_options: Options { names_users, elsewhere, ..client_options },
        peer_options: Options {
            client_files,
            caller_names,
            ..options(reader, &PEERS, peers.as_ref())
        },
        clients,
        peers,
        peer_secret_file: reader.raw("RAFT_PEER_SECRET_FILE").map(PathBuf::from),
    }
}

fn clients(reader: &mut Reader) -> Option<Settings> {
    let asked = reader.get(CLIENT_AUTH, value::client_auth);
    let mut settings = port(reader, &CLIENTS);
    let has_ca = reader.is_set(CLIENTS.ca);
    match asked {
        Some(ClientAuth::None) if has_ca => {
            let expected = "`optional` or `required`, because RAFT_TLS_CA_FILE is set";
            reader.fault(CLIENT_AUTH, expected);
        }
        Some(ClientAuth::Optional | ClientAuth::Required) if !has_ca => {
            reader.fault(
                CLIENT_AUTH,
                "RAFT_TLS_CA_FILE to be set too, because verifying clients needs a CA",
            );
        }
        Some(_) | None => {}
    }
    if !has_ca {
        for name in [CLIENTS.crl, CLIENTS.allowed_cn, CLIENTS.allowed_hostnames] {
            if reader.is_set(name) && CLIENTS.is_on(reader) {
                reader.fault(
                    name,
                    "RAFT_TLS_CA_FILE to be set too, because verifying clients needs a CA",
                );
            }
        }
    }
    if let Some(settings) = &mut settings {
        let by_default = if has_ca { ClientAuth::Required } else { ClientAuth::None };
        settings.client_auth = asked.unwrap_or(by_default);
    }
    settings
}

/// Reads the TLS settings of the peer port. Members verify each other's certificates, unless these
/// are self-signed.
fn peers(reader: &mut Reader, id: Option<NonZeroU64>) -> Option<Settings> {
    let settings = port(reader, &PEERS);
    let identity = reader.get(IDENTITY, peer_identity);
    let settings = settings?;
    if reader.is_set(PEERS.self_signed) {
        for name in [PEERS.ca, PEERS.crl, PEERS.allowed_cn, PEERS.allowed_hostnames] {
            if reader.is_set(name) {
                reader.fault(
                    name,
                    format!(
                        "no value while {} is set: self-signed peers are not verified",
                        PEERS.self_signed
                    ),
                );
            }
        }
        return Some(Settings { identity: PeerIdentity::Host, ..settings });
    }
    if !reader.is_set(PEERS.ca) {
        reader.fault(PEERS.ca, "the file with the CA that signs all members' certificates");
    }
    let is_auto = reader.raw("RAFT_NODE_ID").is_some_and(|raw| raw.eq_ignore_ascii_case("auto"));
    // In a pod, do not require the peer certificate to name this member's id: a wildcard
    // certificate covers all ids.
    let is_pod = reader.is_set(pod::VOLUME);
    let id = id.filter(|_| !is_pod);
    if is_auto && !is_pod && identity == Some(PeerIdentity::Id) {
        reader.fault(
            IDENTITY,
            "the value `host`, because with RAFT_NODE_ID=auto a certificate \
            cannot name the member id",
        );
    }
    Some(Settings { member: id.map(NonZeroU64::get), identity: identity?, ..settings })
}

/// The certificate and the key with which a member dials, if it has separate ones.
fn client_files(reader: &mut Reader) -> Option<(PathBuf, PathBuf)> {
    for (name, other) in [(CLIENT_CERT, CLIENT_KEY), (CLIENT_KEY, CLIENT_CERT)] {
        if reader.is_set(name) && !(reader.is_set(other) && reader.is_set(PEERS.cert)) {
            reader.fault(name, format!("{other} and {} to be set too", PEERS.cert));
        }
    }
    Some((reader.raw(CLIENT_CERT)?.into(), reader.raw(CLIENT_KEY)?.into()))
}

fn caller_names(raw: &str) -> Result<CallerNames, String> {
    match raw.to_ascii_lowercase().as_str() {
        "required" => Ok(CallerNames::Required),
        "optional" => Ok(CallerNames::Optional),
        "ignored" => Ok(CallerNames::Ignored),
        _ => Err("required, optional or ignored".to_owned()),
    }
}

fn peer_identity(raw: &str) -> Result<PeerIdentity, String> {
    match raw.to_ascii_lowercase().as_str() {
        "id" => Ok(PeerIdentity::Id),
        "host" => Ok(PeerIdentity::Host),
        _ => Err("id or host".to_owned()),
    }
}

/// Reads the TLS settings that both ports have in common. Returns `None` without a certificate.
fn port(reader: &mut Reader, names: &Names) -> Option<Settings> {
    let min_version = reader.get(names.min_version, value::tls_version);
    let allowed_cn = reader.get(names.allowed_cn, value::common_names);
    let allowed_hostnames = reader.get(names.allowed_hostnames, value::host_list);
    let [cert_file, key_file, ca_file, crl_file] = [names.cert, names.key, names.ca, names.crl]
        .map(|name| reader.raw(name).map(PathBuf::from));
    let is_self_signed = reader.get(names.self_signed, value::switch) == Some(true);
    if is_self_signed && (cert_file.is_some() || key_file.is_some()) {
        reader.fault(names.self_signed, format!("`false` while {} or its key is set", names.cert));
    }
    let self_signed = is_self_signed.then(|| (NO_FILE.into(), NO_FILE.into()));
    let Some((cert_file, key_file)) = self_signed.or(cert_file.zip(key_file)) else {
        let (cert, key) = (names.cert, names.key);
        match (reader.is_set(cert), reader.is_set(key)) {
            (true, _) => reader.fault(key, format!("the file with the key of {cert}")),
            (false, true) => reader.fault(cert, format!("the file with the certificate of {key}")),
            (false, false) => {
                let rest = [
                    names.ca,
                    names.crl,
                    names.allowed_cn,
                    names.allowed_hostnames,
                    names.cipher_suites,
                    CLIENT_AUTH,
                ];
                for name in rest.into_iter().filter(|name| name.starts_with(names.prefix)) {
                    if reader.is_set(name) {
                        reader.fault(
                            name,
                            format!(
                                "{cert} and {key} to be set too, because this setting needs TLS"
                            ),
                        );
                    }
                }
            }
        }
        return None;
    };
    Some(Settings {
        variables: names.prefix,
        cert_file,
        key_file,
        ca_file,
        crl_file,
        client_auth: ClientAuth::Required,
        allowed_cn: allowed_cn.unwrap_or_default(),
        allowed_hostnames: allowed_hostnames.unwrap_or_default(),
        member: None,
        identity: PeerIdentity::Id,
        min_version: min_version?,
    })
}

fn options(reader: &mut Reader, names: &Names, settings: Option<&Settings>) -> Options {
    let offers_tls13 = reader.get(names.max_version, value::tls_version) != Some(MinVersion::Tls12);
    if !offers_tls13 && settings.is_some_and(|port| port.min_version == MinVersion::Tls13) {
        reader.fault(names.max_version, format!("at least {}=1.3", names.min_version));
    }
    let listed = reader.get(names.cipher_suites, |raw| cipher_suites(raw, offers_tls13));
    let (cipher_suites, unsupported) = listed.unwrap_or((CIPHER_SUITES.to_vec(), Vec::new()));
    if !unsupported.is_empty() {
        let (name, suites) = (names.cipher_suites, unsupported.join(", "));
        reader
            .warnings
            .push(format!("{name}: ignoring cipher suites that are not supported: {suites}"));
    }
    let is_self_signed = reader.is_set(names.self_signed);
    Options { cipher_suites, offers_tls13, is_self_signed, ..Options::default() }
}

/// Splits a list of cipher suites into the supported TLS 1.2 suites and the unsupported suites.
///
/// Unsupported suites are not an error. Lists written for etcd often include suites with CBC or
/// without forward secrecy, and dropping those is safe.
fn cipher_suites(
    raw: &str,
    offers_tls13: bool,
) -> Result<(Vec<&'static str>, Vec<String>), String> {
    const OF_TLS13: [&str; 3] =
        ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
    let (mut supported, mut unsupported, mut has_tls13) = (Vec::new(), Vec::new(), false);
    for item in value::items(raw) {
        let name = item.to_ascii_uppercase();
        // Go also accepts the ChaCha20 suite names without the hash suffix.
        let is_named = |suite: &&str| *suite == name || *suite == format!("{name}_SHA256");
        match CIPHER_SUITES.into_iter().find(is_named) {
            Some(suite) => supported.push(suite),
            None if OF_TLS13.contains(&name.as_str()) => has_tls13 = true,
            None => unsupported.push(format!("{item:?}")),
        }
    }
    if supported.is_empty() && !(has_tls13 && offers_tls13) {
        return Err(format!("at least one of {}", CIPHER_SUITES.join(", ")));
    }
    Ok((supported, unsupported))
}
