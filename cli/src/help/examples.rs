//! The examples of `--help` and the manual, in one place so that a test can parse them.

use clap::Command;

/// Each is shown for its verb.
const EXAMPLES: &[&str] = &[
    "up --shards 3 --proxies 2",
    "init --dir deployment --sentinel a --node a --node b --node c --proxy a:6379 --backup-store s3://bucket/prefix",
    "node --config node-1.toml",
    "node drain db2.example --dry-run",
    "sentinel --config sentinel-1.toml",
    "proxy --config proxy-1.toml",
    "bench --uri $REDIS_URL --cacert ca.crt --mix get:80,set:20",
    "health 127.0.0.1:9100",
    "man --dir /usr/local/share/man/man1",
    "status --wait 60",
    "create shop --plan business --memory 2gb",
    "create shop-test --from shop --at 14:05",
    "list",
    "delete shop-test",
    "failover 1 --to db2.example",
    "replica restart 1 db2.example",
    "plan set --replicas 3 --memory 4gb --dry-run",
    "resize --memory 8gb",
    "recover sentinels",
    "events --last 50",
    "parameters set maxmemory=4gb force-tls=yes",
    "operators create ann --role dba-operator --for 90d",
    "users delete shop",
    "groups add readers ann bob",
    "auth rotate --keep-old 7d",
    "credentials create till --user shop",
    "allow-list set 10.0.0.0/8 2001:db8::/32",
    "slowlog get",
    "bigkeys --count 20",
    "hotkeys --seconds 10",
    "top --lines 30",
    "doctor --cluster deployment",
    "colocation show",
    "backup create",
    "restore --from s3://bucket/prefix --key-file backup.key",
    "import dump.rdb --source-config redis.conf",
    "import redis://old.example:6379 --check",
    "compare redis://old.example:6379 --full",
    "connection --ca",
    "connection --instance shop",
];

/// The command line, with examples for the verbs that bring none of their own.
pub(crate) fn add_to(command: Command) -> Command {
    command.mut_subcommands(|verb| {
        let own = EXAMPLES.iter().filter(|line| line.split(' ').next() == Some(verb.get_name()));
        let own: Vec<&str> = own.copied().collect();
        if own.is_empty() || verb.get_after_help().is_some() {
            return verb;
        }
        verb.after_help(format!("Example:\n  holdfast {}", own.join("\n  holdfast ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command;

    #[test]
    fn every_example_is_understood() {
        for line in EXAMPLES {
            let words = std::iter::once("holdfast").chain(line.split(' '));
            command().try_get_matches_from(words).expect(line);
        }
    }
}
