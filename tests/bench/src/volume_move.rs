//! Pause of a program while its volume is moved or copied.

use crate::report::{Report, report_times};
use clap::Args;
use std::time::{Duration, Instant};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Arguments of `move`.
#[derive(Args, Debug)]
pub struct MoveArgs {
    /// Number of moves and of snapshots
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,

    /// Size of the volume in MiB. It is a single file, all of which has to be read again during the pause
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=30_000))]
    size: u32,

    /// Measure only the pauses of the volume, or only that of Redis, whose data has the same size
    #[arg(long, value_parser = ["volume", "memory"])]
    only: Option<String>,
}

const SERVICE: &str = "bench/writer";
const TIMEOUT_SECONDS: u64 = 300;

/// Returns a stack whose program overwrites 1 MiB every tenth of a second, and notes the time in hundredths
/// of a second.
fn create_stack(image: &str, size: u32) -> String {
    format!(
        r#"name: bench
services:
  writer:
    image: {image}
    command:
      - sh
      - -ec
      - |
        [ -e /data/file ] || dd if=/dev/urandom of=/data/file bs=1M count={size} conv=fsync
        while usleep 100000; do
          dd if=/dev/urandom of=/data/file bs=1M count=1 seek=$$((RANDOM % {size})) conv=notrunc 2>/dev/null &
          read time _ </proc/uptime
          echo $${{time/./}} >>/data/times
        done
    init: true
    volumes: ["data:/data"]
volumes:
  data:
"#
    )
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &MoveArgs, report: &mut Report) {
    if args.only.as_deref() != Some("memory") {
        measure_volume(args, report);
    }
    if args.only.as_deref() != Some("volume") {
        crate::task_move::measure(args.rounds, args.size, report);
    }
}

fn measure_volume(args: &MoveArgs, report: &mut Report) {
    let cluster = Cluster::start_with(Options { agents: 2, ..Options::realistic() });
    cluster.apply(&create_stack(&import_busybox(&cluster, "1"), args.size));
    let [mut moves, mut move_pauses, mut snapshot_pauses] = [const { Vec::new() }; 3];
    for _ in 0..args.rounds {
        let node = &cluster.wait_for_running(SERVICE, 1, TIMEOUT_SECONDS)[0].node;
        let other = if node == "a1" { "a2" } else { "a1" };
        let (duration, pause) =
            measure_command(&cluster, &["volume", "move", "bench_data", "--to", other, "--detach"]);
        moves.push(duration);
        move_pauses.push(pause);
        snapshot_pauses
            .push(measure_command(&cluster, &["volume", "snapshot", "bench_data", "--name", "copy"]).1);
        cluster.run_ok(&["volume", "rm", "bench_data", "--snapshot", "copy", "--yes"]);
    }
    report_times(report, "whole move", &moves);
    report_times(report, "longest time between two writes during a move", &move_pauses);
    report_times(report, "longest time between two writes during a snapshot", &snapshot_pauses);
}

/// Runs a command of `wharf`. Returns its duration, and the longest time between two writes of the program.
fn measure_command(cluster: &Cluster, command: &[&str]) -> (Duration, Duration) {
    let before = wait_for_writes(cluster).len();
    let start = Instant::now();
    cluster.run_ok(command);
    let duration = start.elapsed();
    let times = wait_for_writes(cluster);
    let pause = times[before - 1..].windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max();
    (duration, Duration::from_millis(pause.unwrap_or_default() * 10))
}

/// Waits until the program has written again, and returns the times of all its writes.
fn wait_for_writes(cluster: &Cluster) -> Vec<u64> {
    let node = usize::from(cluster.wait_for_running(SERVICE, 1, TIMEOUT_SECONDS)[0].node == "a2");
    let file = cluster.agent_dirs(node).1.join("volumes/bench_data/_data/times");
    let read = || -> Vec<u64> {
        std::fs::read_to_string(&file)
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect()
    };
    let before = read().len();
    wait_until("the program writes", TIMEOUT_SECONDS, read, |times| times.len() > before + 5)
}
