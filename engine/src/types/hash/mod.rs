//! The hash type: packed pairs while it is small, then a table with one allocation per field.
//!
//! A field may have a *deadline*, in the shard's time. It is there until a record of the log deletes it, so
//! whoever reads looks whether it is due ([`crate::store::LiveHash`]). Hashes without such fields have no
//! room for it.

mod data_type;
mod dated_rdb;

use super::bounds::{Bounds, NEVER};
use super::packed::{Item, Packed};
use super::pick;
use super::record::Field;
use super::seen::Seen;
use crate::commands::random::Rng;
use crate::config::EngineLimits;
use crate::memory::allocated;
use crate::store::abbreviation::Abbreviation;
use crate::store::table::{Keyed, Table};

/// Fields with values.
#[derive(Clone, Debug)]
pub struct Hash(Repr);

#[derive(Clone, Debug)]
enum Repr {
    /// Field, value, field, value, in the order in which they were added.
    Packed(Packed),
    /// The same, with deadlines.
    Dated(Box<Dated>),
    Table(Box<Fields>),
}

#[derive(Clone, Debug)]
struct Dated {
    packed: Packed,
    /// Of the fields in their order; [`NEVER`] for those that have none.
    deadlines: Vec<u64>,
    indexed_ms: u64,
}

#[derive(Debug)]
struct Fields {
    table: Table<Field>,
    /// Bytes of all elements.
    memory: usize,
    /// There since a field has a deadline.
    deadlines: Option<Box<Deadlines>>,
}

/// What a table knows about its fields' deadlines.
#[derive(Debug)]
struct Deadlines {
    bounds: Bounds,
    /// Fields that have one.
    count: usize,
    indexed_ms: u64,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self { bounds: Bounds::new(), count: 0, indexed_ms: NEVER }
    }
}

const _: () = assert!(
    allocated(size_of::<Fields>()) == allocated(size_of::<Fields>() - 8),
    "hashes without deadlines pay for them"
);

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    pub fn new() -> Self {
        Self(Repr::Packed(Packed::new()))
    }

    /// Takes over packed pairs: for loading. `None` if they are not pairs, if a field comes twice,
    /// or if they are over the limits.
    pub(crate) fn from_packed(packed: Packed, limits: &EngineLimits) -> Option<Self> {
        let mut fields: Vec<_> = packed.pairs().map(|(field, _)| field.to_vec()).collect();
        let count = fields.len();
        fields.sort_unstable();
        fields.dedup();
        let small = count <= limits.hash_max_listpack_entries
            && packed.iter().all(|item| item.text_len() <= limits.hash_max_listpack_value);
        let valid =
            packed.len().is_multiple_of(2) && fields.len() == count && packed.is_canonical();
        (valid && small).then_some(Self(Repr::Packed(packed)))
    }

    pub(crate) fn is_table(&self) -> bool {
        matches!(self.0, Repr::Table(_))
    }

    /// The packed pairs of a small hash without deadlines.
    pub(crate) fn as_packed(&self) -> Option<&Packed> {
        match &self.0 {
            Repr::Packed(packed) => Some(packed),
            Repr::Dated(_) | Repr::Table(_) => None,
        }
    }

    /// An equal hash whose encoding and order follow from the fields alone.
    pub(crate) fn made_anew(&self, limits: &EngineLimits) -> Self {
        let mut fields: Vec<_> =
            self.iter_dated().map(|(f, v, at)| (f.to_vec(), v.to_vec(), at)).collect();
        fields.sort_unstable();
        let (mut hash, mut seen) = (Self::new(), Seen::new());
        for (field, value, deadline) in &fields {
            hash.load((field, value, *deadline), &mut seen, limits);
        }
        hash
    }

    /// Sets a field and its deadline in a hash all of whose fields came so; `true` if it is new.
    pub(crate) fn load(
        &mut self,
        (field, value, deadline): (&[u8], &[u8], Option<u64>),
        seen: &mut Seen,
        limits: &EngineLimits,
    ) -> bool {
        let fits = self.len() < limits.hash_max_listpack_entries
            && field.len().max(value.len()) <= limits.hash_max_listpack_value;
        if deadline.is_some() {
            self.make_dated();
        }
        if let Some((packed, deadlines)) = self.small().filter(|_| fits && seen.is_new(field)) {
            packed.push_back(field);
            packed.push_back(value);
            if let Some(deadlines) = deadlines {
                deadlines.push(deadline.unwrap_or(NEVER));
            }
            return true;
        }
        let is_new = self.set(field, value, limits);
        if deadline.is_some() {
            self.set_deadline(field, deadline);
        }
        is_new
    }

    /// Number of fields.
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.len() / 2,
            Repr::Dated(dated) => dated.deadlines.len(),
            Repr::Table(fields) => fields.table.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        self.get_dated(field).map(|(value, _)| value)
    }

    /// A field's value and deadline.
    #[inline]
    pub(crate) fn get_dated(&self, field: &[u8]) -> Option<(Item<'_>, Option<u64>)> {
        match &self.0 {
            Repr::Packed(packed) => {
                let at = find(packed, field)?;
                Some((packed.get(packed.next(at)?), None))
            }
            Repr::Dated(dated) => {
                let packed = &dated.packed;
                let at = find(packed, field)?;
                let deadline = dated.deadlines[index_of(packed, at)];
                Some((packed.get(packed.next(at)?), some(deadline)))
            }
            Repr::Table(fields) => {
                let entry = fields.table.get(field)?;
                Some((Item::Bytes(entry.value()), entry.deadline()))
            }
        }
    }

    /// The fields that an abbreviation stands for.
    pub(crate) fn fields_meant_by(&self, abbreviation: &Abbreviation<'_>) -> Vec<Vec<u8>> {
        if let Repr::Table(fields) = &self.0 {
            return abbreviation.in_table(&fields.table);
        }
        abbreviation.among(self.iter().filter_map(|(field, _)| match field {
            Item::Bytes(name) => Some(name),
            _ => None,
        }))
    }

    pub(crate) fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// Sets a field, which then has no deadline; `true` if it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8], limits: &EngineLimits) -> bool {
        let max = limits.hash_max_listpack_value;
        if let Some((packed, deadlines)) = self.small() {
            if field.len() <= max && value.len() <= max {
                if let Some(at) = find(packed, field) {
                    if let Some(deadlines) = deadlines {
                        deadlines[index_of(packed, at)] = NEVER;
                    }
                    let at = packed.next(at).expect("a field has a value");
                    packed.replace(at, value);
                    return false;
                }
                if packed.len() / 2 < limits.hash_max_listpack_entries {
                    packed.push_back(field);
                    packed.push_back(value);
                    if let Some(deadlines) = deadlines {
                        super::room::make_room_for_one(deadlines);
                        deadlines.push(NEVER);
                    }
                    return true;
                }
            }
            self.convert();
        }
        match &mut self.0 {
            Repr::Table(fields) => fields.set(field, value),
            Repr::Packed(_) | Repr::Dated(_) => unreachable!("converted above"),
        }
    }

    /// Removes a field; `false` if it was not there.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        if let Some((packed, deadlines)) = self.small() {
            let Some(at) = find(packed, field) else { return false };
            if let Some(deadlines) = deadlines {
                deadlines.remove(index_of(packed, at));
                if deadlines.len() <= deadlines.capacity() / 4 {
                    deadlines.shrink_to(2 * deadlines.len());
                }
            }
            packed.remove_run(at, 2);
            return true;
        }
        let Repr::Table(fields) = &mut self.0 else { unreachable!("it is not small") };
        fields.remove(field)
    }

    /// Fields with their values, in no meaningful order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        self.iter_dated().map(|(field, value, _)| (field, value))
    }

    /// Fields with their values and deadlines, in no meaningful order.
    pub(crate) fn iter_dated(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>, Option<u64>)> {
        let (packed, deadlines, table) = match &self.0 {
            Repr::Packed(packed) => (Some(packed), &[][..], None),
            Repr::Dated(dated) => (Some(&dated.packed), &dated.deadlines[..], None),
            Repr::Table(fields) => (None, &[][..], Some(&fields.table)),
        };
        let mut deadlines = deadlines.iter();
        let packed =
            packed.map(Packed::pairs).into_iter().flatten().map(move |(field, value)| {
                (field, value, deadlines.next().copied().and_then(some))
            });
        let table = table
            .into_iter()
            .flat_map(Table::iter)
            .map(|entry| (Item::Bytes(entry.key()), Item::Bytes(entry.value()), entry.deadline()));
        packed.chain(table)
    }

    /// One step of HSCAN: visits some fields, returns the next cursor. See [`Table::scan`].
    pub(crate) fn scan<'t>(
        &'t self,
        cursor: u64,
        mut visit: impl FnMut(Item<'t>, Item<'t>, Option<u64>),
    ) -> u64 {
        let visit_entry = |entry: &'t Field| {
            visit(Item::Bytes(entry.key()), Item::Bytes(entry.value()), entry.deadline());
        };
        match &self.0 {
            Repr::Table(fields) => fields.table.scan(cursor, visit_entry),
            _ => {
                self.iter_dated().for_each(|(field, value, at)| visit(field, value, at));
                0
            }
        }
    }

    /// A random field of a hash that is not empty, the same for any encoding.
    pub(crate) fn random(&self, rng: &mut Rng) -> Vec<u8> {
        match &self.0 {
            Repr::Table(fields) => {
                fields.table.pick(rng).expect("the hash is not empty").key().to_vec()
            }
            _ => pick::one(self.iter().map(|(field, _)| field.to_vec()), self.len(), rng),
        }
    }

    /// The packed pairs of a small hash, and the deadlines if there are any.
    #[inline]
    fn small(&mut self) -> Option<(&mut Packed, Option<&mut Vec<u64>>)> {
        match &mut self.0 {
            Repr::Packed(packed) => Some((packed, None)),
            Repr::Dated(dated) => Some((&mut dated.packed, Some(&mut dated.deadlines))),
            Repr::Table(_) => None,
        }
    }

    pub(super) fn convert(&mut self) {
        let mut fields = Box::new(Fields { table: Table::new(), memory: 0, deadlines: None });
        fields.table.reserve(self.len() + 1);
        for (field, value, deadline) in self.iter_dated() {
            let (mut name, mut text) = (itoa::Buffer::new(), itoa::Buffer::new());
            fields.add(field.bytes(&mut name), value.bytes(&mut text), deadline);
        }
        if let Repr::Dated(dated) = &self.0 {
            // Even if no deadline is left: the index may still know the hash.
            fields.deadlines.get_or_insert_default().indexed_ms = dated.indexed_ms;
        }
        self.0 = Repr::Table(fields);
    }
}

/// Deadlines.
impl Hash {
    /// Gives a field a deadline or takes it; nothing happens if there is no such field.
    pub(crate) fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        if deadline_ms.is_some() {
            self.make_dated();
        }
        match &mut self.0 {
            Repr::Packed(_) => {}
            Repr::Dated(dated) => {
                if let Some(at) = find(&dated.packed, field) {
                    dated.deadlines[index_of(&dated.packed, at)] = deadline_ms.unwrap_or(NEVER);
                }
            }
            Repr::Table(fields) => fields.set_deadline(field, deadline_ms),
        }
    }

    /// After the last [`Self::load`]: gives back room for deadlines that have not come.
    pub(crate) fn end_loading(&mut self) {
        if let Repr::Dated(dated) = &mut self.0 {
            dated.deadlines.shrink_to_fit();
        }
    }

    fn make_dated(&mut self) {
        if let Repr::Packed(packed) = &mut self.0 {
            let deadlines = vec![NEVER; packed.len() / 2];
            let packed = std::mem::replace(packed, Packed::new());
            self.0 = Repr::Dated(Box::new(Dated { packed, deadlines, indexed_ms: NEVER }));
        }
    }

    /// Whether fields have deadlines, or had until a moment ago.
    #[inline]
    pub(crate) fn is_dated(&self) -> bool {
        match &self.0 {
            Repr::Packed(_) => false,
            Repr::Dated(_) => true,
            Repr::Table(fields) => fields.deadlines.is_some(),
        }
    }

    /// No field is due before. [`NEVER`]: none has a deadline.
    pub(crate) fn earliest_ms(&self) -> u64 {
        match &self.0 {
            Repr::Packed(_) => NEVER,
            Repr::Dated(dated) => dated.deadlines.iter().copied().min().unwrap_or(NEVER),
            Repr::Table(fields) => match &fields.deadlines {
                Some(deadlines) if deadlines.count > 0 => deadlines.bounds.earliest(),
                _ => NEVER,
            },
        }
    }

    /// Where the keyspace's index has this hash; [`NEVER`]: it has not.
    pub(crate) fn indexed_ms(&self) -> u64 {
        match &self.0 {
            Repr::Packed(_) => NEVER,
            Repr::Dated(dated) => dated.indexed_ms,
            Repr::Table(fields) => fields.deadlines.as_ref().map_or(NEVER, |d| d.indexed_ms),
        }
    }

    /// The index has the hash there from now on. One that is in no index because no field has a deadline any
    /// more goes back to what it costs without.
    pub(crate) fn set_indexed_ms(&mut self, indexed_ms: u64) {
        match &mut self.0 {
            Repr::Packed(_) => {}
            Repr::Dated(dated) if dated.deadlines.iter().all(|&at| at == NEVER) => {
                let packed = std::mem::replace(&mut dated.packed, Packed::new());
                self.0 = Repr::Packed(packed);
            }
            Repr::Dated(dated) => dated.indexed_ms = indexed_ms,
            Repr::Table(fields) => match &mut fields.deadlines {
                Some(deadlines) if deadlines.count > 0 => deadlines.indexed_ms = indexed_ms,
                _ => fields.deadlines = None,
            },
        }
    }

    /// Visits fields that are due, until `visit` says that it is enough. Does not look at all others.
    pub(crate) fn visit_due(&self, now_ms: u64, mut visit: impl FnMut(Item<'_>, u64) -> bool) {
        match &self.0 {
            Repr::Packed(_) => {}
            Repr::Dated(_) => {
                let due = |at: &u64| *at <= now_ms;
                for (field, _, at) in self.iter_dated() {
                    if at.filter(due).is_some_and(|at| !visit(field, at)) {
                        return;
                    }
                }
            }
            Repr::Table(fields) => {
                let Some(Deadlines { bounds, .. }) = fields.deadlines.as_deref() else { return };
                for part in bounds.due_parts(now_ms) {
                    let mut go_on = true;
                    fields.table.visit_part(part, bounds.bits(), |entry| {
                        if let Some(at) = entry.deadline().filter(|at| *at <= now_ms) {
                            go_on = go_on && visit(Item::Bytes(entry.key()), at);
                        }
                    });
                    if !go_on {
                        return;
                    }
                }
            }
        }
    }

    /// Makes [`Hash::earliest_ms`] exact as far as it is at or before this time. Ends when it has met `enough` fields that are
    /// due, and says how many those were.
    pub(crate) fn look_for_due(&mut self, now_ms: u64, enough: usize) -> usize {
        let Repr::Table(fields) = &mut self.0 else { return 0 };
        let Fields { table, deadlines: Some(deadlines), .. } = &mut **fields else { return 0 };
        deadlines.bounds.fit(table.len());
        let (mut seen, mut due) = (Vec::new(), 0);
        for part in deadlines.bounds.due_parts(now_ms) {
            let mut earliest = NEVER;
            table.visit_part(part, deadlines.bounds.bits(), |entry| {
                let deadline = entry.deadline().unwrap_or(NEVER);
                earliest = earliest.min(deadline);
                due += usize::from(deadline <= now_ms);
            });
            seen.push((part, earliest));
            if due >= enough {
                break;
            }
        }
        seen.into_iter().for_each(|(part, earliest)| deadlines.bounds.set(part, earliest));
        due
    }
}

impl Fields {
    fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        let hash = self.table.hash(field);
        self.table.step();
        let Some(entry) = self.table.get_mut_hashed(hash, field) else {
            let entry = Field::new(field, value);
            self.memory += entry.memory();
            self.table.insert_hashed(hash, entry);
            return true;
        };
        self.memory -= entry.memory();
        if entry.deadline().is_some() {
            entry.set_deadline(None);
            self.deadlines.as_mut().expect(COUNTED).count -= 1;
        }
        entry.set_value(value);
        self.memory += entry.memory();
        false
    }

    /// Adds a field that is not there.
    fn add(&mut self, field: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let entry = Field::new(field, value);
        self.memory += entry.memory();
        self.table.insert(entry);
        if deadline_ms.is_some() {
            self.set_deadline(field, deadline_ms);
        }
    }

    fn remove(&mut self, field: &[u8]) -> bool {
        let Some(removed) = self.table.remove(field) else { return false };
        self.memory -= removed.memory();
        if removed.deadline().is_some() {
            self.deadlines.as_mut().expect(COUNTED).count -= 1;
        }
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.bounds.fit(self.table.len());
        }
        true
    }

    fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        let hash = self.table.hash(field);
        let len = self.table.len();
        let Some(entry) = self.table.get_mut_hashed(hash, field) else { return };
        if deadline_ms.is_none() && entry.deadline().is_none() {
            return;
        }
        let deadlines = self.deadlines.get_or_insert_default();
        deadlines.count += usize::from(deadline_ms.is_some());
        deadlines.count -= usize::from(entry.deadline().is_some());
        self.memory -= entry.memory();
        entry.set_deadline(deadline_ms);
        self.memory += entry.memory();
        if let Some(at) = deadline_ms {
            deadlines.bounds.fit(len);
            deadlines.bounds.note(hash, at);
        }
    }
}

const COUNTED: &str = "a field with a deadline is counted";

impl Clone for Fields {
    fn clone(&self) -> Self {
        let mut copy = Self { table: Table::new(), memory: 0, deadlines: None };
        copy.table.reserve(self.table.len());
        for entry in self.table.iter() {
            copy.add(entry.key(), entry.value(), entry.deadline());
        }
        copy
    }
}

fn some(deadline_ms: u64) -> Option<u64> {
    (deadline_ms != NEVER).then_some(deadline_ms)
}

/// Which pair begins at this position.
fn index_of(packed: &Packed, at: usize) -> usize {
    packed.iter_until(at).count() / 2
}

/// Position of a field in packed pairs.
fn find(packed: &Packed, field: &[u8]) -> Option<usize> {
    packed.find(packed.first()?, Item::of(field), 2)
}

#[cfg(test)]
mod tests;
