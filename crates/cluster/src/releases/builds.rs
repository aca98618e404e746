//! Finds builds that were rolled back, and that a spec would bring back only because their tag still names
//! them.

use crate::{
    model::{ImageParts, ServiceName, StackSpec},
    state::State,
};

/// Build that a spec would give a service again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledBackBuild {
    /// Service that would get the build.
    pub service: ServiceName,
    /// Number of the release that has taken the build back.
    pub release: u64,
    /// Image that the service has now.
    pub present: String,
}

/// Returns the services that `spec` gives a build which an undo or a rollback has taken from them. Another
/// tag is the user's choice, and does not count.
#[must_use]
pub fn list_rolled_back_builds(state: &State, spec: &StackSpec) -> Vec<RolledBackBuild> {
    let Some(stack) = state.stack(&spec.name) else { return Vec::new() };
    let builds = spec.services.iter().filter_map(|(name, wanted)| {
        let service = state.service_named(&ServiceName::new(&spec.name, name))?;
        let image = &wanted.template.container.image;
        let present = &service.spec.template.container.image;
        let (old, new) = (ImageParts::split(present), ImageParts::split(image));
        if present == image || (old.repository, old.tag) != (new.repository, new.tag) {
            return None;
        }
        // This is the release in which the service has last left the image.
        let (release, _) = stack.list_changes(name).find(|(_, change)| {
            change.before.as_ref().is_some_and(|before| before.template.container.image == *image)
        })?;
        release.origin.is_return().then(|| RolledBackBuild {
            service: service.name.clone(),
            release: release.number,
            present: present.clone(),
        })
    });
    builds.collect()
}
