//! SORT and SORT_RO.

use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::memory::growth;
use crate::memory::scratch::Scratch;
use crate::session::reply::REPLY_BYTES_MAX;
use crate::store::Keys;
use crate::store::hash;
use crate::types::list::{End, List};
use crate::types::num::{int_arg, parse_f64};
use crate::types::packed::{IntText, Item};
use crate::types::{PACKED_MAX, Value, ValueRef};
use foldhash::fast::FixedState;
use holdfast_proto::events::EventClasses;
use std::cmp::Ordering;
use std::collections::HashSet;
use std::ops::Range;
use std::rc::Rc;

pub(super) const COMMANDS: &[Command] =
    &[Command::new("sort", sort), Command::new("sort_ro", sort_ro)];

fn sort(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    run(ctx, args, true)
}

fn sort_ro(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    run(ctx, args, false)
}

#[derive(Clone, Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    offset: i64,
    /// Negative: no limit.
    count: i64,
    get: Vec<&'a [u8]>,
    descending: bool,
    alpha: bool,
    store: Option<&'a [u8]>,
}

/// The elements to be sorted: their texts one behind the other, which is quicker than an allocation
/// each.
#[derive(Default)]
struct Elements {
    texts: Vec<u8>,
    /// Where each ends.
    ends: Vec<usize>,
}

/// Values that patterns name. Each element may name the same large one, so their sum has a bound.
struct Lookups {
    /// Bytes that may still be copied; `None`: there was more.
    left: Option<usize>,
}

impl Lookups {
    /// What each costs beside its bytes.
    const OVERHEAD: usize = 16;

    fn copy(&mut self, value: Option<&[u8]>) -> Option<Vec<u8>> {
        self.left = self.left?.checked_sub(value.map_or(0, <[u8]>::len) + Self::OVERHEAD);
        self.left.and(value).map(<[u8]>::to_vec)
    }

    fn get(&mut self, keys: &mut Keys<'_>, pattern: &[u8], element: &[u8]) -> Option<Vec<u8>> {
        let mut text = IntText::new();
        match lookup(keys, pattern, element, &mut self.left) {
            Some(item) => self.copy(Some(item.bytes(&mut text))),
            None => self.copy(None),
        }
    }

    fn check(&self) -> CommandResult {
        self.left.map(drop).ok_or(CommandError::Text(
            "ERR the values that the patterns name are too long together",
        ))
    }
}

/// What a BY pattern has named. The elements of a list may all be the same, so each text is kept once.
struct Texts {
    kept: HashSet<Rc<[u8]>, FixedState>,
    scratch: Scratch,
}

impl Texts {
    fn new(scratch: Scratch) -> Self {
        Self { kept: HashSet::with_hasher(FixedState::with_seed(hash::current_seed())), scratch }
    }

    /// Empty once they are too long together.
    fn keep(&mut self, text: &[u8]) -> Rc<[u8]> {
        let known = self.kept.get(text);
        known.cloned().unwrap_or_else(|| {
            if !self.scratch.take(Item::Bytes(text)) {
                return Rc::default();
            }
            let kept: Rc<[u8]> = text.into();
            self.kept.insert(Rc::clone(&kept));
            kept
        })
    }
}

/// Each name that patterns and elements make is put together and hashed. Ordinary ones are free.
fn admit_names<'a>(
    patterns: &[&[u8]],
    elements: impl ExactSizeIterator<Item = &'a [u8]>,
) -> CommandResult {
    /// Patterns for which any number of elements is taken, and look-ups beyond those: a second or two.
    const FREE_PATTERNS: usize = 4;
    const LOOKUPS_MAX: usize = 4_000_000;
    if patterns.len().saturating_sub(FREE_PATTERNS) * elements.len() > LOOKUPS_MAX {
        return Err(CommandError::Text("ERR too many GET patterns for so many elements"));
    }
    const FREE_BYTES: usize = 256;
    const BYTES_MAX: usize = 256 << 20;
    if patterns.iter().all(|pattern| *pattern == b"#") {
        return Ok(());
    }
    let own: usize = patterns.iter().map(|pattern| pattern.len()).sum();
    let beyond = |element: &[u8]| {
        (own + element.len() * patterns.len()).saturating_sub(FREE_BYTES * patterns.len())
    };
    let bytes = elements.map(beyond).fold(0, usize::saturating_add);
    if bytes > BYTES_MAX {
        return Err(CommandError::Text(
            "ERR the names that the patterns make are too long together",
        ));
    }
    Ok(())
}

fn run(ctx: &mut Ctx<'_>, args: &[&[u8]], may_store: bool) -> CommandResult {
    let options = Options::parse(&args[2..], may_store)?;
    if ctx.keys.clock().script && options.store.is_none() {
        // A follower would have a set in another order, and so look up and delete other expired keys.
        ctx.keys.only_read();
    }
    let (elements, is_set) = Elements::read(ctx, args[1])?;
    let lookups = &mut Lookups { left: Some(REPLY_BYTES_MAX) };
    // A BY pattern without a star names no key: elements keep the order that they are stored in.
    let keep_order = options.by.is_some_and(|by| !by.contains(&b'*'));
    if let Some(by) = options.by.filter(|_| !keep_order) {
        admit_names(&[by], (0..elements.len()).map(|at| elements.get(at)))?;
    }
    let order = match (keep_order, is_set) {
        // A set has no order, and what is stored must not depend on the layout of a table.
        (true, true) if options.store.is_some() || ctx.keys.clock().script => {
            Options { by: None, alpha: true, ..options.clone() }.sorted(
                &mut ctx.keys,
                &elements,
                lookups,
            )?
        }
        (true, true) if ctx.keys.clock().apply => elements.by_content(),
        (true, true) => (0..elements.len()).collect(),
        (true, false) if options.descending => (0..elements.len()).rev().collect(),
        (true, false) => (0..elements.len()).collect(),
        (false, _) => options.sorted(&mut ctx.keys, &elements, lookups)?,
    };
    let chosen = &order[options.limit(elements.len())];
    let chosen = chosen.iter().map(|&at| elements.get(at));
    admit_names(&options.get, chosen.clone())?;
    match options.store {
        Some(key) => store(ctx, key, chosen, &options.get, lookups),
        None => reply(ctx, chosen, &options.get, lookups),
    }
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]], may_store: bool) -> Result<Self, CommandError> {
        let mut options = Self { count: -1, ..Self::default() };
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or(CommandError::Syntax);
            if is_option(arg, "ASC") {
                options.descending = false;
            } else if is_option(arg, "DESC") {
                options.descending = true;
            } else if is_option(arg, "ALPHA") {
                options.alpha = true;
            } else if is_option(arg, "LIMIT") {
                let (offset, count) = (value()?, value()?);
                (options.offset, options.count) = (int_arg(offset)?, int_arg(count)?);
            } else if may_store && is_option(arg, "STORE") {
                options.store = Some(value()?);
            } else if is_option(arg, "BY") {
                options.by = Some(value()?);
            } else if is_option(arg, "GET") {
                options.get.push(value()?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    fn limit(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }

    /// The elements' indexes in order, as far as [`Options::limit`] reaches. Equal weights fall back on
    /// the elements: the result is the same everywhere.
    fn sorted(
        &self,
        keys: &mut Keys<'_>,
        elements: &Elements,
        lookups: &mut Lookups,
    ) -> Result<Vec<usize>, CommandError> {
        let all = 0..elements.len();
        if !self.alpha {
            let weights: Vec<_> =
                all.map(|at| self.number(keys, elements.get(at), lookups)).collect();
            lookups.check()?;
            // All are looked up before one is refused: which keys that are due a command deletes must
            // not depend on the order of a table.
            if weights.iter().any(|weight| weight.is_nan()) {
                let text = "ERR One or more scores can't be converted into double";
                return Err(CommandError::Text(text));
            }
            return Ok(self.arranged(elements, |a, b| {
                weights[a].partial_cmp(&weights[b]).unwrap_or(Ordering::Equal)
            }));
        }
        let Some(pattern) = self.by else {
            return Ok(self.arranged(elements, |_, _| Ordering::Equal));
        };
        // A key that is missing comes first.
        let mut known = Texts::new(Scratch::of(keys));
        let texts: Vec<_> = all
            .map(|at| lookups.get(keys, pattern, elements.get(at)).map(|text| known.keep(&text)))
            .collect();
        lookups.check()?;
        known.scratch.check()?;
        Ok(self.arranged(elements, |a, b| texts[a].cmp(&texts[b])))
    }

    fn arranged(
        &self,
        elements: &Elements,
        weigh: impl Fn(usize, usize) -> Ordering,
    ) -> Vec<usize> {
        let compare = |&a: &usize, &b: &usize| {
            let order = weigh(a, b).then_with(|| elements.get(a).cmp(elements.get(b)));
            if self.descending { order.reverse() } else { order }
        };
        let mut order: Vec<usize> = (0..elements.len()).collect();
        let end = self.limit(order.len()).end;
        if end < order.len() {
            // The first ones need not be sorted among the rest.
            order.select_nth_unstable_by(end, compare);
            order.truncate(end);
        }
        order.sort_unstable_by(compare);
        order
    }

    /// The number by which an element is compared; NaN if there is none.
    fn number(&self, keys: &mut Keys<'_>, element: &[u8], lookups: &mut Lookups) -> f64 {
        let number = match self.by {
            None => weight(element),
            Some(pattern) => {
                lookups.get(keys, pattern, element).map_or(Some(0.0), |text| weight(&text))
            }
        };
        number.unwrap_or(f64::NAN)
    }
}

impl Elements {
    /// The elements of a value, in its order, and whether it is a set, which has none.
    fn read(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<(Self, bool), CommandError> {
        let mut elements = Self::default();
        let mut scratch = Scratch::of(&mut ctx.keys);
        let value = ctx.keys.get(key);
        let mut take = |item: Item<'_>| scratch.take(item).then(|| elements.push(item));
        match value {
            None => None,
            Some(ValueRef::List(list)) => list.iter().try_for_each(take),
            Some(ValueRef::Set(set)) => set.iter().try_for_each(take),
            Some(ValueRef::ZSet(zset)) => zset.iter().try_for_each(|(item, _)| take(item)),
            Some(_) => return Err(CommandError::WrongType),
        };
        scratch.check()?;
        Ok((elements, matches!(value, Some(ValueRef::Set(_)))))
    }

    /// An order that is the same on all replicas: the command is in the log, and deletes keys that are due
    /// when it looks them up.
    fn by_content(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.len()).collect();
        order.sort_by_cached_key(|&at| Item::of(self.get(at)));
        order
    }

    fn push(&mut self, item: Item<'_>) {
        self.texts.extend_from_slice(item.bytes(&mut IntText::new()));
        self.ends.push(self.texts.len());
    }

    fn get(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.texts[start..self.ends[at]]
    }

    fn len(&self) -> usize {
        self.ends.len()
    }
}

/// What a BY or GET pattern means for an element: `#` is the element; the first `*` is replaced by
/// it, and `->field` after the star reads a field of a hash. `left` is that of [`Lookups`].
fn lookup<'a>(
    keys: &'a mut Keys<'_>,
    pattern: &[u8],
    element: &'a [u8],
    left: &mut Option<usize>,
) -> Option<Item<'a>> {
    if pattern == b"#" {
        return Some(Item::of(element));
    }
    let (prefix, postfix, field) = split_pattern(pattern)?;
    let key = [prefix, element, postfix].concat();
    if let Some(field) = field {
        /// So many fields are passed for nothing.
        const FREE: usize = 16;
        keys.expect_lookups(&key, 1);
        let hash = keys.live_hash(&key).ok()?;
        // One that may be packed, here or on another replica, is gone through: each field counts like eight bytes.
        let len = hash.stored()?.len();
        if len <= PACKED_MAX {
            *left = left.and_then(|left| left.checked_sub(8 * len.saturating_sub(FREE)));
            left.as_ref()?;
        }
        return hash.get(field);
    }
    match keys.get(&key)? {
        ValueRef::Int(value) => Some(Item::Int(value)),
        ValueRef::Str(bytes) => Some(Item::of(bytes)),
        _ => None,
    }
}

/// What stands before and behind the `*` of a pattern in the name of a key, and the field behind `->`.
pub(crate) type Pattern<'a> = (&'a [u8], &'a [u8], Option<&'a [u8]>);

/// `None`: it stands for no key.
pub(crate) fn split_pattern(pattern: &[u8]) -> Option<Pattern<'_>> {
    let star = pattern.iter().position(|&byte| byte == b'*')?;
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len());
    Some(arrow.map_or((prefix, rest, None), |at| (prefix, &rest[..at], Some(&rest[at + 2..]))))
}

fn reply<'a>(
    ctx: &mut Ctx<'_>,
    chosen: impl ExactSizeIterator<Item = &'a [u8]>,
    get: &[&[u8]],
    lookups: &mut Lookups,
) -> CommandResult {
    ctx.reply.array(chosen.len() * get.len().max(1));
    for element in chosen {
        if get.is_empty() {
            ctx.reply.bulk(element);
        }
        for pattern in get {
            let value = lookups.get(&mut ctx.keys, pattern, element);
            ctx.reply.bulk_or_null(value.as_deref());
        }
        lookups.check()?;
    }
    Ok(())
}

fn store<'a>(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    chosen: impl Iterator<Item = &'a [u8]>,
    get: &[&[u8]],
    lookups: &mut Lookups,
) -> CommandResult {
    let (mut list, limits) = (List::new(), ctx.limits);
    let mut room = Some(growth::room_for_value(&mut ctx.keys, key));
    let mut push = |text: &[u8]| {
        room = room.and_then(|room| room.checked_sub(text.len() + 2));
        if room.is_some() {
            list.push(End::Back, text, limits);
        }
    };
    // To the end in any case: look-ups delete keys that are due.
    for element in chosen {
        if get.is_empty() {
            push(element);
        }
        for pattern in get {
            push(&lookups.get(&mut ctx.keys, pattern, element).unwrap_or_default());
        }
        lookups.check()?;
    }
    room.ok_or(CommandError::Text(growth::OUT_OF_MEMORY))?;
    let len = list.len();
    if len == 0 {
        ctx.keys.delete(key);
    } else {
        let value = Value::List(list);
        growth::add_value(&mut ctx.keys, key, &value)?;
        ctx.keys.insert(key, value, None);
        ctx.keys.notify(EventClasses::LIST, "sortstore", key);
    }
    ctx.reply.count(len);
    Ok(())
}

/// A number as Redis's `strtod` reads it here: up to a NUL, with blanks in front, nothing as zero.
fn weight(text: &[u8]) -> Option<f64> {
    match text.split(|&byte| byte == 0).next().unwrap_or_default() {
        b"" => Some(0.0),
        number => parse_f64(number.trim_ascii_start()),
    }
}
