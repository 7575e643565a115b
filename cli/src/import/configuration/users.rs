//! The users of a source. None may do more here than there, and none gets in without a password.

use super::source::Configuration;
use crate::cluster::ClusterArgs;
use crate::import::check::Findings;
use anyhow::Context;
use holdfast_proto::acl::{self, RuleError, User};
use holdfast_proto::parameters::REQUIREPASS;
use holdfast_proto::v1::access_change::Step;
use holdfast_proto::v1::{ClusterSpec, Credential, UserChange};
use holdfast_sentinel::metadata::users::permit;
use holdfast_sentinel::reports;

const DEFAULT: &str = "default";
/// The sentinels take 512.
const USERS_AT_ONCE: usize = 256;

#[derive(Default)]
pub(in crate::import) struct Users {
    new: Vec<UserChange>,
    /// Hashes of further passwords for `default`, which keeps its own.
    passwords: Vec<String>,
}

impl Users {
    /// `holdfast`: how the operator calls this program.
    pub(super) fn plan(
        found: &Configuration,
        spec: &ClusterSpec,
        holdfast: &str,
        findings: &mut Findings,
    ) -> Self {
        let (mut users, own) = (Self::default(), Vec::from_iter(reports::accounts(spec)));
        let own = |name: &str| own.iter().find(|(it, _)| *it == name).map(|(_, user)| user);
        let has_channels =
            found.settings.get("acl-pubsub-default").is_some_and(|it| it == "allchannels");
        let withheld = found.renamed.iter().map(|name| format!("-{name}"));
        let withheld = Vec::from_iter(withheld.filter(|rule| !is_unknown(rule)));
        if !withheld.is_empty() {
            findings.note(format!(
                "the source has renamed commands, so its users get these rules here: {}",
                withheld.join(" ")
            ));
        }
        let (mut theirs, mut default) = (found.users.clone(), None);
        if let Some(password) = found.settings.get(REQUIREPASS) {
            let rules = User::with_password(password).describe();
            theirs
                .entry(DEFAULT.to_owned())
                .or_insert_with(|| rules.split(' ').map(str::to_owned).collect());
        }
        for (name, rules) in &theirs {
            let checked =
                permit(spec, name, "", None).and_then(|_| read(rules, has_channels, &withheld));
            let (mut user, dropped) = match checked {
                Ok(read) => read,
                Err(reason) => {
                    findings.note(format!("user {name} does not come along: {reason}"));
                    continue;
                }
            };
            if name == DEFAULT {
                default = Some(user);
                continue;
            }
            if user.nopass && own(name).is_none() {
                findings.note(format!(
                    "user {name} needs a password here: run `{holdfast} auth rotate --user {name}`"
                ));
            }
            user.nopass = false;
            match own(name) {
                Some(own) if *own == user => {}
                Some(_) => findings.note(format!("user {name} exists here, and stays as it is")),
                None => {
                    if !dropped.is_empty() {
                        let dropped = dropped.join(" ");
                        findings.note(format!(
                            "user {name} loses rules about what is not here: {dropped}"
                        ));
                    }
                    let (name, rules) = (name.clone(), user.describe());
                    users.new.push(UserChange { name, rules, expected: String::new() });
                }
            }
        }
        if !users.new.is_empty() {
            let names = Vec::from_iter(users.new.iter().map(|user| user.name.as_str()));
            findings.note(format!("users that come along: {}", names.join(", ")));
        }
        if let (Some(theirs), Some(own)) = (default, own(DEFAULT)) {
            users.plan_default(&theirs, own, holdfast, findings);
        }
        users
    }

    /// The import and the printed URI depend on the cluster's own `default`.
    fn plan_default(&mut self, theirs: &User, own: &User, holdfast: &str, findings: &mut Findings) {
        if own.nopass {
            findings.note("user default stays as it is here, without a password".to_owned());
        } else if !theirs.enabled || !theirs.is_unrestricted() {
            let off = if theirs.enabled { "" } else { " --off" };
            findings.note(format!(
                "user default is restricted there, and does not come along. For the same rules, run \
                 `{holdfast} users set default '{}'{off}` after the import",
                theirs.permissions()
            ));
        } else if theirs.nopass {
            findings
                .note(format!("user default needs a password here: see `{holdfast} connection`"));
        } else {
            self.passwords = theirs.passwords().to_vec();
            self.passwords.retain(|hash| !own.passwords().contains(hash));
            if !self.passwords.is_empty() {
                findings.note(format!(
                    "user default accepts the source's password too: see `{holdfast} credentials list`"
                ));
            }
        }
    }

    pub(in crate::import) async fn create(&self, cluster: &ClusterArgs) -> anyhow::Result<()> {
        let access = cluster.access()?;
        let (sentinels, context) =
            (access.client(), "create the source's users (--data-only does not)");
        for users in self.new.chunks(USERS_AT_ONCE) {
            sentinels.change_users(users.to_vec()).await.context(context)?;
        }
        for hash in &self.passwords {
            let taken = sentinels.access().await.context(context)?.credentials;
            let mut names = (1..=taken.len() + 1).map(|number| format!("imported-{number}"));
            let credential = Credential {
                name: names
                    .find(|name| taken.iter().all(|it| it.name != *name))
                    .unwrap_or_default(),
                user: DEFAULT.to_owned(),
                password_sha256: hash.clone(),
                ..Default::default()
            };
            sentinels.change_access(Step::CreateCredential(credential)).await.context(context)?;
        }
        Ok(())
    }
}

/// The user, and those of its rules that name commands which are not here. Any other rule that is not understood may be a
/// restriction, and so is an error. `withheld`: rules that end the user and each of its selectors.
fn read(
    rules: &[String],
    has_channels: bool,
    withheld: &[String],
) -> Result<(User, Vec<String>), String> {
    let words = Vec::from_iter(rules.iter().map(String::as_str));
    acl::check_count(words.len())?;
    let mut words = acl::merge_selectors(&words).map_err(|_| "a parenthesis is never closed")?;
    if has_channels {
        // A pattern behind `allchannels` is refused.
        let restricts = words.iter().any(|word| word.starts_with('&'));
        words.splice(0..0, (!restricts).then(|| "allchannels".to_owned()));
    }
    let (mut user, mut dropped) = (User::default(), Vec::new());
    let mut is_kept = |rule: &&str| {
        !is_unknown(rule) || {
            dropped.push((*rule).to_owned());
            false
        }
    };
    // Valkey's word for all databases restricts nothing.
    let counts = |rule: &&str| *rule != "alldbs";
    for word in words.iter().chain(withheld).map(String::as_str).filter(counts) {
        let rule = match word.strip_prefix('(').and_then(|inner| inner.strip_suffix(')')) {
            Some(inner) => {
                let inner = inner.split(' ').filter(counts).filter(&mut is_kept);
                format!(
                    "({})",
                    Vec::from_iter(inner.chain(withheld.iter().map(String::as_str))).join(" ")
                )
            }
            None if is_kept(&word) => word.to_owned(),
            None => continue,
        };
        match user.apply(&rule) {
            Ok(()) => {}
            Err(error) if rule.starts_with(['<', '!', '#']) => {
                return Err(format!("a password's rule: {error}"));
            }
            Err(error) => return Err(format!("its rule {rule} has no counterpart ({error})")),
        }
    }
    Ok((user, dropped))
}

fn is_unknown(rule: &str) -> bool {
    rule.starts_with(['+', '-']) && User::default().apply(rule) == Err(RuleError::UnknownCommand)
}
