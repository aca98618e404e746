//! Sequences of steps that check and record a placement. Older feature levels have their own in `replay`, so
//! a step that is added here does not change the replay of their logs.

use super::{Candidate, Locations, Reason, node_subnets};
use crate::{
    event::Event,
    state::{State, volumes::standby_units::check_lease_support},
};
use std::fmt::Debug;
use wharf_model::{Network, Node, Subnet, Volume, error::Obstacle, ids::NodeId};

/// Steps of a placement. The provided methods are those of the newest level.
pub(crate) trait Steps: Debug + Sync {
    /// Checks the paths of the image and of the node at which `candidate` may have data.
    fn check_paths(
        &self,
        locations: &Locations<'_>,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<(), Reason> {
        locations.check_unreported_image_volumes(candidate)?;
        locations.check_held_paths(candidate)?;
        locations.state.check_directories(candidate, node)?;
        locations.shared_paths.check(candidate, node)
    }

    /// Checks that no other cluster may be writing to `volume`.
    fn check_shared_storage(
        &self,
        locations: &Locations<'_>,
        volume: &Volume,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<(), Reason> {
        locations.check_silence(volume, candidate, node)
    }

    /// Checks whether the replication of a volume allows a new task on `node`.
    fn check_standby(&self, state: &State, volume: &Volume, node: &Node) -> Result<(), Obstacle> {
        state.check_steady(volume)?;
        check_lease_support(volume, node)?;
        state.check_first_writer(volume, node)
    }

    /// Records that `candidate` is placed on `node`, and returns the events that this causes.
    fn add_placement(
        &self,
        locations: &mut Locations<'_>,
        candidate: Candidate<'_>,
        node: NodeId,
    ) -> Vec<Event> {
        locations.shared_paths.add_placement(candidate, node);
        locations.claim(candidate, node)
    }

    /// Returns the wide parts of a network, which a new node prefers to the normal ones.
    fn list_wide_parts(&self, state: &State, network: &Network) -> Vec<Subnet> {
        node_subnets::list_wide_parts(state, network, node_subnets::count_needed_addresses(state, network))
    }
}

/// Steps of the newest feature level.
#[derive(Debug)]
pub(crate) struct Newest;

impl Steps for Newest {}
