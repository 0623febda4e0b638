//! A directory or a cloud's bucket, by the crate `object_store`.

use std::fs;
use std::path::{Component, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::archive::error::Error;
use crate::config::{ArchiveUrl, Cloud};

use super::Bucket;
use super::credentials::{self, Variables};

/// Few retries within a request, so that an outage is reported soon. The uploader retries for ever.
const RETRIES_MAX: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of an error, which may quote a server's whole page.
const ERROR_CHARS_MAX: usize = 700;

pub(crate) struct ObjectStorage(PrefixStore<Box<dyn ObjectStore>>);

impl ObjectStorage {
    /// Checks the settings in this process's environment. Sends no request.
    pub(crate) fn open(url: &ArchiveUrl, uses_metadata: bool) -> Result<Self, String> {
        let (store, prefix): (Box<dyn ObjectStore>, _) = match url {
            ArchiveUrl::Directory(path) => {
                let path = normalized(path).map_err(|error| error.to_string())?;
                (Box::new(LocalFileSystem::new().with_fsync(true)), Path::from_absolute_path(path))
            }
            ArchiveUrl::Bucket { provider, bucket, prefix } => {
                let environment = std::env::vars_os()
                    .filter_map(|(name, value)| {
                        name.into_string().ok().zip(value.into_string().ok())
                    })
                    .collect();
                let read = |path: &str| fs::read_to_string(path).ok();
                let set = credentials::settings(*provider, &environment, read, uses_metadata)?;
                (cloud(*provider, bucket, &set)?, Path::parse(prefix))
            }
        };
        Ok(Self(PrefixStore::new(store, prefix.map_err(|error| error.to_string())?)))
    }
}

/// An absolute path without `..`, which `object_store` refuses. The directory need not exist.
fn normalized(path: &std::path::Path) -> std::io::Result<PathBuf> {
    let mut normal = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        normal.push(component);
        if component == Component::ParentDir {
            normal = normal.canonicalize()?;
        }
    }
    Ok(normal)
}

fn cloud(provider: Cloud, bucket: &str, set: &Variables) -> Result<Box<dyn ObjectStore>, String> {
    // reqwest takes the provider of the process. An error means that one is installed already.
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, and is the only provider")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let options = client_options(set)?;
    let retry =
        RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..<_>::default() };
    // The three builders have the same methods, but no common trait.
    macro_rules! build {
        ($builder:ty, $with_bucket:ident) => {{
            let mut builder = <$builder>::new().with_client_options(options).with_retry(retry);
            for (name, value) in set {
                if let Ok(key) = name.to_ascii_lowercase().parse() {
                    builder = builder.with_config(key, value);
                }
            }
            Box::new(builder.$with_bucket(bucket).build().map_err(|error| describe(&error))?)
        }};
    }
    Ok(match provider {
        Cloud::S3 => build!(AmazonS3Builder, with_bucket_name),
        Cloud::Google => build!(GoogleCloudStorageBuilder, with_bucket_name),
        Cloud::Azure => build!(MicrosoftAzureBuilder, with_container_name),
    })
}

fn client_options(set: &Variables) -> Result<ClientOptions, String> {
    let is_plain = |(name, value): (&String, &String)| {
        credentials::is_endpoint(name) && value.starts_with("http://")
    };
    let options = ClientOptions::new().with_allow_http(set.iter().any(is_plain));
    let Some(path) = set.get("AWS_CA_BUNDLE") else { return Ok(options) };
    let roots = fs::read(path).ok().and_then(|pem| Certificate::from_pem_bundle(&pem).ok());
    let roots = roots
        .filter(|roots| !roots.is_empty())
        .ok_or_else(|| format!("AWS_CA_BUNDLE={path:?} is no readable file of PEM certificates"))?;
    Ok(roots.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// The error and its root cause, in one line.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text: String = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
    let root = std::iter::successors(error.source(), |cause| cause.source()).last();
    let root = root.map(ToString::to_string).unwrap_or_default();
    if root.len() < ERROR_CHARS_MAX && !text.contains(&root) {
        text = format!("{text}: {root}");
    }
    text.replace(char::is_control, " ")
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        Self::Unavailable(describe(&error))
    }
}

impl Bucket for ObjectStorage {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        self.0.put(&path.into(), bytes.into()).await?;
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Bytes, Error> {
        match self.0.get(&path.into()).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(path.to_owned())),
            found => Ok(found?.bytes().await?),
        }
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        match self.0.delete(&path.into()).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        let listing = self.0.list_with_delimiter(None).await?;
        Ok(listing.common_prefixes.iter().map(ToString::to_string).collect())
    }

    async fn list(
        &self,
        folder: &str,
        offset: &str,
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), Error> {
        let mut objects = self.0.list_with_offset(Some(&folder.into()), &offset.into());
        while let Some(object) = objects.try_next().await? {
            visit(object.location.as_ref(), object.size);
        }
        Ok(())
    }
}
