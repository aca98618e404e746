//! Fuzz tests of the parsers for untrusted bytes from users, registries, nodes and disks. The module of each
//! format has a function `check`, which accepts any bytes and panics if a guarantee does not hold, and
//! `seeds`, which returns the fuzzer's first inputs.
//!
//! `deploy/fuzz` runs the checks for a while on inputs that increase the coverage. `cargo test -p wharf-fuzz`
//! runs them on their seeds and on fixed random changes of these.

pub mod codec;
pub mod compose;
mod control_api;
pub mod dockerfile;
pub mod documents;
pub mod entries;
pub mod layer;
pub mod logins;
pub mod messages;
pub mod names;
pub mod repositories;
pub mod requests;
pub mod routes;
mod sandbox;
pub mod sops;
pub mod targets;

use std::collections::BTreeSet;
use std::path::Path;

/// Format that the fuzzer tests.
pub struct Target {
    /// Name of the module.
    pub name: &'static str,
    /// Panics if a guarantee does not hold for these bytes.
    pub check: fn(&[u8]),
    /// Returns the first inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All formats.
pub const TARGETS: &[Target] = &[
    Target { name: "codec", check: codec::check, seeds: codec::seeds },
    Target { name: "compose", check: compose::check, seeds: compose::seeds },
    Target { name: "dockerfile", check: dockerfile::check, seeds: dockerfile::seeds },
    Target { name: "documents", check: documents::check, seeds: documents::seeds },
    Target { name: "entries", check: entries::check, seeds: entries::seeds },
    Target { name: "layer", check: layer::check, seeds: layer::seeds },
    Target { name: "logins", check: logins::check, seeds: logins::seeds },
    Target { name: "messages", check: messages::check, seeds: messages::seeds },
    Target { name: "names", check: names::check, seeds: names::seeds },
    Target { name: "repositories", check: repositories::check, seeds: repositories::seeds },
    Target { name: "requests", check: requests::check, seeds: requests::seeds },
    Target { name: "routes", check: routes::check, seeds: routes::seeds },
    Target { name: "targets", check: targets::check, seeds: targets::seeds },
    Target { name: "sops", check: sops::check, seeds: sops::seeds },
];

/// Writes the seeds to the first directory among the program's arguments, where libFuzzer keeps its corpus.
#[allow(clippy::expect_used, reason = "the fuzzer cannot start without its seeds")]
pub fn write_seeds(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(corpus) = std::env::args().skip(1).find(|argument| Path::new(argument).is_dir()) else { return };
    for (number, seed) in seeds().into_iter().enumerate() {
        std::fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).expect("write a seed");
    }
}

/// Returns the contents of the files in a directory of this repository.
#[allow(clippy::expect_used, reason = "the repository exists when the tests are built")]
fn read_files(directory: &str) -> Vec<Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(directory);
    let entries = std::fs::read_dir(&directory).expect("list a directory of the repository");
    let paths = entries.map(|entry| entry.expect("list a directory of the repository").path());
    // The order of a directory differs between machines, and random inputs depend on the order of the seeds.
    let paths = paths.filter(|path| path.is_file()).collect::<BTreeSet<_>>();
    paths.into_iter().map(|path| std::fs::read(path).expect("read a seed")).collect()
}
