//! The operator that `up` makes, so that a first look at the dashboard needs no preparation.

use crate::cluster::ClusterAccess;
use crate::deployment::files;
use crate::operator::access::operators;
use holdfast_platform::text_file;
use holdfast_proto::v1::access_change::Step;
use std::path::Path;

/// In the data folder.
const TOKEN: &str = "dashboard-token";
const NAME: &str = "up";

/// Its token. It is made once: if somebody deletes the operator, it stays away.
pub(crate) async fn token(data_dir: &Path, access: &ClusterAccess) -> anyhow::Result<String> {
    let path = data_dir.join(TOKEN);
    if let Ok(token) = text_file::read(&path) {
        return Ok(token.trim().to_owned());
    }
    let token = files::random_hex::<32>();
    files::write_secret(&path, token.as_bytes())?;
    let operator = operators::new(NAME, "cluster-admin", &token, 0);
    let created = access.client().change_access(Step::CreateOperator(operator)).await;
    if created.is_err() {
        // So that the next start tries again.
        let _ = std::fs::remove_file(&path);
    }
    Ok(created.map(|_| token)?)
}
