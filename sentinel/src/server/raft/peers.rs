//! Messages between the sentinels: those of their group, and who they say they are.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_consensus::transport::{Transport, TransportConfig, TransportEvents, TransportHandle};
use holdfast_platform::mtls::{Mtls, Role};
use holdfast_platform::starts::Start;
use holdfast_proto::ids::{RaftId, SentinelId, ShardId};
use holdfast_proto::v1;
use std::sync::mpsc::SyncSender;

use super::handle::Input;
use crate::config::{Config, Member};
use crate::raft::bootstrap::sentinel_of;
use crate::server::orders::Orders;

/// Passes on what the transport hears. A full queue drops: raft repeats.
struct Inbox(SyncSender<Input>);

impl TransportEvents for Inbox {
    fn received(&self, _from: u64, messages: Vec<(ShardId, v1::RaftMessage)>) {
        for (shard, message) in messages {
            if shard == ShardId::METADATA {
                let _ = self.0.try_send(Input::Message(message));
            }
        }
    }

    fn unreachable(&self, sentinel: u64) {
        let _ = self.0.try_send(Input::Unreachable(SentinelId(sentinel)));
    }
}

/// Listens for the others until it is dropped.
pub(crate) fn listen(
    config: &Config,
    secret: &Bytes,
    mtls: &Mtls,
    start: Start,
    listener: TcpListener,
    inputs: SyncSender<Input>,
) -> std::io::Result<Transport> {
    let cluster_id = Bytes::copy_from_slice(&config.cluster_id.0);
    let options = TransportConfig::new(cluster_id, secret.clone(), config.id, start);
    let options = TransportConfig { mtls: mtls.clone(), peer_role: Role::Sentinel, ..options };
    Transport::start(options, listener, Inbox(inputs))
}

/// The way to the other sentinels.
pub(crate) struct Peers {
    pub(crate) transport: TransportHandle,
    pub(crate) orders: Arc<Orders>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) cluster_id: Bytes,
    pub(crate) others: Vec<Member>,
    /// Where their answers go.
    pub(crate) inputs: SyncSender<Input>,
}

impl Peers {
    /// Connects to the others for the group's messages. Not earlier: their connections to a sentinel end when
    /// it makes new ones from another folder.
    pub(crate) fn join(&self) {
        let others: BTreeMap<u64, String> =
            self.others.iter().map(|m| (m.id, m.peer_addr.clone())).collect();
        self.transport.set_peers(&others);
    }

    pub(crate) fn send(&self, messages: Vec<v1::RaftMessage>, founded_ms: u64) {
        for message in messages {
            let message = v1::RaftMessage { founded_ms, ..message };
            self.transport.send(sentinel_of(RaftId(message.to)).0, ShardId::METADATA, message);
        }
    }

    /// Tells all others who this sentinel is.
    pub(crate) fn introduce(&self, introduction: &v1::SentinelIntroduction) {
        for other in &self.others {
            let (orders, inputs) = (Arc::clone(&self.orders), self.inputs.clone());
            let (other, cluster_id) = (other.clone(), self.cluster_id.clone());
            let introduction = v1::SentinelIntroduction { cluster_id, ..introduction.clone() };
            self.runtime.spawn(async move {
                let addr = &other.api_addr;
                match orders.introduce(addr, introduction).await {
                    Ok(answer) => {
                        orders.check_answerer(&other, answer.sentinel);
                        let _ = inputs.try_send(Input::Answered(answer));
                    }
                    Err(error) => tracing::debug!(addr, %error, "a sentinel does not answer"),
                }
            });
        }
    }
}
