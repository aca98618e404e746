//! Measures reads and elections in a cluster whose machines are far from each other.

use super::{run_for, start_cluster_with};
use crate::{
    options::Options,
    rng::Rng,
    time::{MILLI, Micros, SECOND},
    world::World,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Longest time that a measurement waits.
const TIMEOUT: Micros = 20 * SECOND;

/// Cluster of three controllers with the timings of the real programs.
pub struct DistantCluster(World);

impl DistantCluster {
    /// Starts a cluster with this round trip between any two machines.
    #[must_use]
    pub fn start(round_trip: Micros) -> Self {
        let options = Options {
            tick: 50 * MILLI,
            election_jitter: 9,
            disk_delay: MILLI,
            ..Options::choose(&mut Rng::new(1))
        };
        let mut world = start_cluster_with(2, &options);
        world.net.distance_delay = round_trip / 2;
        run_for(&mut world, 5);
        DistantCluster(world)
    }

    /// Returns how long a read takes at the leader or at a follower, while an earlier read is under way
    /// there.
    ///
    /// # Panics
    /// If there is no leader, or the read fails.
    pub fn measure_read(&mut self, at_leader: bool) -> Micros {
        let leader = self.0.leader().expect("there is a leader");
        let controller = if at_leader { leader } else { (leader + 1) % 3 };
        self.start_read(controller);
        self.0.run_until(self.0.now + 10 * MILLI);
        let has_succeeded = self.start_read(controller);
        self.measure("a read", |_| has_succeeded.load(Ordering::Relaxed))
    }

    /// Ends the process of the leader, and returns the time until another controller leads. Then starts the
    /// process again.
    ///
    /// # Panics
    /// If no leader is elected.
    pub fn measure_election(&mut self) -> Micros {
        let leader = self.0.leader().expect("there is a leader");
        self.0.stop_controller(leader);
        self.0.close_peer_connections(leader);
        let time = self.measure("an election", |world| world.leader().is_some());
        self.0.start_controller(leader);
        run_for(&mut self.0, 10);
        time
    }

    /// Returns the number of nodes that were declared down although they ran.
    #[must_use]
    pub fn count_false_alarms(&self) -> u64 {
        self.0.stats.false_alarms
    }

    /// Returns a flag that is set when the read has succeeded.
    fn start_read(&mut self, controller: usize) -> Arc<AtomicBool> {
        let has_succeeded = Arc::new(AtomicBool::new(false));
        let flag = has_succeeded.clone();
        let process = self.0.controllers[controller].process.as_mut().expect("the controller runs");
        process.core.read(Box::new(move |result| flag.store(result.is_ok(), Ordering::Relaxed)));
        self.0.process_effects(controller);
        has_succeeded
    }

    fn measure(&mut self, what: &str, has_ended: impl Fn(&World) -> bool) -> Micros {
        let start = self.0.now;
        let mut time = 0;
        while !has_ended(&self.0) {
            assert!(time < TIMEOUT, "{what} has not succeeded");
            time += 5 * MILLI;
            self.0.run_until(start + time);
            assert_eq!(self.0.violation, None);
        }
        time
    }
}
