use super::*;
use crate::apply::digest::Digest;
use crate::commands::random::Rng;
use crate::types::DataType;
use proptest::prelude::*;
use std::collections::BTreeMap;

const PACKED: EngineLimits =
    EngineLimits { hash_max_listpack_entries: 1000, ..EngineLimits::REDIS };
const TABLE: EngineLimits = EngineLimits { hash_max_listpack_entries: 0, ..EngineLimits::REDIS };

fn contents(hash: &Hash) -> BTreeMap<Vec<u8>, Vec<u8>> {
    hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
}

fn digest_of(hash: &Hash) -> [u8; 16] {
    let mut digest = Digest::new();
    hash.digest(&mut digest);
    digest.finish()
}

proptest! {
    #[test]
    fn encodings_equal_a_map(ops in prop::collection::vec(
        (0u8..4, 0u8..60, prop_oneof![
            any::<i64>().prop_map(|value| value.to_string().into_bytes()),
            prop::collection::vec(any::<u8>(), 0..60),
        ]), 0..200,
    )) {
        crate::store::hash::enter(3);
        let limits = [&PACKED, &EngineLimits::REDIS, &TABLE];
        let mut hashes = [(); 3].map(|()| Hash::new());
        let mut model = BTreeMap::new();
        for (op, field, value) in ops {
            let field = field.to_string().into_bytes();
            for (hash, limits) in hashes.iter_mut().zip(limits) {
                if op == 0 {
                    prop_assert_eq!(hash.remove(&field), model.contains_key(&field));
                } else {
                    prop_assert_eq!(hash.set(&field, &value, limits), !model.contains_key(&field));
                }
            }
            if op == 0 {
                model.remove(&field);
            } else {
                model.insert(field, value);
            }
        }
        for hash in &hashes {
            prop_assert_eq!(hash.len(), model.len());
            prop_assert_eq!(&contents(hash), &model);
            prop_assert_eq!(contents(&hash.clone()), contents(hash));
            prop_assert_eq!(digest_of(hash), digest_of(&hashes[0]));
            if !model.is_empty() {
                let pick = hash.random(&mut Rng::new(1, 2, 3));
                prop_assert_eq!(pick, hashes[0].random(&mut Rng::new(1, 2, 3)));
            }
            for (field, value) in &model {
                prop_assert_eq!(hash.get(field).map(Item::to_vec), Some(value.clone()));
            }
        }
    }
}

/// Fields with values and deadlines.
type Dated = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

fn dated(hash: &Hash) -> Dated {
    hash.iter_dated().map(|(field, value, at)| (field.to_vec(), (value.to_vec(), at))).collect()
}

proptest! {
    #[test]
    fn deadlines_equal_a_map(ops in prop::collection::vec(
        (0u8..8, 0u16..300, prop::option::of(0u64..1000), 0usize..70), 0..400,
    )) {
        crate::store::hash::enter(3);
        let limits = [&PACKED, &EngineLimits::REDIS, &TABLE];
        let mut hashes = [(); 3].map(|()| Hash::new());
        let mut model = Dated::new();
        for (op, number, deadline, len) in ops {
            let field = number.to_string().into_bytes();
            for (hash, limits) in hashes.iter_mut().zip(limits) {
                match op {
                    0 => prop_assert_eq!(hash.remove(&field), model.contains_key(&field)),
                    1 | 2 => hash.set_deadline(&field, deadline),
                    3 => _ = hash.look_for_due(number.into(), 3),
                    4 => hash.set_indexed_ms(hash.earliest_ms()),
                    _ => {
                        hash.set(&field, &vec![b'x'; len], limits);
                    }
                }
            }
            match op {
                0 => drop(model.remove(&field)),
                1 | 2 => {
                    if let Some(entry) = model.get_mut(&field) {
                        entry.1 = deadline;
                    }
                }
                3 | 4 => {}
                _ => drop(model.insert(field, (vec![b'x'; len], None))),
            }
        }
        let earliest = model.values().filter_map(|(_, at)| *at).min().unwrap_or(NEVER);
        for hash in &mut hashes {
            prop_assert_eq!(&dated(hash), &model);
            prop_assert_eq!(&dated(&hash.clone()), &model);
            prop_assert!(hash.earliest_ms() <= earliest);
            for now_ms in [0, 400, 1000] {
                let mut due = Vec::new();
                hash.visit_due(now_ms, |field, at| {
                    due.push((field.to_vec(), at));
                    true
                });
                due.sort();
                let expected: Vec<_> = model
                    .iter()
                    .filter_map(|(field, (_, at))| Some((field.clone(), (*at)?)))
                    .filter(|(_, at)| *at <= now_ms)
                    .collect();
                prop_assert_eq!(due, expected);
            }
            hash.look_for_due(1000, usize::MAX);
            prop_assert_eq!(hash.earliest_ms(), earliest);
            hash.set_indexed_ms(earliest);
            prop_assert_eq!(hash.is_dated(), earliest != NEVER);
            if let Repr::Table(fields) = &hash.0 {
                let memory = fields.table.iter().map(Field::memory).sum::<usize>();
                prop_assert_eq!(fields.memory, memory);
            }
        }
        let digests = hashes.each_ref().map(digest_of);
        prop_assert_eq!(digests, [digests[0]; 3]);
    }
}

#[test]
fn a_deadline_costs_at_most_16_bytes_more() {
    const FIELDS: u64 = 5000;
    crate::store::hash::enter(3);
    // A field and its value of 1 to 40 bytes each; bigger ones cost no more.
    for (name, value) in
        (1..=40).step_by(3).flat_map(|name| [(name, 1), (name, 9), (name, 16), (name, 40)])
    {
        let (mut plain, mut dated) = (Hash::new(), Hash::new());
        for number in 0..FIELDS {
            let (name, value) = (format!("{number:0name$}"), "x".repeat(value));
            plain.set(name.as_bytes(), value.as_bytes(), &EngineLimits::REDIS);
            dated.set(name.as_bytes(), value.as_bytes(), &EngineLimits::REDIS);
            dated.set_deadline(name.as_bytes(), Some(1_000_000 + number));
        }
        let more = (dated.memory() - plain.memory()) as f64 / FIELDS as f64;
        assert!(more <= 16.5, "{more} bytes for {name} and {value}");
    }
}

#[test]
fn accounts_for_every_byte() {
    let mut hash = Hash::new();
    for round in 0..3 {
        for field in 0..1000usize {
            let value = vec![b'x'; (field * 7 + round * 31) % 300];
            hash.set(field.to_string().as_bytes(), &value, &EngineLimits::REDIS);
        }
    }
    for field in 0..500 {
        hash.remove(field.to_string().as_bytes());
    }
    let Repr::Table(fields) = &hash.0 else { panic!("too big to be packed") };
    assert_eq!(fields.memory, fields.table.iter().map(Field::memory).sum::<usize>());
}

#[test]
fn a_search_for_some_due_fields_does_not_look_at_all() {
    crate::store::hash::enter(3);
    let mut hash = Hash::new();
    for field in (0..10_000).map(|number: u32| number.to_be_bytes()) {
        hash.set(&field, b"v", &TABLE);
        hash.set_deadline(&field, Some(5));
    }
    assert!((100..400).contains(&hash.look_for_due(5, 100)));
    assert_eq!(hash.look_for_due(5, usize::MAX), 10_000);
}

#[test]
fn the_room_for_deadlines_of_deleted_fields_is_given_back() {
    crate::store::hash::enter(3);
    for (fields, limits) in [(500, PACKED), (50_000, TABLE)] {
        let [mut plain, mut dated] = [(); 2].map(|()| Hash::new());
        let name = |number: u32| number.to_string().into_bytes();
        for hash in [&mut plain, &mut dated] {
            (0..fields).for_each(|number| _ = hash.set(&name(number), b"v", &limits));
        }
        dated.set_deadline(b"0", Some(7));
        for hash in [&mut plain, &mut dated] {
            (1..fields).for_each(|number| assert!(hash.remove(&name(number))));
        }
        assert!(dated.memory() < plain.memory() + 512, "{} bytes", dated.memory());
        assert_eq!(dated.get_dated(b"0").and_then(|(_, at)| at), Some(7));
    }
}
