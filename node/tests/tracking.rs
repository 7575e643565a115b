//! Client tracking on a link, with a real process.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster, Link, command};
use holdfast_proto::frame::push::invalidated_keys;
use holdfast_proto::frame::{AnswerStatus, ReadOp, ReadRequest, Request, Response, flags};
use holdfast_proto::ids::ShardId;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1::PersistenceMode;
use std::time::Duration;

/// The proxies of earlier builds close a link on a frame that they do not know.
#[test]
fn the_keys_of_a_script_are_tracked_but_not_named_to_a_worker_that_has_not_asked() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut writer = Client::new(&cluster.topology, 1, 1);
    writer.write(&[b"SET", b"k", b"before"]);
    let mut link = Link::connect(cluster.link_addr(1), 1, 2).unwrap();
    link.send(&Request::Read(ReadRequest {
        shard: ShardId(1),
        flags: flags::TRACK,
        db: 0,
        slot: Slot::of_key(b"k"),
        tag: 1,
        depends_on_slot: Slot::default(),
        depends_on_seq: 0,
        op: ReadOp::Command,
        body: command(&[b"EVAL_RO", b"return redis.call('get', KEYS[1])", b"1", b"k"]),
    }))
    .unwrap();
    loop {
        match link.receive(Duration::from_secs(20)).unwrap() {
            Response::Tracked { .. } => panic!("the worker does not know this frame"),
            Response::Answer { status, .. } => {
                assert_eq!(status, AnswerStatus::Reply);
                writer.write(&[b"SET", b"k", b"after"]);
            }
            Response::Invalidate { keys } => {
                return assert_eq!(invalidated_keys(keys.slice(8..)).unwrap(), ["k"]);
            }
            _ => {}
        }
    }
}
