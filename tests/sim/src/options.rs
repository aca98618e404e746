//! Settings of a simulated run, which depend only on its seed.

use super::{
    checks::Swaps,
    faults::FaultKind,
    rng::Rng,
    time::{MILLI, Micros, SECOND},
};
use std::time::Duration;
use wharf_controller::base::settings::Timings;
use wharf_model::level::Level;

/// Maximum errors of clocks in milliseconds. The last one is longer than results of requests are kept.
const CLOCK_OFFSETS: [u64; 5] = [0, 100, 5_000, 120_000, 1_200_000];

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of controllers at the start.
    pub controllers: usize,
    /// Number of nodes at the start.
    pub nodes: usize,
    /// Number of clients besides the one that operates the cluster.
    pub clients: usize,
    /// Time with faults.
    pub fault_time: Micros,
    /// Longest time after the faults until the cluster has converged.
    pub recovery_time: Micros,
    /// Mean time between two faults.
    pub fault_interval: Micros,
    /// Kinds of faults that replace those of the seed.
    pub fault_kinds: Option<&'static [FaultKind]>,
    /// Mean time between two operations of a client.
    pub think_time: Micros,
    /// Time between two ticks, in which Raft counts its timeouts.
    pub tick: Micros,
    /// Maximum difference between election timeouts in ticks. Small values cause contested elections.
    pub election_jitter: u64,
    /// Mean time for a transaction on a controller's disk.
    pub disk_delay: Micros,
    /// Mean time for a flush of an agent's database.
    pub agent_disk_delay: Micros,
    /// Mean time to pull an image.
    pub pull_time: Micros,
    /// Number of entries after which a snapshot is created.
    pub snapshot_entries: u64,
    /// Maximum size of the entries in one message, in bytes.
    pub message_bytes: u64,
    /// Maximum size of cached entries, and of entries that wait to be applied, in bytes.
    pub cache_bytes: usize,
    /// Maximum error of the machines' clocks, in milliseconds.
    pub max_clock_offset_millis: i64,
    /// Time after which the tasks of a node that is down count as ended without a report of its agent, in
    /// milliseconds.
    pub orphan_after: u64,
    /// Time without changes after which nodes that failed together are declared down.
    pub mass_loss_hold: Duration,
    /// Number of missed heartbeats after which a node with an unreachable machine is down.
    pub missed_if_unreachable: u32,
    /// Number of retransmissions of a frame before their interval begins to double.
    pub linear_retries: u32,
    /// Feature level at the start. Only a simulated upgrade starts below the newest one.
    pub level: Level,
    /// True if pulls and containers can fail.
    pub failures_enabled: bool,
    /// True if jobs have schedules, and clients move volumes and tasks.
    pub has_schedules_and_moves: bool,
    /// True if services have priorities and affinities, and compete for memory.
    pub has_priorities: bool,
    /// Whether the services of a stack use the same volumes, so that an update can swap them.
    pub swaps: Swaps,
    /// True if a client undoes an update as soon as the cluster has. By chance, that happens in few runs.
    pub undoes_twice: bool,
}

impl Options {
    /// Draws the settings of a seed. Values that are listed several times are more likely.
    #[must_use]
    pub fn choose(rng: &mut Rng) -> Self {
        let choose = |rng: &mut Rng, values: &[u64]| rng.choose(values).copied().unwrap_or_default();
        let controllers = choose(rng, &[3, 3, 3, 5]);
        let message_bytes = choose(rng, &[200, 4_000, 256_000]);
        let cache_bytes = choose(rng, &[500, 20_000, 4 << 20]);
        Options {
            controllers: usize::try_from(controllers).unwrap_or(3),
            nodes: usize::try_from(rng.range(3..=8)).unwrap_or(3),
            clients: usize::try_from(rng.range(2..=4)).unwrap_or(2),
            fault_time: rng.range(40..=150) * SECOND,
            recovery_time: 600 * SECOND,
            fault_interval: rng.range(1..=6) * SECOND,
            fault_kinds: None,
            think_time: rng.range(200..=2_000) * MILLI,
            tick: choose(rng, &[50, 100, 150]) * MILLI,
            election_jitter: choose(rng, &[2, 9, 9]),
            disk_delay: choose(rng, &[200, 1_000, 5_000]),
            agent_disk_delay: choose(rng, &[1_000, 10_000]),
            pull_time: rng.range(50..=2_000) * MILLI,
            snapshot_entries: choose(rng, &[40, 150, 600, 5_000]),
            message_bytes,
            cache_bytes: usize::try_from(cache_bytes).unwrap_or(500),
            max_clock_offset_millis: i64::try_from(choose(rng, &CLOCK_OFFSETS)).unwrap_or(0),
            orphan_after: choose(rng, &[20_000, 24 * 60 * 60 * 1_000]),
            mass_loss_hold: Duration::from_secs(choose(rng, &[12, 30, 120])),
            missed_if_unreachable: Timings::default().missed_if_unreachable,
            // `TCP_THIN_LINEAR_RETRIES` of Linux.
            linear_retries: 6,
            level: Level::NEWEST,
            failures_enabled: true,
            has_schedules_and_moves: rng.chance(0.45),
            has_priorities: rng.chance(0.3),
            swaps: if rng.chance(0.5) { Swaps::Possible } else { Swaps::Never },
            undoes_twice: false,
        }
    }
}
