//! Commands and transactions with keys on several shards. They have keys of their own, one of each family for each tag.

mod verdict;

use super::TAGS;
use crate::check::history::{ACCOUNTS, Call, Reply, Step};
use crate::workload::commands::{self, Way, Words, words};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::rng::Rng;

const _: () = assert!(ACCOUNTS as u64 == TAGS);

/// The baton goes between the first tags, which lie on all of up to three shards.
const BATON_TAGS: u32 = 3;
const MAKE_BATON: &str = "if redis.call('EXISTS', unpack(KEYS)) > 0 then return 0 end \
    redis.call('SET', KEYS[1], ARGV[1]) return 1";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Across {
    Transfer(Transfer, Way),
    /// `WATCH` two accounts and read them. The client goes on with one of the next two.
    Watch(Transfer),
    /// Sets the balances that follow from those that were read.
    SetWatched(Transfer, [i64; 2]),
    Unwatch,
    Balances(Way),
    /// Appends to logs, and reads of them.
    Logs(Vec<Step>, Way),
    /// `MSET` of one token to all mirrors.
    SetMirrors(u64),
    Mirrors,
    /// Makes the one baton, unless it exists.
    MakeBaton(u64),
    /// `RENAME`, which fails unless the baton is there.
    PassBaton([u32; 2]),
    Batons,
    /// Pushes a token to a pool.
    Put(u32, u64),
    /// `LMOVE` between two pools, or `BLMOVE`.
    Move {
        pools: [u32; 2],
        waits: bool,
    },
    /// `BLPOP` of two pools.
    Pop([u32; 2]),
    Pools,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Transfer {
    from: u32,
    to: u32,
    amount: i64,
}

fn key(family: &str, tag: u32) -> String {
    format!("{family}:{{t{tag}}}")
}

fn keys(family: &str, tags: u32) -> impl Iterator<Item = String> {
    (0..tags).map(move |tag| key(family, tag))
}

fn two_tags(rng: &mut Rng, tags: u32) -> [u32; 2] {
    let first = rng.below(tags.into()) as u32;
    [first, (first + 1 + rng.below(u64::from(tags) - 1) as u32) % tags]
}

impl Across {
    /// A pipeline.
    pub(super) fn draw_some(rng: &mut Rng, next_token: &mut u64) -> Vec<Self> {
        let count = if rng.chance(30) { 2 + rng.below(4) } else { 1 };
        let mut asks: Vec<Self> = (0..count).map(|_| Self::draw(rng, next_token)).collect();
        asks.truncate(asks.iter().position(Self::ends_pipeline).map_or(usize::MAX, |at| at + 1));
        asks
    }

    fn draw(rng: &mut Rng, next_token: &mut u64) -> Self {
        let mut token = || std::mem::replace(next_token, *next_token + 1);
        let tags @ [from, to] = two_tags(rng, ACCOUNTS);
        let transfer = Transfer { from, to, amount: 1 + rng.below(99) as i64 };
        let way = [Way::Multi, Way::Multi, Way::Script, Way::Undeclared][rng.below(4) as usize];
        let mut step = |rng: &mut Rng| Step {
            key: rng.below(TAGS) as u32,
            append: rng.chance(60).then(|| token() as i64),
        };
        match rng.below(100) {
            0..15 => Self::Transfer(transfer, way),
            15..22 => Self::Watch(transfer),
            22..28 => Self::Balances(way),
            28..34 => Self::Balances(Way::Command),
            34..50 => Self::Logs((0..2 + rng.below(3)).map(|_| step(rng)).collect(), way),
            50..62 => Self::Logs(vec![step(rng)], Way::Command),
            62..66 => Self::SetMirrors(token()),
            66..70 => Self::Mirrors,
            70..73 => Self::MakeBaton(token()),
            73..80 => Self::PassBaton(two_tags(rng, BATON_TAGS)),
            80..83 => Self::Batons,
            83..89 => Self::Put(from, token()),
            89..94 => Self::Move { pools: tags, waits: rng.chance(30) },
            94..98 => Self::Pop(tags),
            _ => Self::Pools,
        }
    }

    /// The reads of everything at the end.
    pub(super) fn scan() -> [Self; 5] {
        let logs = (0..ACCOUNTS).map(|key| Step { key, append: None }).collect();
        let logs = Self::Logs(logs, Way::Multi);
        [Self::Balances(Way::Command), logs, Self::Mirrors, Self::Batons, Self::Pools]
    }

    /// What follows depends on its answer; or it is a script that may be refused if more is under way.
    fn ends_pipeline(&self) -> bool {
        matches!(
            self,
            Self::Watch(_)
                | Self::Transfer(_, Way::Undeclared)
                | Self::Balances(Way::Undeclared)
                | Self::Logs(_, Way::Undeclared)
        )
    }

    /// What its client sends next. `answer`: the last one, if none was an error.
    pub(super) fn sequel(&self, answer: Option<&Value>) -> Option<Self> {
        let Self::Watch(transfer) = self else { return None };
        let Some([from, to]) = answer.and_then(Value::as_array) else { return Some(Self::Unwatch) };
        let [from, to] = [from, to].map(|balance| balance.as_integer().unwrap_or(0));
        Some(Self::SetWatched(*transfer, [from - transfer.amount, to + transfer.amount]))
    }

    /// As the checkers of histories know it.
    fn call(&self) -> Option<Call> {
        Some(match *self {
            Self::Transfer(Transfer { from, to, amount }, _)
            | Self::SetWatched(Transfer { from, to, amount }, _) => {
                Call::Transfer { from, to, amount }
            }
            Self::Balances(_) => Call::Balances,
            Self::Logs(ref steps, _) => Call::Transaction { steps: steps.clone() },
            _ => return None,
        })
    }

    pub(super) fn commands(&self) -> Vec<Words> {
        let account = |tag| key("account", tag);
        let pool = |tag: &u32| key("pool", *tag);
        let with_keys = |name: &str, family, tags| {
            std::iter::once(name.to_owned()).chain(keys(family, tags)).collect()
        };
        let call = || self.call().expect("the checkers know it");
        let command = match self {
            Self::Transfer(_, way) | Self::Balances(way) => {
                return commands::atomically(&call(), *way, account);
            }
            Self::Logs(_, way) => {
                return commands::atomically(&call(), *way, |tag| key("log", tag));
            }
            Self::Watch(Transfer { from, to, .. }) => {
                let of_both = |name| words(&[&name, &account(*from), &account(*to)]);
                return vec![of_both("WATCH"), of_both("MGET")];
            }
            Self::SetWatched(Transfer { from, to, .. }, [left, sum]) => {
                let set = |tag, balance: &i64| words(&[&"SET", &account(tag), balance]);
                return commands::multi(vec![set(*from, left), set(*to, sum)]);
            }
            Self::Pools => {
                let range = |pool| words(&[&"LRANGE", &pool, &0, &-1]);
                return commands::multi(keys("pool", ACCOUNTS).map(range).collect());
            }
            Self::Unwatch => words(&[&"UNWATCH"]),
            Self::SetMirrors(token) => {
                let pairs = keys("mirror", ACCOUNTS).flat_map(|key| [key, token.to_string()]);
                std::iter::once("MSET".to_owned()).chain(pairs).collect()
            }
            Self::Mirrors => with_keys("MGET", "mirror", ACCOUNTS),
            Self::MakeBaton(token) => {
                let script = words(&[&"EVAL", &MAKE_BATON, &BATON_TAGS]).into_iter();
                script.chain(keys("baton", BATON_TAGS)).chain([token.to_string()]).collect()
            }
            Self::PassBaton([from, to]) => {
                words(&[&"RENAME", &key("baton", *from), &key("baton", *to)])
            }
            Self::Batons => with_keys("MGET", "baton", BATON_TAGS),
            Self::Put(to, token) => words(&[&"RPUSH", &pool(to), token]),
            Self::Move { pools: [from, to], waits: false } => {
                words(&[&"LMOVE", &pool(from), &pool(to), &"LEFT", &"RIGHT"])
            }
            Self::Move { pools: [from, to], waits: true } => {
                words(&[&"BLMOVE", &pool(from), &pool(to), &"LEFT", &"RIGHT", &0.2])
            }
            Self::Pop([one, two]) => words(&[&"BLPOP", &pool(one), &pool(two), &0.2]),
        };
        vec![command]
    }

    /// Whether that can be its answer.
    pub(super) fn fits(&self, value: &Value) -> bool {
        let has_items = |count: u32| value.as_array().is_some_and(|it| it.len() == count as usize);
        match self {
            Self::SetWatched(..) | Self::Pop(_) => value.is_null() || has_items(2),
            Self::Transfer(..) | Self::Balances(_) | Self::Logs(..) => self.reply(value).is_some(),
            Self::Watch(_) => has_items(2),
            Self::Unwatch | Self::SetMirrors(_) => value.is_ok(),
            Self::Mirrors | Self::Pools => has_items(ACCOUNTS),
            Self::Batons => has_items(BATON_TAGS),
            Self::MakeBaton(_) => matches!(value, Value::Integer(0 | 1)),
            Self::PassBaton(_) => {
                value.is_ok() || matches!(value, Value::Error(text) if text == "ERR no such key")
            }
            Self::Put(..) => matches!(value, Value::Integer(1..)),
            Self::Move { .. } => value.is_null() || matches!(value, Value::Bulk(_)),
        }
    }

    fn reply(&self, value: &Value) -> Option<Reply> {
        match self {
            Self::Logs(_, Way::Command) => {
                commands::reply(&self.call()?, &Value::Array(vec![value.clone()]))
            }
            _ => commands::reply(&self.call()?, value),
        }
    }
}
