//! Checks that releases are the only record of a change: what the replay of old log entries needs is used
//! only by modules named `legacy*`, and by the few places that choose by the feature level.

use crate::sources::{find_rust_files, read_code};
use anyhow::Result;
use std::path::Path;

/// Sources of the crate with the replicated state.
const SOURCES: &str = "crates/cluster/src";
/// The migration to releases, and the one function that chooses a service's baseline by the level.
const BASELINE_USERS: &[&str] = &["handlers/releases/recording.rs", "state/services/baseline.rs"];
/// Names that only the replay needs, each with the files outside of `legacy*` that may contain it.
const NAMES: [(&str, &[&str]); 9] = [
    ("legacy::change_records", &["state/services/events.rs"]),
    ("legacy_reverts", &["handlers/services.rs", "handlers/services/changes.rs"]),
    ("joint_rollback", &[]),
    ("replay_change_records", &[]),
    (".change.baseline", BASELINE_USERS),
    (".change.numbers", BASELINE_USERS),
    (".change.finished", BASELINE_USERS),
    (".change.overlaps", BASELINE_USERS),
    (".change.to_last_changes", BASELINE_USERS),
];

/// Returns a message for each use outside of the replay.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let directory = root.join(SOURCES);
    let mut problems = Vec::new();
    for file in find_rust_files(&directory)? {
        let path = file.strip_prefix(&directory).unwrap_or(&file).to_string_lossy();
        problems.extend(list_forbidden_names(&path, &read_code(&file)?).into_iter().map(|name| {
            format!("{SOURCES}/{path}: only the replay of old entries may use `{name}`; derive the fact from releases")
        }));
    }
    Ok(problems)
}

fn list_forbidden_names(path: &str, code: &str) -> Vec<&'static str> {
    if path.split('/').any(|part| part.starts_with("legacy")) {
        return Vec::new();
    }
    // A chain of fields can be spread over several lines.
    let code: String = code.split_whitespace().collect();
    let forbidden = NAMES.iter().filter(|(name, users)| code.contains(name) && !users.contains(&path));
    forbidden.map(|(name, _)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_replay_uses_the_old_records_of_changes() {
        let code = "let before = service\n    .change\n    .baseline;";
        assert_eq!(list_forbidden_names("orchestrator/rollout.rs", code), [".change.baseline"]);
        for path in ["state/legacy/change_records.rs", "orchestrator/legacy.rs", "state/services/baseline.rs"]
        {
            assert!(list_forbidden_names(path, code).is_empty(), "{path}");
        }
    }
}
