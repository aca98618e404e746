//! Checks the dependencies between the crates of the workspace.

use crate::sources::{find_rust_files, read};
use anyhow::Result;
use cargo_metadata::{DependencyKind, Metadata};
use std::path::Path;

/// Small crates that depend at most on `units`, and that all may use.
const FOUNDATIONS: [&str; 4] = ["files", "sops", "tls", "units"];

/// Crates in `tests` that may use all others.
const TESTS: [&str; 3] = ["bench", "formats", "sim"];

/// The other crates without the prefix `wharf-`, each with the crates that it may use.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("routes", ""),
    ("image", ""),
    ("traces", ""),
    ("logging", ""),
    ("proxy", "routes"),
    ("model", "routes"),
    ("replicated", "model routes"),
    ("leader", "model replicated routes"),
    ("build", "image"),
    ("compose", "model replicated routes"),
    ("adopt", "compose model replicated routes"),
    ("runtime", "model"),
    ("codec", "model replicated"),
    ("standby", "model"),
    ("proto", "model replicated"),
    ("identity", "proto"),
    ("metrics", "model proto"),
    ("notify", "leader model problems proto replicated"),
    ("problems", "model proto replicated"),
    ("diagnosis", "leader model problems proto replicated"),
    ("client", "compose identity model problems proto replicated"),
    ("engine", "client compose model proto replicated"),
    ("console", "client compose identity model problems proto replicated"),
    (
        "controller",
        "build client codec compose console diagnosis engine identity image leader logging metrics model notify problems proto replicated routes traces",
    ),
    (
        "agent",
        "adopt build engine identity image logging metrics model proto replicated routes runtime standby",
    ),
    ("registry", "identity image logging model proto standby"),
    ("ctl-base", "client identity image model proto replicated traces"),
    ("machines", "build client ctl-base identity model problems proto replicated"),
    (
        "ctl",
        "adopt build client codec compose ctl-base identity image machines model problems proto replicated routes",
    ),
    // `testkit` is only for tests: other crates may use it as a dev-dependency.
    ("testkit", "controller"),
    ("fuzz", "build codec compose engine identity image leader model notify proto proxy replicated routes"),
    // The tests on clusters use no library of a program, so that a change of a program does not compile them
    // again.
    ("tests", "client identity problems proto"),
    ("xtask", ""),
];

/// Pure crates, each with all that it may use. Clippy checks their own code (`clippy.toml`), but does not see
/// the clocks, randomness and I/O within a library.
const PURE_CRATES: &[(&str, &str)] = &[
    ("units", "encoding_rs jiff serde thiserror"),
    ("standby", "anyhow serde wharf-model"),
    ("routes", "anyhow ipnet regex-syntax serde wharf-units"),
    ("model", "serde croner imbl jiff thiserror wharf-routes wharf-units"),
    ("replicated", "serde serde_json imbl jiff shlex thiserror wharf-model wharf-routes wharf-units"),
    ("leader", "thiserror wharf-model wharf-replicated wharf-routes wharf-units"),
    (
        "compose",
        "anyhow granit-parser indexmap ipnet regex serde serde-saphyr serde_json strsim thiserror wharf-model wharf-replicated wharf-routes wharf-sops wharf-units",
    ),
];

/// Crates of programs, which the tests of other crates must not use.
const PROGRAMS: [&str; 4] = ["controller", "agent", "registry", "ctl"];

/// Returns a message for each dependency that is not allowed. `metadata` contains only the packages of the
/// workspace.
pub fn check(metadata: &Metadata) -> Vec<String> {
    let mut problems = Vec::new();
    for package in &metadata.packages {
        let name = package.name.trim_start_matches("wharf-");
        let allowed: Vec<&str> = match ALLOWED_DEPENDENCIES.iter().find(|(known, _)| *known == name) {
            Some((_, allowed)) => allowed.split_whitespace().chain(FOUNDATIONS).collect(),
            None if FOUNDATIONS.contains(&name) => vec!["units"],
            None if TESTS.contains(&name) => continue,
            None => {
                problems.push(format!(
                    "crate {name} is missing in the table of allowed dependencies; add it in {}",
                    file!()
                ));
                continue;
            }
        };
        let pure = PURE_CRATES.iter().find(|(known, _)| *known == name);
        for dependency in &package.dependencies {
            if let Some((_, libraries)) = pure
                && dependency.kind == DependencyKind::Normal
                && !libraries.split(' ').any(|library| library == dependency.name)
            {
                problems.push(format!("{name} is pure and must not depend on {}", dependency.name));
            }
            let Some(target) = dependency.name.strip_prefix("wharf-") else { continue };
            let is_for_tests = dependency.kind == DependencyKind::Development && !PROGRAMS.contains(&target);
            if !allowed.contains(&target) && !is_for_tests {
                problems.push(format!("{name} must not depend on {target}"));
            }
        }
    }
    problems
}

/// Returns a message for each check of the simulations that uses the leader's code, or asks for a wait. A
/// wrong decision could excuse itself there.
pub fn check_simulations(root: &Path) -> Result<Vec<String>> {
    let mut files = find_rust_files(&root.join("tests/sim/src/checks"))?;
    files.push(root.join("tests/sim/src/checks.rs"));
    files.extend(
        ["causes.rs", "needs.rs", "troubles.rs"].map(|name| root.join("tests/sim/src/features").join(name)),
    );
    files.push(root.join("crates/cluster/leader/tests/behaviour/random/final_state.rs"));
    let mut problems = Vec::new();
    for file in files {
        let source = read(&file)?;
        for name in
            ["wharf_leader", "wharf_diagnosis", "wharf_controller", "Wait::", "_task_wait", "_service_wait"]
        {
            if source.contains(name) {
                problems.push(format!("{}: uses {name}; derive the rule from the state", file.display()));
            }
        }
    }
    Ok(problems)
}
