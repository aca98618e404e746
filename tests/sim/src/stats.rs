//! Counters of simulated runs.

use std::{collections::BTreeMap, fmt};

/// Counters of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of runs.
    pub seeds: u64,
    /// Simulated time in microseconds.
    pub simulated: u64,
    /// Handled events.
    pub events: u64,
    /// Committed commands.
    pub commands: u64,
    /// Acknowledged writes of clients.
    pub writes: u64,
    /// Completed reads of clients.
    pub reads: u64,
    /// Terms with a leader.
    pub terms: u64,
    /// Started containers.
    pub containers: u64,
    /// Runs of jobs that have started at a due time.
    pub runs: u64,
    /// Completed moves of volumes.
    pub volume_moves: u64,
    /// Completed moves of tasks with their memory.
    pub task_moves: u64,
    /// Opened sessions.
    pub sessions: u64,
    /// Nodes that were declared down although their agent ran and the network connected them.
    pub false_alarms: u64,
    /// Created snapshots.
    pub snapshots: u64,
    /// Snapshots received from a leader.
    pub installs: u64,
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
}

impl Stats {
    /// Counts a fault of this kind.
    pub fn count_fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Stats) {
        self.seeds += other.seeds;
        self.simulated += other.simulated;
        self.events += other.events;
        self.commands += other.commands;
        self.writes += other.writes;
        self.reads += other.reads;
        self.terms += other.terms;
        self.containers += other.containers;
        self.runs += other.runs;
        self.volume_moves += other.volume_moves;
        self.task_moves += other.task_moves;
        self.sessions += other.sessions;
        self.false_alarms += other.false_alarms;
        self.snapshots += other.snapshots;
        self.installs += other.installs;
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Hundredths of an hour, which are printed as a decimal fraction.
        let hours = self.simulated / 36_000_000;
        writeln!(f, "seeds              {}", self.seeds)?;
        writeln!(f, "simulated hours    {}.{:02}", hours / 100, hours % 100)?;
        writeln!(f, "events             {}", self.events)?;
        writeln!(f, "commands committed {}", self.commands)?;
        writeln!(f, "writes and reads   {} acknowledged, {} completed", self.writes, self.reads)?;
        writeln!(f, "leaders            {}", self.terms)?;
        writeln!(f, "sessions           {}", self.sessions)?;
        writeln!(f, "false alarms       {}", self.false_alarms)?;
        writeln!(f, "containers started {}", self.containers)?;
        writeln!(f, "runs of schedules  {}", self.runs)?;
        writeln!(f, "moves              {} volumes, {} running tasks", self.volume_moves, self.task_moves)?;
        writeln!(f, "snapshots          {} created, {} installed", self.snapshots, self.installs)?;
        writeln!(f, "faults             {}", self.faults.values().sum::<u64>())?;
        for (kind, count) in &self.faults {
            writeln!(f, "  {kind:<24} {count}")?;
        }
        Ok(())
    }
}
