//! Chooses the images in a registry that are candidates for the automatic update of a service.
//!
//! A higher tag or another digest does not prove that an image is an update. The digest of a multi-platform
//! index changes when any platform changes, a new tag may still lack the service's platform, and an abandoned
//! line of versions can have high numbers. So the images of the service's platforms (*variants*) are
//! compared. If the highest tag is excluded, the next round tries a lower tag.
//!
//! The choice does no I/O. If it lacks information, it returns a `Question` as its error. The caller asks the
//! registry, adds the result to `RegistryAnswers`, and calls it again.

use super::{is_new_image, list_names_to_check, policy::find_restraining_label};
use crate::{
    ids::Timestamp,
    level::Level,
    model::{ExcludedImage, Exclusion, ImageCheckResult, ImageFindings, ImageParts, ImagePolicy, Service},
    state::State,
    versions::Version,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Longest time by which an update may be older than the running image. Publishers still build an old line of
/// versions after they have released the next one.
const MAX_STEP_BACK: Duration = Duration::from_secs(180 * 24 * 3600);
/// The year 2000. Reproducible builds name a fixed time before it.
const FIRST_REAL_TIME: Timestamp = Timestamp(946_684_800_000);
/// Largest number of times that a check goes on to lower tags. Each new image costs a pull.
const MAX_ROUNDS: usize = 12;
/// Longest label in the state, in characters.
const MAX_LABEL_LENGTH: usize = 100;

/// Image that one platform would run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageVariant {
    /// Digest of its configuration.
    pub id: String,
    /// False if it is for another architecture that the platform can run, such as 386.
    pub is_native: bool,
    /// Time of its build; 0 if it names none.
    pub created: Timestamp,
    /// Its labels for Watchtower.
    pub labels: BTreeMap<String, String>,
}

/// Images behind one digest, by platform.
pub type Variants = BTreeMap<String, ImageVariant>;

/// Knowledge of a check about a registry.
#[derive(Clone, Debug, Default)]
pub struct RegistryAnswers {
    /// Tags that succeed the tag of the service.
    pub tags: Vec<String>,
    /// Higher tag with another form.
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
    /// Returns the name with its digest.
    fn find_image(&self, name: &str) -> Result<Option<String>, Question> {
        let digest = self.digests.get(name).ok_or_else(|| Question::Digest(name.to_owned()))?;
        Ok(digest.as_ref().map(|digest| format!("{name}@{digest}")))
    }

    fn find_variants(&self, image: &str) -> Result<Option<&Variants>, Question> {
        // The tag of an image without a digest no longer names what runs.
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

/// Returns the new images of a service that runs on these platforms.
///
/// # Errors
/// If it needs another answer.
pub fn choose_images(
    service: &Service,
    policy: &ImagePolicy,
    platforms: &[String],
    answers: &RegistryAnswers,
) -> Result<ImageFindings, Question> {
    let running = &service.spec.template.container.image;
    let own = ImageParts::split(running);
    let mut tags = answers.tags.clone();
    let mut excluded = answers.other_form.as_ref().map(|tag| ExcludedImage {
        image: format!("{}:{tag}", own.repository),
        reason: Exclusion::OtherForm,
    });
    let mut findings = ImageFindings::default();
    for _ in 0..MAX_ROUNDS {
        let tag_count = tags.len();
        findings = ImageFindings::default();
        for name in list_names_to_check(service, policy, &tags) {
            let tag = ImageParts::split(&name).tag;
            // Registries delete old versions, and list tags whose push is not complete.
            let Some(image) = answers.find_image(&name)? else {
                tags.retain(|other| other != tag);
                continue;
            };
            if !is_new_image(service, policy, &image) {
                continue;
            }
            let Some(next) = answers.find_variants(&image)? else {
                findings.images.push(image);
                continue;
            };
            let current = answers.find_variants(running)?;
            let reference = find_reference(answers, current, own.repository, own.tag)?;
            // Without a reference, only a higher major version is suspect: a registry can have an abandoned
            // line with high numbers.
            let find_build_time = |platform: &str| match reference {
                Some(variants) => Some(variants.get(platform)?.created),
                None => (find_major(tag) != find_major(own.tag)).then_some(service.created),
            };
            if let Some(reason) = find_exclusion(platforms, current, next, find_build_time) {
                // A line of versions whose last image is old has no newer one.
                let is_old_line = |other: &str| {
                    matches!(reason, Exclusion::Older(_))
                        && find_major(other) == find_major(tag)
                        && find_major(tag) != find_major(own.tag)
                };
                tags.retain(|other| other != tag && !is_old_line(other));
                // Users see one excluded image: the most informative among those above the best candidate.
                let is_relevant = findings.images.is_empty()
                    && excluded.as_ref().is_none_or(|known| rank(&reason) > rank(&known.reason));
                if is_relevant {
                    excluded = Some(ExcludedImage { image, reason });
                }
            } else if !current.is_some_and(|current| is_same(current, next)) {
                note_restraining_label(&mut findings, service, current, next);
                add_candidate(&mut findings, service, answers, image, next)?;
            }
        }
        // If no tag was dropped, another round would give the same result.
        if tags.len() == tag_count {
            break;
        }
    }
    Ok(ImageFindings { excluded, ..findings })
}

/// Returns the variants with whose build times a new image is compared: those of the running image. If the
/// registry no longer has that image, the present image of its tag comes closest.
fn find_reference<'a>(
    answers: &'a RegistryAnswers,
    current: Option<&'a Variants>,
    repository: &str,
    tag: &str,
) -> Result<Option<&'a Variants>, Question> {
    if current.is_some() {
        return Ok(current);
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
    current: Option<&Variants>,
    next: &Variants,
) {
    let mut variants = [current, Some(next)].into_iter().flatten().flat_map(BTreeMap::values);
    if let Some(label) = variants.find_map(|variant| find_restraining_label(&service.spec, &variant.labels)) {
        findings.restraining_label =
            label.chars().filter(|c| !c.is_control()).take(MAX_LABEL_LENGTH).collect();
    }
}

/// Adds an image. If an earlier candidate differs only in other platforms, the image gets its age, or is
/// skipped like it.
fn add_candidate(
    findings: &mut ImageFindings,
    service: &Service,
    answers: &RegistryAnswers,
    image: String,
    variants: &Variants,
) -> Result<(), Question> {
    let history = &service.image_history;
    let tag = ImageParts::split(&image).tag;
    let mut known = history.candidates.iter().map(|known| &known.image);
    if let Some(earlier) = known.find(|known| **known != image && ImageParts::split(known).tag == tag)
        && answers.find_variants(earlier)?.is_some_and(|earlier| is_same(earlier, variants))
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

/// Returns why the image `next` is no update: it lacks a platform, or is much older than the running image.
/// `find_build_time` returns when the running image of a platform was built.
fn find_exclusion(
    platforms: &[String],
    current: Option<&Variants>,
    next: &Variants,
    find_build_time: impl Fn(&str) -> Option<Timestamp>,
) -> Option<Exclusion> {
    platforms.iter().find_map(|platform| {
        let current = current.and_then(|variants| variants.get(platform));
        let fits = |next: &&ImageVariant| next.is_native || current.is_some_and(|current| !current.is_native);
        let Some(next) = next.get(platform).filter(fits) else {
            return Some(Exclusion::MissingPlatform(platform.clone()));
        };
        let step_back = find_build_time(platform)?.duration_since(next.created);
        (next.created >= FIRST_REAL_TIME && step_back > MAX_STEP_BACK)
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

fn find_major(tag: &str) -> Option<u64> {
    Version::parse(tag).map(|version| version.major())
}

fn is_same(first: &Variants, second: &Variants) -> bool {
    let list_ids =
        |variants: &Variants| variants.values().map(|variant| variant.id.clone()).collect::<Vec<_>>();
    !first.is_empty() && list_ids(first) == list_ids(second)
}

/// Returns the findings in a form that all controllers of the cluster can store.
#[must_use]
pub fn create_check_result(state: &State, findings: ImageFindings) -> ImageCheckResult {
    if state.level() >= Level::SEVENTH {
        ImageCheckResult::Examined(Box::new(findings))
    } else if findings.restraining_label.is_empty() {
        ImageCheckResult::Found(findings.images)
    } else {
        // The older form cannot store the label, so it must not offer the images.
        ImageCheckResult::Found(Vec::new())
    }
}
