//! Where backups go: the table `backup` of a node's configuration and of the operator's cluster file.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A store and what is needed to use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct StoreConfig {
    /// `file:///folder` (the same folder for all nodes) or `s3://bucket/prefix`.
    pub store: String,
    /// The backup keys, one a line; the first encrypts.
    pub key_file: PathBuf,
    /// Of an S3-compatible store that is not Amazon's, e.g. `https://s3.example:9000`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Default: what the environment says (`AWS_REGION`), else `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// A file with `access-key-id`, `secret-access-key` and perhaps `session-token`. Default: the
    /// environment (`AWS_ACCESS_KEY_ID` …), or the role of the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Authority of the endpoint's certificate, if it is not one that the system knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Whether uploads carry `x-amz-checksum-sha256`, which buckets with Object Lock require. Default: true; false is for
    /// stores that refuse the header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksums: Option<bool>,
}

impl StoreConfig {
    pub fn new(store: impl Into<String>, key_file: impl Into<PathBuf>) -> Self {
        Self {
            store: store.into(),
            key_file: key_file.into(),
            endpoint: None,
            region: None,
            credentials_file: None,
            ca_file: None,
            checksums: None,
        }
    }
}

/// The content of a credentials file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Credentials {
    pub(crate) access_key_id: String,
    pub(crate) secret_access_key: String,
    pub(crate) session_token: Option<String>,
}
