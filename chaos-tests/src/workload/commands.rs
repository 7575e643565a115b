//! Calls as Redis commands, and replies back.

use crate::check::history::{ACCOUNTS, Call, Reply, Step};
use holdfast_proto::resp::reply::Value;
use std::fmt::Display;

/// A command's words.
pub(crate) type Words = Vec<String>;

pub(crate) fn words(parts: &[&dyn Display]) -> Words {
    parts.iter().map(|part| part.to_string()).collect()
}

/// How the names of groups begin whose keys lie on any shards. The keys of another group share a slot.
pub(super) const SPREAD: &str = "spread";

/// A list or account of a group.
pub(super) fn key_of_group(group: &str, key: u32) -> String {
    if group.starts_with(SPREAD) { format!("{group}:{key}") } else { format!("{{{group}}}:{key}") }
}

/// How a call over several keys is made atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Way {
    /// `MGET` for balances, or a transaction's only step.
    Command,
    Multi,
    Script,
    /// A script that does not declare its keys.
    Undeclared,
}

/// Sets a value if the present one is given (or missing, if given as an empty string).
pub(super) const CAS_SCRIPT: &str = "local v = redis.call('GET', KEYS[1]) \
    if (v or '') == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) return 1 end return 0";

/// Each argument is a command. It answers as `EXEC` would.
const TRANSACTION_SCRIPT: &str = "local out = {} for i, command in ipairs(ARGV) do \
    local words = {} for word in command:gmatch('%S+') do words[#words + 1] = word end \
    out[i] = redis.call(unpack(words)) end return out";

/// The command of a call that is one command.
pub(super) fn command(key: &str, call: &Call) -> Words {
    match call {
        Call::Get => words(&[&"GET", &key]),
        Call::Set { value } => words(&[&"SET", &key, value]),
        Call::Cas { from, to } => {
            let from = from.map(|value| value.to_string()).unwrap_or_default();
            words(&[&"EVAL", &CAS_SCRIPT, &1, &key, &from, to])
        }
        Call::Add { by: 1 } => words(&[&"INCR", &key]),
        Call::Add { by } => words(&[&"INCRBY", &key, by]),
        Call::Append { value } | Call::Push { value } => words(&[&"RPUSH", &key, value]),
        Call::ReadList => words(&[&"LRANGE", &key, &0, &-1]),
        Call::AddMember { value } => words(&[&"SADD", &key, value]),
        Call::RemoveMember { value } => words(&[&"SREM", &key, value]),
        Call::HasMember { value } => words(&[&"SISMEMBER", &key, value]),
        Call::Members => words(&[&"SMEMBERS", &key]),
        Call::SetField { field, value } => words(&[&"HSET", &key, field, value]),
        Call::DeleteField { field } => words(&[&"HDEL", &key, field]),
        Call::GetField { field } => words(&[&"HGET", &key, field]),
        Call::Fields => words(&[&"HGETALL", &key]),
        Call::SetExpiring { value, ttl_ms } => words(&[&"SET", &key, value, &"PX", ttl_ms]),
        Call::Lock { value, ttl_ms } => words(&[&"SET", &key, value, &"NX", &"PX", ttl_ms]),
        Call::Pop => words(&[&"LPOP", &key]),
        Call::Transaction { .. } | Call::Transfer { .. } | Call::Balances => {
            atomically(call, Way::Script, |at| key_of_group(key, at)).remove(0)
        }
    }
}

/// The commands of a call over several keys. The last one's answer is the call's.
pub(crate) fn atomically(call: &Call, way: Way, key: impl Fn(u32) -> String) -> Vec<Words> {
    let step = |step: &Step| match step.append {
        Some(value) => words(&[&"RPUSH", &key(step.key), &value]),
        None => words(&[&"LRANGE", &key(step.key), &0, &-1]),
    };
    let parts = match call {
        Call::Transaction { steps } => steps.iter().map(step).collect(),
        Call::Transfer { from, to, amount } => {
            vec![words(&[&"DECRBY", &key(*from), amount]), words(&[&"INCRBY", &key(*to), amount])]
        }
        Call::Balances if way == Way::Command => {
            vec![std::iter::once("MGET".to_owned()).chain((0..ACCOUNTS).map(&key)).collect()]
        }
        Call::Balances => (0..ACCOUNTS).map(|account| words(&[&"GET", &key(account)])).collect(),
        _ => vec![command(&key(0), call)],
    };
    let declared = match way {
        Way::Command => return parts,
        Way::Multi => return multi(parts),
        Way::Script => parts.len(),
        Way::Undeclared => 0,
    };
    let mut script = words(&[&"EVAL", &TRANSACTION_SCRIPT, &declared]);
    script.extend(parts[..declared].iter().map(|part| part[1].clone()));
    script.extend(parts.iter().map(|part| part.join(" ")));
    vec![script]
}

pub(crate) fn multi(commands: Vec<Words>) -> Vec<Words> {
    [vec![words(&[&"MULTI"])], commands, vec![words(&[&"EXEC"])]].concat()
}

/// What an answer means; `None` if the call cannot have such an answer.
pub(crate) fn reply(call: &Call, value: &Value) -> Option<Reply> {
    match call {
        Call::Get | Call::GetField { .. } => optional(value).map(Reply::Value),
        Call::Set { .. } | Call::SetExpiring { .. } => value.is_ok().then_some(Reply::Done),
        Call::Cas { .. } | Call::HasMember { .. } => match value {
            Value::Integer(0) => Some(Reply::Did(false)),
            Value::Integer(1) => Some(Reply::Did(true)),
            _ => None,
        },
        Call::Lock { .. } if value.is_null() => Some(Reply::Did(false)),
        Call::Lock { .. } => value.is_ok().then_some(Reply::Did(true)),
        Call::Add { .. }
        | Call::Append { .. }
        | Call::AddMember { .. }
        | Call::RemoveMember { .. }
        | Call::SetField { .. }
        | Call::DeleteField { .. } => match value {
            Value::Integer(number) => Some(Reply::Number(*number)),
            _ => None,
        },
        Call::Push { .. } => matches!(value, Value::Integer(_)).then_some(Reply::Done),
        Call::ReadList | Call::Members => integers(value).map(Reply::List),
        Call::Fields => {
            let flat = integers(value)?;
            let pairs = flat.as_chunks().0.iter().map(|&[field, value]| (field, value)).collect();
            flat.len().is_multiple_of(2).then_some(Reply::Pairs(pairs))
        }
        // BLPOP answers the key and the element, LPOP the element.
        Call::Pop => match value.as_array() {
            Some([_, element]) => Some(Reply::Value(Some(element.as_integer()?))),
            Some(_) => None,
            None => optional(value).map(Reply::Value),
        },
        Call::Transfer { .. } => match value.as_array()? {
            [from, to] if !from.is_error() && !to.is_error() => Some(Reply::Done),
            _ => None,
        },
        Call::Balances => {
            let balances = value.as_array().filter(|all| all.len() == ACCOUNTS as usize)?.iter();
            let balances = balances.map(|balance| Some(optional(balance)?.unwrap_or(0)));
            balances.collect::<Option<_>>().map(Reply::List)
        }
        Call::Transaction { steps } => {
            let results = value.as_array()?;
            if results.len() != steps.len() {
                return None;
            }
            let list = |(step, result): (&Step, &Value)| match step.append {
                Some(_) if result.is_error() => None,
                Some(_) => Some(None),
                None => integers(result).map(Some),
            };
            steps.iter().zip(results).map(list).collect::<Option<_>>().map(Reply::Lists)
        }
    }
}

/// An integer or null.
fn optional(value: &Value) -> Option<Option<i64>> {
    if value.is_null() { Some(None) } else { Some(Some(value.as_integer()?)) }
}

fn integers(value: &Value) -> Option<Vec<i64>> {
    match value {
        Value::Map(pairs) => {
            let flat = pairs.iter().flat_map(|(key, value)| [key, value]);
            flat.map(Value::as_integer).collect()
        }
        _ => value.as_array()?.iter().map(Value::as_integer).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn bulk(text: &'static str) -> Value {
        Value::Bulk(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn answers_of_another_kind_are_refused() {
        assert_eq!(reply(&Call::Get, &bulk("5")), Some(Reply::Value(Some(5))));
        assert_eq!(reply(&Call::Get, &bulk("five")), None);
        assert_eq!(reply(&Call::Get, &Value::Array(vec![])), None);
        assert_eq!(reply(&Call::Add { by: 1 }, &bulk("5")), None);
        assert_eq!(reply(&Call::Fields, &Value::Array(vec![bulk("1")])), None);
        let blpop = Value::Array(vec![bulk("q"), bulk("7")]);
        assert_eq!(reply(&Call::Pop, &blpop), Some(Reply::Value(Some(7))));
        assert_eq!(reply(&Call::Pop, &Value::NullArray), Some(Reply::Value(None)));
    }

    #[test]
    fn transactions() {
        let steps = vec![Step { key: 1, append: Some(7) }, Step { key: 0, append: None }];
        let call = Call::Transaction { steps };
        let commands = atomically(&call, Way::Multi, |at| key_of_group("g", at));
        assert_eq!(commands[1], ["RPUSH", "{g}:1", "7"]);
        assert_eq!(commands[2], ["LRANGE", "{g}:0", "0", "-1"]);
        let script = command("g", &call);
        assert_eq!(script[2..], ["2", "{g}:1", "{g}:0", "RPUSH {g}:1 7", "LRANGE {g}:0 0 -1"]);
        let answer = Value::Array(vec![Value::Integer(1), Value::Array(vec![bulk("3")])]);
        assert_eq!(reply(&call, &answer), Some(Reply::Lists(vec![None, Some(vec![3])])));
        assert_eq!(reply(&call, &Value::Array(vec![Value::Integer(1)])), None);
    }
}
