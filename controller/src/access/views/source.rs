//! Sources, as clients read them. A source is a Git repository from which the cluster deploys a stack, and
//! optionally a preview stack for each branch.

use super::{Affected, Filter, SortKey, View};
use crate::core::Core;
use wharf_diagnosis::find_repeated_deployment;
use wharf_leader::{releases::find_rolled_back_build, sources::list_changes_by_hand};
use wharf_model as model;
use wharf_model::{DeploymentMessage, FormerPreview, SourceSecret};
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights},
    event::Event,
    state::State,
};

impl View for v1::Source {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        // A source has the name of its main stack. `source.stacks` also contains its previews.
        let has_stack = |source: &model::Source| {
            filter.stack.is_empty()
                || *filter.stack == *source.name
                || source.stacks.contains_key(filter.stack.as_str())
        };
        let selected =
            state.sources().filter(move |source| filter.selects_name(&source.name) && has_stack(source));
        selected.map(|source| (SortKey::from_name(&source.name), convert_source(state, source)))
    }

    fn restrict(&mut self, _: &State, rights: &Rights) -> bool {
        self.stacks.retain(|stack| rights.allows(Action::Read, &stack.name));
        self.former_previews.retain(|former| rights.allows(Action::Read, &former.name));
        for stack in self.stacks.iter_mut().filter(|stack| !rights.allows(Action::ReadValues, &stack.name)) {
            // A deployment's list of changes with its warnings, and the details of its message, can
            // quote files and the output of builds. These may contain secrets, so they are removed.
            for deployment in stack.deployments.iter_mut().chain(&mut stack.running) {
                deployment.changes.clear();
                deployment.warnings.clear();
                deployment.details.clear();
                deployment.message.clone_from(&deployment.summary);
            }
        }
        rights.allows(Action::Read, &self.name)
    }

    fn add_affected(event: &Event, _: &State, affected: &mut Affected) {
        // A source lists the manual changes of its stacks, so changes of stacks and services affect it too.
        affected.everything |= matches!(
            event,
            Event::SourceRecorded { .. }
                | Event::SourceRemoved { .. }
                | Event::StackUpdated { .. }
                | Event::StackRemoved { .. }
                | Event::ServiceUpdated { .. }
        );
    }
}

/// Converts a deployment of the stack `name`, with the state and the reason that hold for its commit.
fn convert_deployment(
    state: &State,
    name: &str,
    stack: &model::SourceStack,
    deployment: &model::Deployment,
) -> v1::SourceDeployment {
    let mut converted = v1::SourceDeployment::from(deployment);
    if let Some(repeated) = find_repeated_deployment(stack, deployment) {
        converted.state = repeated.state.to_string();
        converted.set_message(DeploymentMessage::of(repeated));
    }
    converted.has_data_returned = state
        .stack(name)
        .is_some_and(|own| wharf_leader::releases::points::has_data_returned(own, deployment.number));
    let is_running = stack.running.as_ref().is_some_and(|running| running.number == deployment.number);
    if is_running && converted.message.is_empty() {
        let summary = &describe_held_builds(state, name, deployment);
        converted.set_message(DeploymentMessage { summary, details: "" });
    }
    converted
}

/// Names the services that lack their build of a commit, because that was rolled back. Returns an empty text
/// if there are none.
fn describe_held_builds(state: &State, name: &str, deployment: &model::Deployment) -> String {
    let commit = Some(deployment.commit.id.as_str());
    let mut held: Vec<&str> = Vec::new();
    for service in state.services_of(name) {
        let mut images = deployment.builds.values();
        if images.any(|image| find_rolled_back_build(state, &service.name, image, commit).is_some()) {
            held.push(&service.name.service);
        }
    }
    if held.is_empty() {
        return String::new();
    }
    format!(
        "the commit's build of {} is held back after a rollback, so an earlier one runs; to deploy it: wharf \
         source deploy {name}",
        held.join(", ")
    )
}

/// Returns whether the source has deployed services to a stack that has none any more.
fn is_removed(state: &State, name: &str, stack: &model::SourceStack) -> bool {
    stack.services.as_ref().is_some_and(|services| !services.is_empty())
        && state.services_of(name).all(|service| service.removing)
}

/// Converts a source, without its secrets.
fn convert_source(state: &State, source: &model::Source) -> v1::Source {
    // The name of the main stack is a prefix of the names of its previews, so the sorted map yields it first.
    let stacks = source.stacks.iter().map(|(name, stack)| v1::SourceStack {
        name: name.to_string(),
        is_preview: *name != source.name,
        deployments: stack
            .deployments
            .iter()
            .rev()
            .map(|deployment| convert_deployment(state, name, stack, deployment))
            .collect(),
        running: match &stack.running {
            Some(running) if !is_removed(state, name, stack) => {
                Some(convert_deployment(state, name, stack, running))
            }
            _ => None,
        },
        is_removed: is_removed(state, name, stack),
        changes_by_hand: list_changes_by_hand(state, name, stack),
    });
    // Removed previews are listed only while their volumes are kept.
    let former_previews = source.former_previews.iter().filter_map(|(name, former)| match former {
        FormerPreview::Kept(removed) => {
            Some(v1::FormerPreview { name: name.to_string(), removed: removed.0 })
        }
        FormerPreview::Expired(_) => None,
    });
    v1::Source {
        name: source.name.to_string(),
        version: source.version,
        settings: Some(source.spec.clone().into()),
        author: source.author.name.clone(),
        deploy_key: source.deploy_key.clone(),
        host_keys: source.host_keys.clone(),
        has_token: source.secrets.contains_key(&SourceSecret::Token),
        has_forge_token: source.secrets.contains_key(&SourceSecret::ForgeToken),
        error: source.error.as_ref().map(|error| error.message.clone()).unwrap_or_default(),
        error_since: source.error.as_ref().map_or(0, |error| error.since.0),
        stacks: stacks.collect(),
        skipped_branches: source.skipped_branches.clone(),
        created: source.created.0,
        has_ca: !source.ca_pem.is_empty(),
        keep_preview_data: source.keep_preview_data.unwrap_or_default().0,
        former_previews: former_previews.collect(),
    }
}
