//! Causes a failover, and measures what it costs.

use super::{Entry, TIMEOUT, Trial, VOLUME, find_index};
use crate::wait_for;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant, UNIX_EPOCH},
};

/// What happens to a node.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// All its processes end.
    PowerCut,
    /// It runs on, but reaches no other machine.
    Partition,
}

/// When the fault strikes. A standby returns after its fault, but the writer does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The writer, at a random time.
    Random,
    /// The writer, while it sends a round.
    Round,
    /// The standby while it receives a round, and then the writer.
    RoundOfBoth,
    /// The writer, and then the standby while it waits for the end of the lease.
    Takeover,
    /// The writer, and then the standby when it has just become the writer.
    Promotion,
}

/// Result of a failover.
#[derive(Debug)]
pub struct Outcome {
    /// Node that was lost.
    pub writer: String,
    /// Number of the last write that this node has confirmed.
    pub last_write: u64,
    /// Time from the fault to that write.
    pub overrun: Duration,
    /// Time from the fault to the first write of the standby.
    pub outage: Duration,
    /// Time from the fault to the beginning of the takeover.
    pub detected: Duration,
    /// Time from the fault to the promotion of the standby.
    pub promoted: Duration,
    /// Number of confirmed writes that the standby lacks.
    pub lost_writes: u64,
    /// Time from the first lost write to the fault.
    pub loss: Duration,
    /// Loss that the cluster has reported. It includes the lease.
    pub reported: Duration,
    /// Name under which the lost node keeps its data.
    pub snapshot: String,
}

/// Stopped `btrfs send`, whose round cannot complete. Dropping it kills the process.
struct StoppedSender(Pid);

impl StoppedSender {
    /// Stops a process if it is a sender that has begun its stream.
    fn stop(pid: &str) -> Option<Self> {
        let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
        // A process that has ended has no arguments.
        let is_sender = || read("cmdline").contains("\0send\0");
        if !is_sender() || read("io").contains("wchar: 0\n") {
            return None;
        }
        let pid = Pid::from_raw(pid.parse().ok()?);
        kill(pid, Signal::SIGSTOP).ok()?;
        is_sender().then(|| StoppedSender(pid))
    }
}

impl Drop for StoppedSender {
    fn drop(&mut self) {
        // The process may have ended with its machine.
        let _ = kill(self.0, Signal::SIGKILL);
    }
}

impl Trial {
    /// Takes the writer away, and waits until its standby confirms writes.
    pub fn cause_failover(&mut self, fault: Fault, moment: Moment) -> Outcome {
        self.wait_for_writes(|_| true);
        let (writer, standby) = self.wait_for_copy();
        let sender = matches!(moment, Moment::Round | Moment::RoundOfBoth).then(|| self.stop_round(&writer));
        if sender.is_none() {
            sleep(Duration::from_millis(fastrand::u64(..2500)));
        }
        if moment == Moment::RoundOfBoth {
            self.begin_fault(fault, &standby);
        }
        let begin = UNIX_EPOCH.elapsed().expect("the clock is set");
        self.begin_fault(fault, &writer);
        drop(sender);
        if matches!(moment, Moment::Takeover | Moment::Promotion) {
            self.wait_for_event(
                if moment == Moment::Takeover { "failing over" } else { "failed over" },
                begin,
            );
            self.begin_fault(fault, &standby);
        }
        if !matches!(moment, Moment::Random | Moment::Round) {
            // If two nodes fall silent at once, the leader declares neither down.
            wait_for("the leader misses the standby", TIMEOUT, || {
                self.cluster.nodes().into_iter().find(|node| node.name == standby && node.state != "ready")
            });
            self.end_fault(fault, &standby);
        }
        self.wait_for_writes(|node| node == standby);
        self.measure_failover(writer, begin)
    }

    fn begin_fault(&mut self, fault: Fault, node: &str) {
        match fault {
            Fault::PowerCut => self.cluster.cut_power(find_index(node)),
            Fault::Partition => self.cluster.agent_host(find_index(node)).disconnect(),
        }
    }

    /// Brings a node back.
    pub fn end_fault(&mut self, fault: Fault, node: &str) {
        match fault {
            Fault::PowerCut => self.cluster.restore_power(find_index(node)),
            Fault::Partition => self.cluster.agent_host(find_index(node)).reconnect(),
        }
    }

    fn stop_round(&self, writer: &str) -> StoppedSender {
        let agent = self.cluster.agent(find_index(writer)).expect("the agent runs").pid();
        let start = Instant::now();
        // A stream takes less time than the pause of `wait_for`.
        loop {
            let threads = fs::read_dir(format!("/proc/{agent}/task")).expect("the agent runs").flatten();
            let children: String = threads
                .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
                .collect();
            if let Some(sender) = children.split_whitespace().find_map(StoppedSender::stop) {
                return sender;
            }
            assert!(start.elapsed().as_secs() < TIMEOUT, "{writer} sends no round");
            sleep(Duration::from_millis(2));
        }
    }

    fn wait_for_event(&self, action: &str, since: Duration) {
        wait_for(action, TIMEOUT, || {
            self.cluster.events().into_iter().find(|event| {
                event.name == VOLUME && event.action == action && Duration::from_millis(event.at) > since
            })
        });
    }

    fn measure_failover(&self, writer: String, begin: Duration) -> Outcome {
        let entries = self.read_witness();
        let read_write = |entry: &Entry| match entry {
            Entry::Confirmed { number, time, .. } => Some((*number, *time)),
            Entry::Start { .. } => None,
        };
        let last = entries
            .iter()
            .rposition(|entry| matches!(entry, Entry::Confirmed { node, .. } if *node == writer));
        let (before, after) = entries.split_at(last.expect("the writer has written") + 1);
        let (last_write, end) = before.last().and_then(read_write).expect("the writer has written");
        let (next_write, resumed) = after.iter().find_map(read_write).expect("the standby has written");
        let lost = before.iter().rev().filter_map(read_write).take_while(|(number, _)| *number >= next_write);
        let (reported, snapshot) = self.read_failover();
        let events = self.cluster.events();
        let find_time = |action: &str| {
            let found = events.iter().filter(|event| event.name == VOLUME && event.action == action);
            Duration::from_millis(found.map(|event| event.at).max().unwrap_or_default()).saturating_sub(begin)
        };
        Outcome {
            writer,
            last_write,
            overrun: end.saturating_sub(begin),
            outage: resumed.saturating_sub(begin),
            detected: find_time("failing over"),
            promoted: find_time("failed over"),
            lost_writes: (last_write + 1).saturating_sub(next_write),
            loss: lost.map(|(_, time)| begin.saturating_sub(time)).max().unwrap_or_default(),
            reported: Duration::from_secs(reported),
            snapshot,
        }
    }
}
