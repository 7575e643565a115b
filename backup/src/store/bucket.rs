//! Objects in a bucket of an S3-compatible store.

use super::deadline::Deadline;
use super::{Failure, Object};
use crate::config::{Credentials, StoreConfig};
use crate::error::BackupError;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum};
use object_store::client::{HttpClient, HttpConnector as _, ReqwestConnector};
use object_store::path::Path;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, ObjectStoreExt as _, PutPayload,
    RetryConfig, StaticCredentialProvider, WriteMultipart,
};
use std::collections::BTreeSet;
use std::path::Path as FilePath;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::{Stream, StreamExt as _};

/// Without an answer or a byte for this long a request is sent again.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A store that is away for longer is an error; whoever wanted something begins anew.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRIES: usize = 6;
/// S3 takes 10,000 parts of at least 5 MiB.
const PART_BYTES: u64 = 8 * 1024 * 1024;
const PARTS: u64 = 9_000;
/// More at once is refused by some stores.
const PARTS_AT_ONCE: usize = 2;
/// The slowest upload that is waited for, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 32 * 1024;

#[derive(Clone)]
pub(crate) struct Bucket {
    store: Arc<AmazonS3>,
    /// What it was made of, with its provider of credentials, which caches those of a role.
    builder: Arc<AmazonS3Builder>,
    /// The connections of all uploads. It has no time limit of its own: see [`Bucket::sender`].
    uploads: HttpClient,
    prefix: Path,
}

impl Bucket {
    pub(super) fn open(
        config: &StoreConfig,
        name: &str,
        prefix: &str,
    ) -> Result<Self, BackupError> {
        let options = client_options(config.ca_file.as_deref())?;
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(name)
            .with_client_options(options.clone().with_read_timeout(SILENCE_MAX))
            // Objects go one by one anyway, and not every store has that request.
            .with_disable_bulk_delete(true)
            .with_retry(retries(RETRY_TIMEOUT));
        if config.checksums.unwrap_or(true) {
            // Buckets with Object Lock refuse uploads without one. The signature needs this hash anyway.
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(region) = &config.region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = &config.endpoint {
            // This key is that of `AWS_ENDPOINT_URL_S3`, which takes precedence over the general one.
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        if let Some(path) = &config.credentials_file {
            // All three together: a session token of the environment belongs to another key.
            let Credentials { access_key_id, secret_access_key, session_token } =
                read_credentials(path)?;
            let credential = AwsCredential {
                key_id: access_key_id,
                secret_key: secret_access_key,
                token: session_token,
            };
            builder = builder
                .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
                .with_skip_signature(false);
        }
        let wrong = |error| BackupError::Url { url: config.store.clone(), reason: reason(&error) };
        let store = Arc::new(builder.clone().build().map_err(wrong)?);
        let builder = Arc::new(builder.with_credentials(Arc::clone(store.credentials())));
        let uploads = ReqwestConnector::default().connect(&options).map_err(wrong)?;
        Ok(Self { store, builder, uploads, prefix: Path::from(prefix) })
    }

    /// For requests that send so much at once. The client takes the time in which it sends for silence, so these have
    /// a limit by their size instead, which also ends an answer that trickles. Connections and credentials are shared.
    fn sender(&self, bytes: u64) -> Result<AmazonS3, Failure> {
        let sending = Duration::from_secs(bytes / UPLOAD_RATE_MIN);
        let deadline = Deadline { client: self.uploads.clone(), limit: SILENCE_MAX + sending };
        let builder = AmazonS3Builder::clone(&self.builder)
            .with_retry(retries(RETRY_TIMEOUT + sending))
            .with_http_connector(deadline);
        builder.build().map_err(failure)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    pub(super) async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Failure> {
        let sender = self.sender(content.len() as u64)?;
        sender.put(&self.path(name), PutPayload::from(content)).await.map_err(failure)?;
        Ok(())
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        let object = self.store.get(&self.path(name)).await.map_err(failure)?;
        object.bytes().await.map_err(failure)
    }

    pub(super) async fn upload(&self, name: &str, len: u64) -> Result<Upload, Failure> {
        if len <= PART_BYTES {
            return Ok(Upload::Small {
                bucket: self.clone(),
                name: name.to_owned(),
                bytes: Vec::new(),
            });
        }
        let part = PART_BYTES.max(len / PARTS);
        let sender = self.sender(part * PARTS_AT_ONCE as u64)?;
        let upload = sender.put_multipart(&self.path(name)).await.map_err(failure)?;
        Ok(Upload::Large(WriteMultipart::new_with_chunk_size(upload, part as usize)))
    }

    pub(super) async fn read(&self, name: &str) -> Result<Pieces, Failure> {
        let object = self.store.get(&self.path(name)).await.map_err(failure)?;
        Ok(Pieces(object.into_stream()))
    }

    pub(super) async fn folders(&self, name: &str) -> Result<Vec<String>, Failure> {
        let found =
            self.store.list_with_delimiter(Some(&self.path(name))).await.map_err(failure)?;
        if found.common_prefixes.is_empty() {
            return self.folders_of_objects(&self.path(name)).await;
        }
        let name = |path: &Path| path.filename().map(str::to_owned);
        Ok(found.common_prefixes.iter().filter_map(name).collect())
    }

    /// Simple stores do not list a folder that has nothing but folders in it.
    async fn folders_of_objects(&self, path: &Path) -> Result<Vec<String>, Failure> {
        let (mut objects, mut names) = (self.store.list(Some(path)), BTreeSet::new());
        while let Some(object) = objects.next().await {
            let location = object.map_err(failure)?.location;
            let mut below = location.parts().skip(path.parts().count());
            if let (Some(folder), Some(_)) = (below.next(), below.next()) {
                names.insert(folder.as_ref().to_owned());
            }
        }
        Ok(names.into_iter().collect())
    }

    pub(super) async fn fold_objects<T: Default>(
        &self,
        name: &str,
        take: impl Fn(&mut T, Object),
    ) -> Result<T, Failure> {
        let path = self.path(name);
        let (mut objects, mut found) = (self.store.list(Some(&path)), T::default());
        while let Some(object) = objects.next().await {
            let object = object.map_err(failure)?;
            let is_direct = object.location.parts().count() == path.parts().count() + 1;
            if let Some(name) = object.location.filename().filter(|_| is_direct) {
                take(&mut found, Object { name: name.to_owned(), bytes: object.size });
            }
        }
        Ok(found)
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.store.delete(&self.path(name)).await.map_err(failure)
    }

    pub(super) async fn delete_folder(&self, name: &str) -> Result<u64, Failure> {
        let mut objects = self.store.list(Some(&self.path(name)));
        let mut freed = 0;
        while let Some(object) = objects.next().await {
            let object = object.map_err(failure)?;
            self.store.delete(&object.location).await.map_err(failure)?;
            freed += object.size;
        }
        Ok(freed)
    }
}

pub(crate) enum Upload {
    /// Goes in one request, as most pieces of the log do.
    Small {
        bucket: Bucket,
        name: String,
        bytes: Vec<u8>,
    },
    Large(WriteMultipart),
}

impl Upload {
    pub(super) async fn write(&mut self, more: Bytes) -> Result<(), Failure> {
        match self {
            Self::Small { bytes, .. } => bytes.extend_from_slice(&more),
            Self::Large(upload) => {
                upload.wait_for_capacity(PARTS_AT_ONCE).await.map_err(failure)?;
                upload.put(more);
            }
        }
        Ok(())
    }

    pub(super) async fn finish(self) -> Result<(), Failure> {
        match self {
            Self::Small { bucket, name, bytes } => bucket.put(&name, bytes).await,
            Self::Large(upload) => upload.finish().await.map(drop).map_err(failure),
        }
    }

    pub(super) async fn abort(self) {
        if let Self::Large(upload) = self {
            // Parts that stay are removed by the store's own rules.
            let _ = upload.abort().await;
        }
    }
}

pub(crate) struct Pieces(Pin<Box<dyn Stream<Item = object_store::Result<Bytes>> + Send>>);

impl Pieces {
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        Some(self.0.next().await?.map_err(failure))
    }
}

fn retries(retry_timeout: Duration) -> RetryConfig {
    // By default all pauses together are little more than a second: no store restarts in that.
    let init_backoff = Duration::from_millis(500);
    let backoff = BackoffConfig { init_backoff, base: 3.0, ..BackoffConfig::default() };
    RetryConfig { backoff, max_retries: RETRIES, retry_timeout }
}

fn read_credentials(path: &FilePath) -> Result<Credentials, BackupError> {
    let file = |reason: String| BackupError::File { path: path.to_owned(), reason };
    let text = holdfast_platform::text_file::read(path).map_err(|error| file(error.to_string()))?;
    // Not the parser's whole text: it would show the secret.
    toml::from_str(&text).map_err(|error| file(error.message().to_owned()))
}

fn client_options(ca_file: Option<&FilePath>) -> Result<ClientOptions, BackupError> {
    let mut options = ClientOptions::new()
        // An address with http:// was chosen by whoever configured it.
        .with_allow_http(true)
        // Of a whole object: a large one takes long. Silence is what counts.
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT);
    if let Some(path) = ca_file {
        let file = |reason: String| BackupError::File { path: path.to_owned(), reason };
        let pem = holdfast_platform::text_file::read_pem(path)
            .map_err(|error| file(error.to_string()))?;
        let bundle = Certificate::from_pem_bundle(&pem).map_err(|error| file(reason(&error)))?;
        options = options.with_no_system_certificates(true);
        for certificate in bundle {
            options = options.with_root_certificate(certificate);
        }
    }
    Ok(options)
}

fn failure(error: object_store::Error) -> Failure {
    match error {
        // A bucket that does not exist answers in the same way, and so may a gateway; the words tell.
        object_store::Error::NotFound { .. } if reason(&error).contains("NoSuchKey") => {
            Failure::Missing
        }
        other => Failure::Other(reason(&other)),
    }
}

/// The whole chain of causes: the store's own words are at its end.
fn reason(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}
