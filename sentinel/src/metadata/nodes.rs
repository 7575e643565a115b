//! What commands about nodes do: who they are, at which addresses, and what is known of them.

use holdfast_proto::v1;

use super::command::{RegisterNode, RemoveNode, SetClock, SetHealth, SetLevel};
use super::limits::{MACHINES_MAX, check_node};
use super::outcome::{Applied, Outcome, Rejection};
use super::replicas::end_duty;
use super::state::Metadata;

impl Metadata {
    pub(super) fn register_node(&mut self, command: &RegisterNode) -> Applied {
        let mut node = command.node.clone().unwrap_or_default();
        check_node(&node)?;
        let topology = self.topology_mut()?;
        let known = match node.id {
            0 => topology.nodes.iter_mut().find(|n| n.instance == node.instance),
            id => Some(
                topology.nodes.iter_mut().find(|n| n.id == id).ok_or(Rejection::UnknownNode(id))?,
            ),
        };
        node.health = v1::NodeHealth::Up.into();
        if let Some(known) = known {
            (node.clock_ahead_ms, node.duty) = (known.clock_ahead_ms, known.duty);
            if known.instance != node.instance {
                return Err(Rejection::WrongInstance {
                    id: known.id,
                    known: known.instance.clone(),
                    given: node.instance,
                });
            }
            if known.incarnation > node.incarnation {
                return Err(Rejection::StaleIncarnation {
                    node: known.id,
                    given: node.incarnation,
                    actual: known.incarnation,
                });
            }
            node.id = known.id;
            let id = node.id;
            if *known != node {
                let restarted = known.incarnation != node.incarnation;
                let address = node.peer_addr.clone();
                let former = std::mem::replace(known, node);
                let others =
                    topology.nodes.iter_mut().filter(|it| it.id != id && it.peer_addr == address);
                for other in others.filter(|it| command.displaces && displaces(&former, it)) {
                    *other = displaced(other);
                }
                if restarted {
                    end_duty(topology, id);
                    self.event("node-started", 0, id, format!("node {id} started again"));
                }
                self.take_address(id, &address)?;
            }
            return Ok(Outcome::NodeRegistered { id });
        }
        self.add_node(node)
    }

    fn add_node(&mut self, mut node: v1::NodeInfo) -> Applied {
        if self.topology_mut()?.nodes.len() >= MACHINES_MAX {
            return Err(Rejection::TooMany("nodes", MACHINES_MAX));
        }
        self.last_node_id += 1;
        let id = self.last_node_id;
        node.id = id;
        let address = node.peer_addr.clone();
        let text = format!("node {id} registered: {}, zone {:?}", node.link_addr, node.zone);
        self.topology_mut()?.nodes.push(node);
        self.event("node-registered", 0, id, text);
        self.take_address(id, &address)?;
        Ok(Outcome::NodeRegistered { id })
    }

    /// Whoever had the address before this node, with another data folder, cannot come back to it.
    fn take_address(&mut self, id: u64, address: &str) -> Result<(), Rejection> {
        let mut replaced = Vec::new();
        for node in &mut self.topology_mut()?.nodes {
            if node.id != id && node.peer_addr == address {
                replaced.push(node.id);
                *node = without_addresses(node);
            }
        }
        for old in replaced {
            let text =
                format!("node {old} is gone: node {id} has its address and another data directory");
            self.event("node-replaced", 0, old, text);
        }
        Ok(())
    }

    pub(super) fn remove_node(&mut self, command: &RemoveNode) -> Applied {
        let id = command.node;
        let topology = self.topology_mut()?;
        let at = topology.nodes.iter().position(|node| node.id == id);
        let at = at.ok_or(Rejection::UnknownNode(id))?;
        let hosts = topology.shards.iter().flat_map(|s| &s.replicas).any(|r| r.node == id);
        let node = &mut topology.nodes[at];
        if hosts && node.peer_addr.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        let text = match node.peer_addr.is_empty() {
            true => format!("node {id} is forgotten"),
            false if node.name.is_empty() => {
                format!("node {id} ({}) was removed by an operator", node.link_addr)
            }
            // Its entry may go, and then only this text tells which name the id had.
            false => format!("{} (id {id}) was removed by an operator", node.name),
        };
        if hosts {
            *node = without_addresses(node);
        } else {
            topology.nodes.remove(at);
        }
        self.event("node-removed", 0, id, text);
        Ok(Outcome::Done)
    }

    pub(super) fn set_clock(&mut self, command: &SetClock) -> Applied {
        let (id, ahead_ms) = (command.node, command.ahead_ms);
        let topology = self.topology_mut()?;
        let node =
            topology.nodes.iter_mut().find(|n| n.id == id).ok_or(Rejection::UnknownNode(id))?;
        if (node.clock_ahead_ms != 0) == (ahead_ms != 0) {
            return Ok(Outcome::Unchanged);
        }
        node.clock_ahead_ms = ahead_ms;
        let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
        let (kind, what) = match ahead_ms {
            0 => ("clock-right", "agrees with the majority's again".to_owned()),
            1.. => ("clock-wrong", format!("is {seconds} s ahead of the majority's")),
            _ => ("clock-wrong", format!("is {seconds} s behind the majority's")),
        };
        self.event(kind, 0, id, format!("the clock of node {id} {what}"));
        Ok(Outcome::Done)
    }

    pub(super) fn set_level(&mut self, command: &SetLevel) -> Applied {
        let level = command.level;
        let topology = self.topology_mut()?;
        if level <= topology.level {
            return Ok(Outcome::Unchanged);
        }
        let mut nodes = topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
        if let Some(node) = nodes.find(|node| !node.knows_level(level)) {
            return Err(Rejection::UnknownLevel { node: node.id, known: node.level });
        }
        let former = std::mem::replace(&mut topology.level, level);
        let text = format!(
            "format version {level}, up from {former}: every node supports it; an older build cannot run any more"
        );
        self.event("behaviour-level", 0, 0, text);
        Ok(Outcome::Done)
    }

    pub(super) fn set_health(&mut self, command: &SetHealth) -> Applied {
        let id = command.node;
        let topology = self.topology_mut()?;
        let node =
            topology.nodes.iter_mut().find(|n| n.id == id).ok_or(Rejection::UnknownNode(id))?;
        if command.incarnation < node.incarnation {
            return Err(Rejection::StaleIncarnation {
                node: id,
                given: command.incarnation,
                actual: node.incarnation,
            });
        }
        if node.health == command.health && node.incarnation == command.incarnation {
            return Ok(Outcome::Unchanged);
        }
        let restarted = node.incarnation != command.incarnation;
        node.incarnation = command.incarnation;
        let former = std::mem::replace(&mut node.health, command.health);
        if restarted {
            end_duty(topology, id);
        }
        if former != command.health && command.reason != SetHealth::STARTING {
            let (kind, what) = match v1::NodeHealth::try_from(command.health) {
                Ok(v1::NodeHealth::Up) => ("node-up", "up"),
                _ => ("node-down", "down"),
            };
            self.event(kind, 0, id, format!("node {id} is {what}: {}", command.reason));
        }
        Ok(Outcome::Done)
    }
}

/// Whether `other` is only away when a known node takes its address. One that was gone takes it back from a scratch folder,
/// which has come later than itself.
pub(crate) fn displaces(known: &v1::NodeInfo, other: &v1::NodeInfo) -> bool {
    !known.peer_addr.is_empty() || other.id < known.id
}

/// The entry of a node whose address another one has.
pub(crate) fn displaced(node: &v1::NodeInfo) -> v1::NodeInfo {
    // Nobody answers at port 0.
    let nowhere = format!("{}:0", std::net::Ipv4Addr::from(node.id as u32));
    v1::NodeInfo {
        link_addr: nowhere.clone(),
        peer_addr: nowhere.clone(),
        heartbeat_addr: nowhere.clone(),
        control_addr: nowhere,
        metrics_addr: String::new(),
        ..node.clone()
    }
}

/// Of a node that is gone: nobody looks for it any more. Its folder may still come back, to another address.
fn without_addresses(node: &v1::NodeInfo) -> v1::NodeInfo {
    v1::NodeInfo {
        id: node.id,
        instance: node.instance.clone(),
        name: node.name.clone(),
        zone: node.zone.clone(),
        incarnation: node.incarnation,
        health: v1::NodeHealth::ObjectivelyDown.into(),
        ..Default::default()
    }
}
