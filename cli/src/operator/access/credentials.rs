//! `holdfast credentials`: passwords that have names, so that one can be taken away without touching the others.

use crate::cluster::ClusterArgs;
use crate::deployment::files::random_hex;
use crate::operator::span::{self, Span};
use crate::output::say;
use anyhow::anyhow;
use holdfast_platform::clock;
use holdfast_proto::acl;
use holdfast_proto::v1::Credential;
use holdfast_proto::v1::access_change::Step;
use holdfast_sentinel::metadata::access::is_valid;
use holdfast_sentinel::{input, reports};

#[derive(clap::Subcommand)]
pub(crate) enum CredentialsCommand {
    /// Show the names, whose passwords they are, and when they expire.
    List,
    /// Make one more password for a user. It is printed once.
    Create {
        /// Who or what will use it.
        name: String,
        /// Whose password it is [default: the user of the same name; `default` if that is the only user].
        #[arg(long)]
        user: Option<String>,
        /// How long it is valid: `12h`, `90d`, or `always`.
        #[arg(long = "for", value_name = "TIME", default_value = "always", value_parser = span::parse)]
        span: Span,
    },
    /// Revoke a credential. Connected clients stay connected.
    Delete { name: String },
}

pub(crate) async fn run(command: &CredentialsCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    match command {
        CredentialsCommand::List => {
            let reply = access.client().access().await?;
            let spec = access.topology().await?.spec.unwrap_or_default();
            if cluster.json {
                say!("{}", serde_json::Value::from(reports::credentials(&reply, &spec)));
                return Ok(());
            }
            let now_ms = clock::wall_ms();
            let mut table = crate::output::table(["credential", "user", "until (UTC)", "state"]);
            for known in &reply.credentials {
                // Its user may have got other passwords, or be gone.
                let state = if is_valid(&spec, known) { "valid" } else { "invalid" };
                let until = span::end(known.expires_ms, now_ms);
                table.add_row([known.name.as_str(), &known.user, &until, state]);
            }
            say!("{table}");
        }
        CredentialsCommand::Create { name, user, span } => {
            // Before the change: afterwards nothing may keep the new password from the operator.
            let topology = access.topology().await?;
            let spec = topology.spec.clone().unwrap_or_default();
            let user = input::credential_user(&spec, name, user.as_deref())
                .map_err(|reason| anyhow!("{reason}, with --user"))?;
            let password = random_hex::<16>();
            let credential = Credential {
                name: name.clone(),
                user: user.clone(),
                password_sha256: acl::hash(password.as_bytes()),
                expires_ms: span.after(access.client().time_ms(clock::wall_ms()).await?),
                ..Credential::default()
            };
            access.client().change_access(Step::CreateCredential(credential)).await?;
            let uris = reports::uris(&topology, &user, Some(&password));
            if cluster.json {
                let value = serde_json::json!({
                    "name": name, "user": user, "password": password, "uris": uris,
                });
                say!("{value}");
            } else if uris.is_empty() {
                say!("{password}");
            } else {
                uris.iter().for_each(|uri| say!("{uri}"));
            }
        }
        CredentialsCommand::Delete { name } => {
            access.client().change_access(Step::DeleteCredential(name.clone())).await?;
            if cluster.json {
                say!("{}", serde_json::json!({ "name": name, "deleted": true }));
            } else {
                say!("{name} is revoked");
            }
        }
    }
    Ok(())
}
