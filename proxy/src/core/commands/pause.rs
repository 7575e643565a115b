//! Which commands CLIENT PAUSE holds up.
//!
//! Under a pause of writes, functions with the flag `no-writes` run. Only shards know the flags, so the first FCALL of a
//! pause has one list them. They stay valid: FUNCTION LOAD is paused too.

use super::inquiry::Goal;
use super::routing::declares_no_writes;
use super::{Inquiries, Scripts};
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Kind, READ_COMMAND, Router};
use bytes::Bytes;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::resp::RawRequest;
use holdfast_proto::resp::reply::{self, Value};
use std::collections::BTreeSet;

/// The functions with `no-writes`, for the present pause.
#[derive(Default)]
pub(crate) struct ReadOnlyFunctions {
    /// In lower case. `None`: not known yet.
    names: Option<BTreeSet<Vec<u8>>>,
    /// Clients, and their generations, that wait for the list.
    waiting: Vec<(ClientIndex, u32)>,
}

impl ReadOnlyFunctions {
    /// A pause begins: functions may have changed since the last one.
    pub(crate) fn forget(&mut self) {
        self.names = None;
    }

    /// Why the request has to wait, if it has.
    pub(super) fn stall_for_pause(
        &mut self,
        base: &mut Base,
        inquiries: &mut Inquiries,
        scripts: &Scripts,
        index: ClientIndex,
        spec: &CommandSpec,
        request: &RawRequest,
    ) -> Option<Stall> {
        let (_, writes_only) =
            base.clients.pause.filter(|(until_us, _)| base.now_us < *until_us)?;
        // Whoever is to end the pause may have to connect first.
        if spec.name.starts_with("client") || matches!(spec.name, "auth" | "hello") {
            return None;
        }
        let client = base.clients.get(index)?;
        let writes = match &client.transaction {
            _ if !writes_only => Some(true),
            Some(queued) if spec.name == "exec" => queued.requests().try_fold(false, |any, it| {
                let spec = command::resolve(it.arg(0), it.iter().nth(1));
                Some(any || spec.map_or(Some(false), |spec| self.may_write(scripts, spec, it))?)
            }),
            _ => self.may_write(scripts, spec, request),
        };
        if let Some(writes) = writes {
            return writes.then_some(Stall::Paused);
        }
        self.waiting.push((index, client.generation));
        if self.waiting.len() == 1 {
            inquiries.inquire(base, None, Goal::ReadOnlyFunctions);
        }
        Some(Stall::Script)
    }

    /// Redis's `CMD_WRITE | CMD_MAY_REPLICATE`, and what a script says of itself. `None`: functions must be listed first.
    fn may_write(
        &self,
        scripts: &Scripts,
        spec: &CommandSpec,
        request: &RawRequest,
    ) -> Option<bool> {
        Some(match spec.name {
            "publish" | "spublish" | "pfcount" => true,
            "eval" => !declares_no_writes(request.arg(1)),
            "evalsha" => !scripts.is_readonly(request.arg(1)),
            "fcall" => {
                let names = self.names.as_ref()?;
                !names.contains(&request.arg(1).to_ascii_lowercase())
            }
            _ => spec.is_write(),
        })
    }

    /// After an error all functions count as writing.
    pub(crate) fn take_list(&mut self, base: &mut Base, answers: &[(ShardIndex, Bytes)]) {
        let list = answers.first().and_then(|(_, answer)| reply::parse(answer).ok());
        let libraries = list.as_ref().and_then(Value::as_array).unwrap_or_default();
        let names = libraries
            .iter()
            .filter_map(|library| field(library, "functions")?.as_array())
            .flatten()
            .filter_map(|function| {
                let flags = field(function, "flags")?.as_array()?;
                let name = field(function, "name")?.as_bytes()?;
                let is_readonly = flags.iter().any(|flag| flag.as_bytes() == Some(b"no-writes"));
                is_readonly.then(|| name.to_ascii_lowercase())
            });
        self.names = Some(names.collect());
        base.clients.unstall(std::mem::take(&mut self.waiting));
    }
}

/// A pause of clients ends at the next tick.
pub(crate) fn unpause(base: &mut Base) {
    if let Some((until_us, _)) = &mut base.clients.pause {
        *until_us = 0;
        base.upstream.hurry_up();
    }
}

/// Every shard has all libraries.
pub(super) fn questions(map: &Router) -> Vec<(ShardIndex, Kind, Bytes)> {
    let list = Bytes::from_static(b"*2\r\n$8\r\nFUNCTION\r\n$4\r\nLIST\r\n");
    let shard = map.shards_up().first().or_else(|| map.serving_shards().first()).copied();
    shard.map(|shard| (shard, READ_COMMAND, list)).into_iter().collect()
}

/// Of a map in RESP2.
fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = map.as_array()?.as_chunks().0.iter();
    pairs.find(|[key, _]| key.as_bytes() == Some(name.as_bytes())).map(|[_, value]| value)
}
