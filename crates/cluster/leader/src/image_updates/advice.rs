//! The next step of a person whose service does not get a new image by itself.

use std::fmt;
use wharf_model::Service;
use wharf_replicated::{state::State, update_policy::list_preceding_jobs};
use wharf_units::CommandLine;

/// Commands for a person, with the words that introduce them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// Introduction, without a colon. Empty if the commands need none.
    pub text: &'static str,
    /// Commands in their order. Each needs the success of the one before.
    pub commands: Vec<CommandLine>,
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = Vec::from_iter(self.commands.iter().map(ToString::to_string)).join(" && ");
        if self.text.is_empty() { f.write_str(&commands) } else { write!(f, "{}: {commands}", self.text) }
    }
}

/// Returns the commands with which a user installs an image. They run the migrations first.
pub(super) fn list_update_commands(state: &State, service: &Service, image: &str) -> Vec<CommandLine> {
    let mut jobs = list_preceding_jobs(state, service);
    // A job needs all services that its dependencies need, and those dependencies too. So sorting by their
    // number puts each job after the jobs that it depends on.
    jobs.sort_by_cached_key(|job| state.list_needed_services(job).len());
    jobs.into_iter().chain([service]).map(|next| create_update_command(next, image)).collect()
}

pub(super) fn create_update_command(service: &Service, image: &str) -> CommandLine {
    CommandLine::wharf(["update", service.name.to_string().as_str(), "--image", image])
}
