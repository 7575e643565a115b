//! PING, ECHO, AUTH, HELLO, RESET, QUIT, SELECT.

use super::{is_word, number};
use crate::core::clients::ReplyMode;
use crate::core::index::ClientIndex;
use crate::core::{WorkerCore, respond};
use bytes::BytesMut;
use holdfast_proto::command::{self, Edition};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::text;

pub(super) fn ping(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let client = core.base.clients.get(index);
    let subscriber = client.is_some_and(|client| client.is_subscriber() && !client.resp3);
    match request.len() {
        1 | 2 if subscriber => {
            encode::array(out, 2);
            encode::bulk(out, b"pong");
            encode::bulk(out, if request.len() == 2 { request.arg(1) } else { b"" });
        }
        1 => encode::simple(out, "PONG"),
        2 => encode::bulk(out, request.arg(1)),
        _ => encode::error(out, "ERR wrong number of arguments for 'ping' command"),
    }
}

pub(super) fn echo(_: &mut WorkerCore, _: ClientIndex, request: &RawRequest, out: &mut BytesMut) {
    encode::bulk(out, request.arg(1));
}

pub(super) fn auth(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let (user, password) = match request.len() {
        2 if core.users.default_user().user.nopass => {
            return encode::error(out, respond::AUTH_WITHOUT_PASSWORD);
        }
        2 => (&b"default"[..], request.arg(1)),
        3 => (request.arg(1), request.arg(2)),
        _ => return encode::error(out, respond::SYNTAX),
    };
    if core.users.authenticate(
        &mut core.base,
        &mut core.refusals,
        index,
        request.arg(0),
        user,
        password,
    ) {
        encode::ok(out);
    } else {
        encode::error(out, respond::WRONGPASS);
    }
}

/// HELLO [protover [AUTH username password] [SETNAME clientname]]
#[derive(Default)]
pub(crate) struct Hello<'a> {
    protocol: Option<i64>,
    /// User name and password.
    pub(crate) login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

impl<'a> Hello<'a> {
    /// The error is the reply.
    pub(crate) fn parse(request: &'a RawRequest) -> Result<Self, String> {
        let mut hello = Self::default();
        if request.len() > 1 {
            match number::<i64>(request.arg(1)) {
                Some(version @ 2..=3) => hello.protocol = Some(version),
                Some(_) => return Err(respond::NOPROTO.to_owned()),
                None => {
                    return Err("ERR Protocol version is not an integer or out of range".to_owned());
                }
            }
        }
        let mut at = 2;
        while at < request.len() {
            let left = request.len() - at - 1;
            if is_word(request.arg(at), "auth") && left >= 2 {
                hello.login = Some((request.arg(at + 1), request.arg(at + 2)));
                at += 3;
            } else if is_word(request.arg(at), "setname") && left >= 1 {
                check_label("Client names", request.arg(at + 1))?;
                hello.name = Some(request.arg(at + 1));
                at += 2;
            } else {
                let option = text::of(request.arg(at));
                return Err(format!("ERR Syntax error in HELLO option '{option}'"));
            }
        }
        Ok(hello)
    }
}

pub(super) fn hello(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let Hello { protocol, login, name } = match Hello::parse(request) {
        Ok(hello) => hello,
        Err(text) => return encode::error(out, &text),
    };
    if let Some((user, password)) = login
        && !core.users.authenticate(
            &mut core.base,
            &mut core.refusals,
            index,
            request.arg(0),
            user,
            password,
        )
    {
        return encode::error(out, respond::WRONGPASS);
    }
    let Some(client) = core.base.clients.get_mut(index) else { return };
    if !client.authenticated {
        return encode::error(out, respond::HELLO_NOAUTH);
    }
    if let Some(name) = name {
        client.labels_mut().name = name.to_vec();
    }
    if let Some(protocol) = protocol {
        client.resp3 = protocol == 3;
    }
    let (resp3, id) = (client.resp3, client.id);
    let edition = core.base.settings.compatibility;
    encode::map(out, 7, resp3);
    let pair = |out: &mut BytesMut, key: &str, value: &str| {
        encode::bulk(out, key.as_bytes());
        encode::bulk(out, value.as_bytes());
    };
    pair(out, "server", if edition == Edition::Valkey { "valkey" } else { "redis" });
    pair(out, "version", edition.valkey_version().unwrap_or_else(|| edition.redis_version()));
    encode::bulk(out, b"proto");
    encode::integer(out, if resp3 { 3 } else { 2 });
    encode::bulk(out, b"id");
    encode::integer(out, id as i64);
    pair(out, "mode", "standalone");
    pair(out, "role", "master");
    encode::bulk(out, b"modules");
    encode::array(out, 0);
}

/// Of a client's name, and its library's. Logs keep copies.
const LABEL_BYTES_MAX: usize = 1024;

/// Names are shown in CLIENT LIST, which is text: no blanks or control characters. The error begins with `what`.
pub(super) fn check_label(what: &str, label: &[u8]) -> Result<(), String> {
    if label.len() > LABEL_BYTES_MAX {
        return Err(format!("ERR {what} cannot be longer than {LABEL_BYTES_MAX} bytes."));
    }
    if !label.iter().all(u8::is_ascii_graphic) {
        return Err(format!("ERR {what} cannot contain spaces, newlines or special characters."));
    }
    Ok(())
}

pub(super) fn reset(core: &mut WorkerCore, index: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    let open = core.users.is_open();
    let account = core.users.default_user().clone();
    let Some(client) = core.base.clients.get_mut(index) else { return };
    let subscriptions = client.subscriptions.take();
    let tracking = client.tracking.take();
    core.pubsub.forget_subscriptions(index, subscriptions);
    core.tracking.stop(&mut core.pubsub, index, tracking);
    let Some(client) = core.base.clients.get_mut(index) else { return };
    client.transaction = None;
    client.forget_watches();
    client.resp3 = false;
    client.db = 0;
    client.reply_mode = ReplyMode::On;
    client.account = account;
    client.no_evict = false;
    client.no_touch = false;
    client.monitor = false;
    let generation = client.generation;
    if let Some(labels) = &mut client.labels {
        labels.name.clear();
    }
    core.base.clients.set_authenticated(index, open);
    core.monitors.end(&mut core.base, &mut core.pubsub, index, generation);
    encode::simple(out, "RESET");
}

pub(super) fn quit(core: &mut WorkerCore, index: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    encode::ok(out);
    if let Some(client) = core.base.clients.get_mut(index) {
        client.close_when_answered();
        client.closing = client.outstanding() == 0;
    }
}

pub(super) fn select(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let db = match core.base.database(request.arg(1)) {
        Ok(db) => db,
        Err(text) => return encode::error(out, text),
    };
    if let Some(client) = core.base.clients.get_mut(index) {
        client.db = db;
    }
    encode::ok(out);
}

/// The error of a container command for a subcommand that it does not have.
pub(super) fn unknown_subcommand(name: &str, request: &RawRequest, out: &mut BytesMut) {
    let Some(parent) = command::lookup(name.as_bytes()) else { return };
    let sub = if request.len() > 1 { request.arg(1) } else { b"" };
    encode::error(out, &command::unknown_subcommand_error(parent, sub));
}

/// A HELP reply: one status per line.
pub(crate) fn help(out: &mut BytesMut, lines: &[&str]) {
    encode::array(out, lines.len());
    for line in lines {
        encode::simple(out, line);
    }
}
