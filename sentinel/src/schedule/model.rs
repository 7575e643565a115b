//! The instance, living or deleted, after which a new one is made.

use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::parameters::{self, Scope};
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::v1::{self, CreateInstanceRequest};
use std::collections::HashMap;

pub struct Model {
    pub spec: v1::ClusterSpec,
    pub restore: v1::Restore,
    /// Which the new one has too, if it is free: that of a deleted one that comes back under its name.
    pub port: u32,
}

impl Model {
    /// `None`: the new instance is to be empty. The error says what would work.
    pub fn find(
        installation: &v1::Topology,
        deleted: &[v1::DeletedInstance],
        request: &CreateInstanceRequest,
    ) -> Result<Option<Self>, String> {
        let CreateInstanceRequest { from, backup, moment, .. } = request;
        let is_past = !backup.is_empty() || moment.is_some();
        if from.is_empty() {
            return match is_past {
                true => {
                    Err("a backup or moment needs --from, with the instance whose it is".to_owned())
                }
                false => Ok(None),
            };
        }
        if !backup.is_empty() && moment.is_some() {
            return Err("give a backup or a moment, not both".to_owned());
        }
        if !installation.has_store() {
            return Err("an instance is filled through the store of backups, and no node has one ([backup])".to_owned());
        }
        let is_meant =
            |name: &str, uuid: &[u8]| name == from || to_hex(uuid).eq_ignore_ascii_case(from);
        let model = |name: &str, uuid: &[u8], spec: Option<&v1::ClusterSpec>| Self {
            spec: spec.cloned().unwrap_or_default(),
            port: 0,
            restore: v1::Restore {
                source: uuid.to_vec().into(),
                source_name: name.to_owned(),
                backup: backup.clone(),
                moment: *moment,
                ..Default::default()
            },
        };
        let living =
            |id: InstanceId| Some((id, installation.name_of(id)?, installation.uuid_of(id)?));
        if let Some((id, name, uuid)) = installation
            .instance_ids()
            .filter_map(living)
            .find(|(_, name, uuid)| is_meant(name, uuid))
        {
            if installation.instance(id).is_some_and(|it| !it.is_published()) {
                return Err(format!(
                    "{name} is being filled or deleted: wait until `holdfast list` shows that to be over"
                ));
            }
            let mut model = model(name, uuid, installation.spec_of(id));
            model.restore.takes_backup = !is_past;
            return Ok(Some(model));
        }
        let had_keys = |it: &&v1::DeletedInstance| it.not_restored.is_empty();
        let gone = deleted.iter().filter(had_keys).rfind(|it| is_meant(&it.name, &it.uuid)).ok_or_else(|| {
            format!(
                "there is no instance {from}, living or deleted (`holdfast list`). For other backups, create an empty instance and \
                 fill it with `holdfast --instance NAME restore --of ID`"
            )
        })?;
        let mut model = model(&gone.name, &gone.uuid, gone.spec.as_ref());
        if gone.name == request.name {
            model.port = gone.port;
        }
        if !is_past {
            model.restore.backup.clone_from(&gone.last_backup);
        }
        Ok(Some(model))
    }

    /// Those that the new instance takes over, before its memory and its plan have their say.
    pub(super) fn settings(&self) -> HashMap<String, String> {
        let mut settings = self.spec.settings.clone();
        settings.retain(|name, _| {
            parameters::lookup(name)
                .is_some_and(|it| it.scope != Scope::Fixed || name == placement::SETTING)
        });
        if let Some(rules) = settings.get_mut(placement::SETTING) {
            // No key has to move for a rule that is on its way.
            *rules = Placement::parse(rules).unwrap_or_default().completed().describe();
        }
        settings
    }
}
