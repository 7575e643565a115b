//! Stores the users and settings that a sentinel sends, with the clients' CA. The node keeps none of it: it has the backup key
//! and the store, which the sentinels have not.

use super::{Backups, Failure, folder_of};
use crate::{KeyRing, configuration, manifest};
use anyhow::Context as _;
use holdfast_proto::v1;
use std::io::ErrorKind;
use tonic::Status;

impl Backups {
    /// Adds what the sentinels do not know.
    pub(super) fn complete(
        &self,
        topology: &v1::Topology,
        configuration: v1::Configuration,
    ) -> v1::Configuration {
        let client_ca = self.client_ca_file.as_ref().and_then(|path| {
            let read = std::fs::read_to_string(path);
            if let Some(error) = read.as_ref().err().filter(|it| it.kind() != ErrorKind::NotFound) {
                tracing::warn!(file = %path.display(), %error, "the clients' CA is not backed up");
            }
            read.ok()
        });
        let founding = manifest::founding_in(topology);
        v1::Configuration { client_ca: client_ca.unwrap_or_default(), founding, ..configuration }
    }

    /// Stores users and settings after a change. `topology` is the view of their instance.
    pub async fn archive_configuration(
        &self,
        topology: &v1::Topology,
        changed: v1::Configuration,
    ) -> Result<(), Status> {
        let changed = self.complete(topology, changed);
        let shared = self.store()?;
        let archived = async {
            let keys = KeyRing::load(&shared.config().key_file)?;
            configuration::archive(&shared.open()?, &keys, &folder_of(topology), &changed).await
        };
        Ok(archived.await.context("archive users and settings").map_err(Failure::from)?)
    }
}
