//! Releases of a project's image. The digest contains the number and the defect, so each container tells what
//! it does.

use super::stacks::Role;
use wharf_model::{ContainerSpec, Task};
use wharf_replicated::state::State;

/// Version of the image that the services of a project share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Release {
    /// Number, which grows with each release.
    pub number: u32,
    /// Fault of the release.
    pub defect: Defect,
}

/// Fault of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Defect {
    /// All programs work.
    #[default]
    None,
    /// The servers run, and answer each request with an error.
    Errors,
    /// The program of this service fails.
    Breaks(Role),
}

/// All defects. A digest contains the position in this list.
pub const DEFECTS: [Defect; 6] = [
    Defect::None,
    Defect::Errors,
    Defect::Breaks(Role::Migrate),
    Defect::Breaks(Role::Api),
    Defect::Breaks(Role::Web),
    Defect::Breaks(Role::Cron),
];

impl Release {
    /// Returns the release of a container, or `None` for other images.
    #[must_use]
    pub fn of(container: &ContainerSpec) -> Option<Self> {
        let (_, digest) = container.image.split_once("@sha256:")?;
        let defect = *DEFECTS.get(digest.get(8..9)?.parse::<usize>().ok()?)?;
        Some(Release { number: digest.get(..8)?.parse().ok()?, defect })
    }

    /// Returns the release of a task.
    #[must_use]
    pub fn of_task(state: &State, task: &Task) -> Option<Self> {
        Release::of(&state.template_of(task)?.container)
    }

    /// Returns whether the program of a service fails.
    #[must_use]
    pub fn breaks(self, service: &str) -> bool {
        matches!(self.defect, Defect::Breaks(role) if role.name() == service)
    }

    /// Returns the pinned name of the image, with a version as its tag or with `latest`.
    #[must_use]
    pub fn format_image_name(self, project: &str, has_versions: bool) -> String {
        let number = self.number;
        let tag = format!("1.0.{}", self.number);
        let defect = DEFECTS.iter().position(|defect| *defect == self.defect).unwrap_or(0);
        let tag = if has_versions { &tag } else { "latest" };
        format!("registry.test/{project}:{tag}@sha256:{number:08}{defect}{:055}", 0)
    }
}
