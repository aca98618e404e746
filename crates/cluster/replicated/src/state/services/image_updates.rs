//! Keeps the image history of services that follow new images, that is, update themselves when their registry
//! has a newer image. The history has the results of the checks for new images, and the *skipped* images:
//! those that a user or a rollback has replaced, and that must not be installed again automatically.

use crate::{
    event::{Event, NewRollout},
    state::{
        State,
        domain::{Domain, change},
        history::Content,
    },
};
use std::sync::Arc;
use wharf_model::{
    ImageHistory, ImageLabels, ImageParts, Service, ServiceSpec, has_same_digest, ids::Timestamp, is_default,
};

/// Largest number of images that a service remembers as skipped.
const MAX_SKIPPED: usize = 32;

impl State {
    /// Returns the settings for the labels of other tools, such as Watchtower, that make services follow new
    /// images; `None` if an admin has not chosen any.
    #[must_use]
    pub fn image_labels(&self) -> Option<&ImageLabels> {
        self.cluster.as_ref()?.image_labels.as_deref()
    }
}

/// Records that a user or a rollback is about to give a service the spec `next`.
pub(super) fn note_change(service: &mut Service, next: &ServiceSpec, rollout: Option<NewRollout>) {
    let present = &service.spec;
    if service.image_history.unguarded.is_some()
        && (present.template != next.template
            || present.labels != next.labels
            || present.image_policy != next.image_policy)
    {
        Arc::make_mut(&mut service.image_history).interrupt_guard();
    }
    let old = &service.spec.template.container.image;
    let new = &next.template.container.image;
    let has_followed = service.spec.image_policy.is_some() || !is_default(&service.image_history);
    if !has_followed || (old == new && service.spec.image_policy == next.image_policy) {
        return;
    }
    let history = Arc::make_mut(&mut service.image_history);
    // The results of earlier checks no longer apply. Time 0 makes the next check due at once.
    history.checked = Timestamp(0);
    history.unanswered = None;
    history.postponed = None;
    if old == new {
        return;
    }
    // The replaced image is skipped from now on, if a digest identifies it. The chosen image is no longer
    // skipped.
    if ImageParts::split(old).digest.is_some() {
        history.skipped.push(old.clone());
    }
    history.skipped.retain(|skipped| !has_same_digest(skipped, new));
    history.skipped.drain(..history.skipped.len().saturating_sub(MAX_SKIPPED));
    // `declared` is the image that a user has chosen last, and `installed` is the last automatic update since
    // then.
    if rollout != Some(NewRollout::Rollback) {
        history.declared = new.clone();
        history.installed = None;
    }
}

/// Events about new images.
pub(crate) struct ImageUpdates;

impl Domain for ImageUpdates {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ImageHistoryChanged { id, history } => {
                change(&mut state.services, id, |service| service.image_history = history.clone());
            }
            Event::ImageLabelsSet { labels } => {
                if let Some(info) = &mut state.cluster {
                    info.image_labels.clone_from(labels);
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let Event::ImageHistoryChanged { id, history } = event else { return None };
        let service = state.service(*id)?;
        let (action, message) = describe_change(&service.image_history, history)?;
        Some(Content::new("service", &service.name, action, &message))
    }
}

/// Returns the action and the message for the cluster's history, if the change is of interest to users.
fn describe_change(old: &ImageHistory, new: &ImageHistory) -> Option<(&'static str, String)> {
    if let Some(installed) = &new.installed
        && old.installed != new.installed
    {
        return Some(("image updated", format!("{} to {}", installed.replaced, installed.image)));
    }
    if let Some(best) = new.candidates.first()
        && !old.candidates.contains(best)
        && !new.skips(&best.image)
    {
        return Some(("image available", best.image.clone()));
    }
    if let Some(failure) = &new.unanswered
        && old.unanswered.is_none()
    {
        return Some(("image check failed", failure.reason.clone()));
    }
    if let Some(failure) = &new.postponed
        && old.postponed.is_none()
    {
        return Some(("image update postponed", failure.reason.clone()));
    }
    None
}
