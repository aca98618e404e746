//! Checks that the feature level is compared only in the places that ADR 6 names, so that a reader of the
//! common path does not meet older levels. `levels/exceptions.txt` counts the other comparisons.

use crate::{
    facts::is_test,
    sources::{find_rust_files, read},
};
use anyhow::{Context, Result};
use std::{collections::BTreeMap, path::Path};

const EXCEPTIONS: &str = "tools/xtask/src/levels/exceptions.txt";
/// Starts of the paths whose job is the level.
const PLACES: [&str; 10] = [
    "controller/src/core/propose.rs",
    "controller/src/leader.rs",
    "controller/src/leader/members.rs",
    "controller/src/replica.rs",
    "crates/cluster/replicated/src/handlers/rules.rs",
    "crates/cluster/model/src/level",
    "crates/cluster/replicated/src/migrate.rs",
    "crates/cluster/model/src/model/levels.rs",
    "crates/cluster/replicated/src/replay/",
    "crates/cluster/codec/",
];
/// Constants of the type `Level` of `tracing`.
const LOG_LEVELS: [&str; 5] = ["DEBUG", "ERROR", "INFO", "TRACE", "WARN"];

/// Returns a message for each file that has more or fewer comparisons than its exception allows.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let list = read(&root.join(EXCEPTIONS))?;
    let mut allowed = parse_exceptions(&list)?;
    let mut problems = Vec::new();
    for file in find_rust_files(root)? {
        let path = file.strip_prefix(root).unwrap_or(&file).to_string_lossy();
        if !is_checked(&path) {
            continue;
        }
        let (found, limit) = (count_comparisons(&read(&file)?), allowed.remove(&*path).unwrap_or(0));
        if found > limit {
            problems.push(format!(
                "{path}: compares the feature level {found} time(s), and {limit} are allowed; use a place that \
                 docs/adr/0006-feature-levels.md names, or count the comparison in {EXCEPTIONS}"
            ));
        } else if found < limit {
            problems.push(format!(
                "{path}: compares the feature level only {found} time(s); correct {EXCEPTIONS}"
            ));
        }
    }
    problems
        .extend(allowed.keys().map(|path| format!("{EXCEPTIONS}: {path} is not checked; remove its line")));
    Ok(problems)
}

/// Returns the allowed number of comparisons by path.
fn parse_exceptions(list: &str) -> Result<BTreeMap<&str, usize>> {
    let lines = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let entry = line.split_once(' ').and_then(|(path, count)| Some((path, count.parse().ok()?)));
            entry.with_context(|| format!("{EXCEPTIONS}: cannot read `{line}`; write a path and a number"))
        })
        .collect()
}

fn is_checked(path: &str) -> bool {
    !path.starts_with("tools/") && !is_test(path) && !PLACES.iter().any(|place| path.starts_with(place))
}

/// Counts the comparisons outside of comments and tests. rustfmt puts spaces around their operators.
fn count_comparisons(source: &str) -> usize {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    let words = Vec::from_iter(lines.flat_map(str::split_whitespace));
    let is_operator = |word: &str| matches!(word, "<" | "<=" | ">" | ">=" | "==" | "!=");
    words
        .windows(3)
        .filter(|words| is_operator(words[1]) && (is_level(words[0]) || is_level(words[2])))
        .count()
}

/// Returns whether an operand is a constant of `Level`, or the level of a value.
fn is_level(operand: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let constant = operand.split_once("Level::").filter(|(before, _)| !before.ends_with(is_name));
    match constant {
        Some((_, name)) => !LOG_LEVELS.contains(&name.split(|c| !is_name(c)).next().unwrap_or_default()),
        None => {
            let value = operand.trim_end_matches(|c| !is_name(c));
            ["state.level", "self.level", "state().level", "cluster_level"]
                .iter()
                .any(|end| value.ends_with(end))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_of_the_feature_level_are_counted() {
        for code in [
            "if state.level() >= Level::ROUTES {}",
            "level\n    < wharf_model::level::Level::ROUTES",
            "(Level::ROUTES <= level)",
            "if needed > core.published.state().level() {}",
            "controller.cluster_level == 9",
        ] {
            assert_eq!(count_comparisons(code), 1, "{code}");
        }
        for code in [
            "Rules::for_admins(Level::ROUTES, audit)",
            "Kind::Route => Level::ROUTES,",
            "*metadata.level() == Level::ERROR",
            "kind == LogLevel::Quiet",
            "// state.level() >= Level::ROUTES",
            "#[cfg(test)]\nmod tests {\n    fn check() { assert!(level < Level::ROUTES); }\n}",
        ] {
            assert_eq!(count_comparisons(code), 0, "{code}");
        }
    }

    #[test]
    fn only_the_common_path_is_checked() {
        assert!(is_checked("crates/cluster/replicated/src/handlers/tasks.rs"));
        for path in [
            "crates/cluster/replicated/src/replay/tasks.rs",
            "crates/cluster/model/src/level.rs",
            "tests/src/a.rs",
        ] {
            assert!(!is_checked(path), "{path}");
        }
    }
}
