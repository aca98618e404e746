//! Outage of a program while `wharf adopt` takes it over from Docker, and gives it back.

use crate::report::{Report, report_times};
use anyhow::{Result, ensure};
use clap::Args;
use std::{
    fs,
    time::{Duration, Instant},
};
use wharf_tests::{
    Cluster, Dockerd, Engine, Options,
    ledger::{Writer, read_file},
};

/// Arguments of `adopt`.
#[derive(Args, Debug)]
pub struct AdoptArgs {
    /// Number of takeovers and of returns for each size
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,

    /// Size of the large volume in MiB. It has files of 10 MiB that do not change, and a log that grows. The
    /// disk needs three times this size
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    size: u32,
}

/// Size of each file in MiB. The small volume has one.
const FILE_SIZE: u32 = 10;

/// Runs the benchmark and prints the results.
pub fn measure(args: &AdoptArgs, report: &mut Report) -> Result<()> {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
    let dockerd = Dockerd::start_on_node(&cluster, 0, Engine::Debian13);
    dockerd.import_ledger("ledger:1", None);
    dockerd.run_line("run --detach --name bench --restart always -p 8000:8000 -v bench:/data ledger:1");
    let address = format!("{}:8000", cluster.agent_host(0).address);
    let writer = Writer::start_for_ledger(cluster.client_host(), &address);
    for size in [FILE_SIZE, args.size] {
        let count = size / FILE_SIZE;
        let fill = format!(
            "for n in $(seq {count}); do dd if=/dev/urandom of=/data/$n bs=1M count={FILE_SIZE}; done; sync"
        );
        dockerd.run_ok(&["exec", "bench", "sh", "-ec", &fill]);
        let (mut takeovers, mut returns) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            takeovers.push(measure_command(&cluster, &writer, &["adopt", "--yes"])?);
            returns.push(measure_command(&cluster, &writer, &["adopt", "--undo", "--yes"])?);
            writer.check(|| read_file(cluster.client_host(), &address, "/data/log"));
            // Each return keeps Docker's former data.
            for entry in fs::read_dir(cluster.path("dockerd-a1/data/volumes/bench"))?.flatten() {
                if entry.file_name().to_string_lossy().starts_with("before-wharf") {
                    fs::remove_dir_all(entry.path())?;
                }
            }
        }
        report_times(report, &format!("outage of a takeover with {size} MiB"), &takeovers);
        report_times(report, &format!("outage of a return with {size} MiB"), &returns);
    }
    Ok(())
}

/// Runs a command of `wharf`, and returns the longest time between two confirmed writes.
fn measure_command(cluster: &Cluster, writer: &Writer, args: &[&str]) -> Result<Duration> {
    let start = Instant::now();
    // The command writes a Compose file below its directory.
    let output = cluster.client_command(args).current_dir(cluster.path(".")).output()?;
    ensure!(output.status.success(), "wharf {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(writer.find_outage(start))
}
