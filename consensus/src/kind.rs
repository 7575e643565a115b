//! Values of `RaftMessage::kind`.

use raft::eraftpb::MessageType;

pub const APPEND: u32 = MessageType::MsgAppend as u32;
pub const APPEND_RESPONSE: u32 = MessageType::MsgAppendResponse as u32;
pub const VOTE_RESPONSE: u32 = MessageType::MsgRequestVoteResponse as u32;
pub const HEARTBEAT: u32 = MessageType::MsgHeartbeat as u32;
pub const HEARTBEAT_RESPONSE: u32 = MessageType::MsgHeartbeatResponse as u32;
pub const TIMEOUT_NOW: u32 = MessageType::MsgTimeoutNow as u32;
