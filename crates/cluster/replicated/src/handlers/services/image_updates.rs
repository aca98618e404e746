//! Commands of automatic image updates. The leader asks the registry for newer images of a service, records
//! its findings in the service's `ImageHistory`, and later installs one. `wharf_leader::image_updates` makes
//! the decisions.
//!
//! Each command names the version of the service on which it is based, so a user's change in between wins.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{replace_spec, restart_dependents, update_stack_versions};
use crate::{
    access::{Action, User, are_updates_guarded},
    audit::entry_for_service,
    event::Event,
    handlers::{
        releases::recording::record_release,
        rules::{Handler, Rules},
    },
    state::{Rejection, State},
};
use std::sync::Arc;
use wharf_model::{
    AuditEntry, ImageCandidate, ImageCheckResult, ImageFindings, ImageHistory, ImageLabels, ImageSetback,
    InstalledImage, ReleaseOrigin, Service, ServiceSpec,
    ids::{ServiceId, Timestamp},
    is_default,
    level::Level,
};

/// Sets which labels of other update tools, such as Watchtower, make services follow new images.
pub(crate) fn set_labels(labels: &ImageLabels) -> Handler<'_> {
    let audit = move |_: &State| {
        let names = [if labels.reads_watchtower { "watchtower" } else { "" }, &labels.filter];
        AuditEntry::new("image.set-updates", "")
            .with_names("reads labels", names.into_iter().filter(|name| !name.is_empty()))
    };
    Rules::for_admins(Level::SIXTH, audit).with_events(move |state| {
        let mut events =
            vec![Event::ImageLabelsSet { labels: (!is_default(labels)).then(|| Arc::new(labels.clone())) }];
        for service in state.services() {
            if service.spec.image_policy.is_none() && service.image_history.unguarded.is_some() {
                let mut history = (*service.image_history).clone();
                history.interrupt_guard();
                events.push(Event::ImageHistoryChanged { id: service.id, history: Arc::new(history) });
            }
        }
        events
    })
}

/// Records the result of a check for new images, or why an update does not begin.
/// The command is ignored if the service no longer has this `version`.
pub(crate) fn record(id: ServiceId, version: u64, news: &ImageCheckResult) -> Handler<'_> {
    let level = match news {
        ImageCheckResult::Stopped(_) => Level::GUARDED_IMAGE_UPDATES,
        ImageCheckResult::Examined(_) => Level::SEVENTH,
        _ => Level::SIXTH,
    };
    Rules::for_controllers(level).with_events(move |state| {
        let Ok(service) = find_unchanged(state, id, version) else { return Vec::new() };
        let previous = &*service.image_history;
        let now = state.now();
        // A repeated failure keeps the time of the first one.
        let describe_failure = |earlier: &Option<ImageSetback>, reason: &String| {
            let since = earlier.as_ref().map_or(now, |earlier| earlier.since);
            let needs_person = matches!(news, ImageCheckResult::Stopped(_));
            Some(ImageSetback { since, at: now, reason: reason.clone(), needs_person })
        };
        let mut history = previous.clone();
        match news {
            ImageCheckResult::Found(images) => {
                note_findings(
                    &mut history,
                    &ImageFindings { images: images.clone(), ..Default::default() },
                    now,
                );
            }
            ImageCheckResult::Examined(findings) => note_findings(&mut history, findings, now),
            ImageCheckResult::Unanswered(reason) => {
                history.checked = now;
                history.unanswered = describe_failure(&previous.unanswered, reason);
            }
            ImageCheckResult::Postponed(reason) | ImageCheckResult::Stopped(reason) => {
                history.postponed = describe_failure(&previous.postponed, reason);
            }
        }
        if !are_updates_guarded(state, service) {
            history.unguarded = None;
        } else if history.unguarded.is_none()
            && matches!(news, ImageCheckResult::Found(_) | ImageCheckResult::Examined(_))
        {
            let candidates = history.candidates.iter().map(|candidate| candidate.image.clone());
            let excluded = history.excluded.iter().map(|excluded| excluded.image.clone());
            history.unguarded = Some(candidates.chain(excluded).collect());
        }
        vec![Event::ImageHistoryChanged { id, history: Arc::new(history) }]
    })
}

/// Stores the result of a successful check. The new images become the candidates for an update. An image that
/// was a candidate before keeps the time at which it was first seen.
fn note_findings(history: &mut ImageHistory, findings: &ImageFindings, now: Timestamp) {
    let describe = |image: &String| {
        // A predecessor is an earlier candidate with the same content for the service's platforms.
        let known_as = findings.predecessors.get(image).unwrap_or(image);
        let earlier = history.candidates.iter().find(|earlier| earlier.image == *known_as);
        ImageCandidate { image: image.clone(), seen: earlier.map_or(now, |earlier| earlier.seen) }
    };
    history.candidates = findings.images.iter().map(describe).collect();
    history.excluded.clone_from(&findings.excluded);
    history.restraining_label.clone_from(&findings.restraining_label);
    history.checked = now;
    history.unanswered = None;
    if findings.images.is_empty() {
        history.postponed = None;
    }
}

/// Gives a new image to the service that follows it, and to its companions: the services that have to change
/// at the same time, such as its migration job. Each service is given as its id and its expected version.
pub(crate) fn update<'a>(
    follower: (ServiceId, u64),
    companions: &'a [(ServiceId, u64)],
    image: &'a str,
) -> Handler<'a> {
    let (follower_id, follower_version) = follower;
    let list_all = move || [follower].into_iter().chain(companions.iter().copied());
    let check = move |user: User| {
        list_all().filter_map(|(id, _)| user.state.service(id)).try_for_each(|service| {
            user.check_service(Action::Deploy, &service.name)?;
            user.check_single_spec(&service.name, &replace_image(service, image))
        })
    };
    let audit = move |state: &State| match state.service(follower_id) {
        Some(service) => {
            let others = companions.iter().filter_map(|(id, _)| state.service(*id));
            entry_for_service(state, "service.update-image", &service.name)
                .with_detail(image)
                .with_names("also updates", others.map(|other| &*other.name.service))
        }
        None => AuditEntry::new("service.update-image", follower_id.to_string()),
    };
    let level = if companions.is_empty() { Level::SIXTH } else { Level::SEVENTH };
    Rules::for_users(level, check, audit).with_effects(move |state| {
        let stack = &find_unchanged(state, follower_id, follower_version)?.name.stack;
        let mut events = update_stack_versions(state, [stack.clone()]);
        let mut records = Vec::new();
        for (id, version) in list_all() {
            let service = find_unchanged(state, id, version)?;
            if let Some(updated @ Event::ServiceUpdated { template_version, .. }) =
                replace_spec(state, service, replace_image(service, image))?
            {
                events.push(updated);
                records.push(record_installation(state, service, image, template_version));
            }
        }
        if records.is_empty() {
            return Ok(Vec::new());
        }
        restart_dependents(state, stack, &mut events);
        events.extend(records);
        Ok(record_release(state, ReleaseOrigin::Image, events))
    })
}

/// Returns the event that records an automatic update in the service's image history.
///
/// It has to come after `ServiceUpdated`. That event is applied as if a user had chosen the image, and
/// changes the history accordingly, so this event overwrites the result.
fn record_installation(state: &State, service: &Service, image: &str, template_version: u64) -> Event {
    let mut history = (*service.image_history).clone();
    let replaced = &service.spec.template.container.image;
    // `declared` is the image that a user has chosen last. It is empty until the first automatic update.
    if history.declared.is_empty() {
        history.declared.clone_from(replaced);
    }
    history.postponed = None;
    history.installed = Some(InstalledImage {
        image: image.to_owned(),
        replaced: replaced.clone(),
        // The version that the service has after `ServiceUpdated`.
        service_version: service.version + 1,
        template_version,
        at: state.now(),
    });
    Event::ImageHistoryChanged { id: service.id, history: Arc::new(history) }
}

fn find_unchanged(state: &State, id: ServiceId, version: u64) -> Result<&Service, Rejection> {
    let found = state.service(id).filter(|service| service.version == version && !service.removing);
    found
        .map(Arc::as_ref)
        .ok_or_else(|| Rejection::Conflict("the service has changed in the meantime".to_owned()))
}

fn replace_image(service: &Service, image: &str) -> ServiceSpec {
    let mut spec = (*service.spec).clone();
    image.clone_into(&mut spec.template.container.image);
    // After a rollback, the spec can be an admin's, while its template is a user's.
    // The new template gets the spec's author, so that user is carried over. Otherwise it would count as an
    // admin's.
    let template = service.templates.get(&service.template_version);
    if let Some(template) = template {
        spec.author.share_with(&template.author);
    }
    spec
}
