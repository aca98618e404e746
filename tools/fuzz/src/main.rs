//! Fuzzes a format with libFuzzer. The variable `WHARF_FUZZ_TARGET` contains its name. One program for all
//! formats builds much faster than one for each.

#![no_main]

use std::sync::LazyLock;

use wharf_fuzz::{TARGETS, Target, write_seeds};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("WHARF_FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name);
    target.unwrap_or_else(|| {
        panic!("WHARF_FUZZ_TARGET={name}: no format has this name; see tools/fuzz/src/lib.rs")
    })
});

libfuzzer_sys::fuzz_target!(init: write_seeds(TARGET.seeds), |data: &[u8]| (TARGET.check)(data));
