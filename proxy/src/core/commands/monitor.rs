//! MONITOR: clients that are told every command, of all workers of the process.

use super::PubSub;
use crate::core::Action;
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use bytes::{BufMut, BytesMut};
use holdfast_proto::command::{CommandSpec, flag};
use holdfast_proto::frame::push::Topic;
use holdfast_proto::resp::{RawRequest, parse_array};
use smallvec::SmallVec;

/// Of one command. Each byte may take four, and the line is copied for each monitor.
const SHOWN_BYTES_MAX: usize = 4 << 20;

/// Who watches.
#[derive(Default)]
pub(crate) struct Monitors {
    /// Index and generation of clients of this worker.
    clients: Vec<(ClientIndex, u32)>,
    /// Clients of other workers watch, too.
    elsewhere: bool,
}

impl Monitors {
    /// MONITOR.
    pub(super) fn begin(&mut self, base: &mut Base, pubsub: &mut PubSub, index: ClientIndex) {
        let Some(client) = base.clients.get_mut(index) else { return };
        if !std::mem::replace(&mut client.monitor, true) {
            self.clients.push((index, client.generation));
            base.actions.push(Action::Monitoring { on: true });
            pubsub.set_flag(Topic::Monitor, true);
        }
    }

    /// A client left or was reset.
    pub(crate) fn end(
        &mut self,
        base: &mut Base,
        pubsub: &mut PubSub,
        index: ClientIndex,
        generation: u32,
    ) {
        let before = self.clients.len();
        self.clients.retain(|known| *known != (index, generation));
        if before > 0 && self.clients.is_empty() {
            base.actions.push(Action::Monitoring { on: false });
            pubsub.set_flag(Topic::Monitor, self.is_watched());
        }
    }

    /// Clients of other workers have begun or ceased to watch.
    pub(crate) fn set_elsewhere(&mut self, pubsub: &mut PubSub, on: bool) {
        self.elsewhere = on;
        pubsub.set_flag(Topic::Monitor, self.is_watched());
    }

    pub(super) fn is_watched(&self) -> bool {
        self.elsewhere || !self.clients.is_empty()
    }

    /// Tells the watchers of a command that a client has run or is about to.
    pub(super) fn feed(
        &self,
        base: &mut Base,
        index: ClientIndex,
        spec: &CommandSpec,
        request: &RawRequest,
    ) {
        // Scripts are skipped by the table because Redis shows them by itself, ahead of what they call.
        let skipped = spec.flags.has(flag::SKIP_MONITOR) && !super::is_script(spec);
        if skipped || spec.flags.has(flag::ADMIN) {
            return;
        }
        let Some(client) = base.clients.get(index) else { return };
        let (db, addr) = (client.db, client.addr);
        let args = request.iter().enumerate().map(|(at, arg)| match is_secret(spec, request, at) {
            true => &b"(redacted)"[..],
            false => arg,
        });
        self.show(base, db, format_args!("{addr}"), args);
    }

    /// A script has run a command.
    pub(crate) fn handle_called(&self, base: &mut Base, db: u16, command: &[u8]) {
        let mut args: SmallVec<&[u8], 8> = SmallVec::new();
        if parse_array(command, &mut args).is_ok() {
            self.show(base, db, format_args!("lua"), args.into_iter());
        }
    }

    fn show<'a>(
        &self,
        base: &mut Base,
        db: u16,
        who: std::fmt::Arguments<'_>,
        args: impl Iterator<Item = &'a [u8]>,
    ) {
        let (seconds, micros) = (base.unix_us / 1_000_000, base.unix_us % 1_000_000);
        let mut line = BytesMut::new();
        line.put_slice(format!("+{seconds}.{micros:06} [{db} {who}]").as_bytes());
        let mut left = SHOWN_BYTES_MAX;
        for arg in args {
            line.put_u8(b' ');
            quote(&arg[..arg.len().min(left)], &mut line);
            let Some(rest) = left.checked_sub(arg.len() + 1) else {
                line.put_slice(b" ...");
                break;
            };
            left = rest;
        }
        line.put_slice(b"\r\n");
        let line = line.freeze();
        if self.elsewhere {
            base.actions.push(Action::Monitored { line: line.clone() });
        }
        self.tell(base, &line);
    }

    pub(crate) fn tell(&self, base: &mut Base, line: &[u8]) {
        for &(index, generation) in &self.clients {
            if let Some(client) =
                base.clients.of_generation(index, generation).filter(|client| !client.cut)
            {
                client.output.extend_from_slice(line);
                let unread = client.output.len();
                base.clients.pushed(index, unread);
            }
        }
    }
}

/// Names and passwords of AUTH and HELLO are not shown.
fn is_secret(spec: &CommandSpec, request: &RawRequest, at: usize) -> bool {
    let is_auth = |at: usize| request.arg(at).eq_ignore_ascii_case(b"auth");
    match spec.name {
        "auth" => at > 0,
        "hello" => (at > 2 && is_auth(at - 1)) || (at > 3 && is_auth(at - 2)),
        _ => false,
    }
}

/// As Redis quotes arguments (`sdscatrepr`).
fn quote(arg: &[u8], out: &mut BytesMut) {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    out.put_u8(b'"');
    for &c in arg {
        match c {
            b'\\' | b'"' => out.put_slice(&[b'\\', c]),
            b'\n' => out.put_slice(b"\\n"),
            b'\r' => out.put_slice(b"\\r"),
            b'\t' => out.put_slice(b"\\t"),
            7 => out.put_slice(b"\\a"),
            8 => out.put_slice(b"\\b"),
            b' '..=b'~' => out.put_u8(c),
            _ => out.put_slice(&[b'\\', b'x', digit(c >> 4), digit(c & 15)]),
        }
    }
    out.put_u8(b'"');
}
