//! Generator of faults for a test, which is usually called a nemesis. A seed selects the faults, one after
//! another and sometimes two at the same time.

use super::fault::Fault;
use crate::{Cluster, Direction};
use std::{thread::sleep, time::Duration};

/// Generator of faults.
#[derive(Debug)]
pub struct Nemesis {
    random: fastrand::Rng,
    /// Number of controllers.
    controllers: usize,
}

impl Nemesis {
    /// Creates the generator for `seed` and a number of controllers greater than one.
    #[must_use]
    pub fn new(seed: u64, controllers: usize) -> Self {
        Nemesis { random: fastrand::Rng::with_seed(seed), controllers }
    }

    fn random_duration(&mut self, min_millis: u64, max_millis: u64) -> Duration {
        Duration::from_millis(self.random.u64(min_millis..=max_millis))
    }

    /// Selects the next fault. For a fault of one controller, the leader is selected in half of the cases, if
    /// there is one, and a random controller otherwise. The target of a leadership transfer is always random.
    fn next_fault(&mut self, leader: Option<usize>) -> Fault {
        let any = self.random.usize(..self.controllers);
        let victim = if let Some(leader) = leader
            && self.random.bool()
        {
            leader
        } else {
            any
        };
        let other = (victim + self.random.usize(1..self.controllers)) % self.controllers;
        // The size of a range is the weight of its fault.
        match self.random.u8(..22) {
            0..3 => Fault::Kill(victim),
            3 => Fault::KillAll,
            4 => Fault::Restart(victim),
            5 | 6 => Fault::Pause(victim),
            7 => Fault::PauseAll,
            8 => Fault::LimitCpu(victim),
            9 => Fault::SlowDisk(victim),
            10 | 11 => {
                // The victim's side of the partition has at most half of the controllers, rounded up.
                let mut all: Vec<usize> = (0..self.controllers).filter(|index| *index != victim).collect();
                self.random.shuffle(&mut all);
                all.truncate(self.random.usize(..self.controllers.div_ceil(2)));
                all.push(victim);
                Fault::Partition(all)
            }
            12 => Fault::DisconnectPair(victim, other),
            13 => Fault::DropDirection(victim, Direction::Inbound),
            14 => Fault::DropDirection(victim, Direction::Outbound),
            15 => Fault::LosePackets(victim),
            16 => Fault::DisconnectHost(victim),
            17 => Fault::FailDisk(victim),
            18 => Fault::Replace(victim),
            19 | 20 => Fault::Demote(victim),
            _ => Fault::Transfer(any),
        }
    }

    /// Injects a fault, sometimes together with a second one, and ends both. Returns their description.
    pub fn inject_fault(&mut self, cluster: &mut Cluster, leader: Option<usize>) -> String {
        let first = self.next_fault(leader);
        let second = (self.random.u8(..3) == 0)
            .then(|| self.next_fault(leader))
            .filter(|second| !second.excludes(&first));
        let between = self.random_duration(50, 1500);
        let duration = self.random_duration(300, 3500);
        // Dropping one of these values detaches strace or removes a CPU limit. `Fault::end` ends everything
        // else.
        let mut active = vec![first.start(cluster)];
        if let Some(second) = &second {
            sleep(between);
            active.push(second.start(cluster));
        }
        sleep(duration);
        if let Some(second) = &second {
            second.end(cluster);
            active.pop();
            sleep(between);
        }
        drop(active);
        first.end(cluster);
        second.map_or_else(|| first.to_string(), |second| format!("{first}; then {second}"))
    }

    /// Waits for a random time without faults.
    pub fn wait_between_faults(&mut self) {
        sleep(self.random_duration(300, 2000));
    }
}
