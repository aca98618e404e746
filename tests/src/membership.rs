//! Changes to the controllers of a running cluster. A new or demoted controller is a learner: it copies the
//! log, but does not vote.

use crate::{
    cluster::Cluster,
    view::ControllerView,
    wait::{wait_for, wait_until},
};

/// Longest time for a change. It includes a leader election and copying the log.
const CHANGE_TIMEOUT_SECONDS: u64 = 90;

impl Cluster {
    /// Lists the controllers, or returns `None` if the cluster does not respond.
    fn members(&self) -> Option<Vec<ControllerView>> {
        self.try_json(&["get", "controllers", "-o", "json", "--timeout", "5s"])
    }

    /// Returns a controller's role, an empty text if there is no such controller, or `None` if the cluster
    /// does not respond.
    fn role(&self, name: &str) -> Option<String> {
        let member = self.members()?.into_iter().find(|controller| controller.name == name);
        Some(member.map_or_else(String::new, |controller| controller.role))
    }

    /// Makes a controller a voter, also if it was demoted.
    ///
    /// # Panics
    /// If this takes too long.
    pub fn promote_controller(&mut self, index: usize) {
        let name = format!("c{}", index + 1);
        let promote = || {
            self.run(&["controller", "promote", &name, "--timeout", "5s"]);
            self.role(&name)
        };
        let votes = |role: &Option<String>| role.as_ref().is_some_and(|role| role != "learner");
        wait_until(&format!("{name} votes"), CHANGE_TIMEOUT_SECONDS, promote, votes);
    }

    /// Removes a controller and replaces it with a new one of the same name and with an empty disk.
    ///
    /// # Panics
    /// If this takes too long.
    pub fn replace_controller(&mut self, index: usize) {
        let name = format!("c{}", index + 1);
        self.allow_error("this controller was removed from the cluster");
        let remove = || {
            let output = self.run(&["controller", "rm", &name, "--yes", "--timeout", "5s"]);
            (String::from_utf8_lossy(&output.stderr).into_owned(), self.role(&name))
        };
        let removed = |(_, role): &(String, Option<String>)| role.as_ref().is_some_and(String::is_empty);
        wait_until(&format!("{name} is removed"), CHANGE_TIMEOUT_SECONDS, remove, removed);
        self.kill_controller(index);
        std::fs::remove_dir_all(self.path(&name)).expect("a data directory can be removed");
        let token = wait_for("there is a token", CHANGE_TIMEOUT_SECONDS, || {
            let output = self.run(&["token", "show", "--role", "controller", "--timeout", "5s"]);
            let token = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            output.status.success().then_some(token)
        });
        let addresses = self.controller_addresses();
        let other_addresses = addresses
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index)
            .map(|(_, address)| address.as_str());
        let mode_args = ["--join".to_owned(), other_addresses.collect::<Vec<_>>().join(",")];
        self.spawn_controller(index, &mode_args, &[("WHARF_TOKEN", &token)]);
        wait_for(&format!("the new {name} votes"), CHANGE_TIMEOUT_SECONDS, || {
            self.role(&name).filter(|role| !role.is_empty() && role != "learner")
        });
    }
}
