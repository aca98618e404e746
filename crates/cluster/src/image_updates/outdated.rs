//! Decides what `wharf outdated` offers for a service, whether or not it has an update policy.

use crate::{
    model::{ImageParts, PullPolicy, Service, strip_digest},
    state::State,
    update_policy::find_policy,
    versions::Version,
};

/// Lowest first number that is a year or the number of a build, and not a major version.
const FIRST_YEAR: u64 = 1000;

/// Reason why `wharf update STACK` leaves the image of a service alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// The project builds the image.
    Built,
    /// Nodes never pull the image.
    NeverPulled,
    /// The image has a digest and no tag.
    Untagged,
    /// The file names a digest beside the tag, so the next apply would go back to it.
    Pinned,
    /// An automatic update installs the image, after a minimum age or in a window.
    Scheduled,
}

impl Restriction {
    /// Returns whether a registry can have a newer image for the service.
    #[must_use]
    pub fn has_tag_to_check(self) -> bool {
        matches!(self, Restriction::Pinned | Restriction::Scheduled)
    }

    /// Returns the reason for people.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Restriction::Built => "the project builds it",
            Restriction::NeverPulled => "it has pull_policy: never",
            Restriction::Untagged => "it has a digest and no tag",
            Restriction::Pinned => "its file names a digest",
            Restriction::Scheduled => "it waits for its automatic update",
        }
    }
}

/// Returns why a service does not get the newer image of its tag together with its stack.
#[must_use]
pub fn find_restriction(state: &State, service: &Service) -> Option<Restriction> {
    let container = &service.spec.template.container;
    // A worker or a migration often names the image of another service, and must not run ahead of it.
    let sharing = || {
        let specs = state.services_of(&service.name.stack).map(|other| &other.spec);
        specs.filter(move |other| other.template.container.image == container.image)
    };
    // The stored image does not show this, because clients add a digest to every name.
    let is_pinned = service.spec.rollback_hints.is_pinned;
    let has_tag = strip_digest(&container.image) != ImageParts::split(&container.image).repository;
    let mut policies = sharing().filter_map(|spec| find_policy(state, spec));
    if sharing().any(|spec| spec.rollback_hints.is_built) {
        Some(Restriction::Built)
    } else if container.pull_policy == PullPolicy::Never {
        Some(Restriction::NeverPulled)
    } else if is_pinned && !has_tag {
        Some(Restriction::Untagged)
    } else if is_pinned {
        Some(Restriction::Pinned)
    } else if policies
        .any(|found| !found.report_only && (!found.min_age.is_zero() || !found.window.is_empty()))
    {
        Some(Restriction::Scheduled)
    } else {
        None
    }
}

/// Returns the tags that are worth naming among the `successors` of `current`, which begin with the highest:
/// the highest of the same major version, and then the highest of all.
#[must_use]
pub fn select_higher_tags<'a>(current: &str, successors: &'a [String]) -> Vec<&'a str> {
    let find_major = |tag: &str| Version::parse(tag).map(|version| version.major());
    let own = find_major(current);
    // Many repositories also have tags such as `2021.12.16`, from another way of numbering.
    let is_year = |major: Option<u64>| major >= Some(FIRST_YEAR);
    let mut tags = successors.iter().map(String::as_str);
    let highest = tags.clone().find(|tag| is_year(find_major(tag)) == is_year(own));
    let mut selected = Vec::from_iter(tags.find(|tag| find_major(tag) == own).into_iter().chain(highest));
    selected.dedup();
    selected
}
