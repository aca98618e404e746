//! Git sources: the repositories from which stacks are deployed. A source has a main stack with its own name,
//! and may have *previews*: stacks for other branches, whose names begin with the source's name and a `-`.

use super::{
    State,
    domain::{Domain, advance_next_id},
    history::Content,
    redaction::redact_blob,
    volumes::redact_volume,
};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{DeploymentState, Source, StackSpec};

impl State {
    /// Returns the sources, by name.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources.values()
    }

    /// Returns a source.
    #[must_use]
    pub fn source(&self, name: &str) -> Option<&Arc<Source>> {
        self.sources.get(name)
    }

    /// Returns the source that a stack follows, as its main stack or as a preview.
    #[must_use]
    pub fn find_source_of(&self, stack: &str) -> Option<&Arc<Source>> {
        // The name of a preview begins with the name of its source and a `-`, so each such prefix is tried.
        let mut prefix_sources = stack.match_indices('-').filter_map(|(end, _)| self.source(&stack[..end]));
        self.source(stack).or_else(|| prefix_sources.find(|source| source.stacks.contains_key(stack)))
    }

    /// Returns the source of a stack that is a preview.
    #[must_use]
    pub fn find_source_of_preview(&self, stack: &str) -> Option<&Arc<Source>> {
        self.find_source_of(stack).filter(|source| *source.name != *stack)
    }

    /// Returns whether a preview of a source may have this name. It never takes over somebody else's stack.
    pub fn is_free_for_preview(&self, source: &Source, stack: &str) -> bool {
        source.stacks.contains_key(stack)
            || (self.stack(stack).is_none() && self.find_source_of(stack).is_none())
    }

    /// Returns the specs to which stacks are rolled back if their latest commits fail. The secrets, configs
    /// and project files that these specs name must not be deleted.
    pub(crate) fn list_fallbacks(&self) -> impl Iterator<Item = &StackSpec> {
        let stacks = self.sources().flat_map(|source| source.stacks.values());
        stacks.filter_map(|stack| stack.trial.as_ref()?.fallback.as_deref())
    }

    /// Returns a copy of the state that has `source`. Unlike the source's event, this uses up no id.
    pub(crate) fn with_source(&self, source: Source) -> State {
        let mut copy = self.clone();
        copy.sources.insert(source.name.clone(), Arc::new(source));
        copy
    }
}

pub(crate) fn redact_source(source: &mut Source) {
    source.secrets.values_mut().for_each(redact_blob);
    for stack in source.stacks.values_mut().map(Arc::make_mut) {
        for deployment in &mut stack.deployments {
            if let Some(plan) = &mut Arc::make_mut(deployment).plan {
                redact_blob(plan);
            }
        }
        if let Some(fallback) = stack.trial.as_mut().and_then(|trial| trial.fallback.as_mut()) {
            Arc::make_mut(fallback).volumes.values_mut().for_each(redact_volume);
        }
    }
}

/// Events about sources.
pub(crate) struct Sources;

impl Domain for Sources {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::SourceRecorded { source } => {
                advance_next_id(state, source.version);
                state.sources.insert(source.name.clone(), source.clone());
            }
            Event::SourceRemoved { name } => {
                state.sources.remove(name);
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        Some(match event {
            Event::SourceRecorded { source } => {
                let (action, message) = match (state.source(&source.name), &source.error) {
                    (None, _) => ("added", source.spec.url.as_str()),
                    (Some(before), _) if before.spec != source.spec => ("changed", source.spec.url.as_str()),
                    (Some(before), Some(error)) if before.error.is_none() => {
                        ("unreadable", error.message.as_str())
                    }
                    _ => return None,
                };
                Content::new("source", &source.name, action, message)
            }
            Event::SourceRemoved { name } => Content::new("source", name, "removed", ""),
            Event::DeploymentChanged { stack, deployment, .. } => {
                let detail = match deployment.state {
                    DeploymentState::Preparing | DeploymentState::Unchanged | DeploymentState::Superseded => {
                        return None;
                    }
                    DeploymentState::Failed | DeploymentState::RolledBack => &deployment.message,
                    _ => &deployment.commit.subject,
                };
                // Below feature level 9, further lines can quote files, which not all readers may see.
                let detail = detail.lines().next().unwrap_or_default();
                let message = format!("{}: {detail}", deployment.commit.describe());
                Content::new("source", stack, &deployment.state.to_string(), &message)
            }
            _ => return None,
        })
    }
}
