//! Decides on automatic image updates, as Watchtower makes them for Docker. A service *follows* a tag or a
//! range of versions. The leader executes the decisions (`controller/src/features/image_updates.rs`):
//!
//! 1. When `is_check_due`, it asks the registry, and records the new images as *candidates*.
//! 2. A candidate waits for its minimum age, the maintenance window, and a service that runs or keeps failing
//!    (`find_due_image`).
//! 3. Unless the update is a risk for data (`find_data_obstacle`), the leader backs up the volumes
//!    (`list_volumes_to_back_up`), and proposes the update (`create_update`).
//!
//! `assess` describes this progress for users. An image is *skipped* once a rollback or a user has taken it
//! away from the service, and is not installed automatically again. A *one-shot* service runs once for each
//! of its versions, such as a database migration.
//!
//! * `advice`: the next step of a person
//! * `choice`: which of a registry's images are candidates
//! * `kept_images`: keeps an unchanged file from undoing an update
//! * `outdated`: what `wharf outdated` offers, also without a policy

mod advice;
mod choice;
mod kept_images;
mod outdated;

pub use advice::Advice;
pub use choice::{Question, RegistryAnswers, Variants, choose_images, list_platforms};
pub use kept_images::keep_followed_images;
pub use outdated::{HigherTag, Restriction, choose_higher_tags, find_restriction, select_higher_tags};
pub use wharf_model::update_stage::Stage;
pub use wharf_replicated::databases::{MajorUpgrade, find_major_upgrade, hides_major_version};

use crate::data_effects::{DataEffect, DeclaredVolumes, EffectKind};
use advice::{create_update_command, list_update_commands};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_model::{
    DesiredState, ExcludedImage, Exclusion, ImageCandidate, ImageCheckResult, ImageParts, ImagePolicy,
    Service, Task, TaskState, has_same_digest, ids::Timestamp, strip_digest,
};
use wharf_replicated::{
    access::{Refusal, are_updates_guarded},
    command::Command,
    handlers::check_as_authors,
    state::{
        State,
        dependency::{find_unmet, is_one_shot},
    },
    update_policy::{find_active_policy, find_policy, list_companions},
};
use wharf_units::CommandLine;

/// Shortest delay after a failed check, unless the policy's interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// Longest reason of a stopped update, in characters. It can have a path from an image.
const MAX_OBSTACLE_LENGTH: usize = 700;
/// Largest number of higher versions whose age the cluster tracks.
const MAX_VERSIONS: usize = 8;
/// Number of restarts in a row from which a service counts as failing.
const FAILING_RESTARTS: u32 = 2;

/// State of a service that follows new images, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    /// Progress of the update.
    pub stage: Stage,
    /// The new or the failed image; empty if there is none.
    pub image: String,
    /// Reason for the stage; may be empty.
    pub message: String,
    /// Next step of a person, if there is one.
    pub remedy: Option<Advice>,
    /// Start of the stage, as far as it is known.
    pub since: Timestamp,
}

impl Assessment {
    fn new(stage: Stage, image: &str, since: Timestamp, message: impl Into<String>) -> Self {
        Assessment { stage, image: image.to_owned(), message: message.into(), remedy: None, since }
    }

    fn with_remedy(self, text: &'static str, commands: impl IntoIterator<Item = CommandLine>) -> Self {
        Assessment { remedy: Some(Advice { text, commands: commands.into_iter().collect() }), ..self }
    }
}

/// Returns the state of a service; `None` if it follows no images.
#[must_use]
pub fn assess(state: &State, service: &Service, now: Timestamp) -> Option<Assessment> {
    let policy = find_active_policy(state, service)?;
    let assessment = assess_images(state, service, &policy, now);
    Some(match (&service.image_history.postponed, assessment.stage) {
        (Some(stop), Stage::Due | Stage::Waiting) if stop.needs_person => {
            Assessment::new(Stage::Blocked, &assessment.image, stop.since, &stop.reason).with_remedy(
                "to see what the update does to the data, and to decide",
                list_update_commands(state, service, &assessment.image),
            )
        }
        (Some(failure), Stage::Due | Stage::Waiting) => {
            Assessment::new(Stage::Blocked, &assessment.image, failure.since, &failure.reason).with_remedy(
                "the update follows a good backup; see",
                [CommandLine::wharf(["get", "volumes"])],
            )
        }
        _ => assessment,
    })
}

/// Returns the image whose update may begin now.
#[must_use]
pub fn find_due_image(state: &State, service: &Service, now: Timestamp) -> Option<String> {
    let policy = find_active_policy(state, service)?;
    // If the backup before the update has failed, the next attempt waits for one interval.
    let postponed = service.image_history.postponed.as_ref();
    if postponed.is_some_and(|failure| now < failure.at.plus(policy.interval)) {
        return None;
    }
    let assessment = assess_images(state, service, &policy, now);
    (assessment.stage == Stage::Due).then_some(assessment.image)
}

/// Returns whether the leader should ask the registry of a service now. It also does so right before an
/// update, because the image may have been withdrawn.
#[must_use]
pub fn is_check_due(state: &State, service: &Service, now: Timestamp) -> bool {
    let Some(policy) = find_active_policy(state, service) else { return false };
    let history = &service.image_history;
    let interval = policy.interval.to_duration();
    let delay = match &history.unanswered {
        // The delay equals the time for which checks have been failing, so it doubles with each failure. A
        // registry may refuse a client that sends many requests.
        Some(failure) => failure.at.duration_since(failure.since).max(RETRY_DELAY).min(interval),
        None => interval,
    };
    // The time 0 requests a check at once.
    let is_requested = history.checked == Timestamp(0);
    is_requested
        || history.checked.plus(delay) <= now
        || (!history.candidates.is_empty() && find_due_image(state, service, now).is_some())
}

/// Returns the command that gives a service and its companions a new image.
///
/// # Errors
/// If a user who has deployed one of them could not make this change now.
pub fn create_update(state: &State, service: &Service, image: &str) -> Result<Command, Refusal> {
    let policy = find_policy(state, &service.spec).unwrap_or_default();
    let mut companions = list_companions(state, service);
    companions.retain(|other| {
        // A companion does not get an image that it skips. A migration gets it anyway, because the service
        // must not run without its migration.
        is_new_image(other, &policy, image)
            && (is_one_shot(state, other) || !other.image_history.skips(image))
    });
    let command = Command::UpdateImage {
        service: service.id,
        version: service.version,
        image: image.to_owned(),
        companions: companions.iter().map(|other| (other.id, other.version)).collect(),
    };
    for changed in [service].into_iter().chain(companions) {
        check_as_authors(state, changed, &command)?;
    }
    Ok(command)
}

/// Returns the result that stops an update of `stack` which does more to data than give it the new image.
/// `effects` are those of the update, and `declared` has the images that could be read.
#[must_use]
pub fn find_data_obstacle(
    state: &State,
    effects: &[DataEffect],
    stack: &str,
    declared: &DeclaredVolumes,
) -> Option<ImageCheckResult> {
    let reason = effects.iter().find_map(|effect| {
        let service = &effect.service;
        if let EffectKind::AnotherImage { after: image, .. } = &effect.kind
            && effect.is_shown_by_file
        {
            return (!declared.contains_key(&**image)).then(|| {
                format!(
                    "the new image of {service} could not be read, so it is unknown whether it finds its data"
                )
            });
        }
        // The users of this stack read the reason.
        let text = effect.describe(state, &|other| other == stack);
        Some(format!("the update would change the data of {service}: {text}"))
    })?;
    Some(ImageCheckResult::Stopped(reason.chars().take(MAX_OBSTACLE_LENGTH).collect()))
}

/// Returns the image names whose digests a check asks the registry for, the best first. `tags` are the tags
/// of the repository. The names have:
///
/// 1. the highest tag that the policy's range allows
/// 2. lower tags that are already candidates, and so are on their way to the minimum age
/// 3. the service's present tag
#[must_use]
pub fn list_names_to_check(service: &Service, policy: &ImagePolicy, tags: &[String]) -> Vec<String> {
    let image = &service.spec.template.container.image;
    let current = ImageParts::split(image);
    let tags = tags.iter().map(String::as_str);
    let successors =
        policy.find_range().map(|range| range.list_successors(current.tag, tags)).unwrap_or_default();
    // Without the aging tags, frequent releases would keep every version from reaching the minimum age.
    let is_aging = |tag: &str| {
        let mut candidates = service.image_history.candidates.iter();
        !policy.min_age.is_zero()
            && candidates.any(|candidate| ImageParts::split(&candidate.image).tag == tag)
    };
    // `successors` is sorted with the highest tag first.
    let highest = successors.first().copied();
    let aging: Vec<&str> = successors.iter().copied().skip(1).filter(|tag| is_aging(tag)).collect();
    // The highest tag takes one of the `MAX_VERSIONS` places. The lowest aging tags get the others.
    let lowest_aging = &aging[aging.len().saturating_sub(MAX_VERSIONS - 1)..];
    let higher_tags = highest.into_iter().chain(lowest_aging.iter().copied());
    let without_digest = strip_digest(image).to_owned();
    higher_tags.map(|tag| format!("{}:{tag}", current.repository)).chain([without_digest]).collect()
}

/// Returns whether `image`, a name with a digest, is an update for a service: another digest of the same
/// repository, under the service's tag or under a higher tag that the policy's range allows.
#[must_use]
pub fn is_new_image(service: &Service, policy: &ImagePolicy, image: &str) -> bool {
    let running = &service.spec.template.container.image;
    let current = ImageParts::split(running);
    let next = ImageParts::split(image);
    current.repository == next.repository
        && !has_same_digest(running, image)
        && (current.tag == next.tag
            || policy.find_range().is_some_and(|range| range.is_successor(current.tag, next.tag)))
}

/// Returns the volumes that get a backup before a service gets a new image: the volumes with a backup policy
/// that the service, its companions, or the databases of their migrations use.
#[must_use]
pub fn list_volumes_to_back_up(state: &State, service: &Service) -> Vec<Arc<str>> {
    let mut names: BTreeSet<Arc<str>> = BTreeSet::new();
    let updated = Vec::from_iter([service].into_iter().chain(list_companions(state, service)));
    let migrations = updated.iter().filter(|job| is_one_shot(state, job));
    // The services of the stack that a migration depends on are taken to be its databases.
    let databases = migrations
        .flat_map(|job| state.list_needed_services(job))
        .filter_map(|id| state.service(id).map(|database| &**database))
        .filter(|database| database.name.stack == service.name.stack);
    for changed in updated.iter().copied().chain(databases) {
        let of_tasks = state.tasks_of(changed.id).flat_map(|task| state.volumes_of(task));
        names.extend(of_tasks.map(|name| Arc::from(&*name)));
        // A job has no task after a rollback or before its first run, so the volumes of the spec count too,
        // if they are on a node.
        let declared = changed.spec.template.container.volume_names().filter_map(|name| state.volume(name));
        names.extend(declared.filter(|volume| volume.data.has_home()).map(|volume| volume.name.clone()));
    }
    let volumes = names.iter().filter_map(|name| state.volume(name));
    volumes
        .filter(|volume| state.active_backup_policy(volume).is_some())
        .map(|volume| volume.name.clone())
        .collect()
}

/// Assesses a service without regard to failed backups. The first case that applies gives the stage:
///
/// 1. An update is being rolled out: `Updating`.
/// 2. The registry does not answer: `Unchecked`.
/// 3. No candidate is usable: see `assess_without_update`.
/// 4. The policy, or a label of the image, allows only reports: `Available`.
/// 5. No candidate has reached the minimum age: `Waiting`.
/// 6. The user who deployed the service may not change it, or the image may give a user root: `Blocked`.
/// 7. The service is not ready for an update, or the window is closed: `Waiting`.
/// 8. Otherwise: `Due`.
fn assess_images(state: &State, service: &Service, policy: &ImagePolicy, now: Timestamp) -> Assessment {
    let history = &service.image_history;
    if let Some(installed) = &history.installed
        && service.is_installing_image()
    {
        return Assessment::new(Stage::Updating, &installed.image, installed.at, "");
    }
    if let Some(failure) = &history.unanswered {
        return Assessment::new(Stage::Unchecked, "", failure.since, &failure.reason).with_remedy(
            "remove that reason; if it names no step, check the image's name and its registry's settings",
            [CommandLine::wharf(["registry", "ls"])],
        );
    }
    let Offer { usable, best_skipped } = classify_candidates(service, policy);
    let Some(best) = usable.first() else { return assess_without_update(state, service, best_skipped) };
    let label = &history.restraining_label;
    if policy.report_only || !label.is_empty() {
        let message =
            if label.is_empty() { String::new() } else { format!("the image has the label {label}") };
        return Assessment::new(Stage::Available, &best.image, best.seen, message)
            .with_remedy("", list_update_commands(state, service, &best.image));
    }
    let old_enough_at = |candidate: &ImageCandidate| candidate.seen.plus(policy.min_age);
    let Some(chosen) = usable.iter().find(|candidate| old_enough_at(candidate) <= now) else {
        let oldest = usable.iter().min_by_key(|candidate| candidate.seen).unwrap_or(best);
        let message = format!("it is old enough at {}", policy.format_time(old_enough_at(oldest)));
        return Assessment::new(Stage::Waiting, &oldest.image, oldest.seen, message);
    };
    if let Err(refusal) = create_update(state, service, &chosen.image) {
        let message = format!("the user who has deployed the service may not change it now: {refusal}");
        return Assessment::new(Stage::Blocked, &chosen.image, old_enough_at(chosen), message).with_remedy(
            "restore the permit, or apply the stack as a user who may",
            [CommandLine::wharf(["apply", "-p", &*service.name.stack])],
        );
    }
    if may_be_of_user(state, service, policy, &chosen.image) {
        let message = "it would run with more rights than users have who may have pushed it earlier";
        return Assessment::new(Stage::Blocked, &chosen.image, chosen.seen, message).with_remedy(
            "an admin can push a newer image, or accept this one",
            list_update_commands(state, service, &chosen.image),
        );
    }
    match find_obstacle(state, service, &chosen.image).or_else(|| policy.describe_closed_window(now)) {
        Some(message) => Assessment::new(Stage::Waiting, &chosen.image, chosen.seen, message),
        None => Assessment::new(Stage::Due, &chosen.image, chosen.seen, ""),
    }
}

/// Returns whether an update would give root to an image from the time in which users could push it.
fn may_be_of_user(state: &State, service: &Service, policy: &ImagePolicy, image: &str) -> bool {
    let tag = ImageParts::split(image).tag;
    let is_own_tag = tag == ImageParts::split(&service.spec.template.container.image).tag;
    let range = policy.find_range().filter(|_| !is_own_tag);
    // A check sees only the highest version, so the lower ones may be as old.
    let covers = |known: &String| {
        has_same_digest(known, image)
            || range.as_ref().is_some_and(|range| range.is_successor(tag, ImageParts::split(known).tag))
    };
    service.image_history.unguarded.as_ref().is_none_or(|images| images.iter().any(covers))
        && are_updates_guarded(state, service)
}

/// Candidates of a service that are newer than its image.
struct Offer<'a> {
    /// Candidates that may be installed, the best first.
    usable: Vec<&'a ImageCandidate>,
    /// Best candidate that is skipped.
    best_skipped: Option<&'a ImageCandidate>,
}

/// Divides the candidates into usable and skipped ones. Versions below a skipped one are not usable, because
/// they probably have the same fault, and each attempt can cost an outage. A new digest of the service's own
/// tag remains usable.
fn classify_candidates<'a>(service: &'a Service, policy: &ImagePolicy) -> Offer<'a> {
    let history = &service.image_history;
    let own_tag = ImageParts::split(&service.spec.template.container.image).tag;
    let mut usable = Vec::new();
    let mut best_skipped = None;
    // The candidates are sorted with the best first.
    for candidate in &history.candidates {
        if !is_new_image(service, policy, &candidate.image) {
            continue;
        }
        if history.skips(&candidate.image) {
            best_skipped = best_skipped.or(Some(candidate));
        } else if best_skipped.is_none() || ImageParts::split(&candidate.image).tag == own_tag {
            usable.push(candidate);
        }
    }
    Offer { usable, best_skipped }
}

/// Assesses a service without a usable candidate. If the registry offers a `skipped` image, the stage is
/// `Failed` if the service's last rollout was an automatic rollback from that image, and `Ignored` otherwise.
fn assess_without_update(state: &State, service: &Service, skipped: Option<&ImageCandidate>) -> Assessment {
    let Some(ImageCandidate { image, .. }) = skipped else {
        return match &service.image_history.excluded {
            Some(excluded) => assess_excluded(service, excluded),
            None => Assessment::new(Stage::Current, "", service.updated, ""),
        };
    };
    let rollback = service.rollout.as_ref().filter(|rollout| {
        let failed = service.templates.get(&rollout.from);
        rollout.is_automatic_rollback()
            && failed.is_some_and(|failed| has_same_digest(&failed.spec.container.image, image))
    });
    let assessment = match rollback {
        Some(rollback) => Assessment::new(Stage::Failed, image, rollback.started, &*rollback.message),
        None => {
            Assessment::new(Stage::Ignored, image, service.updated, "the service has left this image before")
        }
    };
    assessment
        .with_remedy("wait for a newer image, or try again", list_update_commands(state, service, image))
}

/// Assesses a service whose registry has an image that `choice` did not accept as a candidate.
fn assess_excluded(service: &Service, ExcludedImage { image, reason }: &ExcludedImage) -> Assessment {
    let (stage, message) = match reason {
        Exclusion::MissingPlatform(platform) => {
            (Stage::Waiting, format!("it has no image for {platform} yet"))
        }
        Exclusion::Older(days) => {
            (Stage::Ignored, format!("it was built {days} days before the running image"))
        }
        Exclusion::OtherForm => {
            (Stage::Ignored, "its tag has another form than that of the service".to_owned())
        }
    };
    let assessment = Assessment::new(stage, image, service.updated, message);
    if stage == Stage::Waiting {
        return assessment;
    }
    assessment.with_remedy("narrow the range, or take it", [create_update_command(service, image)])
}

/// Returns why a service is not ready for an update to `image`. In these situations, the result of the
/// rollout would not tell whether the new image works.
fn find_obstacle(state: &State, service: &Service, image: &str) -> Option<String> {
    if let Some(reason) = state.explain_stop(&service.name.stack) {
        return Some(reason);
    }
    let is_changing = |other: &&Arc<Service>| {
        !other.spec.mode.is_job() && other.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active())
    };
    let is_running = || {
        let mut tasks = state.tasks_of(service.id);
        tasks.any(|task| task.is_wanted() && task.status.state == TaskState::Running)
    };
    // The publisher has taken the failed image back, but that may have converted the data.
    let installed = service.image_history.installed.as_ref();
    let is_way_back =
        service.is_paused() && installed.is_some_and(|installed| has_same_digest(&installed.replaced, image));
    match state.services_of(&service.name.stack).find(is_changing) {
        Some(other) => Some(format!("the tasks of {} are being replaced", other.name)),
        None if is_one_shot(state, service) => {
            Some("it gets a new image together with the service that waits for it".to_owned())
        }
        // A service that is down has little to lose, and the new image may be its correction.
        None if !is_way_back && !is_running() && keeps_failing(state, service) => None,
        None if service.is_paused() => Some("the last update of the service has stopped".to_owned()),
        None => (!is_running()).then(|| "the service has no running task".to_owned()),
    }
}

/// Returns whether the tasks of a service fail, and wait neither for a node nor for another service.
fn keeps_failing(state: &State, service: &Service) -> bool {
    let shows_failure = |task: &Task| {
        let status = &task.status;
        if task.is_wanted() {
            status.state != TaskState::Pending && (status.unhealthy || task.restarts >= FAILING_RESTARTS)
        } else {
            // It has no successor.
            task.desired <= DesiredState::Running
                && status.state == TaskState::Failed
                && !state.blames_node(task)
        }
    };
    state.tasks_of(service.id).any(|task| shows_failure(task)) && find_unmet(state, service).is_none()
}
