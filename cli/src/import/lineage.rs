//! Whether a server's data may replace what an import has brought so far.
//!
//! A source that restarts without its data, or with an old snapshot, offers that to its replicas, and Redis's take it. This cluster may
//! then have the last copy, so an import does not.

use super::primaries::Info;
use anyhow::ensure;

/// The server process that an import has followed last. The default: none yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Server {
    /// Host and port.
    pub(super) address: String,
    /// Changes with each start.
    pub(super) run_id: String,
}

/// Where the cluster's data have come from.
#[derive(Clone, Debug, Default)]
pub(super) struct Lineage {
    pub(super) server: Server,
    /// The replication id, if it is known, and how far into that stream the cluster has come.
    pub(super) history: String,
    pub(super) offset: u64,
}

impl Server {
    pub(super) fn new(address: String, info: &Info) -> Self {
        Self { address, run_id: info.field("run_id").to_owned() }
    }
}

impl Lineage {
    /// An error unless `server`, whose INFO this is, is the same process, has restarted with everything, or has succeeded it in a failover.
    pub(super) fn check(&self, server: &Server, info: &Info) -> anyhow::Result<()> {
        let is_first = self.server.run_id.is_empty() && self.history.is_empty();
        // The offset of the first byte that is not of its former history.
        let parted_at: u64 = info.field("second_repl_offset").parse().unwrap_or(0);
        let has_all = info.field("master_replid") == self.history || parted_at > self.offset;
        // What a successor lacks, the source's own failover has given up.
        let descends = !self.history.is_empty()
            && info.continues(&self.history)
            && (has_all || server.address != self.server.address);
        ensure!(
            is_first || server.run_id == self.server.run_id || descends,
            "{} has restarted or was replaced, and may lack data that this cluster has: nothing is copied \
             from it. To keep what is here, stop the import and `holdfast import finish --without-source`. \
             To copy the source from scratch, FLUSHALL here and import again",
            server.address
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::resp::reply::Value;

    fn follows(lineage: &Lineage, address: &str, fields: &str) -> bool {
        let info = Info::new(&Value::Bulk(fields.replace(' ', "\r\n").into()));
        lineage.check(&Server::new(address.to_owned(), &info), &info).is_ok()
    }

    #[test]
    fn only_a_server_that_descends_from_the_source_is_followed() {
        let server = Server { address: "a:1".to_owned(), run_id: "1".to_owned() };
        let lineage = Lineage { server, history: "h".to_owned(), offset: 500 };
        let empty = "run_id:2 master_replid:x master_replid2:0 second_repl_offset:-1";
        let old = "run_id:2 master_replid:x master_replid2:h second_repl_offset:500";
        let whole = "run_id:2 master_replid:x master_replid2:h second_repl_offset:501";
        for (case, address, fields, expected) in [
            ("its backlog has expired", "a:1", "run_id:1 master_replid:x", true),
            ("restarted with everything", "a:1", whole, true),
            ("restarted with an old snapshot", "a:1", old, false),
            ("restarted empty", "a:1", empty, false),
            ("a successor that lagged", "b:1", old, true),
            ("a successor that had copied the empty one", "b:1", empty, false),
        ] {
            assert_eq!(follows(&lineage, address, fields), expected, "{case}");
            assert!(follows(&Lineage::default(), address, fields), "{case}, as the first");
        }
    }
}
