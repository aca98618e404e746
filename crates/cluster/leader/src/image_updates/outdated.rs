//! Decides what `wharf outdated` offers for a service, whether or not it has an update policy.

use super::choice::{MAX_ROUNDS, Question, RegistryAnswers, compare_with_running, find_major};
use wharf_model::{Exclusion, ImageParts, PullPolicy, Service, strip_digest, versions::FIRST_YEAR};
use wharf_replicated::{state::State, update_policy::find_policy};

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

/// Higher tag that a person can write into the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HigherTag {
    /// The tag, as the registry has named it.
    pub tag: String,
    /// False if its image could not be read, so that it may be older than the service's image.
    pub is_compared: bool,
}

/// Returns the tags that [`select_higher_tags`] selects among those of `answers` whose images are updates. An
/// image is none if it lacks one of the `platforms`, or is much older than that of the service.
///
/// # Errors
/// Returns the question that the registry has to answer first.
pub fn choose_higher_tags(
    service: &Service,
    platforms: &[String],
    answers: &RegistryAnswers,
) -> Result<Vec<HigherTag>, Question> {
    let running = ImageParts::split(&service.spec.template.container.image);
    let mut tags = answers.tags.clone();
    let mut chosen = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let tag_count = tags.len();
        chosen.clear();
        let selected = Vec::from_iter(select_higher_tags(running.tag, &tags).into_iter().map(str::to_owned));
        for tag in selected {
            let variants = match answers.find_image(&format!("{}:{tag}", running.repository))? {
                Some(image) => answers.find_variants(&image)?,
                None => None,
            };
            let exclusion = match variants {
                Some(variants) => compare_with_running(service, platforms, answers, &tag, variants)?,
                None => None,
            };
            let major = find_major(&tag);
            match exclusion {
                None => chosen.push(HigherTag { tag, is_compared: variants.is_some() }),
                // The lower tags of an abandoned major version are older still.
                Some(Exclusion::Older(_)) if major != find_major(running.tag) => {
                    tags.retain(|other| find_major(other) != major);
                }
                Some(_) => tags.retain(|other| *other != tag),
            }
        }
        if tags.len() == tag_count {
            break;
        }
    }
    Ok(chosen)
}

/// Returns the tags that are worth naming among the `successors` of `current`, which begin with the highest:
/// the highest of the same major version, and then the highest of all.
#[must_use]
pub fn select_higher_tags<'a>(current: &str, successors: &'a [String]) -> Vec<&'a str> {
    let own = find_major(current);
    // Many repositories also have tags such as `2021.12.16`, from another way of numbering.
    let is_year = |major: Option<u64>| major >= Some(FIRST_YEAR);
    let mut tags = successors.iter().map(String::as_str);
    let highest = tags.clone().find(|tag| is_year(find_major(tag)) == is_year(own));
    let mut selected = Vec::from_iter(tags.find(|tag| find_major(tag) == own).into_iter().chain(highest));
    selected.dedup();
    selected
}
