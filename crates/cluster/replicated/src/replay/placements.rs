//! Checks and records placements as the controllers below feature level 9 do. Old logs are replayed with
//! these steps, so they must not change.

use crate::{
    event::Event,
    feasibility::{
        Candidate, Locations, Reason, node_subnets,
        steps::{Newest, Steps},
    },
    state::{State, volumes::standby_units::check_lease_support},
};
use wharf_model::{Network, Node, Subnet, Volume, error::Obstacle, ids::NodeId, level::Level};

/// Returns the steps of the state's level.
pub(crate) fn select_steps(state: &State) -> &'static dyn Steps {
    if state.level() < Level::PATH_HOMES { &BelowLevel9 } else { &Newest }
}

#[derive(Debug)]
struct BelowLevel9;

impl Steps for BelowLevel9 {
    /// Only other services draw a task to their paths, and they do so with each of their directories.
    fn check_paths(
        &self,
        locations: &Locations<'_>,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<(), Reason> {
        locations.check_held_paths(candidate)?;
        locations.state.check_directories(candidate, node)?;
        if locations.state.level() >= Level::SHARED_PATHS {
            let paths = &locations.shared_paths;
            for (key, _) in paths.list_keys(candidate) {
                paths.read_stack(&key.service.stack, |_| true);
                paths.check_other_services(&key, candidate, node)?;
            }
        }
        Ok(())
    }

    /// The leader checks this nevertheless, because a cluster that was restored from an older version places
    /// tasks before it has raised its level.
    fn check_shared_storage(
        &self,
        locations: &Locations<'_>,
        volume: &Volume,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<(), Reason> {
        if locations.state.level() < Level::SILENT_SHARED_STORAGE && !locations.is_for_leader() {
            return Ok(());
        }
        locations.check_silence(volume, candidate, node)
    }

    fn check_standby(&self, state: &State, volume: &Volume, node: &Node) -> Result<(), Obstacle> {
        state.check_steady(volume)?;
        if state.level() >= Level::LEASED_PLACEMENTS {
            check_lease_support(volume, node)?;
        }
        state.check_first_writer(volume, node)
    }

    fn add_placement(
        &self,
        locations: &mut Locations<'_>,
        candidate: Candidate<'_>,
        node: NodeId,
    ) -> Vec<Event> {
        let level = locations.state.level();
        // Only the agents manage volumes, and there are no networks.
        if level < Level::VOLUMES {
            return Vec::new();
        }
        if level >= Level::SHARED_PATHS {
            let paths = &locations.shared_paths;
            for key in paths.list_new_keys(candidate) {
                paths.read_stack(&key.service.stack, |_| true);
                paths.add_directory(&key, node);
            }
        }
        let mut events = locations.claim(candidate, node);
        events.retain(|event| match event {
            Event::VolumeReserved { .. } => level >= Level::VOLUME_RESERVATIONS,
            Event::DirectoryAssigned { .. } => level >= Level::NODE_DIRECTORIES,
            _ => true,
        });
        events
    }

    fn list_wide_parts(&self, state: &State, network: &Network) -> Vec<Subnet> {
        let needed = match state.level() {
            level if level < Level::SMALL_NETWORKS => return Vec::new(),
            // One task of each service has to fit.
            level if level < Level::PARTS_FOR_REPLICAS => network.services.len(),
            _ => node_subnets::count_needed_addresses(state, network),
        };
        node_subnets::list_wide_parts(state, network, needed)
    }
}
