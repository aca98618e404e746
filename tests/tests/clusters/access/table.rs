//! Reads the table of `docs/roles.md`, and compares the answers to each role with it.

use std::{fs, path::Path};

/// Callers, from the weakest on. `other` may deploy another stack, and `none` has no role.
pub const CALLERS: [&str; 7] = ["stranger", "none", "other", "view", "operate", "deploy", "admin"];

/// Answer to a call.
#[derive(Debug)]
pub struct Answer {
    pub is_refused: bool,
    pub is_missing: bool,
    pub text: String,
}

/// Call in the table.
pub struct Entry {
    pub name: String,
    pub needs: String,
}

pub fn read_project_file(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

/// Returns the calls in a column, in the order of the table.
pub fn read_column(column: usize) -> Vec<Entry> {
    let page = read_project_file("docs/roles.md");
    let rows = page
        .lines()
        .filter(|line| line.starts_with("| "))
        .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let list = |cells: Vec<&str>| -> Vec<Entry> {
        let names = cells[column + 1].split('`').skip(1).step_by(2);
        names.map(|name| Entry { name: name.to_owned(), needs: cells[1].to_owned() }).collect()
    };
    rows.flat_map(list).collect()
}

impl Entry {
    /// Makes the call as each caller, and returns the differences from the table.
    pub fn compare(&self, mut call: impl FnMut(&str) -> Answer) -> Vec<String> {
        let allowed: &[&str] = match self.needs.as_str() {
            "nothing" => &CALLERS,
            "a certificate" => &CALLERS[1..],
            "view in any stack" => &CALLERS[2..],
            "view" => &CALLERS[3..],
            "operate" => &CALLERS[4..],
            "deploy in any stack" => &["other", "deploy", "admin"],
            "deploy" => &CALLERS[5..],
            "admin" => &CALLERS[6..],
            "a machine's certificate" => &[],
            other => panic!("unknown row {other}"),
        };
        let differs = |caller: &&str| {
            let answer = call(caller);
            // Only those who cannot see an object may be told that it does not exist.
            let is_hidden = answer.is_missing && ["none", "other"].contains(caller);
            let is_expected =
                if allowed.contains(caller) { !answer.is_refused } else { answer.is_refused || is_hidden };
            (!is_expected)
                .then(|| format!("{} needs {}, but {caller} got: {}", self.name, self.needs, answer.text))
        };
        CALLERS.iter().filter_map(differs).collect()
    }
}
