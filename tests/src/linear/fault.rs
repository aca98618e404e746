//! Faults of controllers, which occur while the clients of a linearizability test read and write.

use crate::{ALL_PACKETS, Cluster, CpuLimit, Direction, Strace};
use nix::sys::signal::Signal;
use std::fmt;

/// CPU share of a throttled controller, in thousandths of one CPU.
const CPU_THOUSANDTHS: u64 = 10;
/// strace option that delays each sync of a slow disk by 150 ms.
const SLOW_SYNC: &str = "fdatasync,fsync:delay_enter=150000";
/// strace option that makes each sync of a broken disk fail.
const FAILING_SYNC: &str = "fdatasync,fsync:error=EIO";
/// Percentage of packets that an unreliable network drops.
const PACKET_LOSS_PERCENT: u8 = 25;

/// Fault with the indexes of the affected controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills a controller and starts it again at the end.
    Kill(usize),
    /// Kills all controllers at once and starts them again at the end.
    KillAll,
    /// Stops a controller with SIGTERM and starts it again.
    Restart(usize),
    /// Suspends a controller and resumes it.
    Pause(usize),
    /// Suspends all controllers and resumes them.
    PauseAll,
    /// Gives a controller very little CPU time.
    LimitCpu(usize),
    /// Makes each sync of a controller's disk slow.
    SlowDisk(usize),
    /// Makes each sync of a controller's disk fail. At the end the controller restarts with a working disk.
    FailDisk(usize),
    /// Separates these controllers from the others. Clients still reach all controllers.
    Partition(Vec<usize>),
    /// Separates two controllers from each other. Both still reach all others.
    DisconnectPair(usize, usize),
    /// Drops the packets between a controller and its peers in one direction.
    DropDirection(usize, Direction),
    /// Drops some of the packets between a controller and its peers.
    LosePackets(usize),
    /// Disconnects a controller from the network.
    DisconnectHost(usize),
    /// Transfers the leadership to this controller.
    Transfer(usize),
    /// Removes a controller and adds a new one in its place.
    Replace(usize),
    /// Demotes a controller to a learner and promotes it again at the end.
    Demote(usize),
}

/// Effects that end when they are dropped.
#[derive(Debug, Default)]
pub(super) struct ActiveFault {
    _cpu_limit: Option<CpuLimit>,
    _disk: Option<Strace>,
}

impl Fault {
    /// Returns whether this fault must not start while `other` is active. A process can have only one tracer
    /// and one CPU limit.
    pub(super) fn excludes(&self, other: &Fault) -> bool {
        let disk = |fault: &Fault| match fault {
            Fault::SlowDisk(index) | Fault::FailDisk(index) => Some(*index),
            _ => None,
        };
        // Replacing a controller needs the others. A demotion cannot be the second fault: the second one ends
        // while the first is still active, and then waits for a promotion, which the first could prevent.
        let is_exclusive = |fault: &Fault| matches!(fault, Fault::Replace(_));
        if is_exclusive(self) || is_exclusive(other) || matches!(self, Fault::Demote(_)) {
            return true;
        }
        self == other || disk(self).is_some_and(|index| disk(other) == Some(index))
    }

    /// Starts the fault.
    pub(super) fn start(&self, cluster: &mut Cluster) -> ActiveFault {
        let pid = |cluster: &Cluster, index: usize| cluster.controller(index).map(crate::Process::pid);
        match self {
            Fault::Kill(index) => cluster.kill_controller(*index),
            Fault::KillAll => controller_indexes(cluster).for_each(|index| cluster.kill_controller(index)),
            Fault::Restart(index) => {
                // Another fault may have suspended the process, which would then not handle SIGTERM.
                signal(cluster, *index, Signal::SIGCONT);
                cluster.stop_controller(*index);
            }
            Fault::Pause(index) => signal(cluster, *index, Signal::SIGSTOP),
            Fault::PauseAll => {
                controller_indexes(cluster).for_each(|index| signal(cluster, index, Signal::SIGSTOP));
            }
            Fault::LimitCpu(index) => {
                let cpu_limit = pid(cluster, *index).map(|pid| CpuLimit::start(pid, CPU_THOUSANDTHS));
                return ActiveFault { _cpu_limit: cpu_limit, _disk: None };
            }
            Fault::SlowDisk(index) | Fault::FailDisk(index) => {
                let injection = if matches!(self, Fault::SlowDisk(_)) { SLOW_SYNC } else { FAILING_SYNC };
                if matches!(self, Fault::FailDisk(_)) {
                    cluster.allow_error("Input/output error");
                }
                let host = cluster.controller_host(*index);
                let disk = pid(cluster, *index).map(|pid| Strace::attach(host, pid, Some(injection)));
                return ActiveFault { _cpu_limit: None, _disk: disk };
            }
            Fault::Partition(group) => cluster.partition_controllers(group),
            Fault::DisconnectPair(one, other) => cluster.disconnect_controllers(*one, *other),
            Fault::DropDirection(index, direction) => {
                cluster.drop_peer_packets(*index, *direction, ALL_PACKETS);
            }
            Fault::LosePackets(index) => {
                cluster.drop_peer_packets(*index, Direction::Both, PACKET_LOSS_PERCENT);
            }
            Fault::DisconnectHost(index) => cluster.controller_host(*index).disconnect(),
            Fault::Transfer(index) => {
                // The request fails if this controller is the leader already or there is no leader.
                cluster.run(&[
                    "controller",
                    "transfer-leader",
                    &format!("c{}", index + 1),
                    "--timeout",
                    "2s",
                ]);
            }
            Fault::Replace(index) => cluster.replace_controller(*index),
            Fault::Demote(index) => {
                // The request fails if there is no leader or too few controllers respond.
                cluster.run(&["controller", "demote", &format!("c{}", index + 1), "--timeout", "5s"]);
            }
        }
        ActiveFault::default()
    }

    /// Ends the fault.
    pub(super) fn end(&self, cluster: &mut Cluster) {
        match self {
            Fault::Kill(index) | Fault::Restart(index) => start_if_stopped(cluster, *index),
            Fault::FailDisk(index) => {
                cluster.kill_controller(*index);
                start_if_stopped(cluster, *index);
            }
            Fault::KillAll => controller_indexes(cluster).for_each(|index| start_if_stopped(cluster, index)),
            Fault::Pause(index) => signal(cluster, *index, Signal::SIGCONT),
            Fault::PauseAll => {
                controller_indexes(cluster).for_each(|index| signal(cluster, index, Signal::SIGCONT));
            }
            Fault::Partition(_)
            | Fault::DisconnectPair(..)
            | Fault::DropDirection(..)
            | Fault::LosePackets(_) => {
                cluster.reconnect_controllers();
            }
            Fault::DisconnectHost(index) => cluster.controller_host(*index).reconnect(),
            Fault::Demote(index) => cluster.promote_controller(*index),
            // The first two end when their `ActiveFault` is dropped. The others are complete when `start`
            // returns.
            Fault::LimitCpu(_) | Fault::SlowDisk(_) | Fault::Transfer(_) | Fault::Replace(_) => {}
        }
    }
}

fn controller_indexes(cluster: &Cluster) -> std::ops::Range<usize> {
    0..cluster.controller_addresses().len()
}

fn signal(cluster: &Cluster, index: usize, signal: Signal) {
    if let Some(process) = cluster.controller(index) {
        process.signal(signal);
    }
}

fn start_if_stopped(cluster: &mut Cluster, index: usize) {
    if cluster.controller(index).is_none() {
        cluster.start_controller(index);
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |index: &usize| format!("c{}", index + 1);
        match self {
            Fault::Kill(index) => write!(f, "kill {}", name(index)),
            Fault::KillAll => f.write_str("kill all controllers"),
            Fault::Restart(index) => write!(f, "restart {}", name(index)),
            Fault::Pause(index) => write!(f, "pause {}", name(index)),
            Fault::PauseAll => f.write_str("pause all controllers"),
            Fault::LimitCpu(index) => write!(f, "limit the CPU of {}", name(index)),
            Fault::SlowDisk(index) => write!(f, "slow down the disk of {}", name(index)),
            Fault::FailDisk(index) => write!(f, "break the disk of {}", name(index)),
            Fault::Partition(group) => {
                let names: Vec<String> = group.iter().map(name).collect();
                write!(f, "partition {} from the others", names.join(" "))
            }
            Fault::DisconnectPair(one, other) => write!(f, "disconnect {} from {}", name(one), name(other)),
            Fault::DropDirection(index, Direction::Inbound) => {
                write!(f, "drop all packets from peers to {}", name(index))
            }
            Fault::DropDirection(index, Direction::Outbound) => {
                write!(f, "drop all packets from {} to peers", name(index))
            }
            Fault::DropDirection(index, Direction::Both) => {
                write!(f, "drop all packets between {} and its peers", name(index))
            }
            Fault::LosePackets(index) => write!(f, "drop some packets between {} and its peers", name(index)),
            Fault::DisconnectHost(index) => write!(f, "disconnect {} from the network", name(index)),
            Fault::Transfer(index) => write!(f, "transfer the leadership to {}", name(index)),
            Fault::Replace(index) => write!(f, "replace {}", name(index)),
            Fault::Demote(index) => write!(f, "demote {}", name(index)),
        }
    }
}
