//! The only controller is on the machine of a node, so that a writer there needs no lease. The leader does
//! not fail together with that node, which is the worst case for a second writer.

use super::{CALM_TIME, FAULT_TIME, NODES, Run, Switches, TICK, VOLUME, require};
use crate::checks::{Check, Checked, Violation};
use wharf_cluster::{command::Command, ids::NodeId, level::Level, model::NodeDescription};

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

    /// Returns the standby if it can take over. Without a copy, `wharf volume use` is no failover, and stops
    /// the tasks instead, which are not simulated.
    fn find_standby_with_copy(&self) -> Option<NodeId> {
        self.state.volume(VOLUME)?.standby.as_ref().filter(|record| record.has_copy)?.order.standby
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

/// Simulates random faults while waivers come and go, and while a user asks for failovers.
///
/// # Errors
/// If there are two writers, or the volume has no writer and standby in the end.
pub fn run_waiver_scenario(seed: u64) -> Result<Switches, Violation> {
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
        } else if let Some(node) = run.find_standby_with_copy() {
            run.accepts_any_loss = true;
            run.execute(Command::UseVolume { name: VOLUME.to_owned(), node })?;
        }
    }
    run.has_faults = false;
    run.advance(CALM_TIME)?;
    run.check_settled()?;
    Ok(run.switches)
}

/// Simulates the loss of the leader and the standby, or else a stall of the writer's agent.
///
/// # Errors
/// If the writer has to stop.
pub fn run_waived_outage(is_stall: bool) -> Checked {
    let mut run = Run::start_with_controller(1, /* has_arbiters */ false)?;
    if is_stall {
        run.nodes[0].paused_until = u64::MAX;
    } else {
        (run.planner, run.leaderless_until) = (None, u64::MAX);
        run.nodes.iter_mut().skip(1).for_each(|node| node.off_until = u64::MAX);
    }
    for _ in 0..CALM_TIME / TICK {
        run.advance(TICK)?;
        require(run.nodes[0].may_write(run.now), Check::WantedTaskStopped, || format!("at {}", run.now))?;
    }
    Ok(())
}
