//! What people call a node: the host it runs on. Numbers follow the order of registration, which nobody
//! remembers.

use holdfast_proto::v1::{NodeInfo, Topology};

/// The host if it is the node's alone, otherwise host and port of its links.
pub fn name(topology: &Topology, id: u64) -> String {
    match topology.nodes.iter().find(|node| node.id == id) {
        Some(node) => name_of(topology, node),
        None => format!("node {id}"),
    }
}

fn name_of(topology: &Topology, node: &NodeInfo) -> String {
    if node.link_addr.is_empty() {
        // Another one has its address.
        return format!("node {}", node.id);
    }
    let own = host(node);
    let shared = topology.nodes.iter().any(|other| other.id != node.id && host(other) == own);
    if shared { node.link_addr.clone() } else { own.to_owned() }
}

fn host(node: &NodeInfo) -> &str {
    node.link_addr.rsplit_once(':').map_or(node.link_addr.as_str(), |(host, _)| host)
}

/// A sentence of the cores, which know only numbers, with the name behind each `node 3`.
pub fn annotate(topology: &Topology, text: &str) -> String {
    let mut parts = text.split("node ");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| {
        let (number, rest) = part.split_at(part.find([' ', ',', ':', ';']).unwrap_or(part.len()));
        let node = topology.nodes.iter().find(|node| number.parse() == Ok(node.id));
        // The empty address of a node that is gone is in every text.
        match node.filter(|node| !text.contains(&node.link_addr)) {
            Some(node) => format!("{done}node {number} ({}){rest}", name_of(topology, node)),
            None => format!("{done}node {part}"),
        }
    })
}

/// A sentinel's address.
pub fn sentinel(topology: &Topology, id: u64) -> String {
    let known = topology.sentinels.iter().find(|sentinel| sentinel.id == id);
    known.map_or_else(|| id.to_string(), |sentinel| sentinel.api_addr.clone())
}

/// The node that `text` names: by host, by address, or by number (`3` or `n3`).
pub fn find(topology: &Topology, text: &str) -> Result<u64, String> {
    let number: Option<u64> = text.strip_prefix('n').unwrap_or(text).parse().ok();
    let named = |node: &&NodeInfo| name_of(topology, node) == text || node.link_addr == text;
    let numbered = |node: &&NodeInfo| Some(node.id) == number;
    let found = topology.nodes.iter().find(named);
    if let Some(node) = found.or_else(|| topology.nodes.iter().find(numbered)) {
        return Ok(node.id);
    }
    let names: Vec<String> = topology.nodes.iter().map(|node| name_of(topology, node)).collect();
    Err(format!("no node is called '{text}'; there are {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(addresses: &[&str]) -> Topology {
        let nodes = addresses.iter().zip(1..).map(|(address, id)| NodeInfo {
            id,
            link_addr: (*address).to_owned(),
            ..NodeInfo::default()
        });
        Topology { nodes: nodes.collect(), ..Topology::default() }
    }

    #[test]
    fn a_node_is_called_by_its_host_where_that_is_clear() {
        let topology = topology(&["n3.example:7001", "n2:7001", "127.0.0.1:1", "127.0.0.1:2"]);
        let names: Vec<String> = (1..=4).map(|id| name(&topology, id)).collect();
        assert_eq!(names, ["n3.example", "n2", "127.0.0.1:1", "127.0.0.1:2"]);
        assert_eq!(find(&topology, "n3.example").unwrap(), 1);
        assert_eq!(find(&topology, "n2").unwrap(), 2, "the host of that name, not the number");
        assert_eq!(find(&topology, "n3").unwrap(), 3);
        assert_eq!(find(&topology, "127.0.0.1:2").unwrap(), 4);
        let error = find(&topology, "db9").unwrap_err();
        assert!(error.contains("db9") && error.contains("n3.example"), "{error}");
    }

    #[test]
    fn numbers_in_sentences_get_their_names() {
        let topology = topology(&["a:7001", "b:7001", ""]);
        assert_eq!(annotate(&topology, "node 1: to node 2"), "node 1 (a): to node 2 (b)");
        for text in ["node 1.2.3.4 is down", "node 3, node 12, no node ", "node 1 is at a:7001"] {
            assert_eq!(annotate(&topology, text), text);
        }
    }
}
