//! Access to a bucket in S3, Google Cloud Storage or Azure, through the crate `object_store`.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig,
};
use tokio::time::{Instant, timeout};

use crate::archive::error::Error;
use crate::archive::format::envelope;
use crate::config::Cloud;
use crate::os::sync::MutexExt;

use super::{Bucket, Usage, Variables, credentials};

/// Maximum retries within one request of the uploader. It is low so that an outage is reported
/// soon; the uploader itself then retries indefinitely.
const UPLOAD_RETRIES_MAX: usize = 4;
/// How long a restore retries a request. It is long because a failure discards the whole replay.
const RESTORE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum time without a byte from the bucket.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest expected upload rate. An upload's timeout is calculated from it, because the client
/// does not report upload progress.
const UPLOAD_BYTES_PER_S_MIN: u64 = 16 << 10;
/// Minimum time between two reloads of the credential files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum length of an error message, which might otherwise quote a server's whole error page.
const ERROR_CHARS_MAX: usize = 700;
const CHECKSUM: &str = "AWS_CHECKSUM_ALGORITHM";

type Store = Arc<PrefixStore<Box<dyn ObjectStore>>>;

pub(crate) struct CloudBucket {
    target: Target,
    client: Mutex<Client>,
    received_bytes: AtomicU64,
}

/// The bucket settings that stay the same when credentials are reloaded.
pub(super) struct Target {
    pub(super) provider: Cloud,
    pub(super) bucket: String,
    pub(super) prefix: String,
    pub(super) environment: Variables,
    pub(super) uses_metadata: bool,
    pub(super) retry: RetryConfig,
}

struct Client {
    store: Store,
    inputs: Inputs,
    read_at: Instant,
}

/// The settings from which a client is built. The client is rebuilt when they change.
#[derive(Clone, PartialEq, Eq)]
struct Inputs {
    set: Variables,
    /// The content of the files that `object_store` reads only once.
    files: Vec<Option<Vec<u8>>>,
    sends_checksum: bool,
}

pub(super) fn retry_config(usage: Usage<'_>) -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: RETRY_PAUSE_MAX, ..<_>::default() };
    let (max_retries, retry_timeout) = match usage {
        Usage::Upload { .. } => (UPLOAD_RETRIES_MAX, RESTORE_RETRY_TIMEOUT / 2),
        Usage::Restore => (1000, RESTORE_RETRY_TIMEOUT),
    };
    RetryConfig { backoff, max_retries, retry_timeout }
}

impl Target {
    fn inputs(&self, sends_checksum: bool) -> Result<Inputs, String> {
        let read = |path: &str| fs::read(path).map(|text| String::from_utf8_lossy(&text).into());
        let set =
            credentials::settings(self.provider, &self.environment, read, self.uses_metadata)?;
        let paths = credentials::FILES.iter().filter_map(|name| set.get(*name));
        Ok(Inputs { files: paths.map(|path| fs::read(path).ok()).collect(), set, sends_checksum })
    }

    fn client(&self, inputs: Inputs) -> Result<Client, String> {
        // Install the process-wide crypto provider, which reqwest uses. An error means that one is
        // installed already.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum algorithms, and is the only provider"
        )]
        drop(rustls::crypto::ring::default_provider().install_default());
        let mut set = inputs.set.clone();
        if inputs.sends_checksum {
            set.insert(CHECKSUM.to_owned(), "sha256".to_owned());
        }
        let options = client_options(&set)?;
        let retry = self.retry.clone();
        // This is a macro because the three builders have the same methods, but no common trait.
        macro_rules! build {
            ($builder:ty, $with_bucket:ident) => {{
                let mut builder = <$builder>::new().with_client_options(options).with_retry(retry);
                for (name, value) in set {
                    if let Ok(key) = name.to_ascii_lowercase().parse() {
                        builder = builder.with_config(key, value);
                    }
                }
                let built = builder.$with_bucket(&self.bucket).build();
                Box::new(built.map_err(|error| describe(&error))?)
            }};
        }
        let store: Box<dyn ObjectStore> = match self.provider {
            Cloud::S3 => build!(AmazonS3Builder, with_bucket_name),
            Cloud::Google => build!(GoogleCloudStorageBuilder, with_bucket_name),
            Cloud::Azure => build!(MicrosoftAzureBuilder, with_container_name),
        };
        let prefix = Path::parse(&self.prefix).map_err(|error| error.to_string())?;
        let store = Arc::new(PrefixStore::new(store, prefix));
        Ok(Client { store, inputs, read_at: Instant::now() })
    }
}

impl CloudBucket {
    /// Creates the bucket client. This only validates the settings, and sends no request.
    pub(super) fn open(target: Target) -> Result<Self, String> {
        let client = Mutex::new(target.client(target.inputs(false)?)?);
        Ok(Self { target, client, received_bytes: AtomicU64::new(0) })
    }

    /// Total bytes received from the bucket. Callers use it to detect a stalled transfer.
    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns the client, after rebuilding it if the credentials have changed. Keeps the old
    /// client if the new settings are invalid, for example while a file is half written.
    fn store(&self) -> Store {
        let mut client = self.client.locked();
        if client.read_at.elapsed() >= RELOAD_INTERVAL {
            client.read_at = Instant::now();
            let inputs = self.target.inputs(client.inputs.sends_checksum).ok();
            let changed = inputs.filter(|inputs| *inputs != client.inputs);
            if let Some(renewed) = changed.and_then(|inputs| self.target.client(inputs).ok()) {
                *client = renewed;
            }
        }
        Arc::clone(&client.store)
    }

    /// Builds a client that sends checksums, if S3 has refused an upload with status 400. AWS
    /// requires the checksum header with Object Lock. It is not sent by default, because some other
    /// servers refuse it.
    fn with_checksum(&self, refusal: &Error) -> Option<Client> {
        let inputs = self.client.locked().inputs.clone();
        let may_help = self.target.provider == Cloud::S3
            && !inputs.sends_checksum
            && !inputs.set.contains_key(CHECKSUM)
            && refusal.to_string().contains("400 Bad Request");
        may_help.then(|| self.target.client(Inputs { sends_checksum: true, ..inputs }).ok())?
    }

    async fn download(&self, path: &str) -> Result<Bytes, Error> {
        let found = match within(SILENCE_TIMEOUT, self.store().get(&path.into())).await? {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(path.to_owned())),
            found => Ok(found?),
        }?;
        if found.meta.size > envelope::BYTES_MAX.into() {
            return Err(Error::Damaged(
                path.to_owned(),
                "the size exceeds the limit for archive objects",
            ));
        }
        let mut object = Vec::with_capacity(found.meta.size as usize);
        let mut pieces = found.into_stream();
        while let Some(piece) = within(SILENCE_TIMEOUT, pieces.try_next()).await?? {
            self.received_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
            object.extend_from_slice(&piece);
        }
        Ok(object.into())
    }
}

async fn upload(store: &Store, path: &str, bytes: Bytes) -> Result<(), Error> {
    let transfer = Duration::from_secs(bytes.len() as u64 / UPLOAD_BYTES_PER_S_MIN);
    within(SILENCE_TIMEOUT + transfer, store.put(&path.into(), bytes.into())).await??;
    Ok(())
}

async fn within<T>(limit: Duration, request: impl Future<Output = T>) -> Result<T, Error> {
    timeout(limit, request).await.map_err(|_| {
        Error::Unavailable(format!("the bucket has not answered for {} s", limit.as_secs()))
    })
}

fn client_options(set: &Variables) -> Result<ClientOptions, String> {
    let is_plain = |(name, value): (&String, &String)| {
        credentials::is_endpoint(name) && value.starts_with("http://")
    };
    // Disable `object_store`'s timeout: it covers a whole transfer, and would expire on a slow
    // link.
    let options =
        ClientOptions::new().with_allow_http(set.iter().any(is_plain)).with_timeout_disabled();
    let Some(path) = set.get("AWS_CA_BUNDLE") else { return Ok(options) };
    let roots = fs::read(path).ok().and_then(|pem| Certificate::from_pem_bundle(&pem).ok());
    let roots = roots
        .filter(|roots| !roots.is_empty())
        .ok_or_else(|| format!("AWS_CA_BUNDLE or ca_bundle: cannot read {path:?} as a PEM file"))?;
    Ok(roots.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// Formats the error and its root cause as one line. Removes passwords, because anybody can read
/// the text at `/status`.
fn describe(error: &dyn std::error::Error) -> String {
    let shown = |error: &dyn std::error::Error| without_passwords(&error.to_string());
    let mut text: String = shown(error).chars().take(ERROR_CHARS_MAX).collect();
    let root = std::iter::successors(error.source(), |cause| cause.source()).last();
    let root = root.map_or_default(shown);
    if root.len() < ERROR_CHARS_MAX && !text.contains(&root) {
        text = format!("{text}: {root}");
    }
    text.replace(char::is_control, " ")
}

/// Removes the user and the password from each URL in `text`.
fn without_passwords(text: &str) -> String {
    let cleaned = |word: &str| {
        let (scheme, rest) = word.split_once("://")?;
        Some(format!("{scheme}://…@{}", rest.rsplit_once('@')?.1))
    };
    text.split_inclusive(' ').map(|word| cleaned(word).unwrap_or_else(|| word.to_owned())).collect()
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        Self::Unavailable(describe(&error))
    }
}

impl Bucket for CloudBucket {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        let Err(refusal) = upload(&self.store(), path, bytes.clone()).await else { return Ok(()) };
        let Some(client) = self.with_checksum(&refusal) else { return Err(refusal) };
        upload(&client.store, path, bytes).await?;
        *self.client.locked() = client;
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Bytes, Error> {
        let before = self.received_bytes();
        match self.download(path).await {
            // Retry once if the bucket has sent any data meanwhile: perhaps only one connection
            // failed.
            Err(Error::Unavailable(_)) if self.received_bytes() > before => {
                self.download(path).await
            }
            outcome => outcome,
        }
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        match within(SILENCE_TIMEOUT, self.store().delete(&path.into())).await? {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        let listing = within(SILENCE_TIMEOUT, self.store().list_with_delimiter(None)).await??;
        Ok(listing.common_prefixes.iter().map(ToString::to_string).collect())
    }

    async fn list(
        &self,
        folder: &str,
        offset: &str,
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), Error> {
        let mut objects = self.store().list_with_offset(Some(&folder.into()), &offset.into());
        while let Some(object) = within(SILENCE_TIMEOUT, objects.try_next()).await?? {
            let path: &str = object.location.as_ref();
            self.received_bytes.fetch_add(path.len() as u64, Ordering::Relaxed);
            visit(path, object.size);
        }
        Ok(())
    }
}
