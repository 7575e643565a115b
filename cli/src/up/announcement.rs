//! What `up` prints once the cluster serves.

use super::layout::{self, BACKUP_KEY, BACKUPS, Layout};
use super::{UpArgs, backup_dir};
use crate::client::Uri;
use crate::cluster::uris::with_present_password;
use crate::deployment::certificates::CA_CERT;
use crate::deployment::persistence;
use crate::output::say;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1;
use std::time::Duration;

/// Of the earlier clusters in the store, how many are offered for a restore.
const OTHERS_SHOWN: usize = 3;

pub(super) fn announce(
    args: &UpArgs,
    layout: &Layout,
    took: Duration,
    topology: &v1::Topology,
    deleted: &[v1::DeletedInstance],
    token: Option<&str>,
) {
    // Shards, replicas, persistence and the password may have changed since the bootstrap.
    let spec = topology.spec.clone().unwrap_or_default();
    let maxmemory: u64 =
        spec.settings.get("maxmemory").and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
    let ca = args.data_dir.join("tls").join(CA_CERT);
    let uri_of = |proxy| {
        let first = layout.uri(args.host(), proxy);
        with_present_password(&first, topology).unwrap_or(first)
    };
    let uri = uri_of(0);
    let port = layout.proxies[0].tls;
    say!(
        "holdfast is up ({} shards x {} replicas on {} nodes, {} sentinels, {} proxies; {:.1} s)\n",
        topology.shards.iter().filter(|shard| shard.instance() == InstanceId::DEFAULT).count(),
        spec.replicas,
        topology.nodes.iter().filter(|node| !node.peer_addr.is_empty()).count(),
        layout.sentinels.len(),
        layout.proxies.len(),
        took.as_secs_f64(),
    );
    say!("  URI        {uri}");
    for proxy in 1..layout.proxies.len() {
        say!("             {}", uri_of(proxy));
    }
    say!("  REDIS_URL={uri}");
    say!("  CA         {}", ca.display());
    if let Some(plain) = layout.proxies[0].plain {
        say!("  no TLS     port {plain}");
    }
    match maxmemory >> 20 {
        0 => say!("  maxmemory  no limit"),
        mib => say!("  maxmemory  {mib} MiB of data"),
    }
    say!("  writes     {}", persistence::describe(spec.persistence()));
    if !topology.instances.is_empty() {
        let folder = word(&args.data_dir.to_string_lossy());
        say!("  instances  {} more: holdfast list --cluster {folder}", topology.instances.len());
    }
    backups(args, layout, topology, deleted);
    let dashboard = layout::local(layout.sentinels[0].dashboard);
    match token {
        Some(token) => say!("  dashboard  http://{dashboard}/#{token}"),
        None => say!("  dashboard  http://{dashboard} (holdfast operators create)"),
    }
    say!(
        "  try        redis-cli --tls --cacert {} -h {} -p {port} -a {} --no-auth-warning\n",
        word(&ca.to_string_lossy()),
        args.host(),
        word(&Uri::parse(&uri).ok().and_then(|uri| uri.password).unwrap_or_default()),
    );
    say!("Ctrl-C stops the cluster; its data stays in {}.", args.data_dir.display());
}

fn backups(
    args: &UpArgs,
    layout: &Layout,
    topology: &v1::Topology,
    deleted: &[v1::DeletedInstance],
) {
    if args.no_backups {
        return say!("  backups    none (--no-backups)");
    }
    let [store, key] = [BACKUPS, BACKUP_KEY].map(|name| {
        let path = args.data_dir.join(name);
        path.canonicalize().unwrap_or(path).display().to_string()
    });
    say!("  backups    {}", layout.backup_store.as_ref().unwrap_or(&store));
    say!("  their key  {key}");
    let mut others = backup_dir::other_clusters(&args.data_dir, &layout.cluster_id);
    // Instances, also deleted ones, have backups in the same store, and are no earlier clusters.
    others.retain(|(_, id)| {
        topology.instances.iter().all(|instance| hex::encode(&instance.uuid) != *id)
            && deleted.iter().all(|instance| hex::encode(&instance.uuid) != *id)
    });
    for (last_change, id) in others.iter().take(OTHERS_SHOWN) {
        say!(
            "  earlier    holdfast restore --cluster {} --of {id}   # {}",
            word(&args.data_dir.to_string_lossy()),
            last_change.strftime("%F %R UTC")
        );
    }
}

/// `text` as one word of a shell command.
fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
