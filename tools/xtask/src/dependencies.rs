//! Checks the dependencies between the crates of the workspace.

use cargo_metadata::{DependencyKind, Metadata};

/// Small crates that depend on no other one, and that all may use.
const FOUNDATIONS: [&str; 4] = ["files", "sops", "tls", "units"];

/// The other crates without the prefix `wharf-`, each with those that it may use. `tests` may use all.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("routes", ""),
    ("image", ""),
    ("traces", ""),
    ("proxy", "routes"),
    ("cluster", "routes"),
    ("build", "image"),
    ("compose", "cluster routes"),
    ("runtime", "cluster"),
    ("proto", "cluster"),
    ("identity", "proto"),
    ("metrics", "cluster proto"),
    ("notify", "cluster problems proto"),
    ("problems", "cluster proto"),
    ("client", "cluster compose identity problems proto"),
    ("engine", "client cluster compose proto"),
    ("console", "client cluster compose identity problems proto"),
    (
        "controller",
        "build client cluster compose console engine identity metrics notify problems proto routes traces",
    ),
    ("agent", "build cluster engine identity image metrics proto routes runtime"),
    ("registry", "identity image proto"),
    ("ctl", "build client cluster compose identity image problems proto routes traces"),
    // `testkit` is only for tests: other crates may use it as a dev-dependency.
    ("testkit", "controller"),
    ("fuzz", "build cluster compose engine identity image notify proto proxy routes"),
    ("xtask", ""),
];

/// Crates of programs, which the tests of other crates must not use.
const PROGRAMS: [&str; 4] = ["controller", "agent", "registry", "ctl"];

/// Returns a message for each dependency that is not allowed. `metadata` contains only the packages of the workspace.
pub fn check(metadata: &Metadata) -> Vec<String> {
    let mut problems = Vec::new();
    for package in &metadata.packages {
        let name = package.name.trim_start_matches("wharf-");
        let allowed: Vec<&str> = match ALLOWED_DEPENDENCIES.iter().find(|(known, _)| *known == name) {
            Some((_, allowed)) => allowed.split_whitespace().chain(FOUNDATIONS).collect(),
            None if FOUNDATIONS.contains(&name) => Vec::new(),
            None if name == "tests" => continue,
            None => {
                problems.push(format!(
                    "crate {name} is missing in the table of allowed dependencies; add it in {}",
                    file!()
                ));
                continue;
            }
        };
        for dependency in &package.dependencies {
            let Some(target) = dependency.name.strip_prefix("wharf-") else { continue };
            let is_for_tests = dependency.kind == DependencyKind::Development && !PROGRAMS.contains(&target);
            if !allowed.contains(&target) && !is_for_tests {
                problems.push(format!("{name} must not depend on {target}"));
            }
        }
    }
    problems
}
