//! The targets under libFuzzer, which sees what code an input reaches. Built and run by `fuzz/run`.

#![no_main]

use holdfast_fuzz::mutate::mutate;
use holdfast_fuzz::{TARGETS, Target, corpus};
use holdfast_proto::rng::Rng;
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use std::cell::RefCell;
use std::path::Path;
use std::sync::LazyLock;

/// The one that `HOLDFAST_FUZZ_TARGET` names. Its seeds and kept inputs are written to the folder
/// `HOLDFAST_FUZZ_UNPACK`; those in the folder `HOLDFAST_FUZZ_KEEP` are kept from now on.
static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("HOLDFAST_FUZZ_TARGET").unwrap_or_default();
    let Some(target) = TARGETS.iter().find(|target| target.name == name) else {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("HOLDFAST_FUZZ_TARGET is none of: {}", names.join(" "));
        std::process::exit(2);
    };
    if let Some(folder) = std::env::var_os("HOLDFAST_FUZZ_UNPACK") {
        let kept = corpus::load(target.name).expect("the corpus is whole");
        for (number, input) in (target.seeds)().iter().chain(&kept).enumerate() {
            let file = Path::new(&folder).join(number.to_string());
            std::fs::write(file, input).expect("a writable folder");
        }
    }
    if let Some(folder) = std::env::var_os("HOLDFAST_FUZZ_KEEP") {
        let files = std::fs::read_dir(folder).expect("a folder");
        let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read(file?.path());
        let inputs: Result<Vec<_>, _> = files.map(read).collect();
        corpus::save(target.name, inputs.expect("readable files")).expect("a writable corpus");
    }
    target
});

thread_local! {
    /// An earlier input, to take pieces from.
    static OTHER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

fuzz_target!(|data: &[u8]| {
    (TARGET.run)(data);
});

// Requests are mutated argument by argument half of the time: libFuzzer's own mutations mostly break
// their lengths.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    if !TARGET.resp || seed.is_multiple_of(2) {
        return fuzzer_mutate(data, size, max_size);
    }
    let mut rng = Rng::new(seed.into());
    let output = OTHER.with_borrow_mut(|other| {
        let output = mutate(&data[..size], other, true, &mut rng);
        if rng.index(8) == 0 {
            data[..size].clone_into(other);
        }
        output
    });
    let len = output.len().min(max_size);
    data[..len].copy_from_slice(&output[..len]);
    len
});
