//! What a restore brings back besides keys: settings, co-location rules, the clients' CA, and [who gets in](super::access).
//!
//! Only a new cluster gets them unasked. One that is in use has passwords and rules that are later than any backup's.

use super::access;
use super::report::Report;
use crate::backup::source::Source;
use crate::backup::state;
use crate::cluster::present_spec;
use crate::cluster::{ClusterArgs, ClusterFile};
use crate::deployment::certificates::SERVER_CERT;
use crate::deployment::client_ca;
use crate::operator::colocation;
use crate::operator::shard::Voice;
use anyhow::{Context, ensure};
use holdfast_backup::moment::State;
use holdfast_proto::v1::Configuration;
use holdfast_proto::{parameters, placement};
use holdfast_sentinel::time::date_and_time;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

const ALL: &str = "users, groups, credentials, operators, settings and the clients' CA";
const CLIENT_CA: &str = "the clients' CA";
/// Proxies look at their certificate's file every 2 s.
const RELOADED_WITHIN: Duration = Duration::from_secs(8);

/// Whether the configuration is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Never,
    /// If the cluster has not made the backup itself, and nobody has given it users.
    IfNew,
    Always,
}

/// The configuration that a restore is to bring back, if any.
#[derive(Default)]
pub(super) struct Recovery {
    stored: Option<Configuration>,
    report: Report,
}

impl Recovery {
    /// Changes nothing. `newest`: with all changes that were archived after the state's moment.
    pub(super) async fn prepare(
        scope: Scope,
        newest: bool,
        source: &Source,
        state: &State,
        cluster: &ClusterArgs,
    ) -> anyhow::Result<Self> {
        let mut report = Report::default();
        let is_wanted = match scope {
            Scope::Never => false,
            Scope::IfNew => is_new(cluster, state).await?,
            Scope::Always => true,
        };
        if !is_wanted {
            let command = cluster.command();
            let why = format!(
                "this cluster keeps its own; `{command} restore --config-only` brings the backup's"
            );
            report.not_restored.push(format!("{ALL}: {why}"));
            return Ok(Self { stored: None, report });
        }
        let stored = report.note(ALL, state::configuration(state, source, newest).await);
        if stored == Some(None) {
            let why =
                "the backup holds none, as those of earlier releases do not: set them up again";
            report.not_restored.push(format!("{ALL}: {why}"));
            report.failed = scope == Scope::Always;
        }
        let mut stored = stored.flatten();
        report.at_ms = stored.as_ref().map(|stored| stored.time_ms);
        if let Some(stored) = stored.as_ref().filter(|_| !newest)
            && let Ok(Some(last)) = state::configuration(state, source, true).await
            && let last_ms = last.time_ms
            && *stored != (Configuration { time_ms: stored.time_ms, ..last })
        {
            report.not_restored.push(format!("later changes of users or settings, the last at {} UTC; `--config-only` without a backup or moment takes that state", date_and_time(last_ms)));
        }
        // Operators are the installation's: a restore into one instance must not let anybody into the others.
        if let Some(stored) = stored.as_mut().filter(|_| !cluster.is_default()) {
            stored.operators.clear();
        }
        // A limit names instances by numbers, which in another installation are those of others.
        if let Some(stored) = &mut stored
            && stored.operators.iter().any(|operator| !operator.instances.is_empty())
            && !state::is_of(state, &cluster.access()?.topology().await?)
        {
            let limited =
                stored.operators.extract_if(.., |operator| !operator.instances.is_empty());
            report.not_restored.extend(limited.map(|it| {
                format!(
                    "operator {}: it was limited to instances; create it again with --only",
                    it.name
                )
            }));
        }
        Ok(Self { stored, report })
    }

    pub(super) fn has_placement(&self) -> bool {
        self.rules().is_some()
    }

    fn rules(&self) -> Option<&String> {
        self.stored.as_ref()?.settings.get(placement::SETTING).filter(|rules| !rules.is_empty())
    }

    /// Co-location rules, before there are keys that would have to move for them.
    pub(super) async fn restore_placement(&mut self, cluster: &ClusterArgs) {
        let Some(rules) = self.rules().cloned() else { return };
        let set = async { colocation::set(&cluster.access()?, &rules, Voice::Silent).await };
        self.report.note("co-location rules", set.await);
    }

    /// All the rest.
    pub(super) async fn restore(self, cluster: &ClusterArgs) -> Report {
        let Self { stored: Some(stored), mut report } = self else { return self.report };
        // First: the change of users has the nodes archive the configuration, which is to have this CA in it.
        // It is the installation's too.
        if cluster.is_default()
            && let Err(error) = restore_client_ca(&stored, cluster, &mut report).await
        {
            report.not_restored.push(format!("{CLIENT_CA}: {error:#}"));
        }
        // Before the users: `allow-list` and `force-tls` may be all that protects one without a password.
        let outcome = restore_settings(&stored, cluster, &mut report).await;
        if report.note("settings, and therefore users", outcome).is_some() {
            let outcome = access::restore(&stored, cluster, &mut report).await;
            report.note("users, groups, credentials and operators", outcome);
        }
        report
    }
}

async fn is_new(cluster: &ClusterArgs, state: &State) -> anyhow::Result<bool> {
    let access = cluster.access()?;
    let topology = access.topology().await?;
    // Credentials and the members of groups are users too.
    Ok(!state::is_of(state, &topology) && topology.spec.is_some_and(|spec| spec.users.is_empty()))
}

async fn restore_settings(
    stored: &Configuration,
    cluster: &ClusterArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (own, mut settings) = (present_spec(cluster).await?.settings, BTreeMap::new());
    let mut wanted = BTreeMap::from_iter(stored.settings.clone());
    // New clusters store their version; one that has none reports 7.2.
    wanted.entry("compatibility".to_owned()).or_insert_with(|| "7.2".to_owned());
    for (name, value) in &wanted {
        let is_same = own.get(name) == Some(value);
        if name == placement::SETTING {
            let done =
                (is_same && !value.is_empty()).then(|| format!("co-location rules: {value}"));
            report.restored.extend(done);
        } else if name == "maxmemory" && memory_limit(Some(value)) > memory_limit(own.get(name)) {
            // These machines may be smaller than those that are lost.
            report
                .not_restored
                .push(format!("maxmemory {value}: this cluster's own limit is lower"));
        } else {
            let checked = parameters::check_all([(name, value)], |_| None);
            settings.extend(
                report.note("a setting", checked.map_err(anyhow::Error::msg)).into_iter().flatten(),
            );
        }
    }
    if !settings.is_empty() {
        let names = Vec::from_iter(settings.keys().cloned()).join(", ");
        cluster.access()?.set_settings(settings).await?;
        report.restored.push(format!("settings: {names}"));
    }
    Ok(())
}

/// Of the setting `maxmemory`, in bytes.
fn memory_limit(value: Option<&String>) -> u64 {
    value.and_then(|bytes| bytes.parse().ok()).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// An error says what is left to the operator.
async fn restore_client_ca(
    stored: &Configuration,
    cluster: &ClusterArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    ensure!(
        !stored.client_ca.is_empty(),
        "the backup does not hold it, since the nodes had no client-ca.pem. Give clients the new one: `holdfast connection --ca`"
    );
    let (former, file) = (client_ca::Former::parse(&stored.client_ca)?, cluster.file()?);
    let tls = file.ca_cert.parent().context("the CA's file is in no directory")?;
    let vouchers = former.vouch_for(&file.ca_cert)?;
    // In a pod the file is not at hand, or cannot be written. What is to be appended is no secret.
    if let Err(error) = former.install(tls) {
        ensure!(
            serves_clients_of(&former, cluster, Duration::ZERO).await?,
            "{error:#}. Append this to the {SERVER_CERT} that `init` or `up` wrote, and give that to each proxy:\n{vouchers}"
        );
    } else {
        // The directories of `up` and of `init`.
        for config_dir in [tls.with_file_name("conf"), tls.with_file_name("")] {
            if config_dir.join("secret").exists() {
                client_ca::export(tls, &config_dir);
            }
        }
        ensure!(
            serves_clients_of(&former, cluster, RELOADED_WITHIN).await?,
            "it is in {}, which not all proxies read. Copy that to each proxy, and client-ca.pem to each node (compose: `docker compose up -d`)",
            tls.join(SERVER_CERT).display()
        );
    }
    report.restored.push(format!("{CLIENT_CA}: clients that trust the former one connect too"));
    Ok(())
}

/// Whether each proxy that answers at all has a certificate that the former CA's clients accept.
async fn serves_clients_of(
    former: &client_ca::Former,
    cluster: &ClusterArgs,
    patience: Duration,
) -> anyhow::Result<bool> {
    // The container image has no /tmp.
    let temporary = || NamedTempFile::new().or_else(|_| NamedTempFile::new_in("."));
    let (trusted, path) = (temporary()?, temporary()?);
    std::fs::write(&trusted, former.certificate())?;
    let own = ClusterFile::load(&std::path::absolute(cluster.path())?)?;
    std::fs::write(
        &path,
        toml::to_string(&ClusterFile { ca_cert: trusted.path().into(), ..own })?,
    )?;
    let as_former = ClusterArgs { cluster: path.path().into(), ..cluster.clone() };
    let (proxies, begun) = (cluster.connect_all().await?.len(), Instant::now());
    while as_former.connect_all().await.map_or(0, |all| all.len()) < proxies {
        if begun.elapsed() >= patience {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(true)
}
