use super::*;
use crate::commands::random::Rng;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[allow(clippy::box_collection, reason = "a table holds pointers")]
struct Word(Box<Vec<u8>>);

impl Word {
    fn new(key: u32) -> Self {
        Self(Box::new(key.to_string().into_bytes()))
    }
}

impl Keyed for Word {
    fn key(&self) -> &[u8] {
        &self.0
    }
}

fn keys(table: &Table<Word>) -> BTreeSet<Vec<u8>> {
    table.iter().map(|word| word.key().to_vec()).collect()
}

fn successors(table: &Table<Word>, point: u64, count: usize) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    table.successors(point, count, |word| found.push(word.key().to_vec()));
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn equals_a_model(ops in prop::collection::vec((0u8..10, 0u32..400), 0..1500)) {
        let mut table = Table::with_seed(5);
        let mut model = BTreeSet::new();
        for (op, key) in ops {
            let bytes = key.to_string().into_bytes();
            // Phases of growth and of decline, so that both kinds of rehash happen.
            if op < 6 {
                if table.get_mut_hashed(table.hash(&bytes), &bytes).is_none() {
                    table.insert(Word::new(key));
                }
                model.insert(bytes);
            } else {
                prop_assert_eq!(table.remove(&bytes).is_some(), model.remove(&bytes));
            }
            prop_assert_eq!(table.len(), model.len());
        }
        prop_assert_eq!(keys(&table), model);
        let chained = table.memory();
        for key in keys(&table) {
            prop_assert!(table.remove(&key).is_some());
        }
        prop_assert!(table.memory() <= chained);
        while table.is_rehashing() {
            table.step();
        }
        table.shrink_if_needed();
        prop_assert_eq!(table.memory(), 0);
    }

    #[test]
    fn scans_miss_nothing_that_stays(
        stay in prop::collection::btree_set(0u32..1000, 0..300),
        change in prop::collection::vec((any::<bool>(), 1000u32..3000), 0..2000),
    ) {
        let mut table = Table::with_seed(9);
        for &key in &stay {
            table.insert(Word::new(key));
        }
        let mut seen = BTreeSet::new();
        let mut cursor = 0;
        let mut changes = change.into_iter();
        loop {
            cursor = table.scan(cursor, |word| { seen.insert(word.key().to_vec()); });
            if cursor == 0 {
                break;
            }
            for (insert, key) in changes.by_ref().take(20) {
                let bytes = key.to_string().into_bytes();
                if !insert {
                    table.remove(&bytes);
                } else if !table.contains(&bytes) {
                    table.insert(Word::new(key));
                }
            }
        }
        for key in stay {
            prop_assert!(seen.contains(key.to_string().as_bytes()), "{} was missed", key);
        }
    }

    #[test]
    fn successors_do_not_depend_on_layout(
        stay in prop::collection::btree_set(0u32..1000, 1..200),
        gone in prop::collection::btree_set(1000u32..3000, 0..1500),
        point in any::<u64>(),
        count in 1usize..300,
    ) {
        let mut plain = Table::with_seed(3);
        for &key in &stay {
            plain.insert(Word::new(key));
        }
        let mut other = Table::with_seed(3);
        for &key in &gone {
            other.insert(Word::new(key));
        }
        for &key in stay.iter().rev() {
            other.insert(Word::new(key));
        }
        for &key in &gone {
            other.remove(key.to_string().as_bytes());
        }
        let scan = |table: &Table<Word>| {
            let (mut found, mut cursor) = (Vec::new(), 0);
            loop {
                cursor = table.scan_by_content(cursor, |word| found.push(word.key().to_vec()));
                found.push(format!("-> {cursor}").into_bytes());
                if cursor == 0 {
                    return found;
                }
            }
        };
        let steps = scan(&plain);
        prop_assert_eq!(&steps, &scan(&other));
        for key in &stay {
            prop_assert!(steps.contains(&key.to_string().into_bytes()), "{} was missed", key);
        }
        let mut model: Vec<(u64, Vec<u8>)> = stay
            .iter()
            .map(|key| key.to_string().into_bytes())
            .map(|key| (plain.hash(&key).reverse_bits(), key))
            .collect();
        model.sort();
        let split = model.partition_point(|(order, _)| *order < point);
        model.rotate_left(split);
        let expected: Vec<Vec<u8>> = model.into_iter().take(count).map(|(_, key)| key).collect();
        prop_assert_eq!(&successors(&plain, point, count), &expected);
        prop_assert_eq!(&successors(&other, point, count), &expected);
    }
}

#[test]
fn picks_of_a_small_table_are_even() {
    let mut table = Table::with_seed(1);
    for key in 0..50 {
        table.insert(Word::new(key));
    }
    let mut counts = BTreeMap::new();
    let mut rng = Rng::new(1, 2, 3);
    for _ in 0..50_000 {
        let word = table.pick(&mut rng).expect("not empty");
        *counts.entry(word.key().to_vec()).or_insert(0) += 1;
    }
    assert_eq!(counts.len(), 50);
    // Six standard deviations of a fair choice.
    assert!(counts.values().all(|&count| (810..1190).contains(&count)), "{counts:?}");
}

#[test]
fn random_is_close_to_uniform() {
    let mut table = Table::with_seed(1);
    for key in 0..50 {
        table.insert(Word::new(key));
    }
    let mut counts = BTreeMap::new();
    let mut rng = Rng::new(1, 2, 3);
    for _ in 0..50_000 {
        let word = table.random(&mut rng).expect("not empty");
        *counts.entry(word.key().to_vec()).or_insert(0) += 1;
    }
    assert_eq!(counts.len(), 50);
    // Choosing among 8 successors leaves a deviation of about a third of the gaps' spread.
    assert!(counts.values().all(|&count| (200..3000).contains(&count)), "{counts:?}");
}

/// To walk it is paid for by its entries, and a replica that has restarted has a small one.
#[test]
fn a_table_shrinks_as_fast_as_it_is_drained() {
    let mut table = Table::with_seed(5);
    (0..30_000).for_each(|key| table.insert(Word::new(key)));
    for key in 0..30_000 {
        table.remove(key.to_string().as_bytes());
        assert!(table.memory() <= 128 * (table.len() + 2), "{} entries", table.len());
    }
}

#[test]
fn picks_do_not_cross_the_gap_that_a_scan_has_left() {
    let mut table = Table::with_seed(5);
    (0..20_000).for_each(|key| table.insert(Word::new(key)));
    successors(&table, 0, 13_000).iter().for_each(|key| drop(table.remove(key)));
    let (edge, mut rng) = (successors(&table, 0, PICK_AMONG), Rng::new(1, 2, 3));
    for draw in [Table::pick, Table::sample] {
        let drawn = (0..200).map(|_| draw(&table, &mut rng).unwrap().key().to_vec());
        assert!(drawn.filter(|key| edge.contains(key)).count() < 5);
    }
}

#[test]
fn few_entries_of_a_long_chain_are_candidates_for_a_hash() {
    let mut table = Table::<Word>::with_seed(7);
    let in_one_chain = (0..).map(Word::new).filter(|word| hash::hash(7, word.key()) & 0xff == 0);
    in_one_chain.take(1000).for_each(|word| table.insert(word));
    for key in keys(&table) {
        let mut candidates = Vec::new();
        table.visit_candidates(table.hash(&key), |word| candidates.push(word.key()));
        assert!(candidates.contains(&&key[..]) && candidates.len() < 20, "{}", candidates.len());
    }
}
