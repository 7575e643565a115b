//! Behaviour levels: why replicas of different builds stay equal.
//!
//! Every replica applies every log entry, some of them long after it was written and with another build. So an
//! entry says under which level it is to be applied, and a build applies it as that level did, for ever. The
//! cluster's level rises when all of its nodes know the next one; until then nobody behaves in the new way.
//!
//! Whatever changes what a logged command does to the data, or what it answers, is a new level:
//!
//! 1. Raise [`LEVEL`] by one and say below what is different.
//! 2. Branch where it happens: `if ctx.keys.level() < 2 { .. } else { .. }`. A new command needs no branch, only
//!    `level = 2` in the table of commands.
//! 3. Record the new level (`docs/upgrades.md`): from then on a test replays it with every build.
//!
//! | level | what is different |
//! | --- | --- |
//! | 1 | the first |
//! | 2 | slots move between shards (`migration`); a write that overtakes the first of its lane is a gap |
//! | 2 | `XNACK` leaves entries without a consumer, and `RESTORE` takes such streams; `MAXCOUNT` and `MAXSIZE`; `BLMOVEM`; what the patterns of `SORT` fetch has a bound |
//! | 2 | `MEMORY USAGE` of short strings and numbers is less; `RESTORE … JOIN`; naming a key again and again has a bound; links carry moments (`Request::After`) |
//! | 3 | a stream without groups is trimmed as one that never had any; what a library registers has a bound; numbers cost scripts what their text does; formats of `struct`, encodings that fail and what decoders make are paid for |
//! | 3 | the sentinels recover a copy that had gone on alone |
//! | 4 | waiters whose worker has no link are suspended; one that reads streams is run once for all keys that have changed together; scripts pay for the bytes of their commands |
//! | 4 | the sentinels' worker ids go on with time |
//! | 5 | patterns of `KEYS`, scans and `FUNCTION LIST` have a bound in transactions and scripts too, and scripts pay for them |
//! | 5 | the replies that one record gives to waiters have a bound; copies of streams count their groups and producers; `RESTORE` takes nodes of over 512 MiB |
//! | 5 | writes that read are put off behind 64 MiB of replies in their entry; the names that `SORT` makes have a bound; scripts pay for long elements, `PFSELFTEST`, `SWAPDB`, flushes and long floats |
//! | 5 | with a second deadly record all that clients have in the log is set aside (`SetAside::REST`) |
//! | 6 | a backlog of slow writes is put off (`SetAside::backlog`); the keys of scripts are checked by the co-location rules that come with them |
//! | 7 | scripts pay for `sha1hex` and the like, the errors that they catch, long patterns, sets and replacements, the values that encoders look at, and all bytes of `loadstring`, which keeps 255 of a name |
//! | 7 | so they do for tracebacks, arguments of our functions and their results; a script ends if an error of ours finds no stack for its handler |
//! | 7 | and for values of unusual shapes (`cost::of_shape`), the names that scans meet and what `SORT` fetches; ids times groups of `XDELEX` and `XACKDEL` have a bound |
//! | 8 | the patterns of a script's `SORT` keep to its slots; `XREADGROUP` refuses a `GROUP` that hides its keys; offsets out of range cost scripts nothing |
//! | 9 | a shard keeps the co-location rules of its last move, and checks requests of another slots epoch by them |
//! | 10 | a copy of a string that may be a number counts nothing towards `maxmemory` beyond its command; that count begins anew, and audits compare it |
//! | 10 | `EXEC` fails if a watched key has expired and is not deleted yet; random picks avoid gaps; scripts pay for a step of `SCAN` and for places in lists what those take |
//! | 10 | scripts and transactions may overdraw what is allowed to be under way (`growth`); a stored result counts less what it replaces |
//! | 10 | waiters, pending entries, consumers and longer names count too, and end far beyond `maxmemory`; the scripts of a transaction share one budget |
//! | 10 | `EVAL_RO` in a transaction leaves no script in the cache, nor does an `EVAL` of over 32 MiB |
//! | 11 | slow reads in a transaction delete no due keys, and may be left out (`overdue`); one whose writes look through the same large values too often is refused |
//! | 11 | naming a key again and again counts the bytes of long elements |
//! | 12 | a suspended wait that comes again within a backlog is served at once; a victim that has lost its time to live stays; `MAXSIZE` counts what a reply has no room for |
//! | 13 | scripts pay for the patterns of their user, and for `tonumber` with a base; chains of tables are not joined; ten thousand arguments are too many for a function of ours |
//! | 13 | `RESTORE` takes the longest string that `BITFIELD` makes, and lets no field live beyond the year 6429 |
//! | 13 | naming a stream again and again has a bound |
//! | 14 | scripts pay for going through values that may be packed (`cost::of_packed`) |
//! | 15 | `PFMERGE` without a source names its destination: in scripts it is checked and paid for like any key |
//! | 16 | what a library registers counts towards `maxmemory` when it is loaded (`growth`) |
//! | 17 | scripts pay for what commands go through (`cost::of_lookups`), and for the values of replies; the look-ups of `SORT` and the names of `XREADGROUP` have a bound |
//! | 17 | `PFADD` refuses a sparse value that is longer than any can be; the ids that one command names in a stream have a bound |
//! | 18 | expiries and evictions name long keys and fields by an `abbreviation` |
//! | 19 | `SMOVE` to a set that exists, and deadlines that are given to fields, count too, and end far beyond `maxmemory` (`growth`) |
//! | 20 | new keys, elements and groups count what they take beside their texts, and so does what can no longer be packed (`overhead`) |
//! | 20 | a short record may overdraw what is allowed to be under way |
//! | 21 | a script is stopped if the reply of one of its commands is longer than all that it may hold; `RESTORE` does not unpack what there is no room for, and with `JOIN` uses its list up |
//! | 21 | a library may hold little more than its code while it is loaded; `string.rep` and `gsub` make no more than may be held; the payload of `RESTORE` counts once |
//! | 22 | `RESTORE` does not begin a collection whose elements there is no room for, nor unpack a long element that has no room for its copy |
//! | 22 | the producers of a stream and entries that were given back count what they take, in `MEMORY USAGE` and in copies |
//! | 22 | the time-out of a waiter that claims runs some whose time has come, not all of its key; waiters of over 4 KiB share half of the room |
//! | 22 | the sentinels give each password from before a rotation a name of its own |
//! | 23 | the waiters that one record runs claim some 16,000 entries or get 16 MiB for their groups together; beyond that each gets one new entry, or claims 100 ms later |
//! | 23 | the copy of a stream counts its nodes; in scripts, `MEMORY USAGE` and `OBJECT ENCODING` of a value of over 16 MiB go by its content, without a copy |
//! | 23 | commands that store what they make of sets, `LMOVEM`, `SPOP` of a whole set, and `DUMP` in scripts are refused before they hold 64 MiB more than there is room for |
//! | 24 | so are `BITOP`, and in records `SORT`, searches of places and reads that combine sets; while memory is short, a new script of `EVAL` pushes older ones out |
//! | 24 | beyond what the waiters of one record get together, each gets one new entry in all, not one of each of its streams |
//! | 25 | an entry serves waiters until their replies have 32 MiB; the others are left over for the next ones; moves of slots say which values are packed |
//! | 26 | the first deadline of a key, keys that go to another slot or database, and entries that `XNACK` gives back, count too, and end far beyond `maxmemory` (`growth`) |
//! | 27 | errors about a setting of `cjson`, or a name that a library misses while it loads, do not quote over 16 KiB, nor tracebacks a long name |
//! | 27 | `cjson.encode`, `cmsgpack.pack`, `gsub`, `format`, `loadstring`, a script's result and the values of a command's reply end at their bounds, not behind them; moving a result's bytes is paid for |
//! | 27 | scans, `SRANDMEMBER`, `HRANDFIELD`, and in scripts `SMEMBERS`, `HGETALL` and their kin, copy no more than there is room for; a command's error has 64 KiB |
//! | 28 | a script may hold less than 128 MiB, and have a shorter source, if the limits of its shard say so (`script-memory-max`) |
//! | 28 | scripts pay for fields of hashes that are due; a command's field of 1,024 bytes is no abbreviation; few random picks count their bytes; waiters are left over when a record has looked at two million |
//! | 28 | waiters that read for a group are run again when their slot is no longer frozen |
//! | 29 | `RESTORE` takes nodes of lists and streams with the shorter back lengths of newer servers |
//! | 29 | a script or library compiles to at most 65,536 parts (instructions, upvalues, constants, functions), and one more for each byte |
//! | 30 | a change of a key counts in two of the counters that `WATCH` compares; scripts pay for each place that a command looks up in a packed value |
//! | 30 | what compiling holds, with locals and words, is bounded by `script-memory-max`; for `loadstring` by a quarter of what the script may hold |
//! | 31 | a transaction that begins with `SET … IFEQ` of a mark of an import is executed only if that holds; after `SWAPDB` or a flush, the keys that can end a wait are looked at one by one, before others |
//! | 32 | what a record spends on waiters counts those of every kind that are run in vain, and the names of groups and consumers in each of their streams; the end of a move runs no readers of groups, but leaves them over |
//! | 33 | the target of a move holds each key once, and not the stream that it came in; installing it counts as one change |
//!
//! What gave a state that a checkpoint refused or did not keep, or held a process for minutes, may be mended for all levels:
//! replicas did not stay equal there with any build. So was what a script paid for the errors that its interpreter had kept,
//! and for what lay in free registers. Clearing those is charged only after eight million returns to one huge function, or more
//! to a large one (`METERCLEARED`): such a script gets further with builds from before that. Likewise for all levels:
//! a script may return ten thousand values, and an error of ours in the last places of the stack has no traceback.
//! Errors in the code, first line or options of a script or library quote no more than 16 KiB of a word; no script sees those.

use holdfast_proto::command::CommandSpec;
use std::sync::OnceLock;

/// The highest level that this build knows.
pub const LEVEL: u16 = 33;

/// Of a shard without entries.
pub(crate) const FIRST: u16 = 1;

/// The description by which this level finds a command's keys.
pub(crate) fn spec_for_keys<'a>(
    level: u16,
    spec: &'a CommandSpec,
    args: &[&[u8]],
) -> &'a CommandSpec {
    static KEYLESS: OnceLock<CommandSpec> = OnceLock::new();
    if level < 15 && args.len() == 2 && spec.name == "pfmerge" {
        return KEYLESS.get_or_init(|| CommandSpec { key_specs: &[], ..*spec });
    }
    spec
}
