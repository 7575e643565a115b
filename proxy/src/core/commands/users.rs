//! Who the clients are and what they may do: the cluster's ACL users as this worker sees them, the
//! check before each command, and the log of what was refused.

use super::Resolved;
use super::local::{Handler, describe_client};
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use crate::core::{respond, selection};
use bytes::Bytes;
use holdfast_proto::acl::{self, Caller, Denied, User};
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame::{UnblockReason, push};
use holdfast_proto::resp::{RawRequest, parse_array};
use holdfast_proto::{internal, text, v1};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The user of a client that has not named one.
pub(crate) const DEFAULT_USER: &str = "default";
/// Equal refusals within this time are one entry of ACL LOG (`ACL_LOG_GROUPING_MAX_TIME_DELTA`).
const LOG_GROUPING_US: u64 = 60_000_000;
/// For checking the subscriptions and waits of users who may have lost rights, at one change: a quarter of a second. Those that it does
/// not suffice for end, and are checked when they come again.
const RECHECK_STEPS_MAX: usize = 50_000_000;
/// For checking one command against all selectors of its user: about a second, and some passes over its arguments.
const CHECK_STEPS_MAX: usize = 200_000_000;
const CHECK_STEPS_PER_BYTE: usize = 4;

/// For telling ACL LOG of a refusal.
const REFUSAL_STEPS: usize = 1000;
/// A check that can take more waits for its turn while the worker's allowance is spent: a millisecond.
const COSTLY_STEPS: usize = 200_000;

/// A shard reads shorter rules in about the time that a short script takes.
const LONG_RULES_BYTES: usize = 2048;

/// Steps of matching.
pub(super) struct Budget {
    max: usize,
    pub(super) used: usize,
}

impl Budget {
    /// For one turn of checking commands of so many bytes.
    pub(super) fn for_checking(bytes: usize) -> Self {
        Self { max: CHECK_STEPS_MAX + CHECK_STEPS_PER_BYTE * bytes, used: 0 }
    }

    fn pay(&mut self, steps: usize) -> bool {
        self.used = self.used.saturating_add(steps);
        !self.is_spent()
    }

    pub(super) fn is_spent(&self) -> bool {
        self.used > self.max
    }
}

/// A user by name. Each worker has its own, whose count of references changes often; what is large in it they share.
#[derive(Clone)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) user: Arc<User>,
    /// May do everything: nothing needs to be checked.
    pub(crate) unrestricted: bool,
    /// What goes with the user's scripts, for the shard to check their commands.
    permissions: Arc<str>,
    /// Of its patterns for keys and channels.
    pattern_bytes: usize,
}

impl Account {
    fn new(name: &str, user: User) -> Self {
        let unrestricted = user.is_unrestricted();
        let permissions = user.permissions();
        let patterns = permissions.split(' ').filter(|rule| rule.contains(['~', '&']));
        let pattern_bytes = patterns.map(str::len).sum();
        let (user, permissions) = (Arc::new(user), permissions.into());
        Self { name: name.to_owned(), user, unrestricted, permissions, pattern_bytes }
    }

    /// By the worst case of matching, in which each byte of a name meets each of all patterns.
    pub(crate) fn may_be_slow_to_check(&self, request: &RawRequest) -> bool {
        let is_slow = |bytes: usize| bytes.saturating_mul(self.pattern_bytes) > COSTLY_STEPS;
        if self.unrestricted || !is_slow(request.raw.len()) {
            return false;
        }
        let args: SmallVec<&[u8], 16> = request.iter().collect();
        let spec = command::resolve(args[0], args.get(1).copied()).ok();
        let keys = spec.and_then(|spec| command::keys(spec, &args).ok()).unwrap_or_default();
        // Without keys there may be channels.
        keys.is_empty() || is_slow(keys.iter().map(|key| 1 + args[key.index as usize].len()).sum())
    }

    /// Whether a command of this handler takes rules to its shard that are slow to read, however short it is itself.
    pub(super) fn makes_heavy(&self, handler: Handler) -> bool {
        matches!(handler, Handler::Script) && self.permissions.len() >= LONG_RULES_BYTES
    }

    /// Whether it may run a command, and the steps that this has taken. What takes too long to find out is denied.
    pub(crate) fn check(&self, spec: &CommandSpec, args: &[&[u8]]) -> (Result<(), Denied>, usize) {
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let mut budget = Budget::for_checking(bytes);
        let found = self.user.check_paying(spec, args, &mut |steps| budget.pay(steps));
        (found, budget.used)
    }

    /// Whether `successor` may have lost rights.
    fn may_lose_to(&self, successor: &Self) -> bool {
        !std::ptr::eq(self, successor)
            && !successor.unrestricted
            && self.permissions != successor.permissions
    }

    /// The cluster's own user: nothing is withheld from it.
    pub(crate) fn is_internal(&self) -> bool {
        self.name == internal::USER
    }

    /// A script's call as the shard gets it: with what its user may do, if that is not everything, and with `rules`.
    pub(crate) fn script_body(&self, request: &RawRequest, rules: Option<&str>) -> Bytes {
        let (name, permissions) = (self.name.as_bytes(), self.permissions.as_bytes());
        let body = if self.unrestricted {
            request.raw.clone()
        } else {
            Caller { name, permissions }.wrap(&request.raw, request.len())
        };
        match rules {
            Some(rules) => holdfast_proto::acl::wrap_in_rules(rules, &body),
            None => body,
        }
    }
}

/// Users as they were parsed from these rules, for all workers of a proxy: that takes up to 35 times their text.
#[derive(Clone, Default)]
pub struct ParsedUsers(Arc<Mutex<BTreeMap<String, Account>>>);

impl std::fmt::Debug for ParsedUsers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The rules have hashes of passwords.
        f.debug_struct("ParsedUsers").finish_non_exhaustive()
    }
}

impl ParsedUsers {
    /// Other workers wait meanwhile: they would be parsing the same.
    fn account(&self, name: &str, rules: &str) -> Account {
        let mut parsed = self.lock();
        let known = parsed.entry(rules.to_owned()).or_insert_with(|| {
            let user = User::parse(rules).unwrap_or_else(|error| {
                // Rules of a newer version: rather nothing than too much.
                tracing::error!(user = %name, %error, "the rules of a user make no sense");
                User::default()
            });
            Account::new("", user)
        });
        Account { name: name.to_owned(), ..known.clone() }
    }

    fn forget_unused(&self) {
        self.lock().retain(|_, account| Arc::strong_count(&account.user) > 1);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Account>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All users, by name.
pub(crate) struct Users {
    accounts: BTreeMap<String, Arc<Account>>,
    internal: Arc<Account>,
    /// What the accounts were made from.
    source: Arc<v1::Topology>,
    parsed: ParsedUsers,
    /// By ACL GENPASS, so that none comes twice.
    passwords_generated: u64,
}

impl Users {
    /// `secret`: the cluster's.
    pub(crate) fn new(secret: &[u8], parsed: ParsedUsers) -> Self {
        let default = Arc::new(Account::new(DEFAULT_USER, User::with_password("")));
        let internal = User::with_password(&internal::token(secret));
        Self {
            accounts: BTreeMap::from([(DEFAULT_USER.to_owned(), default)]),
            internal: Arc::new(Account::new(internal::USER, internal)),
            source: Arc::default(),
            parsed,
            passwords_generated: 0,
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Account>> {
        if name == internal::USER {
            return Some(&self.internal);
        }
        self.accounts.get(name)
    }

    pub(crate) fn default_user(&self) -> &Arc<Account> {
        self.accounts.get(DEFAULT_USER).expect("the default user is always there")
    }

    /// In the order of their names.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Account>> {
        self.accounts.values()
    }

    /// The rules as the metadata has them; empty when it has none for this name.
    pub(crate) fn stored_rules(&self, name: &str) -> &str {
        self.source.spec.as_ref().and_then(|spec| spec.users.get(name)).map_or("", String::as_str)
    }

    /// Takes over what the metadata says; false when it is nothing new.
    pub(crate) fn update(&mut self, topology: &Arc<v1::Topology>) -> bool {
        let former_source = std::mem::replace(&mut self.source, Arc::clone(topology));
        let none = v1::ClusterSpec::default();
        let [before, spec] = [&former_source, topology].map(|it| it.spec.as_ref().unwrap_or(&none));
        if before.password == spec.password && before.users == spec.users {
            return false;
        }
        let mut former = std::mem::take(&mut self.accounts);
        let default = Account::new(DEFAULT_USER, User::with_password(&spec.password));
        self.accounts.insert(DEFAULT_USER.to_owned(), Arc::new(default));
        for (name, rules) in &spec.users {
            let same = former.remove(name).filter(|_| before.users.get(name) == Some(rules));
            let account = same.unwrap_or_else(|| Arc::new(self.parsed.account(name, rules)));
            self.accounts.insert(name.clone(), account);
        }
        true
    }

    /// Drops the parsed rules that no worker's user has any more.
    pub(crate) fn forget_unused(&self) {
        self.parsed.forget_unused();
    }

    /// Gives a client the new rules of its user. False: it is to be disconnected.
    pub(crate) fn recheck_client(
        &self,
        base: &mut Base,
        index: ClientIndex,
        recheck: &mut Recheck,
    ) -> bool {
        let Recheck { budget, keeps_channels } = recheck;
        let mut pay = |steps| budget.pay(steps);
        let Some(client) = base.clients.get_mut(index) else { return true };
        let mut listens = |account: &Account| {
            let keeps = || account.user.keeps_channels_of(&client.account.user);
            !client.is_subscriber()
                || *keeps_channels.entry(account.name.clone()).or_insert_with(keeps)
                || client.listens_within(&account.user, &mut pay)
        };
        let account = self.get(&client.account.name).filter(|account| listens(account));
        let Some(account) = account else { return false };
        if std::mem::replace(&mut client.account, account.clone()).may_lose_to(account) {
            client.transaction.iter_mut().for_each(|it| it.needs_recheck = true);
            end_forbidden_wait(base, index, &mut pay);
        }
        true
    }

    /// May clients run commands without AUTH?
    pub(crate) fn is_open(&self) -> bool {
        let user = &self.default_user().user;
        user.enabled && user.nopass
    }

    /// The user of this name, if it can log in with this password.
    pub(crate) fn accepting(&self, name: &str, password: &[u8]) -> Option<&Arc<Account>> {
        self.get(name).filter(|account| account.user.enabled && account.user.accepts(password))
    }

    /// Makes a client this user if the password is right. `command` is what the client called it.
    pub(super) fn authenticate(
        &self,
        base: &mut Base,
        refusals: &mut RefusalLog,
        index: ClientIndex,
        command: &[u8],
        name: &[u8],
        password: &[u8],
    ) -> bool {
        let needs_prefix = base.clients.get(index).is_some_and(|it| it.selection.needs_prefix);
        let own = selection::without_prefix(base, name);
        let name = text::of(own.unwrap_or(name));
        let account = self.accepting(&name, password).filter(|_| own.is_some() || !needs_prefix);
        let Some(account) = account.cloned() else {
            base.stats.auth_failures += 1;
            refusals.log_refusal(base, index, "auth", command.to_vec(), name.into_owned());
            return false;
        };
        base.clients.set_authenticated(index, true);
        if let Some(client) = base.clients.get_mut(index) {
            client.account = account;
            client.selection.is_bound = true;
        }
        true
    }

    /// A password of so many bits in hexadecimal, four to a digit, rounded up. The cluster's secret
    /// makes it unguessable, the session's id and a count make it unique.
    pub(super) fn generate_password(&mut self, base: &Base, bits: usize) -> String {
        let digits = bits.div_ceil(4);
        let mut password = String::new();
        while password.len() < digits {
            self.passwords_generated += 1;
            let mut input = base.config.secret.to_vec();
            input.extend_from_slice(b"acl genpass");
            input.extend_from_slice(&base.upstream.worker().0.to_le_bytes());
            input.extend_from_slice(&self.passwords_generated.to_le_bytes());
            input.extend_from_slice(&base.unix_us.to_le_bytes());
            input.extend_from_slice(&base.now_us.to_le_bytes());
            password.push_str(&acl::hash(&input));
        }
        password.truncate(digits);
        password
    }
}

/// What the checks of all clients share after one change of the users.
pub(crate) struct Recheck {
    budget: Budget,
    /// By user: whether it may still listen to all that it could before.
    keeps_channels: BTreeMap<String, bool>,
}

impl Default for Recheck {
    fn default() -> Self {
        Self { budget: Budget { max: RECHECK_STEPS_MAX, used: 0 }, keeps_channels: BTreeMap::new() }
    }
}

/// One entry of ACL LOG.
pub(crate) struct Refusal {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) reason: &'static str,
    pub(crate) context: &'static str,
    pub(crate) object: Vec<u8>,
    pub(crate) user: String,
    pub(crate) client: String,
    pub(crate) created_us: u64,
    pub(crate) updated_us: u64,
}

/// What was refused lately, newest first.
#[derive(Default)]
pub(crate) struct RefusalLog {
    entries: VecDeque<Refusal>,
    next_id: u64,
    bytes: usize,
}

/// Of one worker's entries, whatever `acllog-max-len` says.
const LOG_BYTES_MAX: usize = 4 << 20;

impl Refusal {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.object.len() + self.user.len() + self.client.len()
    }
}

/// A refusal is grouped with one of so many last ones, as in Redis.
const LOG_GROUPING_ENTRIES: usize = 10;

impl RefusalLog {
    pub(crate) fn entries(&self) -> &VecDeque<Refusal> {
        &self.entries
    }

    pub(crate) fn clear(&mut self) {
        (self.entries, self.bytes) = (VecDeque::new(), 0);
    }

    /// Logs and counts what the user may not do.
    fn note_denial(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        account: &Account,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        denied: Denied,
    ) {
        let object = match denied {
            Denied::Command => {
                base.stats.denied_commands += 1;
                spec.name.as_bytes().to_vec()
            }
            Denied::Key(at) => {
                base.stats.denied_keys += 1;
                args[at as usize].to_vec()
            }
            Denied::Channel(at) => {
                base.stats.denied_channels += 1;
                args[at as usize].to_vec()
            }
        };
        self.log_refusal(base, index, denied.reason(), object, account.name.clone());
    }

    /// A client's script was refused something; its shard tells before it answers.
    pub(crate) fn handle_denied(
        &mut self,
        base: &mut Base,
        tag: u64,
        object: push::Denied,
        name: &[u8],
    ) {
        let Some(asker) = base.upstream.asker_of_tag(tag) else { return };
        let client = base.clients.of_generation(asker.client, asker.generation);
        let Some(user) = client.map(|client| client.account.name.clone()) else { return };
        let (reason, count) = match object {
            push::Denied::Command => ("command", &mut base.stats.denied_commands),
            push::Denied::Key => ("key", &mut base.stats.denied_keys),
            push::Denied::Channel => ("channel", &mut base.stats.denied_channels),
        };
        *count += 1;
        let client = describe_client(base, asker.client);
        self.log_refusal_in(base, "lua", &client, reason, name.to_vec(), user);
    }

    /// Logs and counts the failed login of a client that another core holds.
    pub(crate) fn log_failed_login(
        &mut self,
        base: &mut Base,
        client: &str,
        command: &[u8],
        user: String,
    ) {
        base.stats.auth_failures += 1;
        self.log_refusal_in(base, "toplevel", client, "auth", command.to_vec(), user);
    }

    fn log_refusal(
        &mut self,
        base: &Base,
        index: ClientIndex,
        reason: &'static str,
        object: Vec<u8>,
        user: String,
    ) {
        let client = base.clients.get(index);
        let in_multi = client.is_some_and(|client| client.transaction.is_some());
        let context = if in_multi { "multi" } else { "toplevel" };
        self.log_refusal_in(base, context, &describe_client(base, index), reason, object, user);
    }

    fn log_refusal_in(
        &mut self,
        base: &Base,
        context: &'static str,
        client: &str,
        reason: &'static str,
        mut object: Vec<u8>,
        mut user: String,
    ) {
        const OBJECT_BYTES_MAX: usize = 4096;
        object.truncate(OBJECT_BYTES_MAX);
        object.shrink_to_fit();
        user.truncate(user.floor_char_boundary(OBJECT_BYTES_MAX));
        user.shrink_to_fit();
        let refusal = Refusal {
            id: 0,
            count: 1,
            reason,
            context,
            object,
            user,
            client: client.trim_end().to_owned(),
            created_us: base.unix_us,
            updated_us: base.unix_us,
        };
        self.add(refusal, base.settings.acllog_max_len);
    }

    fn add(&mut self, refusal: Refusal, max: usize) {
        let same = |known: &Refusal| {
            known.reason == refusal.reason
                && known.context == refusal.context
                && known.object == refusal.object
                && known.user == refusal.user
                && refusal.created_us.saturating_sub(known.updated_us) < LOG_GROUPING_US
        };
        let refusal = match self
            .entries
            .iter()
            .take(LOG_GROUPING_ENTRIES)
            .position(same)
            .and_then(|at| self.entries.remove(at))
            .inspect(|known| self.bytes -= known.bytes())
        {
            Some(known) => Refusal {
                count: known.count + 1,
                updated_us: refusal.created_us,
                client: refusal.client,
                ..known
            },
            None => {
                self.next_id += 1;
                Refusal { id: self.next_id - 1, ..refusal }
            }
        };
        self.bytes += refusal.bytes();
        self.entries.push_front(refusal);
        while (self.entries.len() > max || self.bytes > LOG_BYTES_MAX)
            && let Some(oldest) = self.entries.pop_back()
        {
            self.bytes -= oldest.bytes();
        }
    }
}

/// Ends a blocked command that its user may not run any more, as if its time were up: an element that is on its way still arrives.
fn end_forbidden_wait(base: &mut Base, index: ClientIndex, pay: &mut impl FnMut(usize) -> bool) {
    let Some(client) = base.clients.get(index) else { return };
    let Some(handle) = client.blocked else {
        return;
    };
    let Some(body) = base.upstream.body_of(handle) else { return };
    let mut args = SmallVec::new();
    let spec = parse_array(&body, &mut args).ok().and_then(|_| command::lookup(args.first()?));
    let is_forbidden = |spec| client.account.user.check_paying(spec, &args, pay).is_err();
    if spec.is_some_and(is_forbidden) {
        base.upstream.unblock_now_or_when_blocked(handle, UnblockReason::Released);
    }
}

/// Refuses a command that the client's user may not run; true when it did.
pub(super) fn refuse_unpermitted(
    base: &mut Base,
    refusals: &mut RefusalLog,
    index: ClientIndex,
    resolved: Resolved,
    request: &RawRequest,
) -> bool {
    let Some(client) = base.clients.get(index) else { return true };
    if client.account.unrestricted {
        return false;
    }
    let account = client.account.clone();
    let args: SmallVec<&[u8], 16> = request.iter().collect();
    let Err(text) = check_permission(base, refusals, index, &account, resolved.spec, &args) else {
        return false;
    };
    base.reject(index, resolved.index, &text);
    true
}

/// The error text, if the user may not; it is logged and counted.
fn check_permission(
    base: &mut Base,
    refusals: &mut RefusalLog,
    index: ClientIndex,
    account: &Account,
    spec: &'static CommandSpec,
    args: &[&[u8]],
) -> Result<(), String> {
    let (found, steps) = account.check(spec, args);
    base.allowance.book_local_work(&mut base.clients, index, steps);
    let Err(denied) = found else {
        return account.user.check_sort(spec, args).map_err(str::to_owned);
    };
    refusals.note_denial(base, index, account, spec, args, denied);
    Err(format!("NOPERM {}", denied.text(&account.name, spec)))
}

/// Checks a command again that was queued since MULTI, for its user has changed meanwhile: the error that
/// takes the place of its reply. That means nothing if `budget` is spent.
pub(super) fn refusal_in_exec(
    base: &mut Base,
    refusals: &mut RefusalLog,
    index: ClientIndex,
    request: &RawRequest,
    budget: &mut Budget,
) -> Option<Bytes> {
    let account = base.clients.get(index)?.account.clone();
    let args: SmallVec<&[u8], 16> = request.iter().collect();
    let sub = args.get(1).copied();
    let spec = command::resolve(args[0], sub).ok()?;
    let Err(denied) = account.user.check_paying(spec, &args, &mut |steps| budget.pay(steps)) else {
        let error = account.user.check_sort(spec, &args).err();
        return error.map(respond::error_bytes);
    };
    if budget.pay(REFUSAL_STEPS) {
        refusals.note_denial(base, index, &account, spec, &args, denied);
    }
    let reason = match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Key(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
    };
    let text = "NOPERM ACLs rules changed between the moment the transaction was accumulated and \
                the EXEC call. This command is no longer allowed for the following reason: ";
    Some(respond::error_bytes(&format!("{text}{reason}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_what_they_parse_for_as_long_as_one_needs_it() {
        let with = |rules: &str| {
            let users = [("joe".to_owned(), rules.to_owned())].into();
            let spec = Some(v1::ClusterSpec { users, ..Default::default() });
            Arc::new(v1::Topology { spec, ..Default::default() })
        };
        let parsed = ParsedUsers::default();
        let mut workers = [(); 2].map(|()| Users::new(b"secret", parsed.clone()));
        for (rules, kept) in [("on +get", [1, 1]), ("on +set", [2, 1])] {
            for (users, kept) in workers.iter_mut().zip(kept) {
                assert!(users.update(&with(rules)) && !users.update(&with(rules)));
                parsed.forget_unused();
                assert_eq!(parsed.lock().len(), kept);
            }
            let [first, second] = workers.each_ref().map(|users| users.get("joe").unwrap());
            assert!(Arc::ptr_eq(&first.user, &second.user));
            assert_eq!((&*first.name, &*first.user), ("joe", &User::parse(rules).unwrap()));
        }
    }
}
