//! Behaviour of simulated containers.

use super::{
    features::release::Release,
    rng::Rng,
    time::{Micros, SECOND},
};
use wharf_model::ContainerSpec;

/// First word of the command of a container that completes. The second word of each command is the service's
/// name.
pub const JOB_COMMAND: &str = "work";

/// Program of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Program {
    /// It keeps running.
    #[default]
    Server,
    /// It completes.
    Job,
    /// It fails while faults last. Its image is `bad…`.
    Flaky,
    /// It always fails, because of its release.
    Broken,
}

impl Program {
    /// Returns the program of a container. Without a command, the image decides: `job…` completes.
    #[must_use]
    pub fn of(container: &ContainerSpec) -> Self {
        match container.command.as_deref() {
            Some([_, service]) if Release::of(container).is_some_and(|release| release.breaks(service)) => {
                Program::Broken
            }
            Some([verb, _]) if verb == JOB_COMMAND => Program::Job,
            _ if container.image.starts_with("job") => Program::Job,
            _ if container.image.starts_with("bad") => Program::Flaky,
            _ => Program::Server,
        }
    }

    /// Draws the time after which the program ends by itself, with its exit code.
    pub fn draw_exit(self, rng: &mut Rng, failures_enabled: bool) -> Option<(Micros, i32)> {
        match self {
            Program::Job => Some((rng.exponential(3 * SECOND), 0)),
            Program::Broken => Some((rng.exponential(SECOND), 1)),
            Program::Flaky if failures_enabled => Some((rng.exponential(SECOND), 1)),
            Program::Flaky | Program::Server => None,
        }
    }
}
