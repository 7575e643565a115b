//! Brings back who gets in: users, groups, credentials and operators. What the cluster has under other names stays, and so does
//! the password of its own URI. Each step may be repeated.

use super::report::Report;
use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use holdfast_platform::clock;
use holdfast_proto::acl::{self, User};
use holdfast_proto::parameters::REQUIREPASS;
use holdfast_proto::v1::access_change::Step;
use holdfast_proto::v1::{ClusterSpec, Configuration, Credential, GroupChange, UserChange};
use holdfast_sentinel::metadata::access::is_valid;

const DEFAULT: &str = "default";
/// The sentinels take 512.
const USERS_AT_ONCE: usize = 256;

pub(super) async fn restore(
    stored: &Configuration,
    cluster: &ClusterArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let access = cluster.access()?;
    let sentinels = access.client();
    let now_ms = sentinels.time_ms(clock::wall_ms()).await?;
    let (before, own) = (present_spec(cluster).await?, sentinels.access().await?);
    let plan = Plan::new(stored, &before, &own.credentials, now_ms)?;

    // The URI that `holdfast connection` prints is made of this one.
    if plan.has_uri_password {
        access.set_settings([(REQUIREPASS.to_owned(), stored.password.clone())]).await?;
    }
    let present = present_spec(cluster).await?.users;
    let change = |(name, rules): &(String, String)| UserChange {
        name: name.clone(),
        expected: present.get(name).cloned().unwrap_or_default(),
        rules: rules.clone(),
    };
    for users in plan.users.chunks(USERS_AT_ONCE) {
        sentinels.change_users(users.iter().map(change).collect()).await?;
    }
    report.restored.push(format!("users, with their passwords: {}", plan.users.len()));

    let mut apply = async |kind: &str, steps: Vec<(&String, Step)>| {
        let mut count = 0;
        for (name, step) in steps {
            let outcome = sentinels.change_access(step).await;
            count += usize::from(report.note(&format!("{kind} {name}"), outcome).is_some());
        }
        report.restored.extend((count > 0).then(|| format!("{kind}s: {count}")));
    };
    let groups = stored.groups.iter().map(|group| {
        let (name, rules, add) =
            (group.name.clone(), Some(group.rules.clone()), group.users.clone());
        (&group.name, Step::ChangeGroup(GroupChange { name, rules, add, ..Default::default() }))
    });
    apply("group", groups.collect()).await;
    let credentials =
        plan.credentials.iter().map(|it| (&it.name, Step::CreateCredential(it.clone())));
    apply("credential", credentials.collect()).await;
    let operators = stored.operators.iter().filter(|it| !has_ended(it.expires_ms, now_ms));
    let (taken, free): (Vec<_>, Vec<_>) = operators.partition(|it| {
        own.operators.iter().any(|own| own.name == it.name && own.token_sha256 != it.token_sha256)
    });
    apply(
        "operator",
        free.iter().map(|&it| (&it.name, Step::CreateOperator(it.clone()))).collect(),
    )
    .await;
    let kept = taken
        .iter()
        .map(|it| format!("operator {}: this cluster has its own of that name", it.name));
    report.not_restored.extend(kept);

    if let Some(credential) = plan.own_password {
        let name = credential.name.clone();
        sentinels.change_access(Step::CreateCredential(credential)).await?;
        report.restored.push(format!(
            "the former URI's password; this cluster's own holds too, until `holdfast credentials delete {name}`"
        ));
    }
    Ok(())
}

/// Who is to have which passwords.
struct Plan {
    /// Names and rules. The passwords of the backup's credentials are not in them: one without its credential would never end.
    users: Vec<(String, String)>,
    credentials: Vec<Credential>,
    /// Keeps the password that the user `default` has now.
    own_password: Option<Credential>,
    /// Whether `default` still accepted the password of the former URI: ACL SETUSER may have revoked it.
    has_uri_password: bool,
}

impl Plan {
    fn new(
        stored: &Configuration,
        own: &ClusterSpec,
        own_credentials: &[Credential],
        now_ms: u64,
    ) -> anyhow::Result<Self> {
        let (password, users) = (stored.password.clone(), stored.users.clone());
        let mut then = ClusterSpec { password, users, ..Default::default() };
        let default = || User::with_password(&stored.password).describe();
        then.users.entry(DEFAULT.to_owned()).or_insert_with(default);
        let holds = |it: &&Credential| is_valid(&then, it) && !has_ended(it.expires_ms, now_ms);
        let credentials = stored.credentials.iter().filter(holds).cloned().collect();
        let (mut users, mut own_password) = (Vec::new(), None);
        for (name, rules) in &then.users {
            let mut user = parse(rules)?;
            let needs_password = !user.nopass;
            for credential in stored.credentials.iter().filter(|it| it.user == *name) {
                // It may have lost that one already.
                let _ = user.apply(&format!("!{}", credential.password_sha256));
            }
            let stays = |it: &&Credential| needs_password && it.user == *name && is_valid(own, it);
            for credential in own_credentials.iter().filter(stays) {
                let added = user.apply(&format!("#{}", credential.password_sha256));
                added.map_err(|error| anyhow::anyhow!("user {name}: {error}"))?;
            }
            if name == DEFAULT && !user.accepts(own.password.as_bytes()) {
                let credential = Credential {
                    name: format!("before-restore-{}", now_ms / 1000),
                    user: DEFAULT.to_owned(),
                    password_sha256: acl::hash(own.password.as_bytes()),
                    ..Default::default()
                };
                own_password = Some(credential).filter(|it| is_valid(own, it));
            }
            users.push((name.clone(), user.describe()));
        }
        let has_uri_password = parse(&then.users[DEFAULT])?.accepts(stored.password.as_bytes());
        Ok(Self { users, credentials, own_password, has_uri_password })
    }
}

fn parse(rules: &str) -> anyhow::Result<User> {
    User::parse(rules).map_err(|error| anyhow::anyhow!("a user's rules: {error}"))
}

fn has_ended(expires_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&expires_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(password: &str, expires_ms: u64) -> Credential {
        let (name, password_sha256) = (password.to_owned(), acl::hash(password.as_bytes()));
        Credential { name, user: "app".to_owned(), password_sha256, expires_ms, created_ms: 0 }
    }

    #[test]
    fn a_revoked_password_is_not_set_again() {
        let mut stored = Configuration { password: "leaked".to_owned(), ..Default::default() };
        let plan =
            |stored: &Configuration| Plan::new(stored, &ClusterSpec::default(), &[], 0).unwrap();
        assert!(plan(&stored).has_uri_password);
        stored.users.insert(DEFAULT.to_owned(), User::with_password("new").describe());
        assert!(!plan(&stored).has_uri_password);
    }

    #[test]
    fn passwords_that_have_ended_or_were_taken_away_do_not_come_back() {
        let rules = parse("on >main >lasting >ended").unwrap().describe();
        let stored = Configuration {
            users: [("app".to_owned(), rules)].into(),
            credentials: vec![
                credential("lasting", 11),
                credential("ended", 10),
                credential("taken", 0),
            ],
            ..Default::default()
        };
        let plan = Plan::new(&stored, &ClusterSpec::default(), &[], 10).unwrap();
        assert_eq!(plan.credentials, [credential("lasting", 11)]);
        let (_, rules) = plan.users.iter().find(|(name, _)| name == "app").unwrap();
        assert_eq!(parse(rules).unwrap().passwords(), [acl::hash(b"main")]);
    }

    #[test]
    fn the_clusters_own_password_is_kept_where_it_would_stop_working() {
        let cases =
            [("old", "new", true), ("same", "same", false), ("", "new", false), ("old", "", false)];
        for (then, now, is_kept) in cases {
            let stored = Configuration { password: then.to_owned(), ..Default::default() };
            let own = ClusterSpec { password: now.to_owned(), ..Default::default() };
            let plan = Plan::new(&stored, &own, &[], 10).unwrap();
            assert_eq!(plan.own_password.is_some(), is_kept, "{then:?} {now:?}");
        }
    }
}
