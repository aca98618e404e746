//! Tries the encrypted tunnels to the nodes that still get plain packets, without changing any route. The
//! controllers switch a pair of nodes when both have reported success.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use wharf_model::ids::NodeId;

use super::Router;
use super::ticks::wait_for_tick;
use crate::network::NetworkError;
use crate::network::network_config::{NetworkConfigs, Step};
use crate::network::paths::trial::{list_trials, try_tunnel};

/// Interval between two rounds of trials.
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);
/// Number of tunnels that are tried at once.
const PARALLEL_TRIALS: usize = 32;
/// Number of working tunnels after which a round ends. All nodes begin with the lowest ids, so their reports
/// have pairs in common. These switch, and leave room for the next ones.
const MAX_REPORTED_TUNNELS: usize = 100;

impl Router {
    /// Tries the tunnels in rounds, and tells `report` the nodes that have answered. Never returns.
    pub async fn try_encrypted_tunnels(&self, report: impl Fn(Vec<NodeId>)) {
        loop {
            wait_for_tick(TRIAL_INTERVAL).await;
            let view = self.state.lock().view().clone();
            let (networks, trials) = list_trials(&view);
            if let Err(error) = self.add_second_tunnels(&networks).await {
                tracing::debug!(%error, "cannot create the encrypted tunnels");
            }
            let results = stream::iter(trials).map(try_tunnel).buffered(PARALLEL_TRIALS);
            let working = results.filter_map(std::future::ready).take(MAX_REPORTED_TUNNELS);
            report(working.collect().await);
        }
    }

    /// Gives the plain networks with these VNIs their encrypted tunnels, which receive the peers' trials.
    async fn add_second_tunnels(&self, vnis: &BTreeSet<u32>) -> Result<(), NetworkError> {
        if vnis.is_empty() {
            return Ok(());
        }
        let mut current = self.configured_networks.lock().await;
        let mut steps = Vec::new();
        for (vni, network) in current.iter() {
            if vnis.contains(vni) && !network.encrypted {
                steps.push(Step::AddSecondTunnel(*vni, network.select_tunnel(/* encrypted */ true)));
            }
        }
        // Only steps with routes look at the desired networks.
        self.run_steps(steps, &NetworkConfigs::new(), &mut current).await
    }
}
