//! Measures the cost of a state with a million tasks: memory, snapshots, a new follower and a restart.
//!
//! `cargo run --release -p wharf-controller --example million_tasks` accepts the numbers of tasks, services
//! and nodes, and a directory for the logs: `-- 1000000 1000 10000 /var/tmp/million`. It uses real Raft on
//! real files. Only the network is simulated.

mod probe;
mod replica;
mod state;
mod timer;
mod transport;

use std::{
    path::{Path, PathBuf},
    process::Command as Process,
    sync::Arc,
    time::{Duration, Instant},
};

use probe::{Measurement, Probe};
use replica::Member;
use state::Size;
use timer::Operation;
use wharf_leader::{
    orchestrator::{Limits, Scope, reconcile},
    scheduler::schedule,
};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Number of commands after the last snapshot, which a restart has to apply.
const COMMANDS_AFTER_SNAPSHOT: usize = 20_000;

/// The same allocator as in the controller.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if let [restart, path] = &arguments[..]
        && restart == "restart"
    {
        return runtime.block_on(measure_restart(Path::new(path)));
    }
    let number = |at: usize, default| match arguments.get(at) {
        Some(text) => text.parse::<usize>().map_err(|_| format!("{text} is not a number")),
        None => Ok(default),
    };
    let size = Size { tasks: number(0, 1_000_000)?, services: number(1, 1_000)?, nodes: number(2, 10_000)? };
    let temporary_directory = tempfile::tempdir()?;
    let dir = arguments.get(3).map_or(temporary_directory.path().to_owned(), PathBuf::from);
    runtime.block_on(measure(&dir, size))?;
    // Use a separate process, so that its memory usage is only the usage of the restart.
    let status = Process::new(std::env::current_exe()?).arg("restart").arg(dir.join("1.redb")).status()?;
    if status.success() { Ok(()) } else { Err("the restart failed".into()) }
}

async fn measure(dir: &Path, size: Size) -> Result<(), Failure> {
    // The members send their messages to each other through this map.
    let replicas = Arc::default();
    let before = memory_usage("VmRSS:");
    let started_at = Instant::now();
    let leader = Member::bootstrap(dir.join("1.redb"), 1, &replicas)?;
    leader.wait("a leader", |status| status.leading).await?;
    state::create(&leader, size).await?;
    let grown = memory_usage("VmRSS:").saturating_sub(before);
    println!(
        "built in {:.1?}: {} MiB resident, {} bytes a task; peak {} MiB",
        started_at.elapsed(),
        grown >> 20,
        grown / size.tasks.max(1) as u64,
        memory_usage("VmHWM:") >> 20,
    );

    let measurement = Measurement::start(&leader);
    tokio::time::sleep(Duration::from_secs(3)).await;
    measurement.report("idle").await;

    let previous_snapshot = leader.status().snapshot_index;
    let captured_before = leader.timer.count(Operation::Captured);
    // Write until the leader takes a snapshot.
    let writer = Probe::large_writes(&leader);
    while leader.timer.count(Operation::Captured) == captured_before {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    writer.stop().await;
    let started_at = Instant::now();
    let measurement = Measurement::start(&leader);
    leader.wait("a snapshot", |status| status.snapshot_index > previous_snapshot).await?;
    println!(
        "a snapshot in {:.2?}: {} MiB; captured on the replica's thread in {:.0?}, file {} MiB",
        started_at.elapsed(),
        leader.timer.snapshot_bytes() >> 20,
        leader.timer.last(Operation::Captured),
        std::fs::metadata(dir.join("1.redb"))?.len() >> 20,
    );
    // The next write deletes the entries that the snapshot covers.
    tokio::time::sleep(Duration::from_secs(1)).await;
    measurement.report("during the snapshot and the compaction").await;

    let term = leader.status().term;
    let measurement = Measurement::start(&leader);
    let started_at = Instant::now();
    let follower = Member::join(dir.join("2.redb"), 2, &replicas)?;
    // `two` stands for an address, which the simulated network does not need.
    leader.handle.add_learner(2, b"two".to_vec()).await?;
    follower.wait("a snapshot", |status| status.snapshot_index > 0).await?;
    let arrived = started_at.elapsed();
    let last = leader.status().last_index;
    follower.wait("all entries", |status| status.applied >= last).await?;
    println!(
        "a new follower: snapshot received after {arrived:.2?}, read in {:.2?}, restored in {:.0?}, caught up \
         after {:.2?}; the leader's term {}",
        follower.timer.last(Operation::Decoded),
        follower.timer.last(Operation::Restored),
        started_at.elapsed(),
        if leader.status().term == term { "stayed" } else { "changed" },
    );
    measurement.report("on the leader at the same time").await;
    follower.stop().await?;
    state::write_labels(&leader, COMMANDS_AFTER_SNAPSHOT).await?;
    leader.stop().await
}

/// Measures the start of a controller with existing data.
async fn measure_restart(path: &Path) -> Result<(), Failure> {
    let replicas = Arc::default();
    let started_at = Instant::now();
    let (member, opened) = Member::start(path, 1, &replicas)?;
    let restored = started_at.elapsed();
    let status = member.status();
    let last = status.last_index;
    let snapshot = status.snapshot_index;
    member.wait("all entries", |status| status.applied >= last).await?;
    println!(
        "a restart in {:.2?} ({:.2?} of processor time): file opened and checked after {opened:.2?}, log and snapshot read \
         after {restored:.2?} (the snapshot in {:.2?}), then {} entries applied; {} MiB resident, peak {} MiB",
        started_at.elapsed(),
        processor_time(),
        member.timer.last(Operation::Decoded),
        last - snapshot,
        memory_usage("VmRSS:") >> 20,
        memory_usage("VmHWM:") >> 20,
    );
    let state = member.published.state();
    let tasks = state.task_count() as u64;
    println!("{tasks} tasks: {} bytes each", memory_usage("VmRSS:") / tasks.max(1));
    let (now, started_at, before) = (state.now().plus_millis(1), Instant::now(), processor_time());
    let changes = reconcile(&state, &Scope::All, now, &Limits::default());
    println!(
        "first decisions of a new leader: orchestrators {:.2?} ({:.2?} of processor time, {} commands), scheduler {:.2?}",
        started_at.elapsed(),
        processor_time().saturating_sub(before),
        changes.commands.len(),
        timer::measure(|| drop(schedule(&state, state.now()))),
    );
    member.stop().await
}

/// Returns the processor time of this process. On a busy machine it is more meaningful than the elapsed time.
fn processor_time() -> Duration {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace();
    // These are `utime` and `stime`, in ticks of 10 ms.
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

/// Returns the memory usage of this process in bytes: the current one (`VmRSS:`) or the largest one
/// (`VmHWM:`).
fn memory_usage(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    value.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10
}
