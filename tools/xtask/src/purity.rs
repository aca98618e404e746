//! Checks that the crates `cluster`, `compose`, `routes`, `standby` and `units` are pure: they use no clock,
//! no randomness and no I/O. Their code must not contain certain names, and they may only depend on the
//! libraries in a list. Because `cluster` is pure, all controllers calculate the same state from the same
//! commands.

use crate::sources::{find_rust_files, read_code};
use anyhow::Result;
use cargo_metadata::{DependencyKind, Metadata};
use std::path::Path;

/// Pure crates, with the directory and the allowed dependencies of each.
const PURE_CRATES: [(&str, &str, &[&str]); 5] = [
    ("wharf-units", "crates/units", &["encoding_rs", "jiff", "serde", "thiserror"]),
    ("wharf-standby", "crates/standby", &["anyhow", "serde", "wharf-cluster"]),
    ("wharf-routes", "crates/routes", &["anyhow", "ipnet", "regex-syntax", "serde", "wharf-units"]),
    (
        "wharf-cluster",
        "crates/cluster",
        &["serde", "serde_json", "croner", "imbl", "jiff", "thiserror", "wharf-routes", "wharf-units"],
    ),
    (
        "wharf-compose",
        "crates/compose",
        &[
            "anyhow",
            "indexmap",
            "ipnet",
            "regex",
            "serde",
            "serde_json",
            "serde-saphyr",
            "granit-parser",
            "strsim",
            "thiserror",
            "wharf-cluster",
            "wharf-routes",
            "wharf-sops",
            "wharf-units",
        ],
    ),
];

/// Names that give access to a clock, randomness (the order of a std hash map is random), I/O or threads.
const FORBIDDEN_NAMES: [&str; 20] = [
    "Timestamp::now",
    "TimeZone::get",
    "TimeZone::system",
    "SystemTime",
    "Instant",
    "rand::",
    "HashMap",
    "HashSet",
    "RandomState",
    "std::fs",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "std::env",
    "std::process",
    "std::thread",
    "std::sync::Mutex",
    "println!",
    "File::open",
    "stdin()",
];

/// Returns a message for each forbidden dependency or name in the pure crates.
pub fn check(metadata: &Metadata, root: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (name, directory, allowed) in PURE_CRATES {
        for package in metadata.packages.iter().filter(|package| package.name.as_str() == name) {
            for dependency in
                package.dependencies.iter().filter(|dependency| dependency.kind == DependencyKind::Normal)
            {
                if !allowed.contains(&dependency.name.as_str()) {
                    problems.push(format!("{name} is pure and must not depend on {}", dependency.name));
                }
            }
        }
        for file in find_rust_files(&root.join(directory).join("src"))? {
            // Comments and unit tests may contain the forbidden names, so `read_code` omits them.
            let code = read_code(&file)?;
            for (number, line) in code.lines().enumerate() {
                for forbidden in FORBIDDEN_NAMES {
                    if line.contains(forbidden) {
                        let path = file.strip_prefix(root).unwrap_or(&file).display();
                        problems.push(format!(
                            "{path}:{}: {name} is pure and must not use {forbidden}",
                            number + 1
                        ));
                    }
                }
            }
        }
    }
    Ok(problems)
}
