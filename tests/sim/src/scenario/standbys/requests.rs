//! A user chooses the standby with `wharf volume use` at any time, also while it has no copy. The only
//! controller counts as being on the machine of some node, but does not fail together with it. That is the
//! worst case for a second writer.

use super::{CALM_TIME, FAULT_TIME, NODES, Run, Switches, VOLUME};
use crate::checks::{Checked, Violation};
use wharf_model::{NodeDescription, Volume, level::Level};
use wharf_replicated::command::Command;

const CONTROLLER_ADDRESS: &str = "192.0.2.1";
/// Time between two changes of the controller's machine, in milliseconds.
const CHANGE_INTERVAL: u64 = 20_000;

impl Run {
    fn start_with_controller(seed: u64, has_arbiters: bool) -> Result<Self, Violation> {
        let mut run = Run::start(seed, has_arbiters)?;
        let (name, address) = ("c1".to_owned(), format!("{CONTROLLER_ADDRESS}:7400"));
        run.execute(Command::AddController { name, address, level: Level::NEWEST })?;
        run.place_controller(0)?;
        run.advance(5_000)?;
        Ok(run)
    }

    /// Asks for the standby as the writer. Without a copy, that is no failover, and no lease ends. The state
    /// then lets the volume go only if no task uses it, or if the node can stop them all before their
    /// successors start. The state has no tasks here, so the former writer has none either.
    fn choose_standby(&mut self) -> Checked {
        let Some(order) = self.find_order() else { return Ok(()) };
        let Some(node) = order.standby else { return Ok(()) };
        let had_copy = |volume: &Volume| volume.standby.as_ref().is_some_and(|record| record.has_copy);
        let is_failover = self.state.volume(VOLUME).is_some_and(|volume| had_copy(volume));
        self.accepts_any_loss = true;
        self.execute(Command::UseVolume { name: VOLUME.to_owned(), node })?;
        let has_left = self.state.volume(VOLUME).is_some_and(|volume| !volume.data.is_on(order.writer));
        if has_left && !is_failover {
            let writer = self.find_index(Some(order.writer)).expect("no node leaves");
            self.nodes[writer].vacated_version = order.version;
        }
        Ok(())
    }

    /// Gives the controller's address to the node with this index, and to no other.
    fn place_controller(&mut self, chosen: usize) -> Checked {
        for index in 0..NODES {
            let node = self.nodes[index].id;
            let present = &self.state.node(node).expect("no node leaves").description;
            let address = if index == chosen { CONTROLLER_ADDRESS.to_owned() } else { String::new() };
            let description = NodeDescription { address, ..NodeDescription::clone(present) };
            self.execute(Command::DescribeNode { node, description })?;
        }
        Ok(())
    }
}

/// Simulates random faults while the controller moves, and while a user asks for failovers.
///
/// # Errors
/// If there are two writers, or the volume has no writer and standby in the end.
pub fn run_request_scenario(seed: u64) -> Result<Switches, Violation> {
    let mut run = Run::start_with_controller(seed, seed.is_multiple_of(2))?;
    run.has_faults = true;
    for _ in 0..FAULT_TIME / CHANGE_INTERVAL {
        run.advance(CHANGE_INTERVAL)?;
        if run.planner.is_none() {
            continue;
        }
        if run.rng.chance(0.5) {
            let chosen = run.rng.index(NODES);
            run.place_controller(chosen)?;
        } else {
            run.choose_standby()?;
        }
    }
    run.has_faults = false;
    run.advance(CALM_TIME)?;
    run.check_settled()?;
    Ok(run.switches)
}
