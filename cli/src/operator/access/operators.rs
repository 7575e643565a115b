//! `holdfast operators`: who may use the dashboard and the HTTP API.

use crate::cluster::ClusterArgs;
use crate::deployment::files::random_hex;
use crate::operator::span;
use crate::output::say;
use holdfast_platform::clock;
use holdfast_proto::acl;
use holdfast_proto::v1::Operator;
use holdfast_proto::v1::access_change::Step;
use holdfast_sentinel::metadata::access::{limit_of, limited, role, role_name};
use holdfast_sentinel::reports;
use holdfast_sentinel::time::date_and_time;

#[derive(clap::Subcommand)]
pub(crate) enum OperatorsCommand {
    /// Show who has access, and until when.
    List,
    /// Create an operator. Prints a token, which is not shown again.
    Create {
        /// Name of a person or a program, recorded in the events that it causes.
        name: String,
        /// What it may do: `viewer` looks; `connector` also sees addresses and names of credentials, but no password; `dba-operator` also fails over,
        /// changes settings and users; `cluster-admin` does everything.
        #[arg(long, default_value = "viewer",
              value_parser = ["viewer", "connector", "dba-operator", "cluster-admin"])]
        role: String,
        /// How long the token is good: `12h`, `90d`, or `always`.
        #[arg(long = "for", value_name = "TIME", default_value = "90d", value_parser = span::parse)]
        span: span::Span,
        /// Limit it to these instances, with commas between them.
        #[arg(long, value_name = "INSTANCES", value_delimiter = ',')]
        only: Vec<String>,
    },
    /// Delete an operator and revoke its token.
    Delete { name: String },
}

pub(crate) async fn run(command: &OperatorsCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.installation()?;
    match command {
        OperatorsCommand::List => {
            let reply = access.client().access().await?;
            let now_ms = clock::wall_ms();
            let topology = access.topology().await?;
            if cluster.json {
                let mut shown = reports::operators(&reply, now_ms);
                for (shown, operator) in shown.iter_mut().zip(&reply.operators) {
                    if let Some(names) = limit_of(operator, &topology) {
                        shown["instances"] = names.into();
                    }
                }
                say!("{}", serde_json::Value::from(shown));
                return Ok(());
            }
            let mut table = crate::output::table(["operator", "role", "until (UTC)"]);
            for operator in &reply.operators {
                let mut role = role_name(operator.role()).to_owned();
                match limit_of(operator, &topology).as_deref() {
                    None => {}
                    Some([]) => role += " of deleted instances",
                    Some(names) => role += &format!(" of {}", names.join(", ")),
                }
                table.add_row([
                    operator.name.clone(),
                    role,
                    span::end(operator.expires_ms, now_ms),
                ]);
            }
            say!("{table}");
        }
        OperatorsCommand::Create { name, role, span, only } => {
            let token = random_hex::<32>();
            let expires_ms = span.after(access.client().time_ms(clock::wall_ms()).await?);
            let operator =
                limited(new(name, role, &token, expires_ms), &access.topology().await?, only);
            access
                .client()
                .change_access(Step::CreateOperator(operator.map_err(anyhow::Error::msg)?))
                .await?;
            if cluster.json {
                let value = serde_json::json!({ "name": name, "role": role, "token": token });
                say!("{value}");
                return Ok(());
            }
            say!("token      {token}");
            if expires_ms != 0 {
                say!("until      {} UTC", date_and_time(expires_ms));
            }
            for address in cluster.file()?.dashboards {
                say!("dashboard  {address}/#{token}");
            }
        }
        OperatorsCommand::Delete { name } => {
            access.client().change_access(Step::DeleteOperator(name.clone())).await?;
            if cluster.json {
                say!("{}", serde_json::json!({ "name": name, "deleted": true }));
            } else {
                say!("{name} has no access any more");
            }
        }
    }
    Ok(())
}

/// The sentinels only learn the token's hash.
pub(crate) fn new(name: &str, role_name: &str, token: &str, expires_ms: u64) -> Operator {
    Operator {
        name: name.to_owned(),
        role: role(role_name).unwrap_or_default().into(),
        token_sha256: acl::hash(token.as_bytes()),
        expires_ms,
        ..Operator::default()
    }
}
