//! Work for the volumes of CSI drivers. [`wharf_replicated::csi`] makes the decisions.
//!
//! * `steps`: loop of the leader that takes the next step of each volume; `agent_call`: has an agent call a
//!   plugin

mod agent_call;
mod steps;

use std::sync::Arc;

use crate::{
    core::Core,
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        spawn_outward(loops, core, steps::run(core.clone(), sessions.clone()));
    }
}
