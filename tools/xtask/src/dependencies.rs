//! Checks the dependencies between the crates of the workspace.

use cargo_metadata::{DependencyKind, Metadata};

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
    ("cluster", "routes"),
    ("build", "image"),
    ("compose", "cluster routes"),
    ("adopt", "cluster compose routes"),
    ("runtime", "cluster"),
    ("codec", "cluster"),
    ("standby", "cluster"),
    ("proto", "cluster"),
    ("identity", "proto"),
    ("metrics", "cluster proto"),
    ("notify", "cluster problems proto"),
    ("problems", "cluster proto"),
    ("diagnosis", "cluster problems proto"),
    ("client", "cluster compose identity problems proto"),
    ("engine", "client cluster compose proto"),
    ("console", "client cluster compose identity problems proto"),
    (
        "controller",
        "build client cluster codec compose console diagnosis engine identity image logging metrics notify problems proto routes traces",
    ),
    ("agent", "adopt build cluster engine identity image logging metrics proto routes runtime standby"),
    ("registry", "cluster identity image logging proto standby"),
    ("ctl-base", "client cluster identity image proto traces"),
    ("machines", "build client cluster ctl-base identity problems proto"),
    (
        "ctl",
        "adopt build client cluster codec compose ctl-base identity image machines problems proto routes",
    ),
    // `testkit` is only for tests: other crates may use it as a dev-dependency.
    ("testkit", "controller"),
    ("fuzz", "build cluster codec compose engine identity image notify proto proxy routes"),
    // The tests on clusters use no library of a program, so that a change of a program does not compile them
    // again.
    ("tests", "client cluster identity problems proto"),
    ("xtask", ""),
];

/// Pure crates, each with all that it may use. Clippy checks their own code (`clippy.toml`), but does not see
/// the clocks, randomness and I/O within a library.
const PURE_CRATES: &[(&str, &str)] = &[
    ("units", "encoding_rs jiff serde thiserror"),
    ("standby", "anyhow serde wharf-cluster"),
    ("routes", "anyhow ipnet regex-syntax serde wharf-units"),
    ("cluster", "serde serde_json croner imbl jiff thiserror wharf-routes wharf-units"),
    (
        "compose",
        "anyhow indexmap ipnet regex serde serde_json serde-saphyr granit-parser strsim thiserror wharf-cluster wharf-routes wharf-sops wharf-units",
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
