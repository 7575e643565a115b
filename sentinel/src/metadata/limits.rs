//! What the metadata may hold, so that they fit into every message that must carry them.

pub(super) use holdfast_proto::acl::USER_LEN_MAX;
use holdfast_proto::instance::INSTANCES_MAX;
use holdfast_proto::sentinel_client::MESSAGE_LEN_BYTES_MAX;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;
use prost::Message as _;

use super::outcome::Rejection;

/// How many events the history keeps: weeks of an ordinary cluster in about a megabyte.
pub(super) const EVENTS_MAX: usize = 4096;
/// More worker threads than any machine has cores; a bound against nonsense.
pub(super) const PROXY_WORKERS_MAX: u32 = 1024;

/// Of an event; a longer text is cut.
pub(super) const EVENT_LEN_MAX: usize = 1024;

/// ACL users of a cluster; the whole topology goes to every proxy and node.
pub(super) const USERS_MAX: usize = 10_000;
/// Users and settings together, bytes: tens of thousands of usual users. With more, whoever starts could not
/// get them over a slow network before it gives up.
pub(super) const SPEC_LEN_MAX: usize = 8 << 20;
/// The same for each other instance than `default`: some hundreds of users. Together they are in every topology.
const INSTANCE_SPEC_LEN_MAX: usize = 64 << 10;
/// Rules of all users together; a selector counts as [`RULES_PER_SELECTOR`]. Each proxy holds them parsed, which takes
/// up to 35 times their text.
const RULES_MAX: usize = 400_000;
const RULES_PER_SELECTOR: usize = 16;
/// Nodes, and proxies; far beyond the clusters that this is made for.
pub(super) const MACHINES_MAX: usize = 1024;
/// Operators, and named passwords; each takes less than 512 bytes, besides an operator's instances.
pub(super) const OPERATORS_MAX: usize = 256;
pub(super) const CREDENTIALS_MAX: usize = 2048;
/// Of the name of a user with credentials: each of them repeats it.
pub(super) const CREDENTIAL_USER_LEN_MAX: usize = 256;
/// Of an operator's or a credential's name.
pub(super) const LABEL_LEN_MAX: usize = 64;
/// Of each address or name that a node or a proxy registers with. A host name has at most 253 bytes.
pub(super) const NAME_LEN_MAX: usize = 300;

/// So everything fits into one message, whoever sends it: the state as a snapshot, the topology to every
/// process, all events to an operator.
const _: () = {
    let events = EVENTS_MAX * (2 * EVENT_LEN_MAX);
    let machines = MACHINES_MAX * (16 * NAME_LEN_MAX + 8 * PROXY_WORKERS_MAX as usize);
    let access = (OPERATORS_MAX + CREDENTIALS_MAX) * 512 + OPERATORS_MAX * INSTANCES_MAX * 5;
    let specs = SPEC_LEN_MAX + INSTANCES_MAX * INSTANCE_SPEC_LEN_MAX;
    assert!(specs + events + machines + access < MESSAGE_LEN_BYTES_MAX);
};

/// A text of a bearable length.
pub(super) fn cut(mut text: String) -> String {
    if text.len() > EVENT_LEN_MAX {
        text.truncate(text.floor_char_boundary(EVENT_LEN_MAX - "…".len()));
        text.push('…');
    }
    text
}

pub(super) fn check_length(spec: &v1::ClusterSpec) -> Result<(), Rejection> {
    let len = spec.encoded_len();
    let most = if spec.instance == 0 { SPEC_LEN_MAX } else { INSTANCE_SPEC_LEN_MAX };
    if len <= most { Ok(()) } else { Err(Rejection::SpecTooLong { len, most }) }
}

/// Checked before the log only, so concurrent changes can pass the limit. One that adds no rules is always taken.
pub(super) fn check_rules(
    before: &v1::ClusterSpec,
    after: &v1::ClusterSpec,
) -> Result<(), Rejection> {
    let count = |spec: &v1::ClusterSpec| {
        let weight = |word: &str| if word.starts_with('(') { RULES_PER_SELECTOR } else { 1 };
        spec.users
            .values()
            .flat_map(|rules| rules.split_ascii_whitespace())
            .map(weight)
            .sum::<usize>()
    };
    let rules = count(after);
    if rules > RULES_MAX && rules > count(before) {
        return Err(Rejection::Invalid(format!(
            "all users together would have more than {RULES_MAX} rules (a selector counts as {RULES_PER_SELECTOR})"
        )));
    }
    Ok(())
}

pub(super) fn check_names<'a>(
    names: impl IntoIterator<Item = &'a String>,
) -> Result<(), Rejection> {
    match names.into_iter().find(|name| name.len() > NAME_LEN_MAX) {
        Some(name) => Err(Rejection::Invalid(format!("{} is too long", cut(name.clone())))),
        None => Ok(()),
    }
}

pub(super) fn check_spec(spec: &v1::ClusterSpec) -> Result<(), Rejection> {
    check_length(spec)?;
    if spec.shards == 0 || spec.shards > u32::from(SLOT_COUNT) || spec.replicas == 0 {
        let text = format!("{} shards of {} replicas cannot be", spec.shards, spec.replicas);
        return Err(Rejection::Invalid(text));
    }
    Ok(())
}

pub(super) fn check_node(node: &v1::NodeInfo) -> Result<(), Rejection> {
    let fields = [
        ("instance", &node.instance),
        ("link_addr", &node.link_addr),
        ("peer_addr", &node.peer_addr),
        ("heartbeat_addr", &node.heartbeat_addr),
        ("control_addr", &node.control_addr),
    ];
    let others = [&node.metrics_addr, &node.zone, &node.name];
    check_names(fields.iter().map(|(_, value)| *value).chain(others))?;
    match fields.iter().find(|(_, value)| value.is_empty()) {
        Some((name, _)) => Err(Rejection::Invalid(format!("the node has no {name}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_may_have_only_so_many_rules_together() {
        let rules = |selectors| "(+get|a) ".repeat(selectors);
        let users = (0..100).map(|number| (format!("u{number}"), rules(300))).collect();
        let mut spec = v1::ClusterSpec { users, ..Default::default() };
        let is_taken = |spec: &v1::ClusterSpec, name: &str, selectors| {
            let mut after = spec.clone();
            after.users.insert(name.to_owned(), rules(selectors));
            check_rules(spec, &after).is_ok()
        };
        assert!(!is_taken(&spec, "new", 1) && is_taken(&spec, "u1", 299));
        spec.users.retain(|name, _| name.len() == 2);
        assert!(is_taken(&spec, "new", 300));
    }
}
