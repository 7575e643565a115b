//! Who gets in: operators with their tokens, and the passwords of users that have names.

pub use super::stored::Access;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use holdfast_proto::acl;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::INSTANCES_MAX;
use holdfast_proto::v1;
use holdfast_proto::v1::access_change::Step;

use super::limits::{
    CREDENTIAL_USER_LEN_MAX, CREDENTIALS_MAX, LABEL_LEN_MAX, OPERATORS_MAX, USER_LEN_MAX,
};
use super::users::{DEFAULT_USER, user_of};
use super::{Rejection, groups};
use crate::time::date_and_time;

/// Of the credentials that a rotation makes of the former passwords.
pub(super) const OLD: &str = "old-";

/// What the history says of a change: kind and text. `None`: it is so already.
type Note = Option<(&'static str, String)>;

impl Access {
    pub fn operators(&self) -> &[v1::Operator] {
        &self.operators
    }

    pub fn credentials(&self) -> &[v1::Credential] {
        &self.credentials
    }

    /// Whose token it is, if that is still good.
    pub fn operator(&self, token: &str, now_ms: u64) -> Option<&v1::Operator> {
        let hash = acl::hash(token.as_bytes());
        let known = self.operators.iter().find(|operator| token_hash(operator) == hash)?;
        (!is_over(known.expires_ms, now_ms)).then_some(known)
    }

    /// What the leader is to propose when credentials have come to their end.
    pub fn due(&self, now_ms: u64) -> Option<v1::AccessChange> {
        let over = self.credentials.iter().any(|known| is_over(known.expires_ms, now_ms));
        over.then_some(v1::AccessChange { step: Some(Step::ExpireMs(now_ms)) })
    }

    /// What is refused before the log only.
    pub(super) fn check(&self, change: &v1::AccessChange) -> Result<(), Rejection> {
        match &change.step {
            Some(Step::ChangeGroup(change)) => groups::check(&self.groups, change).map_err(invalid),
            Some(Step::CreateCredential(credential)) => check_holder(&credential.user),
            Some(Step::Rotate(rotation)) => self.check_rotation(rotation),
            _ => Ok(()),
        }
    }

    /// Refuses a new password that is also a credential's, such as the one before a rotation: it would end with that.
    fn check_rotation(&self, rotation: &v1::PasswordRotation) -> Result<(), Rejection> {
        if rotation.keep_until_ms != 0 {
            check_holder(&rotation.user)?;
        }
        let hash = acl::hash(rotation.password.as_bytes());
        let same = self
            .credentials
            .iter()
            .find(|known| known.user == rotation.user && known.password_sha256 == hash);
        same.map_or(Ok(()), |credential| Err(would_end(credential)))
    }

    /// Passwords from before rotations.
    pub(super) fn former(&self) -> impl Iterator<Item = &v1::Credential> {
        // An operator may have called one `old-shop`.
        let is_generated = |name: &str| {
            let numbers = name.strip_prefix(OLD).and_then(|rest| rest.split_once('-'));
            numbers.is_some_and(|(time, number)| {
                [time, number].iter().all(|it| it.parse::<u64>().is_ok())
            })
        };
        self.credentials.iter().filter(move |it| it.expires_ms != 0 && is_generated(&it.name))
    }

    /// Refuses a change that leaves a user nothing but passwords from before a rotation: it would be locked out later.
    pub(super) fn check_users(
        &self,
        before: &v1::ClusterSpec,
        after: &v1::ClusterSpec,
    ) -> Result<(), Rejection> {
        // Each user is read once: it may have a thousand.
        let mut former: BTreeMap<&str, BTreeMap<&str, &v1::Credential>> = BTreeMap::new();
        for it in self.former() {
            former.entry(&it.user).or_default().entry(&it.password_sha256).or_insert(it);
        }
        let last = former.iter().find_map(|(user, former)| {
            // The first of its passwords, if it has no others than those.
            let only_former = |spec| -> Option<Option<&v1::Credential>> {
                let rules = user_of(spec, user).ok()?;
                let all = rules.passwords().iter().map(|hash| former.get(hash.as_str()).copied());
                all.collect::<Option<Vec<_>>>().map(|all| all.first().copied())
            };
            let is_changed = before.users.get(*user) != after.users.get(*user)
                || before.password != after.password;
            is_changed
                .then(|| only_former(after))?
                .flatten()
                .filter(|_| only_former(before).is_none())
        });
        last.map_or(Ok(()), |credential| Err(would_end(credential)))
    }

    /// Applies a change made at `time_ms`. An error may leave a part of it: the caller works on copies.
    pub(super) fn apply(
        &mut self,
        time_ms: u64,
        spec: &mut v1::ClusterSpec,
        step: &Step,
    ) -> Result<Note, Rejection> {
        match step {
            Step::CreateOperator(operator) => self.create_operator(time_ms, operator),
            Step::DeleteOperator(name) => {
                remove(&mut self.operators, |known| known.name == *name)
                    .ok_or_else(|| invalid(format!("there is no operator '{name}'")))?;
                Ok(Some(("operators", format!("operator {name} deleted"))))
            }
            Step::CreateCredential(credential) => self.create_credential(time_ms, spec, credential),
            Step::DeleteCredential(name) => {
                let known = remove(&mut self.credentials, |known| known.name == *name)
                    .ok_or_else(|| invalid(format!("there is no credential '{name}'")))?;
                self.take_passwords(spec, std::slice::from_ref(&known));
                let text = format!("credential {name} of user {} deleted", known.user);
                Ok(Some(("credentials", text)))
            }
            Step::ChangeGroup(change) => {
                check_label(&change.name)?;
                Ok(Some((
                    "users",
                    groups::change(&mut self.groups, spec, change).map_err(invalid)?,
                )))
            }
            Step::DeleteGroup(name) => {
                Ok(Some(("users", groups::delete(&mut self.groups, name).map_err(invalid)?)))
            }
            Step::Rotate(rotation) => self.rotate(time_ms, spec, rotation),
            Step::ExpireMs(until) => Ok(self.expire(spec, *until)),
        }
    }

    fn create_operator(
        &mut self,
        time_ms: u64,
        operator: &v1::Operator,
    ) -> Result<Note, Rejection> {
        let v1::Operator { name, expires_ms, instances, .. } = operator;
        check_label(name)?;
        if !instances.is_empty() && !operator.token_sha256.is_empty() {
            return Err(invalid("a limited operator's token belongs into limited_token_sha256"));
        }
        check_hash(token_hash(operator))?;
        check_end(*expires_ms, time_ms)?;
        if operator.role() == v1::OperatorRole::Unspecified {
            return Err(invalid("an operator needs a role"));
        }
        if let Some(known) = self.operators.iter().find(|known| known.name == *name) {
            let same = token_hash(known) == token_hash(operator)
                && (known.role, &known.instances) == (operator.role, instances);
            return match same {
                true => Ok(None),
                false => Err(invalid(format!("there is an operator '{name}' already"))),
            };
        }
        if self.operators.len() >= OPERATORS_MAX {
            return Err(Rejection::TooMany("operators", OPERATORS_MAX));
        }
        let role = role_name(operator.role());
        let limit = match instances.len() {
            0 => String::new(),
            count => format!(" of {count} instance(s)"),
        };
        let text = format!("operator {name} created: {role}{limit}{}", until(*expires_ms));
        self.operators.push(v1::Operator { created_ms: time_ms, ..operator.clone() });
        Ok(Some(("operators", text)))
    }

    fn create_credential(
        &mut self,
        time_ms: u64,
        spec: &mut v1::ClusterSpec,
        credential: &v1::Credential,
    ) -> Result<Note, Rejection> {
        let v1::Credential { name, user, password_sha256, expires_ms, .. } = credential;
        check_label(name)?;
        check_hash(password_sha256)?;
        check_end(*expires_ms, time_ms)?;
        if let Some(known) = self.credentials.iter().find(|known| known.name == *name) {
            let same = known.password_sha256 == *password_sha256 && known.user == *user;
            return match same {
                true => Ok(None),
                false => Err(invalid(format!("there is a credential '{name}' already"))),
            };
        }
        if self.credentials.len() >= CREDENTIALS_MAX {
            return Err(Rejection::TooMany("credentials", CREDENTIALS_MAX));
        }
        let mut rules = user_of(spec, user)?;
        if rules.nopass {
            let text = format!(
                "user '{user}' needs no password: with a first one, clients without any would be locked out"
            );
            return Err(invalid(text));
        }
        rules.apply(&format!("#{password_sha256}")).map_err(|error| invalid(error.to_string()))?;
        spec.users.insert(user.clone(), rules.describe());
        self.credentials.push(v1::Credential { created_ms: time_ms, ..credential.clone() });
        let text = format!("credential {name} of user {user} created{}", until(*expires_ms));
        Ok(Some(("credentials", text)))
    }

    fn rotate(
        &mut self,
        time_ms: u64,
        spec: &mut v1::ClusterSpec,
        rotation: &v1::PasswordRotation,
    ) -> Result<Note, Rejection> {
        let v1::PasswordRotation { user, password, keep_until_ms } = rotation;
        let mut rules = user_of(spec, user)?;
        check_end(*keep_until_ms, time_ms)?;
        if password.is_empty() {
            return Err(invalid("the new password is empty"));
        }
        if rules.nopass && *keep_until_ms != 0 {
            let text = format!("user '{user}' needs no password now: there is no old one to keep");
            return Err(invalid(text));
        }
        let new = acl::hash(password.as_bytes());
        let named = |hash: &String| {
            self.credentials
                .iter()
                .any(|known| known.user == *user && known.password_sha256 == *hash)
        };
        let old: Vec<String> = rules
            .passwords()
            .iter()
            .filter(|hash| **hash != new && !named(hash))
            .cloned()
            .collect();
        if old.is_empty() && rules.passwords().contains(&new) {
            return Ok(None);
        }
        rules.apply(&format!("#{new}")).map_err(|error| invalid(error.to_string()))?;
        let stem = format!("{OLD}{}-", time_ms / 1000);
        let given = self.credentials.iter();
        let last = given.filter_map(|it| it.name.strip_prefix(&stem)?.parse::<u32>().ok()).max();
        for (number, hash) in (u64::from(last.unwrap_or(0)) + 1..).zip(old) {
            if *keep_until_ms == 0 {
                rules.apply(&format!("!{hash}")).map_err(|error| invalid(error.to_string()))?;
                continue;
            }
            self.credentials.push(v1::Credential {
                name: format!("{stem}{number}"),
                user: user.clone(),
                password_sha256: hash,
                created_ms: time_ms,
                expires_ms: *keep_until_ms,
            });
        }
        if self.credentials.len() > CREDENTIALS_MAX {
            return Err(Rejection::TooMany("credentials", CREDENTIALS_MAX));
        }
        if user == DEFAULT_USER {
            spec.password.clone_from(password);
        }
        spec.users.insert(user.clone(), rules.describe());
        let old = match keep_until_ms {
            0 => "; the old one does not hold any more".to_owned(),
            _ => format!("; the old one holds{}", until(*keep_until_ms)),
        };
        Ok(Some(("users", format!("user {user} has a new password{old}"))))
    }

    fn expire(&mut self, spec: &mut v1::ClusterSpec, until_ms: u64) -> Note {
        let gone: Vec<_> =
            self.credentials.extract_if(.., |known| is_over(known.expires_ms, until_ms)).collect();
        self.take_passwords(spec, &gone);
        let names: Vec<&str> = gone.iter().map(|known| known.name.as_str()).collect();
        let text = format!("credentials expired: {}", names.join(", "));
        (!names.is_empty()).then_some(("credentials", text))
    }

    /// Nobody gets in with them any more; who is in stays.
    fn take_passwords(&self, spec: &mut v1::ClusterSpec, gone: &[v1::Credential]) {
        for user in gone.iter().map(|it| &it.user).collect::<BTreeSet<_>>() {
            // It may be gone, or have lost all passwords.
            let Ok(mut rules) = user_of(spec, user) else { continue };
            let mut is_changed = false;
            for hash in gone.iter().filter(|it| it.user == *user).map(|it| &it.password_sha256) {
                let same = |it: &v1::Credential| it.user == *user && it.password_sha256 == *hash;
                is_changed |=
                    !self.credentials.iter().any(same) && rules.apply(&format!("!{hash}")).is_ok();
            }
            if is_changed {
                spec.users.insert(user.clone(), rules.describe());
            }
        }
    }
}

/// A new operator, limited to the instances of these names; without any it stays as it is. The error is for people.
pub fn limited(
    mut operator: v1::Operator,
    installation: &v1::Topology,
    names: &[String],
) -> Result<v1::Operator, String> {
    let id = |name: &String| {
        let id = installation.instance_named(name).map(|id| id.0);
        id.ok_or_else(|| format!("there is no instance '{name}'"))
    };
    operator.instances =
        names.iter().map(id).collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect();
    if !operator.instances.is_empty() {
        operator.limited_token_sha256 = std::mem::take(&mut operator.token_sha256);
    }
    Ok(operator)
}

/// The names of the instances that an operator is limited to, without deleted ones. `None`: it has no limit.
pub fn limit_of<'a>(
    operator: &v1::Operator,
    installation: &'a v1::Topology,
) -> Option<Vec<&'a str>> {
    let name = |id: &u32| installation.name_of(InstanceId(*id));
    (!operator.instances.is_empty()).then(|| operator.instances.iter().filter_map(name).collect())
}

fn token_hash(operator: &v1::Operator) -> &str {
    if operator.instances.is_empty() {
        &operator.token_sha256
    } else {
        &operator.limited_token_sha256
    }
}

/// Refuses a limit that would take in an instance that is created later.
pub(super) fn check_limit(
    topology: &v1::Topology,
    change: &v1::AccessChange,
) -> Result<(), Rejection> {
    let Some(Step::CreateOperator(v1::Operator { instances, .. })) = &change.step else {
        return Ok(());
    };
    match instances.iter().max() {
        None => Ok(()),
        // Only the creation of an instance makes sure that all sentinels would store the limit.
        Some(_) if topology.last_instance_id == 0 => Err(invalid(
            "an operator can be limited to instances once there is another than `default`",
        )),
        Some(id) if *id > topology.last_instance_id => Err(Rejection::UnknownInstance),
        Some(_) if instances.len() > INSTANCES_MAX + 1 => {
            Err(Rejection::TooMany("instances", INSTANCES_MAX))
        }
        Some(_) => Ok(()),
    }
}

/// Refuses a further password for a user who could not be changed any more then, nor be switched off.
pub(super) fn check_room(
    spec: &v1::ClusterSpec,
    change: &v1::AccessChange,
) -> Result<(), Rejection> {
    /// A hash, and a little for flags.
    const ROOM_BYTES: usize = 128;
    let user = match &change.step {
        Some(Step::CreateCredential(credential)) => &credential.user,
        Some(Step::Rotate(rotation)) if rotation.keep_until_ms != 0 => &rotation.user,
        _ => return Ok(()),
    };
    if user.len() + spec.users.get(user).map_or(0, String::len) + ROOM_BYTES > USER_LEN_MAX {
        return Err(invalid(format!(
            "user '{user}' has too many passwords and rules for another password"
        )));
    }
    Ok(())
}

fn check_holder(user: &str) -> Result<(), Rejection> {
    if user.len() > CREDENTIAL_USER_LEN_MAX {
        return Err(invalid(format!(
            "only a user whose name has at most {CREDENTIAL_USER_LEN_MAX} bytes can have credentials, or keep an old password"
        )));
    }
    Ok(())
}

/// Does the user still have the password of this name?
pub fn is_valid(spec: &v1::ClusterSpec, credential: &v1::Credential) -> bool {
    let v1::Credential { user, password_sha256, .. } = credential;
    match spec.users.get(user) {
        // Not parsed: that would take milliseconds for each of a thousand.
        Some(rules) => rules.split(' ').any(|it| it.strip_prefix('#') == Some(password_sha256)),
        None => user_of(spec, user).is_ok_and(|it| it.passwords().contains(password_sha256)),
    }
}

/// As the command line and the API call it.
pub fn role_name(role: v1::OperatorRole) -> &'static str {
    match role {
        v1::OperatorRole::Unspecified => "none",
        v1::OperatorRole::Viewer => "viewer",
        v1::OperatorRole::Connector => "connector",
        v1::OperatorRole::DbaOperator => "dba-operator",
        v1::OperatorRole::ClusterAdmin => "cluster-admin",
    }
}

/// The role of a name.
pub fn role(name: &str) -> Option<v1::OperatorRole> {
    let roles = [
        v1::OperatorRole::Viewer,
        v1::OperatorRole::Connector,
        v1::OperatorRole::DbaOperator,
        v1::OperatorRole::ClusterAdmin,
    ];
    roles.into_iter().find(|role| role_name(*role) == name)
}

fn would_end(v1::Credential { name, .. }: &v1::Credential) -> Rejection {
    invalid(format!(
        "this password would end with the credential '{name}': choose another, or delete that first"
    ))
}

fn is_over(expires_ms: u64, now_ms: u64) -> bool {
    expires_ms != 0 && expires_ms <= now_ms
}

fn until(expires_ms: u64) -> String {
    match expires_ms {
        0 => String::new(),
        // Without its milliseconds.
        _ => format!(
            " until {} UTC",
            date_and_time(expires_ms).split('.').next().unwrap_or_default()
        ),
    }
}

fn invalid(text: impl Display) -> Rejection {
    Rejection::Invalid(text.to_string())
}

/// Names go into addresses, into the history and onto terminals.
fn check_label(name: &str) -> Result<(), Rejection> {
    let plain = |c: u8| c.is_ascii_alphanumeric() || b"-_.@".contains(&c);
    if name.is_empty() || name.len() > LABEL_LEN_MAX || !name.bytes().all(plain) {
        let text = format!("a name has 1 to {LABEL_LEN_MAX} letters, digits, or any of -_.@");
        return Err(invalid(text));
    }
    Ok(())
}

fn check_hash(hash: &str) -> Result<(), Rejection> {
    let digit = |c: u8| c.is_ascii_digit() || (b'a'..=b'f').contains(&c);
    match hash.len() == 64 && hash.bytes().all(digit) {
        true => Ok(()),
        false => Err(invalid("a hash has 64 hexadecimal digits")),
    }
}

fn check_end(expires_ms: u64, now_ms: u64) -> Result<(), Rejection> {
    match is_over(expires_ms, now_ms) {
        true => Err(invalid("its end would have passed already")),
        false => Ok(()),
    }
}

fn remove<T>(list: &mut Vec<T>, which: impl Fn(&T) -> bool) -> Option<T> {
    let at = list.iter().position(which)?;
    Some(list.remove(at))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::metadata::command::{Command, Found, LogRecord};
    use crate::metadata::users::{delete_user, permit};
    use crate::metadata::{Metadata, Outcome};
    use holdfast_proto::acl::User;

    pub(crate) const DAY_MS: u64 = 86_400_000;

    pub(crate) fn cluster(password: &str) -> Metadata {
        let spec = v1::ClusterSpec {
            shards: 1,
            replicas: 1,
            password: password.to_owned(),
            ..Default::default()
        };
        let mut state = Metadata::default();
        let found = Found { cluster_id: vec![1; 16].into(), spec: Some(spec) };
        let command = Some(Command::Found(found));
        state.apply(&LogRecord { command, ..Default::default() }).unwrap();
        state
    }

    pub(crate) fn change(
        state: &mut Metadata,
        time_ms: u64,
        step: Step,
    ) -> Result<Outcome, Rejection> {
        let command = Some(Command::ChangeAccess(v1::AccessChange { step: Some(step) }));
        state.apply(&LogRecord { time_ms, command, author: "ann".to_owned() })
    }

    /// Does somebody get in as this user with the password?
    pub(crate) fn gets_in(state: &Metadata, user: &str, password: &str) -> bool {
        let spec = state.topology().unwrap().spec.as_ref().unwrap();
        user_of(spec, user).unwrap().accepts(password.as_bytes())
    }

    pub(crate) fn credential(name: &str, password: &str, expires_ms: u64) -> Step {
        Step::CreateCredential(v1::Credential {
            name: name.to_owned(),
            user: DEFAULT_USER.to_owned(),
            password_sha256: acl::hash(password.as_bytes()),
            expires_ms,
            ..Default::default()
        })
    }

    pub(crate) fn rotation(password: &str, keep_until_ms: u64) -> Step {
        let (user, password) = (DEFAULT_USER.to_owned(), password.to_owned());
        Step::Rotate(v1::PasswordRotation { user, password, keep_until_ms })
    }

    #[test]
    fn an_operator_is_known_by_the_token_until_it_ends() {
        let mut state = cluster("");
        let ann = v1::Operator {
            name: "ann".to_owned(),
            role: v1::OperatorRole::Viewer.into(),
            token_sha256: acl::hash(b"token"),
            expires_ms: DAY_MS,
            ..Default::default()
        };
        change(&mut state, 5, Step::CreateOperator(ann.clone())).unwrap();
        assert_eq!(state.access().operator("token", 10).unwrap().name, "ann");
        assert!(state.access().operator("token", DAY_MS).is_none());
        assert!(state.access().operator("other", 10).is_none());
        assert_eq!(
            change(&mut state, 5, Step::CreateOperator(ann.clone())),
            Ok(Outcome::Unchanged)
        );
        let stronger = v1::Operator { role: v1::OperatorRole::ClusterAdmin.into(), ..ann.clone() };
        assert!(change(&mut state, 5, Step::CreateOperator(stronger)).is_err());
        for name in ["", "a b", "<b>", &"x".repeat(65)] {
            let wrong = v1::Operator { name: name.to_owned(), ..ann.clone() };
            assert!(change(&mut state, 5, Step::CreateOperator(wrong)).is_err(), "{name}");
        }
        let last = state.events_after(0, 1).next().unwrap();
        assert_eq!((last.author.as_str(), last.kind.as_str()), ("ann", "operators"));
        assert!(last.text.contains("viewer until 1970-01-02 00:00:00 UTC"), "{}", last.text);
        change(&mut state, 6, Step::DeleteOperator("ann".to_owned())).unwrap();
        assert!(state.access().operator("token", 10).is_none());
    }

    /// Has `default` and `shop`, with the id 2.
    fn installation() -> v1::Topology {
        let instances = vec![v1::Instance { id: 2, name: "shop".to_owned(), ..Default::default() }];
        v1::Topology { instances, last_instance_id: 2, ..Default::default() }
    }

    fn ann_of(names: &[&str]) -> Result<v1::Operator, String> {
        let ann = v1::Operator {
            name: "ann".to_owned(),
            role: v1::OperatorRole::Viewer.into(),
            token_sha256: acl::hash(b"token"),
            ..Default::default()
        };
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        limited(ann, &installation(), &names)
    }

    #[test]
    fn a_build_that_drops_the_limit_does_not_know_the_token() {
        let (mut state, ann) = (cluster(""), ann_of(&["shop", "default", "shop"]).unwrap());
        change(&mut state, 5, Step::CreateOperator(ann.clone())).unwrap();
        assert_eq!(state.access().operator("token", 10).unwrap().instances, [0, 2]);
        for other in [ann_of(&[]), ann_of(&["shop"])] {
            assert!(change(&mut state, 5, Step::CreateOperator(other.unwrap())).is_err());
        }
        let dropped =
            v1::Operator { instances: Vec::new(), limited_token_sha256: String::new(), ..ann };
        assert!(change(&mut cluster(""), 5, Step::CreateOperator(dropped.clone())).is_err());
        assert!(
            Access { operators: vec![dropped], ..Default::default() }
                .operator("token", 10)
                .is_none()
        );
        let unsafely = v1::Operator { instances: vec![2], ..ann_of(&[]).unwrap() };
        assert!(change(&mut cluster(""), 5, Step::CreateOperator(unsafely)).is_err());
    }

    #[test]
    fn a_limit_takes_in_no_later_instance() {
        assert!(ann_of(&["blog"]).unwrap_err().contains("no instance 'blog'"));
        let is_taken = |last_instance_id, instances: &[u32]| {
            let ann = v1::Operator { instances: instances.to_vec(), ..Default::default() };
            let change = v1::AccessChange { step: Some(Step::CreateOperator(ann)) };
            check_limit(&v1::Topology { last_instance_id, ..Default::default() }, &change).is_ok()
        };
        assert!(is_taken(0, &[]) && is_taken(2, &[0, 2]));
        assert!(!is_taken(0, &[0]) && !is_taken(2, &[3]));

        let (ann, mut later) = (ann_of(&["shop"]).unwrap(), installation());
        assert_eq!(limit_of(&ann, &later), Some(vec!["shop"]));
        later.instances[0].id = 3;
        assert_eq!(limit_of(&ann, &later), Some(Vec::new()));
        assert_eq!(limit_of(&ann_of(&[]).unwrap(), &later), None);
    }

    #[test]
    fn a_credential_is_one_more_password_until_it_is_deleted_or_over() {
        let mut state = cluster("first");
        let version = state.version();
        change(&mut state, 1, credential("app", "second", 0)).unwrap();
        change(&mut state, 1, credential("guest", "third", DAY_MS)).unwrap();
        assert!(state.version() > version, "proxies learn of it");
        for password in ["first", "second", "third"] {
            assert!(gets_in(&state, DEFAULT_USER, password), "{password}");
        }
        assert_eq!(state.access().due(DAY_MS - 1), None);
        let due = state.access().due(DAY_MS).unwrap();
        change(&mut state, DAY_MS, due.step.unwrap()).unwrap();
        assert!(!gets_in(&state, DEFAULT_USER, "third") && gets_in(&state, DEFAULT_USER, "second"));
        change(&mut state, DAY_MS, Step::DeleteCredential("app".to_owned())).unwrap();
        assert!(!gets_in(&state, DEFAULT_USER, "second") && gets_in(&state, DEFAULT_USER, "first"));
    }

    #[test]
    fn permissions_are_replaced_and_passwords_stay() {
        let mut spec = v1::ClusterSpec { password: "secret".to_owned(), ..Default::default() };
        let change = permit(&spec, DEFAULT_USER, "~app:* +@read (+set ~tmp:*)", None).unwrap();
        let user = User::parse(&change.rules).unwrap();
        assert!(user.accepts(b"secret") && user.enabled && !user.is_unrestricted());
        assert_eq!(
            user.permissions(),
            "~app:* resetchannels -@all +@read (~tmp:* resetchannels -@all +set)"
        );
        for wrong in [">new", "nopass", "+nosuch", "(+get", "#00", "RESET", "off"] {
            assert!(permit(&spec, DEFAULT_USER, wrong, None).is_err(), "{wrong}");
        }
        let refused = permit(&spec, DEFAULT_USER, "app:*", None).unwrap_err();
        assert!(refused.contains("'app:*' is not a rule: write ~keys"), "{refused}");
        assert!(delete_user(&spec, DEFAULT_USER).is_err() && delete_user(&spec, "joe").is_err());
        let joe = permit(&spec, "joe", "~* +@all", Some(false)).unwrap();
        assert!(joe.expected.is_empty() && joe.rules.starts_with("off "), "{}", joe.rules);
        spec.users.insert(joe.name, joe.rules.clone());
        assert_eq!(delete_user(&spec, "joe").unwrap().expected, joe.rules);
    }

    #[test]
    fn an_open_cluster_is_not_closed_by_a_credential() {
        let mut state = cluster("");
        let error = change(&mut state, 1, credential("app", "x", 0)).unwrap_err().to_string();
        assert!(error.contains("locked out"), "{error}");
        assert!(gets_in(&state, DEFAULT_USER, "") && state.access().credentials().is_empty());
    }

    #[test]
    fn after_a_rotation_both_passwords_hold_for_a_while() {
        let mut state = cluster("old");
        change(&mut state, 1, credential("app", "named", 0)).unwrap();
        change(&mut state, 1, rotation("new", DAY_MS)).unwrap();
        assert!(["old", "new", "named"].iter().all(|p| gets_in(&state, DEFAULT_USER, p)));
        assert_eq!(state.topology().unwrap().spec.as_ref().unwrap().password, "new");
        let due = state.access().due(DAY_MS).unwrap();
        change(&mut state, DAY_MS, due.step.unwrap()).unwrap();
        assert!(!gets_in(&state, DEFAULT_USER, "old"));
        change(&mut state, DAY_MS, rotation("last", 0)).unwrap();
        assert!(!gets_in(&state, DEFAULT_USER, "new") && gets_in(&state, DEFAULT_USER, "last"));
        assert!(gets_in(&state, DEFAULT_USER, "named"), "it has a life of its own");
        let text = format!("{:?}", state.events_after(0, 0).collect::<Vec<_>>());
        assert!(!text.contains("last\""), "no password in the history: {text}");
        assert!(change(&mut state, DAY_MS, rotation("", 0)).is_err());
    }

    #[test]
    fn former_passwords_of_one_second_have_names_of_their_own() {
        let (mut access, mut spec) = (Access::default(), v1::ClusterSpec::default());
        for user in ["ann", "bob"].map(str::to_owned) {
            spec.users.insert(user.clone(), User::with_password("old").describe());
            let rotation =
                v1::PasswordRotation { user, password: "new".to_owned(), keep_until_ms: 9000 };
            access.apply(1000, &mut spec, &Step::Rotate(rotation)).unwrap();
        }
        let names: Vec<_> = access.former().map(|it| it.name.clone()).collect();
        assert_eq!(names, ["old-1-1", "old-1-2"]);
    }

    #[test]
    fn the_password_from_before_a_rotation_does_not_become_the_only_one() {
        let mut spec = v1::ClusterSpec { password: "old".to_owned(), ..Default::default() };
        let (user, password) = (DEFAULT_USER.to_owned(), "new".to_owned());
        let rotation = Step::Rotate(v1::PasswordRotation { user, password, keep_until_ms: 2000 });
        let mut access = Access::default();
        access.apply(1000, &mut spec, &rotation).unwrap();
        for (password, is_refused) in [("old", true), ("third", false), ("", false)] {
            let mut after = spec.clone();
            after.users.insert(DEFAULT_USER.to_owned(), User::with_password(password).describe());
            assert_eq!(access.check_users(&spec, &after).is_err(), is_refused, "{password}");
        }
    }

    #[test]
    fn credentials_do_not_make_a_user_too_long_to_be_changed() {
        let credential = v1::Credential { user: "app".to_owned(), ..Default::default() };
        let change = v1::AccessChange { step: Some(Step::CreateCredential(credential)) };
        let is_taken = |bytes| {
            let users = [("app".to_owned(), "~".repeat(bytes))].into();
            check_room(&v1::ClusterSpec { users, ..Default::default() }, &change).is_ok()
        };
        assert_eq!([USER_LEN_MAX - 200, USER_LEN_MAX - 60].map(is_taken), [true, false]);
    }

    #[test]
    fn credentials_do_not_repeat_long_names() {
        let is_taken =
            |step| Access::default().check(&v1::AccessChange { step: Some(step) }).is_ok();
        for (bytes, is_short) in [(256, true), (257, false)] {
            let user = "u".repeat(bytes);
            let rotation = |keep_until_ms| {
                let (user, password) = (user.clone(), "new".to_owned());
                Step::Rotate(v1::PasswordRotation { user, password, keep_until_ms })
            };
            assert_eq!([0, 9].map(|until| is_taken(rotation(until))), [true, is_short]);
            let credential = v1::Credential { user, ..Default::default() };
            assert_eq!(is_taken(Step::CreateCredential(credential)), is_short);
        }
    }
}
