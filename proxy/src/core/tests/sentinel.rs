//! What clients of Redis Sentinel are told.

use super::*;
use crate::core::respond;

fn ask(world: &mut World, client: ClientKey, command: &str) -> String {
    world.send(client, command);
    world.told(client)
}

/// The values of a field in a reply that describes instances.
fn values(world: &mut World, client: ClientKey, command: &str, field: &str) -> Vec<String> {
    let told = ask(world, client, command);
    let lines: Vec<&str> = told.lines().collect();
    lines.windows(3).filter(|it| it[0] == field).map(|it| it[2].to_owned()).collect()
}

#[test]
fn sentinel_asks_for_authentication() {
    let mut world = World::with(topology(1, "secret"));
    let client = world.client();
    assert_eq!(ask(&mut world, client, "SENTINEL MASTERS"), format!("-{}\r\n", respond::NOAUTH));
    assert_eq!(ask(&mut world, client, "AUTH secret"), "+OK\r\n");
    assert_eq!(values(&mut world, client, "SENTINEL MASTERS", "name"), ["mymaster"]);
    assert_eq!(
        ask(&mut world, client, "SENTINEL REPLICAS"),
        "-ERR wrong number of arguments for 'sentinel|replicas' command\r\n"
    );
}

#[test]
fn sentinel_lists_the_services_that_are_set() {
    let kind = holdfast_proto::parameters::Kind::Names;
    assert!(kind.check(" , ", "").is_err());
    let names = kind.check("shop, cache shop", "").unwrap();
    let mut topology = topology(1, "");
    topology.spec.as_mut().unwrap().settings.insert("sentinel-names".to_owned(), names);
    let mut world = World::with(topology);
    let client = world.client();
    assert_eq!(values(&mut world, client, "SENTINEL MASTERS", "name"), ["cache", "shop"]);
    assert_eq!(values(&mut world, client, "SENTINEL MASTER other", "name"), ["other"]);
}

#[test]
fn other_proxies_are_the_replicas_and_sentinels() {
    let proxies = [(1, "proxy.example", true), (2, "b", true), (3, "b", true), (4, "c", false)];
    let proxies = proxies.map(|(id, host, tls)| v1::ProxyInfo {
        id,
        client_addr: format!("{host}:6380"),
        tls,
        ..Default::default()
    });
    let mut world = World::with(v1::Topology { proxies: proxies.into(), ..topology(1, "") });
    let client = world.client();
    assert_eq!(values(&mut world, client, "SENTINEL REPLICAS mymaster", "name"), ["b:6380"]);
    assert_eq!(values(&mut world, client, "SENTINEL SENTINELS mymaster", "ip"), ["b"]);
    assert_eq!(values(&mut world, client, "SENTINEL MASTERS", "num-other-sentinels"), ["1"]);
}

#[test]
fn an_only_proxy_is_its_own_replica() {
    let mut world = World::new(1);
    let client = world.client();
    assert_eq!(values(&mut world, client, "SENTINEL SLAVES mymaster", "ip"), ["proxy.example"]);
    assert_eq!(ask(&mut world, client, "SENTINEL SENTINELS mymaster"), "*0\r\n");
}
