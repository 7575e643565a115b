//! A worker's core serves one instance and knows of no other. A request that may choose another one is *referred* to the
//! shell: the client stops there, with all earlier requests answered, until the shell approves the request, refuses it, or
//! moves the client to another core.

use super::base::Base;
use super::clients::{Client, ReplyMode, Stall};
use super::commands::local::{Hello, describe_client};
use super::index::ClientIndex;
use super::{ClientKey, Now, WorkerCore, respond};
use bytes::Bytes;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::{DEFAULT_NAME, check_name};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::text;
use std::net::SocketAddr;

/// Which requests of a client are referred to the shell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Refers {
    #[default]
    Nothing,
    /// Logins whose user name begins like that of another instance.
    PrefixedLogins,
    Logins,
    /// All but QUIT and RESET.
    Everything,
}

/// How a client has come to this instance.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Selection {
    pub(crate) refers: Refers,
    /// It stays here for good: it has logged in, or has connected by the instance's host name.
    pub(crate) is_bound: bool,
    /// A user name without the instance's prefix is one of `default`.
    pub(crate) needs_prefix: bool,
    /// The shell has seen the present request.
    pub(crate) is_approved: bool,
}

/// What AUTH or HELLO says.
pub(crate) struct Login {
    command: Bytes,
    /// `None`: AUTH with only a password.
    user: Option<Bytes>,
    password: Bytes,
}

/// A request that waits for the shell.
pub(crate) struct Referral {
    pub(crate) login: Option<Login>,
    /// Client libraries may send it ahead of their login.
    pub(crate) is_preamble: bool,
    /// The client is not bound, and has nothing here that would be lost.
    pub(crate) can_move: bool,
    pub(crate) db: u16,
}

/// Why a client is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    NoLogin,
    WrongLogin,
    NotInAllowList,
    NeedsTls,
    TooManyClients,
    NoSuchDatabase,
    /// The sentinels have given no worker id for the instance yet.
    NotReady,
    /// The TLS server name is that of a deleted instance.
    Deleted,
    /// The TLS server name is that of another instance than the port.
    WrongPort,
}

/// A client between two cores.
pub(crate) struct Departed(Box<Client>);

impl Login {
    /// `None` for other commands, and for a login that is refused whatever its password.
    pub(crate) fn of(request: &RawRequest) -> Option<Self> {
        let command = request.arg(0);
        let (user, password) = match request.len() {
            2 if command.eq_ignore_ascii_case(b"auth") => (None, request.arg(1)),
            3 if command.eq_ignore_ascii_case(b"auth") => (Some(request.arg(1)), request.arg(2)),
            _ if command.eq_ignore_ascii_case(b"hello") => {
                Hello::parse(request).ok()?.login.map(|(user, password)| (Some(user), password))?
            }
            _ => return None,
        };
        let part = |bytes| request.raw.slice_ref(bytes);
        Some(Self { command: part(command), user: user.map(part), password: part(password) })
    }

    /// What stands before the first dot of the user name, if an instance can be called so.
    pub(crate) fn prefix(&self) -> Option<&str> {
        let user = self.user.as_deref()?;
        let prefix = str::from_utf8(&user[..memchr::memchr(b'.', user)?]).ok()?;
        (prefix != DEFAULT_NAME && check_name(prefix).is_ok()).then_some(prefix)
    }

    fn user_in<'a>(&'a self, base: &Base) -> &'a [u8] {
        let user = self.user.as_deref().unwrap_or(b"default");
        without_prefix(base, user).unwrap_or(user)
    }
}

impl Denial {
    /// The error reply. An address outside the allow-list learns no more than a client with a wrong password.
    pub(crate) fn text(self, is_login: bool) -> &'static str {
        match self {
            Self::NotInAllowList if is_login => respond::WRONGPASS,
            Self::NoLogin | Self::NotInAllowList => respond::NOAUTH,
            Self::WrongLogin => respond::WRONGPASS,
            Self::NeedsTls => "ERR TLS is required: connect with rediss://",
            Self::TooManyClients => respond::TOO_MANY_CLIENTS,
            Self::NoSuchDatabase => respond::DB_OUT_OF_RANGE,
            Self::NotReady => "TRYAGAIN The instance is new, and the sentinels do not answer",
            Self::Deleted => "ERR The instance of this host name was deleted, or is not filled yet",
            Self::WrongPort => "ERR The host name and the port are those of different instances",
        }
    }

    /// Whether the connection is of no use to the client any more.
    pub(crate) fn closes(self) -> bool {
        matches!(self, Self::NeedsTls | Self::TooManyClients)
    }
}

/// The name inside this instance, if the user name has its prefix.
pub(super) fn without_prefix<'a>(base: &Base, user: &'a [u8]) -> Option<&'a [u8]> {
    let rest = user.strip_prefix(base.topology.own_name().as_bytes())?.strip_prefix(b".");
    rest.filter(|_| base.topology.own_instance() != InstanceId::DEFAULT)
}

/// What a request has to wait for, if it is one for the shell.
#[cold]
pub(super) fn stall_for(
    base: &mut Base,
    index: ClientIndex,
    request: &RawRequest,
) -> Option<Stall> {
    let client = base.clients.get(index)?;
    let is_foreign = |login: Login| login.prefix().is_some_and(|it| it != base.topology.own_name());
    let is_referred = match client.selection.refers {
        Refers::Nothing => false,
        Refers::PrefixedLogins => Login::of(request).is_some_and(is_foreign),
        Refers::Logins => Login::of(request).is_some(),
        Refers::Everything => !is_one_of(request, &["quit", "reset"]),
    };
    if !is_referred || client.selection.is_approved || client.transaction.is_some() {
        return None;
    }
    if let Some(reply) = client.last_outstanding() {
        return Some(Stall::Reply(reply));
    }
    base.referred.push(index);
    Some(Stall::Referred)
}

fn is_one_of(request: &RawRequest, commands: &[&str]) -> bool {
    commands.iter().any(|name| request.arg(0).eq_ignore_ascii_case(name.as_bytes()))
}

/// What the core in which a client waits is asked.
impl WorkerCore {
    /// Says how a client that has just connected has come.
    pub(crate) fn select(&mut self, key: ClientKey, selection: Selection) {
        if let Some(client) = self.base.clients.of_generation(key.index, key.generation) {
            client.selection = selection;
        }
    }

    /// A client that has a new [`Referral`].
    pub(crate) fn next_referred(&mut self) -> Option<ClientIndex> {
        self.base.referred.pop()
    }

    pub(crate) fn referral(&self, key: ClientKey) -> Option<Referral> {
        let client = self.base.clients.get(key.index).filter(|client| {
            client.generation == key.generation && client.stall == Stall::Referred
        })?;
        let request = client.parked.as_deref().filter(|_| !client.closing)?;
        let has_state = client.watches.is_some()
            || client.unguarded.is_some()
            || client.subscriptions.is_some()
            || client.tracking.is_some()
            || client.monitor;
        Some(Referral {
            login: Login::of(request),
            is_preamble: is_one_of(request, &["client", "hello", "select"]),
            can_move: !client.selection.is_bound && !has_state,
            db: client.db,
        })
    }

    /// The referred request runs here.
    pub(crate) fn approve(&mut self, key: ClientKey, now: Now) {
        self.base.set_now(now);
        let Some(client) = self.base.clients.of_generation(key.index, key.generation) else {
            return;
        };
        client.selection.is_approved = true;
        self.base.clients.unstall(vec![(key.index, key.generation)]);
        self.settle();
    }

    /// The referred request gets an error. It is not counted: the client may be another instance's.
    pub(crate) fn deny(&mut self, key: ClientKey, text: &str, closes: bool, now: Now) {
        let base = &mut self.base;
        base.set_now(now);
        let Some(client) = base.clients.of_generation(key.index, key.generation) else { return };
        client.parked = None;
        client.reply_now(|out| encode::error(out, text));
        client.closing |= closes;
        if client.reply_mode == ReplyMode::Skip {
            client.reply_mode = ReplyMode::On;
        }
        base.allowance.book_refusal(&mut base.clients, key.index);
        base.clients.unstall(vec![(key.index, key.generation)]);
        self.settle();
    }

    /// The client has to log in from now on, even if this instance needs no password.
    pub(crate) fn require_login(&mut self, key: ClientKey) {
        if self.is_known(key) {
            self.base.clients.admit_stranger();
            self.base.clients.set_authenticated(key.index, false);
        }
    }

    /// Its line of CLIENT LIST.
    pub(crate) fn describe(&self, key: ClientKey) -> String {
        describe_client(&self.base, key.index)
    }

    /// Takes a client out that has a [`Referral`] and can move.
    pub(crate) fn release(&mut self, key: ClientKey, now: Now) -> Option<Departed> {
        let base = &mut self.base;
        base.clients.of_generation(key.index, key.generation)?;
        base.set_now(now);
        base.stats.connections_received = base.stats.connections_received.saturating_sub(1);
        base.clients.remove(key.index).map(Departed)
    }
}

/// What the core that a client wants is asked.
impl WorkerCore {
    /// What keeps a new client out, whatever its password.
    pub(crate) fn denial(&self, addr: SocketAddr, local_addr: SocketAddr) -> Option<Denial> {
        if !self.admits(addr.ip()) {
            Some(Denial::NotInAllowList)
        } else if self.forces_tls() && local_addr.port() == self.base.config.plain_port {
            Some(Denial::NeedsTls)
        } else {
            self.base.is_full().then_some(Denial::TooManyClients)
        }
    }

    /// A client of this instance was closed for that reason.
    pub(crate) fn count_denial(&mut self, denial: Denial) {
        self.base.stats.connections_rejected += u64::from(denial == Denial::TooManyClients);
    }

    pub(crate) fn has_database(&self, db: u16) -> bool {
        let (db, max) = (u64::from(db), self.base.settings.max_databases as u64);
        db < u64::from(self.base.databases()) && (max == 0 || db < max)
    }

    /// Whether the login gives the name of one of this instance's users.
    pub(crate) fn has_user(&self, login: &Login) -> bool {
        login.user.is_some() && self.users.get(&text::of(login.user_in(&self.base))).is_some()
    }

    /// Whether the login would succeed here.
    pub(crate) fn accepts(&self, login: &Login) -> bool {
        let account = self.users.accepting(&text::of(login.user_in(&self.base)), &login.password);
        account.is_some_and(|account| login.user.is_some() || !account.user.nopass)
    }

    /// For the statistics and ACL LOG. `client`: from [`WorkerCore::describe`].
    pub(crate) fn note_failed_login(&mut self, login: &Login, client: &str, now: Now) {
        self.base.set_now(now);
        let user = text::of(login.user_in(&self.base)).into_owned();
        self.refusals.log_failed_login(&mut self.base, client, &login.command, user);
    }

    /// The client that has just connected as `key` goes on where another core has left it: with its login.
    pub(crate) fn receive(&mut self, key: ClientKey, Departed(former): Departed, now: Now) {
        let clients = &mut self.base.clients;
        let Some(client) = clients.of_generation(key.index, key.generation) else { return };
        client.take_over(*former);
        clients.set_authenticated(key.index, false);
        clients.weigh(key.index);
        self.approve(key, now);
    }
}
