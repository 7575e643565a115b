use super::*;
use holdfast_proto::v1;

const SHOP: InstanceId = InstanceId(1);

/// `default` has shard 1, and `shop` shard 2.
fn installation() -> Topology {
    let shards =
        [(1, 0), (2, 1)].map(|(id, instance)| v1::ShardInfo { id, instance, ..Default::default() });
    let instances = vec![v1::Instance { id: 1, name: "shop".to_owned(), ..Default::default() }];
    Topology { shards: shards.into(), instances, ..Default::default() }
}

fn proxy(commands: u64, fast: u64, all: u64) -> (Source, String) {
    let page = format!(
        "# HELP {COMMANDS} Commands.\n{COMMANDS} {commands}\n{CLIENTS} 3\n\
             {LATENCY}{{cmd=\"get\",le=\"0.001\"}} {fast}\n{LATENCY}{{cmd=\"set\",le=\"0.001\"}} 0\n\
             {LATENCY}{{cmd=\"get\",le=\"0.01\"}} {all}\n{LATENCY}{{cmd=\"get\",le=\"+Inf\"}} {all}\n"
    );
    (Source::Proxy(1), page)
}

fn node(id: u64, primary: u8, memory: u64, hits: u64, misses: u64) -> (Source, String) {
    let page = format!(
        "holdfast_primary{{shard=\"1\"}} {primary}\nredis_memory_used_bytes{{shard=\"1\"}} {memory}\n\
             redis_keyspace_hits_total{{shard=\"1\"}} {hits}\n\
             redis_keyspace_misses_total{{shard=\"1\"}} {misses}\n"
    );
    (Source::Node(id), page)
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn rates_are_differences_between_pages_of_one_process() {
    let mut history = History::default();
    history.take(seconds(100), 1, &installation(), &[proxy(1000, 10, 10), node(1, 1, 50, 5, 5)]);
    let first = history.after(InstanceId::DEFAULT, 0).next().unwrap();
    assert_eq!((first.commands, first.clients, first.memory), (None, Some(3.0), Some(50.0)));
    history.take(seconds(102), 2, &installation(), &[proxy(3000, 100, 110), node(1, 1, 60, 14, 6)]);
    let second = history.after(InstanceId::DEFAULT, 1).next().unwrap();
    assert_eq!((second.commands, second.hit_ratio), (Some(1000.0), Some(0.9)));
    // 90 of 100 within the first millisecond: the middle is at 5/9 of it.
    assert!((second.latency_p50.unwrap() - 0.5556).abs() < 0.001, "{second:?}");
    assert!((second.latency_p99.unwrap() - 9.1).abs() < 0.001, "{second:?}");
    // A new process counts from 0.
    history.take(seconds(104), 3, &installation(), &[proxy(500, 5, 5)]);
    let third = history.after(InstanceId::DEFAULT, 2).next().unwrap();
    assert_eq!((third.commands, third.memory), (Some(250.0), None));
}

#[test]
fn copies_count_once_and_reads_at_the_primary_only() {
    let mut history = History::default();
    history.take(seconds(1), 1, &installation(), &[node(1, 1, 50, 0, 0), node(2, 0, 51, 0, 0)]);
    history.take(seconds(3), 2, &installation(), &[node(1, 1, 50, 1, 1), node(2, 0, 51, 7, 0)]);
    let point = history.after(InstanceId::DEFAULT, 1).next().unwrap();
    assert_eq!((point.memory, point.hit_ratio), (Some(51.0), Some(0.5)));
}

#[test]
fn silence_leaves_a_gap_and_old_points_go() {
    let mut history = History::default();
    history.take(seconds(0), 1, &installation(), &[proxy(10, 0, 0)]);
    history.take(seconds(2), 2, &installation(), &[]);
    assert_eq!(history.after(InstanceId::DEFAULT, 1).next().unwrap().commands, None);
    history.take(seconds(60), 3, &installation(), &[proxy(1000, 0, 0)]);
    assert_eq!(
        history.after(InstanceId::DEFAULT, 2).next().unwrap().commands,
        None,
        "nobody knows when they were"
    );
    for time in 4..1000 {
        history.take(seconds(60 + time), time, &installation(), &[]);
    }
    assert_eq!(history.after(InstanceId::DEFAULT, 0).count(), 300);
}

#[test]
fn pages_of_strangers_do_no_harm() {
    for page in ["", "x", "x{", "redis_up{ NaN", "a{shard=\"1} 2", &"{".repeat(1000)] {
        History::default().take(
            seconds(1),
            1,
            &installation(),
            &[(Source::Node(1), page.to_owned())],
        );
    }
}

#[test]
fn an_idle_cluster_that_nobody_looks_at_is_read_less_often() {
    for (rate, watched, points) in [(0, false, 61), (1, false, 300), (0, true, 300)] {
        let mut history = History::default();
        for time in (0..=2000).step_by(2) {
            if watched {
                history.watch(seconds(time));
            }
            if history.wants_pages(seconds(time), time * 1000) {
                history.take(
                    seconds(time),
                    time * 1000,
                    &installation(),
                    &[proxy(time * rate, 0, 0)],
                );
            }
        }
        assert_eq!(
            history.after(InstanceId::DEFAULT, 0).filter(|it| it.commands.is_some()).count(),
            points
        );
    }
}

#[test]
fn each_instance_has_its_own_figures() {
    let pages = |count: u64| {
        let (mut proxy, mut node) = (proxy(10, 1, 1), node(1, 1, 50, 0, 0));
        for name in ["shop", "gone"] {
            proxy.1 += &format!(
                "{COMMANDS}{{cache=\"{name}\"}} {count}\n{LATENCY}{{cache=\"{name}\",cmd=\"get\",le=\"0.002\"}} {count}\n"
            );
        }
        node.1 += "redis_memory_used_bytes{shard=\"2\",cache=\"shop\"} 7\nredis_memory_used_bytes{shard=\"3\"} 900\n";
        [proxy, node]
    };
    let mut history = History::default();
    history.take(seconds(0), 1, &installation(), &pages(100));
    history.take(seconds(2), 2, &installation(), &pages(300));
    let last = |id| {
        history.after(id, 1).map(|it| (it.commands, it.clients, it.memory, it.latency_p50)).next()
    };
    assert_eq!(last(SHOP), Some((Some(100.0), Some(0.0), Some(7.0), Some(1.0))));
    assert_eq!(last(InstanceId::DEFAULT), Some((Some(0.0), Some(3.0), Some(50.0), None)));
    assert!(history.wants_pages(seconds(4), 3), "one instance is busy");

    let mut later = installation();
    later.instances[0].id = 2;
    history.take(seconds(4), 3, &later, &[]);
    assert_eq!(
        [SHOP, InstanceId(2)].map(|id| history.after(id, 0).count()),
        [0, 1],
        "a new `shop` has no past"
    );
}

#[test]
fn an_idle_instance_beside_a_busy_one_takes_the_memory_of_one_point() {
    let mut history = History::default();
    for time in 1..1000 {
        history.take(seconds(time), time, &installation(), &[proxy(time * time, 0, 0)]);
    }
    assert_eq!([InstanceId::DEFAULT, SHOP].map(|id| history.changes[&id].len()), [300, 1]);
    assert!(
        history
            .after(SHOP, 0)
            .map(|it| (it.time_ms, it.commands))
            .eq((700..1000).map(|time| (time, Some(0.0))))
    );
}
