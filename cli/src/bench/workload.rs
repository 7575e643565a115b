//! What the load consists of: which commands, which keys, which values.

use super::args::BenchArgs;
use anyhow::{Context, bail};
use holdfast_proto::rng::Rng;

/// The requests to draw from. Shared by all connections; each has its own [`Chooser`].
pub(crate) struct Workload {
    /// Templates with the sum of weights up to and including each.
    templates: Vec<(u64, Template)>,
    weight_total: u64,
    keys: u64,
    distribution: Distribution,
}

/// One request: its bytes with holes for keys, and how many replies it earns.
struct Template {
    parts: Vec<Part>,
    replies: u32,
}

enum Part {
    Bytes(Vec<u8>),
    KeyNumber { digits: usize },
    Random,
}

/// Of `__rand_int__`, as in redis-benchmark.
const RANDOM_DIGITS: usize = 12;

enum Distribution {
    Uniform,
    Sequential,
    /// Gray et al., "Quickly generating billion-record synthetic databases" (the YCSB generator).
    Zipf {
        theta: f64,
        zeta_n: f64,
        alpha: f64,
        eta: f64,
    },
}

/// A connection's own state of choices.
pub(crate) struct Chooser {
    rng: Rng,
    /// The next sequential key. Connections step by their count, so that together they visit each key once.
    next: u64,
    connections: u64,
}

impl Chooser {
    pub(crate) fn new(seed: u64, connection: u64, connections: u64) -> Self {
        Self { rng: Rng::new(seed ^ connection.rotate_right(16)), next: connection, connections }
    }
}

impl Workload {
    pub(crate) fn new(args: &BenchArgs) -> anyhow::Result<Self> {
        let mut templates = Vec::new();
        let mut weight_total = 0;
        if args.command.is_empty() {
            for part in args.mix.split(',') {
                let (name, weight) = part.split_once(':').unwrap_or((part, "1"));
                let weight: u64 =
                    weight.parse().with_context(|| format!("bad weight in '{part}'"))?;
                weight_total += weight;
                templates.push((weight_total, Template::new(&named(name)?, args)?));
            }
        } else {
            weight_total = 1;
            templates.push((weight_total, Template::new(&args.command, args)?));
        }
        if weight_total == 0 {
            bail!("--mix has no weight above 0");
        }
        if args.keys == 0 {
            bail!("--keys must be at least 1");
        }
        let distribution = Distribution::named(&args.distribution, args.keys)?;
        Ok(Self { templates, weight_total, keys: args.keys, distribution })
    }

    /// Appends one request; returns how many replies it earns.
    pub(crate) fn append(&self, chooser: &mut Chooser, out: &mut Vec<u8>) -> u32 {
        let template = if self.templates.len() == 1 {
            &self.templates[0].1
        } else {
            let at = chooser.rng.below(self.weight_total);
            let found = self.templates.iter().find(|(upto, _)| at < *upto);
            &found.expect("the last template's sum is the total").1
        };
        let mut key = None;
        for part in &template.parts {
            match part {
                Part::Bytes(bytes) => out.extend_from_slice(bytes),
                Part::Random => append_digits(chooser.rng.below(self.keys), RANDOM_DIGITS, out),
                Part::KeyNumber { digits } => {
                    let number =
                        *key.get_or_insert_with(|| self.distribution.choose(chooser, self.keys));
                    append_digits(number, *digits, out);
                    // A command with several keys names different ones.
                    key = Some((number + 1) % self.keys);
                }
            }
        }
        template.replies
    }
}

/// The last `len` digits of the number, with leading zeros.
fn append_digits(mut number: u64, len: usize, out: &mut Vec<u8>) {
    const ZEROS: [u8; 64] = [b'0'; 64];
    let from = out.len();
    for zeros in (0..len).step_by(ZEROS.len()) {
        out.extend_from_slice(&ZEROS[..ZEROS.len().min(len - zeros)]);
    }
    for digit in out[from..].iter_mut().rev() {
        if number == 0 {
            break;
        }
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

impl Template {
    fn new(commands: &[String], args: &BenchArgs) -> anyhow::Result<Self> {
        let mut template = Self { parts: Vec::new(), replies: commands.len() as u32 };
        for command in commands {
            let words: Vec<&str> = command.split_whitespace().collect();
            if words.is_empty() {
                bail!("--command is empty");
            }
            template.push(Part::text(&format!("*{}\r\n", words.len())));
            for word in words {
                let parts = Part::all_of(word, args);
                let len: usize = parts.iter().map(Part::len).sum();
                template.push(Part::text(&format!("${len}\r\n")));
                parts.into_iter().for_each(|part| template.push(part));
                template.push(Part::text("\r\n"));
            }
        }
        Ok(template)
    }

    fn push(&mut self, part: Part) {
        match (self.parts.last_mut(), part) {
            (Some(Part::Bytes(last)), Part::Bytes(bytes)) => last.extend(bytes),
            (_, part) => self.parts.push(part),
        }
    }
}

impl Part {
    fn text(text: &str) -> Self {
        Self::Bytes(text.as_bytes().to_vec())
    }

    fn all_of(mut word: &str, args: &BenchArgs) -> Vec<Self> {
        let mut parts = Vec::new();
        while let Some(first) = word.chars().next() {
            word = if let Some(rest) = word.strip_prefix("__key__") {
                let digits = args.key_len.saturating_sub("key:".len());
                parts.extend([Self::text("key:"), Self::KeyNumber { digits }]);
                rest
            } else if let Some(rest) = word.strip_prefix("__value__") {
                parts.push(Self::Bytes(vec![b'x'; args.value_len]));
                rest
            } else if let Some(rest) = word.strip_prefix("__rand_int__") {
                parts.push(Self::Random);
                rest
            } else {
                let (text, rest) = word.split_at(first.len_utf8());
                parts.push(Self::text(text));
                rest
            };
        }
        parts
    }

    fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::KeyNumber { digits } => *digits,
            Self::Random => RANDOM_DIGITS,
        }
    }
}

fn named(name: &str) -> anyhow::Result<Vec<String>> {
    let one = |line: &str| vec![line.to_owned()];
    Ok(match name {
        "get" => one("GET __key__"),
        "set" => one("SET __key__ __value__"),
        "incr" => one("INCR __key__"),
        "append" => one("APPEND __key__ __value__"),
        "del" => one("DEL __key__"),
        "lpush" => one("LPUSH __key__ __value__"),
        "rpop" => one("RPOP __key__"),
        "hset" => one("HSET __key__ field __value__"),
        "hget" => one("HGET __key__ field"),
        "sadd" => one("SADD __key__ __value__"),
        "zadd" => one("ZADD __key__ 1 __value__"),
        "mset" => one("MSET __key__ __value__ __key__ __value__ __key__ __value__"),
        "mget" => one("MGET __key__ __key__ __key__"),
        "ping" => one("PING"),
        "set-wait" => [one("SET __key__ __value__"), one("WAIT 1 0")].concat(),
        other => bail!("unknown command '{other}' in --mix"),
    })
}

impl Distribution {
    fn named(name: &str, keys: u64) -> anyhow::Result<Self> {
        Ok(match name {
            "uniform" => Self::Uniform,
            "sequential" => Self::Sequential,
            "zipf" => Self::zipf(keys, 0.99),
            other => bail!("unknown --distribution '{other}'"),
        })
    }

    fn zipf(keys: u64, theta: f64) -> Self {
        let zeta = |n: u64| (1..=n).map(|i| 1.0 / (i as f64).powf(theta)).sum::<f64>();
        let zeta_n = zeta(keys);
        let eta =
            (1.0 - (2.0 / keys as f64).powf(1.0 - theta)) / (1.0 - zeta(2.min(keys)) / zeta_n);
        Self::Zipf { theta, zeta_n, alpha: 1.0 / (1.0 - theta), eta }
    }

    fn choose(&self, chooser: &mut Chooser, keys: u64) -> u64 {
        match *self {
            Self::Uniform => chooser.rng.below(keys),
            Self::Sequential => {
                let key = chooser.next % keys;
                chooser.next = key + chooser.connections;
                key
            }
            Self::Zipf { theta, zeta_n, alpha, eta } => {
                let u = (chooser.rng.draw() >> 11) as f64 / (1u64 << 53) as f64;
                let uz = u * zeta_n;
                if uz < 1.0 {
                    return 0;
                }
                if uz < 1.0 + 0.5f64.powf(theta) {
                    return 1 % keys;
                }
                ((keys as f64 * (eta * u - eta + 1.0).powf(alpha)) as u64).min(keys - 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &[&str]) -> BenchArgs {
        #[derive(clap::Parser)]
        struct Cli {
            #[command(flatten)]
            bench: BenchArgs,
        }
        let all = ["bench"].iter().chain(words).copied();
        <Cli as clap::Parser>::try_parse_from(all).unwrap().bench
    }

    #[test]
    fn requests_are_resp() {
        let workload = Workload::new(&args(&["-d", "3", "--key-len", "8", "-r", "1"])).unwrap();
        let mut out = Vec::new();
        assert_eq!(workload.append(&mut Chooser::new(1, 0, 1), &mut out), 1);
        assert_eq!(out, b"*3\r\n$3\r\nSET\r\n$8\r\nkey:0000\r\n$3\r\nxxx\r\n");
    }

    #[test]
    fn several_commands_earn_several_replies() {
        let workload = Workload::new(&args(&["--mix", "set-wait", "-d", "1", "-r", "1"])).unwrap();
        let mut out = Vec::new();
        assert_eq!(workload.append(&mut Chooser::new(1, 0, 1), &mut out), 2);
        assert!(out.ends_with(b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"));
    }

    #[test]
    fn commands_go_together_and_have_placeholders_within_words() {
        let line = ["--command", "MULTI", "--command", "SADD é:__key__ m__rand_int__", "-r", "1"];
        let mut out = Vec::new();
        let workload = Workload::new(&args(&[&line[..], &["--key-len", "6"]].concat())).unwrap();
        assert_eq!(workload.append(&mut Chooser::new(1, 0, 1), &mut out), 2);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "*1\r\n$5\r\nMULTI\r\n*3\r\n$4\r\nSADD\r\n$9\r\né:key:00\r\n$13\r\nm000000000000\r\n"
        );
    }

    #[test]
    fn connections_share_sequential_keys() {
        let keys = [0, 1].map(|connection| {
            let mut chooser = Chooser::new(1, connection, 2);
            [(); 4].map(|()| Distribution::Sequential.choose(&mut chooser, 6))
        });
        assert_eq!(keys, [[0, 2, 4, 0], [1, 3, 5, 1]]);
    }

    #[test]
    fn zipf_prefers_small_keys() {
        let workload = Workload::new(&args(&["--distribution", "zipf", "-r", "1000"])).unwrap();
        let mut chooser = Chooser::new(3, 0, 1);
        let mut low = 0;
        for _ in 0..10_000 {
            let key = workload.distribution.choose(&mut chooser, 1000);
            assert!(key < 1000);
            low += u32::from(key < 10);
        }
        assert!(low > 3000, "{low} of 10000 on the ten hottest keys");
    }

    #[test]
    fn bad_mixes_are_refused() {
        for mix in ["nothing", "set:x", "set:0"] {
            assert!(Workload::new(&args(&["--mix", mix])).is_err(), "{mix}");
        }
    }
}
