//! Chooses the images in a registry that are candidates for the automatic update of a service.
//!
//! A higher tag or another digest does not prove that an image is an update. The digest of a multi-platform
//! index changes when any platform changes, a new tag may still lack the service's platform, and an abandoned
//! line of versions can have high numbers. So the images of the service's platforms (*variants*) are
//! compared. The choice works in rounds: if the highest tag is excluded, the next round tries a lower tag.
//!
//! The choice does no I/O. If it lacks information, it returns a `Question` as its error. The caller asks the
//! registry, adds the result to `RegistryAnswers`, and calls it again.

use super::{is_new_image, list_names_to_check};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{
    ExcludedImage, Exclusion, ImageFindings, ImageParts, ImagePolicy, ImageVariant, Service, ids::Timestamp,
    versions::Version,
};
use wharf_replicated::{state::State, update_policy::find_restraining_label};
use wharf_units::text::escape_value;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Longest time by which an update may be older than the running image. Publishers still build an old line of
/// versions after they have released the next one.
const MAX_STEP_BACK: Duration = Duration::from_secs(180 * 24 * 3600);
/// The year 2000. Reproducible builds state a fixed time before it, which says nothing about their age.
const FIRST_REAL_TIME: Timestamp = Timestamp(946_684_800_000);
/// Largest number of rounds of one check. It is limited because each new image costs a pull.
pub(super) const MAX_ROUNDS: usize = 12;
/// Longest label in the state, in characters.
const MAX_LABEL_LENGTH: usize = 100;

/// Images behind one digest, by platform.
pub type Variants = BTreeMap<String, ImageVariant>;

/// Answers that the registry has given so far during one check.
#[derive(Clone, Debug, Default)]
pub struct RegistryAnswers {
    /// Tags that are higher than the service's tag, and within the range that it follows.
    pub tags: Vec<String>,
    /// Higher tag that is written in another form than the service's tag, such as `1.3` for `1.2-alpine`.
    pub other_form: Option<String>,
    /// Digests by name; `None` if the registry has no such image.
    pub digests: BTreeMap<String, Option<String>>,
    /// Variants by name with digest; `None` if they cannot be known. Only the digest then tells whether an
    /// image is new.
    pub variants: BTreeMap<String, Option<Variants>>,
}

/// Answer that the choice lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The digest of this name.
    Digest(String),
    /// The variants of this image.
    Variants(String),
}

impl RegistryAnswers {
    /// Returns `name@digest`, or `None` if the registry has no image of this name.
    pub(super) fn find_image(&self, name: &str) -> Result<Option<String>, Question> {
        let digest = self.digests.get(name).ok_or_else(|| Question::Digest(name.to_owned()))?;
        Ok(digest.as_ref().map(|digest| format!("{name}@{digest}")))
    }

    pub(super) fn find_variants(&self, image: &str) -> Result<Option<&Variants>, Question> {
        // If the name has no digest, its tag may have moved since the image was pulled, so the variants
        // cannot be known.
        if ImageParts::split(image).digest.is_none() {
            return Ok(None);
        }
        self.variants.get(image).map(Option::as_ref).ok_or_else(|| Question::Variants(image.to_owned()))
    }
}

/// Returns the platforms of a service's tasks, or without tasks those on which it could run.
#[must_use]
pub fn list_platforms(state: &State, service: &Service) -> Vec<String> {
    let tasks = state.tasks_of(service.id).filter(|task| task.is_wanted());
    let mut nodes: Vec<_> = tasks.filter_map(|task| state.node(task.node?)).collect();
    if nodes.is_empty() {
        let allowed = &service.spec.template.placement.platforms;
        nodes.extend(
            state.nodes().filter(|node| allowed.is_empty() || allowed.contains(&node.description.platform)),
        );
    }
    let platforms = nodes.iter().map(|node| &node.description.platform);
    let known = platforms.filter(|platform| !platform.architecture.is_empty());
    known.map(ToString::to_string).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the candidates for the update of a service that runs on `platforms`.
///
/// # Errors
/// Returns the question that the registry has to answer first.
pub fn choose_images(
    service: &Service,
    policy: &ImagePolicy,
    platforms: &[String],
    answers: &RegistryAnswers,
) -> Result<ImageFindings, Question> {
    let repository = ImageParts::split(&service.spec.template.container.image).repository;
    let excluded = answers
        .other_form
        .as_ref()
        .map(|tag| ExcludedImage { image: format!("{repository}:{tag}"), reason: Exclusion::OtherForm });
    let mut search = Search {
        service,
        policy,
        platforms,
        answers,
        tags: answers.tags.clone(),
        findings: ImageFindings::default(),
        excluded,
    };
    for _ in 0..MAX_ROUNDS {
        let tag_count = search.tags.len();
        search.findings = ImageFindings::default();
        // The names are the highest remaining tag, lower tags that are candidates already, and the service's
        // tag.
        for name in list_names_to_check(service, policy, &search.tags) {
            search.examine(&name)?;
        }
        // If no tag was dropped, another round would give the same result.
        if search.tags.len() == tag_count {
            break;
        }
    }
    Ok(ImageFindings { excluded: search.excluded, ..search.findings })
}

/// Inputs and progress of `choose_images`.
struct Search<'a> {
    service: &'a Service,
    policy: &'a ImagePolicy,
    platforms: &'a [String],
    answers: &'a RegistryAnswers,
    /// Higher tags that have not been dropped yet.
    tags: Vec<String>,
    /// Candidates of the present round.
    findings: ImageFindings,
    /// The one excluded image that users see, from any round.
    excluded: Option<ExcludedImage>,
}

impl Search<'_> {
    /// Examines the image that the registry has under `name`:
    ///
    /// * If it is missing or excluded, its tag is dropped.
    /// * If it is the running image, at least on the service's platforms, nothing happens.
    /// * Otherwise it becomes a candidate.
    fn examine(&mut self, name: &str) -> Result<(), Question> {
        let Search { service, policy, platforms, answers, .. } = *self;
        let running_image = &service.spec.template.container.image;
        let running = ImageParts::split(running_image);
        let tag = ImageParts::split(name).tag;
        // The image may be missing: registries delete old versions, and list tags whose push is not complete.
        let Some(image) = answers.find_image(name)? else {
            self.tags.retain(|other| other != tag);
            return Ok(());
        };
        if !is_new_image(service, policy, &image) {
            return Ok(());
        }
        let Some(new_variants) = answers.find_variants(&image)? else {
            // There is nothing to compare, so the new digest suffices.
            self.findings.images.push(image);
            return Ok(());
        };
        let running_variants = answers.find_variants(running_image)?;
        if let Some(reason) = compare_with_running(service, platforms, answers, tag, new_variants)? {
            let is_other_major = find_major(tag) != find_major(running.tag);
            self.exclude(tag, is_other_major, ExcludedImage { image, reason });
        } else if !running_variants.is_some_and(|variants| is_same(variants, new_variants)) {
            note_restraining_label(&mut self.findings, service, running_variants, new_variants);
            add_candidate(&mut self.findings, service, answers, image, new_variants)?;
        }
        Ok(())
    }

    /// Drops the tag of an excluded image. `is_other_major` is true if its major version is not the
    /// service's.
    fn exclude(&mut self, tag: &str, is_other_major: bool, excluded: ExcludedImage) {
        self.tags.retain(|other| other != tag);
        // If this image of another major version is too old, the lower tags of that version are too.
        if is_other_major && matches!(excluded.reason, Exclusion::Older(_)) {
            self.tags.retain(|other| find_major(other) != find_major(tag));
        }
        // Users see one excluded image: the most informative of those above the best candidate.
        let is_above_candidates = self.findings.images.is_empty();
        let is_more_informative =
            self.excluded.as_ref().is_none_or(|known| rank(&excluded.reason) > rank(&known.reason));
        if is_above_candidates && is_more_informative {
            self.excluded = Some(excluded);
        }
    }
}

/// Returns why the image of `tag`, which has `new_variants`, is no update for a service.
pub(super) fn compare_with_running(
    service: &Service,
    platforms: &[String],
    answers: &RegistryAnswers,
    tag: &str,
    new_variants: &Variants,
) -> Result<Option<Exclusion>, Question> {
    let running_image = &service.spec.template.container.image;
    let running = ImageParts::split(running_image);
    let running_variants = answers.find_variants(running_image)?;
    let reference = find_reference(answers, running_variants, running.repository, running.tag)?;
    let is_other_major = find_major(tag) != find_major(running.tag);
    let find_build_time = |platform: &str| match reference {
        Some(variants) => Some(variants.get(platform)?.created),
        // The running image's build time is unknown. Another major version may be an abandoned line with high
        // numbers, so it is compared with the creation time of the service. Other tags are not compared.
        None => is_other_major.then_some(service.created),
    };
    Ok(find_exclusion(platforms, running_variants, new_variants, find_build_time))
}

/// Returns the variants with whose build times a new image is compared: the variants of the running image. If
/// the registry no longer has that image, the present image of its tag comes closest.
fn find_reference<'a>(
    answers: &'a RegistryAnswers,
    running_variants: Option<&'a Variants>,
    repository: &str,
    tag: &str,
) -> Result<Option<&'a Variants>, Question> {
    if running_variants.is_some() {
        return Ok(running_variants);
    }
    match answers.find_image(&format!("{repository}:{tag}"))? {
        Some(image) => answers.find_variants(&image),
        None => Ok(None),
    }
}

/// Records a label in the running or the new image that forbids automatic updates.
fn note_restraining_label(
    findings: &mut ImageFindings,
    service: &Service,
    running_variants: Option<&Variants>,
    new_variants: &Variants,
) {
    let mut variants =
        [running_variants, Some(new_variants)].into_iter().flatten().flat_map(BTreeMap::values);
    if let Some(label) = variants.find_map(|variant| find_restraining_label(&service.spec, &variant.labels)) {
        findings.restraining_label = escape_value(label).chars().take(MAX_LABEL_LENGTH).collect();
    }
}

/// Adds `image` to the candidates. Its tag may have had an earlier candidate that is the same on the
/// service's platforms, because only another platform was rebuilt. In that case:
///
/// * If a rollback or a user has taken the earlier image away, the earlier image stays the candidate, so that
///   it remains skipped.
/// * Otherwise the earlier image is recorded as the predecessor, whose age the new image inherits.
fn add_candidate(
    findings: &mut ImageFindings,
    service: &Service,
    answers: &RegistryAnswers,
    image: String,
    variants: &Variants,
) -> Result<(), Question> {
    let history = &service.image_history;
    let tag = ImageParts::split(&image).tag;
    let mut known_images = history.candidates.iter().map(|candidate| &candidate.image);
    if let Some(earlier) = known_images.find(|known| **known != image && ImageParts::split(known).tag == tag)
        && answers.find_variants(earlier)?.is_some_and(|earlier_variants| is_same(earlier_variants, variants))
    {
        if history.skips(earlier) {
            findings.images.push(earlier.clone());
            return Ok(());
        }
        findings.predecessors.insert(image.clone(), earlier.clone());
    }
    findings.images.push(image);
    Ok(())
}

/// Returns why the image `new_variants` does not count as an update: it lacks a platform, or is much older
/// than the running image. `find_build_time` returns when the running image of a platform was built.
fn find_exclusion(
    platforms: &[String],
    running_variants: Option<&Variants>,
    new_variants: &Variants,
    find_build_time: impl Fn(&str) -> Option<Timestamp>,
) -> Option<Exclusion> {
    platforms.iter().find_map(|platform| {
        let running = running_variants.and_then(|variants| variants.get(platform));
        // An image for another architecture, such as 386 on amd64, counts only if such an image runs already.
        let fits =
            |offered: &&ImageVariant| offered.is_native || running.is_some_and(|running| !running.is_native);
        let Some(offered) = new_variants.get(platform).filter(fits) else {
            return Some(Exclusion::MissingPlatform(platform.clone()));
        };
        let step_back = find_build_time(platform)?.duration_since(offered.created);
        (offered.created >= FIRST_REAL_TIME && step_back > MAX_STEP_BACK)
            .then_some(Exclusion::Older(step_back.as_secs() / DAY.as_secs()))
    })
}

/// Orders the reasons by how much they tell about the next update.
fn rank(reason: &Exclusion) -> u8 {
    match reason {
        Exclusion::OtherForm => 0,
        Exclusion::Older(_) => 1,
        Exclusion::MissingPlatform(_) => 2,
    }
}

pub(super) fn find_major(tag: &str) -> Option<u64> {
    Version::parse(tag).map(|version| version.major())
}

/// Returns whether two sets of variants are known, and consist of the same images.
fn is_same(first: &Variants, second: &Variants) -> bool {
    let list_ids =
        |variants: &Variants| variants.values().map(|variant| variant.id.clone()).collect::<Vec<_>>();
    !first.is_empty() && list_ids(first) == list_ids(second)
}
