//! A write names the latest moment that its proxy has heard of.

use super::*;

/// What shard 2's node is told ahead of a write.
fn told_before_write(world: &mut World) -> Option<u64> {
    let client = world.client();
    world.received(1);
    world.send(client, &format!("INCR {}", key_of_shard(2, 2)));
    match Frame::decode(world.core.link_output(1.into())).unwrap().unwrap() {
        Frame::After { unix_ms } => Some(unix_ms),
        _ => None,
    }
}

#[test]
fn what_one_shard_said_goes_ahead_of_the_next_write_to_another() {
    let mut world = World::new(2);
    world.push(0, Response::Moment { unix_ms: 5000 });
    world.push(1, Response::Moment { unix_ms: 4990 });
    assert_eq!(told_before_write(&mut world), Some(5000));
    assert_eq!(told_before_write(&mut world), None, "once is enough");
    world.pass(1100, &[0, 1, 2]);
    world.push(0, Response::Moment { unix_ms: 30 });
    assert_eq!(told_before_write(&mut world), Some(30), "clocks were set back");
}
