//! Votes for a member that is given up.
//!
//! With two copies neither is a majority without the other. When one is away, whoever sees both (the
//! sentinels) decides which one goes on: once, on record, and never for both. That one then has the vote
//! of the other, too: what it would send there is answered as if it had been granted and stored.
//!
//! Nothing is lost, because what is committed is on both of them: also right after they have become the voters, since
//! nothing is proposed behind a change until it has taken effect. Nothing is served twice: the other one can
//! neither commit nor renew a lease without this one, and this one campaigns only when a lease that it
//! confirmed is over, as ever.

use holdfast_proto::v1::RaftMessage;
use protobuf::ProtobufEnum;
use raft::eraftpb::MessageType;

/// What the absent member would answer if it agreed to everything; `None`: nothing.
pub fn answer(message: &RaftMessage) -> Option<RaftMessage> {
    let kind = MessageType::from_i32(i32::try_from(message.kind).ok()?)?;
    let (kind, index) = match kind {
        MessageType::MsgRequestPreVote => (MessageType::MsgRequestPreVoteResponse, 0),
        MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, 0),
        MessageType::MsgHeartbeat => (MessageType::MsgHeartbeatResponse, 0),
        MessageType::MsgAppend => {
            (MessageType::MsgAppendResponse, message.index + message.entries.len() as u64)
        }
        MessageType::MsgSnapshot => (MessageType::MsgAppendResponse, message.snapshot_index),
        _ => return None,
    };
    Some(RaftMessage {
        kind: kind.value() as u32,
        to: message.from,
        from: message.to,
        term: message.term,
        index,
        commit: message.commit,
        context: message.context.clone(),
        recovery: message.recovery,
        ..Default::default()
    })
}
