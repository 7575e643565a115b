//! What people call a node: its configured name, or the host it runs on. Ids follow the order of registration,
//! which nobody remembers: the process `node-4` may have the id 3. So no text for people says "node 3".

use holdfast_proto::v1::{NodeInfo, Topology};

/// The configured name or else the host, if that is the node's alone; otherwise host and port of its links.
pub fn name(topology: &Topology, id: u64) -> String {
    match topology.nodes.iter().find(|node| node.id == id) {
        Some(node) => name_of(topology, node),
        None => format!("node with id {id}"),
    }
}

fn name_of(topology: &Topology, node: &NodeInfo) -> String {
    if is_gone(node) {
        return match node.name.as_str() {
            "" => format!("node with id {}", node.id),
            name => format!("{name} (former, id {})", node.id),
        };
    }
    let own = short_name(node);
    let mut others = topology.nodes.iter().filter(|other| other.id != node.id && !is_gone(other));
    let shared = others.any(|other| short_name(other) == own);
    if shared { node.link_addr.clone() } else { own.to_owned() }
}

/// It was removed, or another node has its address.
fn is_gone(node: &NodeInfo) -> bool {
    node.link_addr.is_empty()
}

fn short_name(node: &NodeInfo) -> &str {
    match node.name.as_str() {
        "" => node.link_addr.rsplit_once(':').map_or(node.link_addr.as_str(), |(host, _)| host),
        name => name,
    }
}

/// The name as a sentence has it: `node db2`, but `node-4`.
pub fn label(topology: &Topology, id: u64) -> String {
    let name = name(topology, id);
    if name.starts_with("node") { name } else { format!("node {name}") }
}

/// A sentence of the cores, which know only ids, with a [`label`] for each `node 3` and for each of `node(s) 1, 2`.
pub fn annotate(topology: &Topology, text: &str) -> String {
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("node") {
        done += before;
        let list = after.strip_prefix("(s) ");
        let Some((id, after)) = list.or_else(|| after.strip_prefix(' ')).and_then(split_id) else {
            done += "node";
            rest = after;
            continue;
        };
        done += &label(topology, id);
        rest = after;
        while let Some((id, after)) = list.and_then(|_| rest.strip_prefix(", ")).and_then(split_id)
        {
            done = format!("{done}, {}", label(topology, id));
            rest = after;
        }
    }
    done + rest
}

/// The number that a text begins with, unless it is the beginning of a host such as `10.0.0.1` or `1a`.
fn split_id(text: &str) -> Option<(u64, &str)> {
    let digits = text.split([' ', ',', ':', ';', ')']).next()?.trim_end_matches('.');
    Some((digits.parse().ok()?, &text[digits.len()..]))
}

/// A sentinel's address.
pub fn sentinel(topology: &Topology, id: u64) -> String {
    let known = topology.sentinels.iter().find(|sentinel| sentinel.id == id);
    known.map_or_else(|| id.to_string(), |sentinel| sentinel.api_addr.clone())
}

/// The node that `text` names: by name, by host, by address, or by id (`3` or `n3`).
pub fn find(topology: &Topology, text: &str) -> Result<u64, String> {
    let number: Option<u64> = text.strip_prefix('n').unwrap_or(text).parse().ok();
    let named = |node: &&NodeInfo| name_of(topology, node) == text || node.link_addr == text;
    let numbered = |node: &&NodeInfo| Some(node.id) == number;
    let found = topology.nodes.iter().find(named);
    if let Some(node) = found.or_else(|| topology.nodes.iter().find(numbered)) {
        return Ok(node.id);
    }
    let current = topology.nodes.iter().filter(|node| !is_gone(node));
    let names: Vec<String> = current.map(|node| name_of(topology, node)).collect();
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
    fn a_node_is_called_by_its_name_whatever_its_id() {
        let mut topology = topology(&["h:1", "", "h:3", "h:4", "h:5"]);
        for (node, name) in topology.nodes.iter_mut().zip(["node-3", "node-4", "node-4", "a", "a"])
        {
            node.name = name.to_owned();
        }
        assert_eq!([find(&topology, "node-3"), find(&topology, "node-4")], [Ok(1), Ok(3)]);
        assert_eq!(find(&topology, "h:3"), Ok(3));
        assert_eq!(annotate(&topology, "node 3 is down"), "node-4 is down");
        assert_eq!(annotate(&topology, "node 2 is gone"), "node-4 (former, id 2) is gone");
        assert_eq!(annotate(&topology, "on node(s) 3, 1"), "on node-4, node-3");
        assert_eq!(name(&topology, 5), "h:5", "two have its name");
        let error = find(&topology, "db9").unwrap_err();
        assert!(error.ends_with("there are node-3, node-4, h:4, h:5"), "{error}");
    }

    #[test]
    fn ids_in_sentences_give_way_to_names_once() {
        let topology = topology(&["a:7001", "b:7001", ""]);
        for (text, named) in [
            ("node 1: to node 2, 3 times (node 1)", "node a: to node b, 3 times (node a)"),
            ("start node 2. Or node 1.", "start node b. Or node a."),
            ("node 3, node 12", "node with id 3, node with id 12"),
        ] {
            assert_eq!(annotate(&topology, text), named);
            assert_eq!(annotate(&topology, named), named);
        }
        for text in ["node 1.2.3.4 is down", "no node ", "2 node(s). 3 nodes 1", "node-1 node"] {
            assert_eq!(annotate(&topology, text), text);
        }
    }
}
