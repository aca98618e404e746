//! Stores and queries the open adoptions of Docker's projects.

use super::{State, domain::Domain, history::Content};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{Adoption, AdoptionStage, ids::NodeId};

impl State {
    /// Returns all open adoptions, by node and project.
    pub fn adoptions(&self) -> impl Iterator<Item = &Arc<Adoption>> {
        self.adoptions.values()
    }

    /// Returns the open adoptions of a node, by project.
    pub fn adoptions_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Adoption>> {
        self.adoptions().filter(move |adoption| adoption.node == node)
    }

    /// Returns the open adoption of a project on a node.
    #[must_use]
    pub fn adoption(&self, node: NodeId, project: &str) -> Option<&Arc<Adoption>> {
        self.adoptions.get(&(node, project.to_owned()))
    }

    /// Returns whether a stack is about to replace a project of Docker.
    #[must_use]
    pub fn is_being_adopted(&self, stack: &str) -> bool {
        self.adoptions()
            .any(|adoption| adoption.project == stack && adoption.stage == AdoptionStage::Delivering)
    }

    pub(super) fn store_adoption(&mut self, adoption: Arc<Adoption>) {
        self.adoptions.insert((adoption.node, adoption.project.clone()), adoption);
    }
}

/// Events about adoptions.
pub(crate) struct Adoptions;

impl Domain for Adoptions {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::AdoptionRecorded { adoption } => state.store_adoption(adoption.clone()),
            Event::AdoptionEnded { node, project } => drop(state.adoptions.remove(&(*node, project.clone()))),
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let (node, project, action) = match event {
            Event::AdoptionRecorded { adoption } if adoption.stage == AdoptionStage::Adopted => {
                (adoption.node, &adoption.project, "adopted from Docker")
            }
            Event::AdoptionEnded { node, project } => match state.adoption(*node, project)?.stage {
                AdoptionStage::Adopted => (*node, project, "adoption ended"),
                AdoptionStage::Returning => (*node, project, "returned to Docker"),
                AdoptionStage::Copying | AdoptionStage::Stopping | AdoptionStage::Delivering => return None,
            },
            _ => return None,
        };
        Some(Content::new("stack", project, action, &format!("on {}", state.node_name(node))))
    }
}
