//! Generates the tables of `docs/metric-names.md` from the sources that declare metrics. A scrape would not
//! do, because many metrics exist only while something is wrong. With `UPDATE_EXPECT=1`, the test rewrites
//! the page.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    fs,
    path::{Path, PathBuf},
};

const SOURCES: [&str; 4] = [
    "controller/src/api/metrics",
    "controller/src/base/instruments.rs",
    "crates/operation/metrics/src",
    "registry/src/metrics.rs",
];

/// A text in the sources that begins with one of these is the name of a metric, unless it names a label.
const PREFIXES: [&str; 6] = ["wharf_", "traefik_", "container_", "node_", "machine_", "cadvisor_"];

/// Stands in the sources for each of `ROUTE_PREFIXES`.
const ROUTE_PLACEHOLDER: &str = "{prefix}";
const ROUTE_PREFIXES: [&str; 3] = ["traefik_entrypoint", "traefik_router", "traefik_service"];

/// Begins the line above each table. The rest of the line has the prefixes of the table's metrics.
const MARKER: &str = "<!-- metrics: ";

struct Metric {
    name: String,
    kind: &'static str,
    help: String,
}

fn list_files(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let mut files: Vec<_> =
        fs::read_dir(path).unwrap().flat_map(|entry| list_files(&entry.unwrap().path())).collect();
    files.sort();
    files
}

/// Returns the metrics of a source file. The help of a metric is the next sentence after its name, or the
/// previous one if the variable `help` follows the name.
fn find_metrics(source: &str) -> Vec<Metric> {
    let lines = source.lines().map(str::trim).take_while(|line| *line != "#[cfg(test)]");
    let code: String = lines.filter(|line| !line.starts_with("//")).collect();
    let code = code.replace("\\\"", "").replace("'\"'", "");
    // Code and the contents of string literals alternate.
    let parts: Vec<&str> = code.split('"').collect();
    let is_sentence = |text: &&&str| text.contains(' ') || text.ends_with('.');
    let mut metrics = Vec::new();
    for index in (1..parts.len()).step_by(2) {
        let before = parts[index - 1];
        let text = parts[index];
        let after = parts[index + 1];
        let names = match text.strip_prefix(ROUTE_PLACEHOLDER) {
            Some(end) => ROUTE_PREFIXES.map(|prefix| format!("{prefix}{end}")).to_vec(),
            None if before.ends_with(".with(") || text.contains('{') => continue,
            None if PREFIXES.iter().any(|prefix| text.starts_with(prefix)) => vec![text.to_owned()],
            None => continue,
        };
        let help = if after.starts_with(", help") {
            parts.get(index - 2)
        } else {
            parts[index..].iter().step_by(2).find(is_sentence)
        };
        let help = help.unwrap_or_else(|| panic!("{text} has no help")).trim_end_matches('.');
        let is_histogram = ["add_histogram(&format!(", "durations(", "HistogramOpts::new("]
            .iter()
            .any(|call| before.ends_with(call));
        let kind = match text.ends_with("_total") {
            true => "counter",
            false if is_histogram => "histogram",
            false => "gauge",
        };
        metrics.extend(names.into_iter().map(|name| Metric { name, kind, help: help.to_owned() }));
    }
    metrics
}

#[test]
fn the_manual_lists_the_metrics() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let files = SOURCES.iter().flat_map(|source| list_files(&root.join(source)));
    let mut metrics: Vec<Metric> = Vec::new();
    for metric in files.flat_map(|file| find_metrics(&fs::read_to_string(file).unwrap())) {
        if metrics.iter().all(|known| known.name != metric.name) {
            metrics.push(metric);
        }
    }
    let path = root.join("docs/metric-names.md");
    let page = fs::read_to_string(&path).unwrap();
    let mut current = String::new();
    for line in page.lines().filter(|line| !line.starts_with('|')) {
        current.extend([line, "\n"]);
        let Some(prefixes) = line.strip_prefix(MARKER) else { continue };
        current.push_str("| name | type | meaning |\n|---|---|---|\n");
        let is_listed =
            |metric: &mut Metric| prefixes.split(' ').any(|prefix| metric.name.starts_with(prefix));
        for Metric { name, kind, help } in metrics.extract_if(.., is_listed) {
            current.push_str(&format!("| `{name}` | {kind} | {help} |\n"));
        }
    }
    let left: Vec<&str> = metrics.iter().map(|metric| metric.name.as_str()).collect();
    assert!(left.is_empty(), "add the prefixes of {left:?} to a line {MARKER:?} in docs/metric-names.md");
    expect_test::expect_file![path].assert_eq(&current);
}
