//! redis-rs' own helpers for fields of hashes that expire, on a cluster that says it is Redis 8.

use redis::{
    Commands, ExpireOption, Expiry, FieldExistenceCheck, HashFieldExpirationOptions, SetExpiry,
};

const LATER: i64 = 33_177_117_420;

fn main() -> redis::RedisResult<()> {
    let mut r = cache::connect()?;
    let _: () = r.del("h")?;
    let _: () = r.hset_multiple("h", &[("a", 1), ("b", 2), ("c", 3)])?;
    let set: Vec<i64> = r.hexpire("h", 1000, ExpireOption::NONE, &["a", "x"])?;
    assert_eq!(set, [1, -2]);
    let set: Vec<i64> = r.hexpire("h", 500, ExpireOption::GT, "a")?;
    assert_eq!(set, [0]);
    let set: Vec<i64> = r.hexpire_at("h", LATER, ExpireOption::NONE, "b")?;
    assert_eq!(set, [1]);
    let moments: Vec<i64> = r.hexpire_time("h", &["b", "c"])?;
    assert_eq!(moments, [LATER, -1]);
    let left: Vec<i64> = r.httl("h", &["a", "c"])?;
    assert!((900..=1000).contains(&left[0]) && left[1] == -1, "{left:?}");
    let persisted: Vec<i64> = r.hpersist("h", "a")?;
    assert_eq!(persisted, [1]);
    let new = HashFieldExpirationOptions::default()
        .set_existence_check(FieldExistenceCheck::FNX)
        .set_expiration(SetExpiry::EX(1000));
    let is_set: [bool; 2] =
        [r.hset_ex("h", &new, &[("d", 4)])?, r.hset_ex("h", &new, &[("d", 5)])?];
    assert_eq!(is_set, [true, false]);
    let values: Vec<Option<i64>> = r.hget_ex("h", &["d", "x"], Expiry::PERSIST)?;
    assert_eq!(values, [Some(4), None]);
    let values: Vec<Option<i64>> = r.hget_del("h", &["d", "x"])?;
    assert_eq!(values, [Some(4), None]);
    println!("redis-rs is content");
    Ok(())
}
