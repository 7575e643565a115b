//! A copy of a deployment that is started beside its original, with other addresses.
//!
//! It has the original's secret, and its metadata name the original's nodes: those would obey its sentinels, and serve its proxies.
//! A sentinel that has moved looks the same, except that it is not where it was any more. So it asks there.

use std::io;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use holdfast_platform::durable;
use holdfast_proto::v1;

use super::orders::Orders;
use super::raft::data_dir::Folder;
use crate::config::Config;

/// In the data folder once it was found out. Or a supervisor would get it in when the original is next restarted.
const MARK: &str = "is-a-copy";

/// Fails if this sentinel runs at its former address too, or was once found to.
pub(crate) async fn refuse_copy(
    config: &Config,
    folder: &mut Folder,
    orders: &Orders,
) -> anyhow::Result<()> {
    let Some(own) = config.own() else {
        return Ok(());
    };
    let (mark, former) = (config.data_dir.join(MARK), folder.api_addr().to_owned());
    if former == own.api_addr {
        return Ok(());
    }
    if !former.is_empty() && runs_at(&former, config, orders).await {
        durable::replace(&mark, former.as_bytes()).with_context(|| mark.display().to_string())?;
    }
    match std::fs::metadata(&mark) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            folder.note_api_addr(&own.api_addr)
        }
        _ => bail!(
            "{} is a copy of the data directory of sentinel {}, which was found running at {former}: it \
             would send commands to that cluster's nodes. For a second cluster, bootstrap a new one and \
             restore a backup into it. To move this sentinel, stop the other and use its directory, or an \
             empty one. If all of the original has ended for good, delete {}",
            config.data_dir.display(),
            config.id,
            mark.display()
        ),
    }
}

async fn runs_at(addr: &str, config: &Config, orders: &Orders) -> bool {
    /// One may be lost, or meet a sentinel that is busy or restarts. One that has really moved starts so much later.
    const ATTEMPTS: usize = 4;
    const PAUSE: Duration = Duration::from_millis(500);
    // As an operator asks: it says nothing of itself, so the other notes nothing.
    let cluster_id = Bytes::copy_from_slice(&config.cluster_id.0);
    let question = v1::SentinelIntroduction { cluster_id, ..Default::default() };
    for _ in 0..ATTEMPTS {
        if let Ok(answer) = orders.introduce(addr, question.clone()).await {
            return answer.sentinel == config.id;
        }
        tokio::time::sleep(PAUSE).await;
    }
    false
}
