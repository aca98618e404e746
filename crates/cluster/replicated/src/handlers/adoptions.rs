//! Commands that record what admins take over from Docker. The leader proposes them as a part of the steps
//! that an admin asks a node to take, and never because of a node's report.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::{AdoptionChange, Command},
    event::Event,
    state::{Rejection, State, redaction::redact_blob},
};
use std::sync::Arc;
use wharf_model::{Adoption, AdoptionStage, AuditEntry, ids::NodeId, level::Level};

/// Longest name of a project. It is also that of a file on its node.
const MAX_NAME_LENGTH: usize = 220;

pub(crate) fn change(change: &AdoptionChange) -> Handler<'_> {
    match change {
        AdoptionChange::Record(adoption) => record(adoption),
        AdoptionChange::Advance { node, projects, stage } => advance(*node, projects, *stage),
        AdoptionChange::End { node, projects } => end(*node, projects),
    }
}

fn record(adoption: &Adoption) -> Handler<'_> {
    let redact = |command: &mut Command| {
        if let Command::ChangeAdoptions { change: AdoptionChange::Record(adoption) } = command {
            redact_blob(&mut adoption.intent);
        }
    };
    let rules = create_rules("adoption.record", adoption.node, std::slice::from_ref(&adoption.project));
    rules.with_secrets(redact).with_effects(move |state| {
        let Adoption { node, project, .. } = adoption;
        if state.node(*node).is_none() {
            return Err(Rejection::missing("node", node));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
        if project.len() > MAX_NAME_LENGTH
            || !project.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !project.chars().all(is_allowed)
        {
            return Err(Rejection::Invalid(format!("{project:?} is not a valid name of a project")));
        }
        Ok(vec![Event::AdoptionRecorded { adoption: Arc::new(adoption.clone()) }])
    })
}

fn advance(node: NodeId, projects: &[String], stage: AdoptionStage) -> Handler<'_> {
    create_rules("adoption.advance", node, projects).with_effects(move |state| {
        let mut events = Vec::new();
        for known in projects.iter().filter_map(|project| state.adoption(node, project)) {
            let project = &known.project;
            if known.stage == AdoptionStage::Returning && stage < AdoptionStage::Returning {
                return Err(Rejection::Precondition(format!("{project} is on its way back to Docker")));
            }
            if stage == AdoptionStage::Adopted && !known.is_delivered {
                return Err(Rejection::Precondition(format!("{project} is not delivered yet")));
            }
            if known.stage < stage {
                let is_delivered = known.is_delivered || stage == AdoptionStage::Delivering;
                let adoption = Arc::new(Adoption { stage, is_delivered, ..Adoption::clone(known) });
                events.push(Event::AdoptionRecorded { adoption });
            }
        }
        Ok(events)
    })
}

fn end(node: NodeId, projects: &[String]) -> Handler<'_> {
    create_rules("adoption.end", node, projects).with_events(move |state| {
        let mut events = Vec::new();
        for known in state.adoptions_on(node).filter(|known| projects.contains(&known.project)) {
            events.push(derive_end(known));
        }
        events
    })
}

/// Returns the events that forget the adoptions of a node that is removed.
pub(super) fn forget_node(state: &State, node: NodeId) -> impl Iterator<Item = Event> {
    state.adoptions_on(node).map(|adoption| derive_end(adoption))
}

fn derive_end(adoption: &Adoption) -> Event {
    Event::AdoptionEnded { node: adoption.node, project: adoption.project.clone() }
}

fn create_rules<'a>(action: &'static str, node: NodeId, projects: &'a [String]) -> Rules<'a> {
    Rules::for_admins(Level::ADOPTIONS, move |state: &State| {
        AuditEntry::new(action, state.node_name(node)).with_detail(projects.join(", "))
    })
}
