//! Runs the remedies of problems as they are printed, and checks that each kind has one that helps.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    process::{Command, Output},
};

use serde_json::Value;
use wharf_problems::{Kind, ProblemId};
use wharf_tests::{Cluster, wait_until};

use super::{
    list_problems,
    proofs::{Proof, find_proof},
};

/// User who follows remedies.
#[derive(Default)]
pub(super) struct Operator {
    /// Kinds for which a remedy has helped.
    helped: RefCell<BTreeSet<Kind>>,
    /// Kinds that have ended with their cause.
    ended: RefCell<BTreeSet<Kind>>,
}

impl Operator {
    /// Returns the command of a problem's remedy that begins like this.
    pub(super) fn find_command(&self, cluster: &Cluster, id: &str, start: &str) -> String {
        let find = |problems: &Vec<Value>| {
            let remedies = problems.iter().find(|problem| problem["id"] == id)?["remedies"].as_array()?;
            let mut commands = remedies.iter().filter_map(|remedy| remedy["command"].as_str());
            commands.find(|command| command.starts_with(start)).map(str::to_owned)
        };
        let read = || list_problems(&cluster.read_status("-o json"));
        let problems = wait_until(&format!("{id} offers {start}"), 120, read, |all| find(all).is_some());
        self.helped.borrow_mut().extend(ProblemId::parse(id).map(|id| id.kind));
        find(&problems).unwrap_or_default()
    }

    /// Runs a remedy whose output has to explain the problem with the text `cause`.
    pub(super) fn look_up(&self, cluster: &Cluster, id: &str, start: &str, cause: &str) {
        let command = self.find_command(cluster, id, start);
        let output = run_command(cluster, &command);
        let printed = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
        assert!(printed.contains(cause), "{id}: {command} does not show {cause}:\n{printed}");
    }

    /// Runs the remedy for a machine that has to show that the file system at `path` is nearly full.
    pub(super) fn find_full_disk(&self, cluster: &Cluster, id: &str, path: &str) {
        let command = self.find_command(cluster, id, "df");
        let output = Command::new("df").args(command.split(' ').skip(1)).output().expect("df can be run");
        let printed = String::from_utf8_lossy(&output.stdout);
        let line = printed.lines().find(|line| line.ends_with(path));
        let share =
            line.and_then(|line| line.split(' ').find_map(|word| word.strip_suffix('%')?.parse().ok()));
        assert!(
            share.is_some_and(|share: u8| share >= 90),
            "{id}: {command} does not show {path}:\n{printed}"
        );
    }

    /// Runs a remedy that has to end the problem.
    pub(super) fn repair(&self, cluster: &Cluster, id: &str, start: &str) {
        expect_end(cluster, id, &self.find_command(cluster, id, start));
    }

    /// Waits for the end of the problems whose ids begin like this. Their objects still exist.
    pub(super) fn expect_ends(&self, cluster: &Cluster, starts: &[&str]) {
        let list_open = || {
            let ids = cluster.read_status("-o name");
            Vec::from_iter(starts.iter().filter(|start| ids.contains(**start)))
        };
        wait_until("the problems end with their causes", 150, list_open, Vec::is_empty);
        self.ended.borrow_mut().extend(starts.iter().filter_map(|id| ProblemId::parse(id)).map(|id| id.kind));
    }

    /// Fails for a kind whose remedy was not run, or whose end was not seen, although its proof says so.
    pub(super) fn check_all_kinds(&self) {
        let helped = self.helped.borrow();
        let is_due = |kind: &Kind| matches!(find_proof(*kind), Proof::EndsHere | Proof::ExplainedHere);
        let missing = Vec::from_iter(Kind::ALL.iter().filter(|kind| is_due(kind) && !helped.contains(*kind)));
        assert!(missing.is_empty(), "run a remedy of {missing:?}, or correct `find_proof`");
        let ended = self.ended.borrow();
        let must_end = |kind: &Kind| find_proof(*kind) == Proof::ExplainedHere;
        let missing =
            Vec::from_iter(Kind::ALL.iter().filter(|kind| must_end(kind) && !ended.contains(*kind)));
        assert!(missing.is_empty(), "remove the cause of {missing:?}, or correct `find_proof`");
    }
}

/// Runs a printed command, and confirms its question.
pub(crate) fn run_command(cluster: &Cluster, command: &str) -> Output {
    let mut words = Vec::from_iter(command.split(' ').skip(1).map(|word| word.trim_matches('\'')));
    let output = cluster.run(&words);
    if !String::from_utf8_lossy(&output.stderr).contains("--yes") || output.status.success() {
        return output;
    }
    words.push("--yes");
    cluster.run(&words)
}

/// Runs a printed command, and waits for the end of the problem.
pub(super) fn expect_end(cluster: &Cluster, id: &str, command: &str) {
    let output = run_command(cluster, command);
    assert!(output.status.success(), "{id}: {command}: {output:?}");
    let has_ended = |problems: &Vec<Value>| problems.iter().all(|problem| problem["id"] != id);
    wait_until(&format!("{command} ends {id}"), 120, || cluster.list_problems(), has_ended);
}
