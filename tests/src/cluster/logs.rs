//! Logs of a cluster's programs. A panic in them fails the test, and so does an error that the test has not
//! declared.

use super::Cluster;
use crate::log_scan::{find_errors, find_panics};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::PoisonError,
};

/// Number of lines that a failed test prints of each log, unless `WHARF_TEST_LOG_LINES` contains another
/// number.
const DEFAULT_LOG_LINES: usize = 25;
/// Largest number of faults that a failed test prints of each log. A program may repeat an error each second.
const MAX_FAULTS: usize = 10;

impl Cluster {
    /// Declares that this test causes errors whose lines contain `text`.
    pub fn allow_error(&self, text: &str) {
        self.allowed_errors.lock().unwrap_or_else(PoisonError::into_inner).push(text.to_owned());
    }

    /// Returns the log of a member, for example `c1`, `a1` or `registry`.
    ///
    /// # Panics
    /// If there is no such log. An empty text would let each check for the absence of a line pass.
    #[must_use]
    #[track_caller]
    pub fn read_log(&self, name: &str) -> String {
        read_text(&self.log_path(name)).unwrap_or_else(|| panic!("cannot read the log of {name}"))
    }

    pub(super) fn log_path(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.log"))
    }

    /// Returns the panics and the undeclared errors, each with the path of its log.
    pub(super) fn find_logged_faults(&self) -> Vec<String> {
        let allowed = self.allowed_errors.lock().unwrap_or_else(PoisonError::into_inner);
        let servers = Vec::from_iter(self.list_member_names().map(|name| self.log_path(name)));
        // Tests put the output of further agents, registries and clients beside that of the members. Errors
        // are the purpose of many of those, and some are not Wharf's programs.
        let files = fs::read_dir(self.directory.path()).expect("the cluster's directory can be read");
        let files = files.map(|entry| entry.expect("the cluster's directory can be read").path());
        let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        let proxies = (0..self.agents.len()).map(|index| self.agent_dirs(index).1.join("proxy/errors.log"));
        let mut faults = Vec::new();
        for path in logs.chain(proxies) {
            // Only a node with routes has a proxy.
            let Some(log) = read_text(&path) else { continue };
            let mut found = find_panics(&log);
            if servers.contains(&path) {
                found.extend(find_errors(&log, &allowed));
            }
            faults.extend(found.iter().take(MAX_FAULTS).map(|line| format!("{}: {line}", path.display())));
        }
        faults
    }

    pub(super) fn print_logs(&self) {
        let given = std::env::var("WHARF_TEST_LOG_LINES").ok().and_then(|text| text.parse().ok());
        let count = given.unwrap_or(DEFAULT_LOG_LINES);
        for name in self.list_member_names() {
            let log = read_text(&self.log_path(name)).unwrap_or_else(|| "(has not started)".to_owned());
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(count)..].join("\n"));
        }
    }

    fn list_member_names(&self) -> impl Iterator<Item = &str> {
        self.controllers.iter().chain([&self.registry]).chain(&self.agents).map(|member| member.name.as_str())
    }
}

fn read_text(path: &Path) -> Option<String> {
    fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}
