//! Finds builds that were rolled back, and that a spec would bring back only because their tag still names
//! them. Also keeps what a rollback has to know about a build.

use wharf_model::{ServiceName, StackSpec};
use wharf_replicated::state::State;

/// Build that a spec would give a service again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledBackBuild {
    /// Service that would get the build.
    pub service: ServiceName,
    /// Number of the release that has taken the build back.
    pub release: u64,
    /// Number of the last release that was taken back with it.
    pub undone: u64,
    /// Image that the service has now.
    pub present: String,
}

/// Returns the services that `spec` gives a build which an undo or a rollback has taken from them. Another
/// tag is the user's choice, and does not count.
#[must_use]
pub fn list_rolled_back_builds(state: &State, spec: &StackSpec) -> Vec<RolledBackBuild> {
    let builds = spec.services.iter().filter_map(|(name, wanted)| {
        let name = ServiceName::new(&spec.name, name);
        find_rolled_back_build(state, &name, &wanted.template.container.image, /* commit */ None)
    });
    builds.collect()
}

/// Gives each built service of `spec` the base image that the cluster knows for its build. A client knows it
/// only if it has just made that build.
pub fn keep_base_images(state: &State, spec: &mut StackSpec) {
    let Some(stack) = state.stack(&spec.name) else { return };
    for (name, wanted) in spec.services.iter_mut().filter(|(_, wanted)| wanted.rollback_hints.is_built) {
        let present = state.service_named(&ServiceName::new(&stack.name, name)).map(|service| &service.spec);
        let earlier = stack.list_changes(name).filter_map(|(_, change)| change.before.as_ref());
        let known = present.into_iter().chain(earlier).find(|known| {
            state.is_same_build(&known.template.container.image, &wanted.template.container.image)
                && !known.rollback_hints.base_image.is_empty()
        });
        if let Some(known) = known {
            wanted.rollback_hints.base_image.clone_from(&known.rollback_hints.base_image);
        }
    }
}

/// Returns whether `image` is a build that an undo or a rollback has taken from a service. `commit` is the id
/// of the commit that a source deploys. If that itself was taken back, another tag is no new choice.
#[must_use]
pub fn find_rolled_back_build(
    state: &State,
    name: &ServiceName,
    image: &str,
    commit: Option<&str>,
) -> Option<RolledBackBuild> {
    let stack = state.stack(&name.stack)?;
    let present = &state.service_named(name)?.spec.template.container.image;
    if state.is_same_build(present, image) {
        return None;
    }
    // This is the release in which the service has last left the image.
    let (release, _) = stack.list_changes(&name.service).find(|(_, change)| {
        change
            .before
            .as_ref()
            .is_some_and(|before| state.is_same_build(&before.template.container.image, image))
    })?;
    let mut undone = release.undoes.iter().filter_map(|number| stack.release(*number)?.commit.as_ref());
    let is_same_commit = undone.any(|(undone, _)| Some(undone.id.as_str()) == commit);
    let is_same_tag = state.is_same_tag(present, image);
    (release.origin.is_return() && (is_same_tag || is_same_commit)).then(|| RolledBackBuild {
        service: name.clone(),
        release: release.number,
        undone: release.undoes.last().copied().unwrap_or(release.number),
        present: present.clone(),
    })
}
