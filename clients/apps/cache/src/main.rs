//! A cache before a slow store: whoever reads never gets less than what was acknowledged before.
//! Runs until its input ends.

use cache::connect;
use redis::{Commands, Connection, RedisResult, Script};
use std::collections::HashMap;
use std::io::Read;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const ENTRIES: u64 = 50;
const THREADS: u64 = 6;

/// Puts an entry into the cache unless a newer one is there.
const OFFER: &str = "
local known = tonumber(redis.call('HGET', KEYS[1], 'version') or -1)
if tonumber(ARGV[1]) > known then
  redis.call('HSET', KEYS[1], 'version', ARGV[1], 'text', ARGV[2])
  redis.call('PEXPIRE', KEYS[1], 300)
end
return math.max(known, tonumber(ARGV[1]))";

struct Shop {
    /// The slow store.
    versions: Vec<AtomicU64>,
    /// What the cache has acknowledged, by entry.
    acknowledged: Mutex<HashMap<u64, u64>>,
    open: AtomicBool,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Shop {
    fn offer(&self, cache: &mut Connection, entry: u64, version: u64) -> RedisResult<()> {
        let key = format!("cache:{entry}");
        let text = format!("entry {entry} in version {version}");
        let _: u64 = Script::new(OFFER).key(key).arg(version).arg(text).invoke(cache)?;
        let mut acknowledged = self.acknowledged.lock().expect("no thread panics");
        let known = acknowledged.entry(entry).or_default();
        *known = version.max(*known);
        Ok(())
    }

    fn read(&self, cache: &mut Connection, entry: u64) -> RedisResult<()> {
        let least = self.acknowledged.lock().expect("no thread panics").get(&entry).copied();
        let found: (Option<u64>, Option<String>) =
            cache.hmget(format!("cache:{entry}"), &["version", "text"])?;
        let (Some(version), Some(text)) = found else {
            self.misses.fetch_add(1, Ordering::Relaxed);
            let version = self.versions[entry as usize].load(Ordering::SeqCst);
            return self.offer(cache, entry, version);
        };
        self.hits.fetch_add(1, Ordering::Relaxed);
        assert_eq!(
            text,
            format!("entry {entry} in version {version}"),
            "two versions in one entry"
        );
        assert!(Some(version) >= least, "entry {entry}: {version} after {least:?}");
        Ok(())
    }

    fn run(&self, thread: u64) -> RedisResult<()> {
        let mut cache = connect()?;
        let mut number = thread;
        while self.open.load(Ordering::Relaxed) {
            number = number.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let entry = (number >> 33) % ENTRIES;
            if number >> 60 == 0 {
                let version = self.versions[entry as usize].fetch_add(1, Ordering::SeqCst) + 1;
                self.offer(&mut cache, entry, version)?;
            } else {
                self.read(&mut cache, entry)?;
            }
        }
        Ok(())
    }
}

fn main() {
    let shop = Shop {
        versions: (0..ENTRIES).map(|_| AtomicU64::new(1)).collect(),
        acknowledged: Mutex::default(),
        open: AtomicBool::new(true),
        hits: AtomicU64::new(0),
        misses: AtomicU64::new(0),
    };
    let mut cache = connect().expect("connect");
    for entry in 0..ENTRIES {
        let _: () = cache.del(format!("cache:{entry}")).expect("empty the cache");
    }
    std::thread::scope(|scope| {
        let shop = &shop;
        for thread in 0..THREADS {
            scope.spawn(move || {
                if let Err(error) = shop.run(thread) {
                    eprintln!("{error}");
                    std::process::exit(1);
                }
            });
        }
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        shop.open.store(false, Ordering::Relaxed);
    });
    let (hits, misses) = (shop.hits.into_inner(), shop.misses.into_inner());
    // Entries live for 300 ms: which of the two is more depends on the speed of the machine.
    assert!(hits > 0 && misses > 0, "{hits} hits, {misses} misses");
    println!("{hits} hits, {misses} misses, nothing outdated");
}
