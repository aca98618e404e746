//! Time of `wharf logs --grep` in a large log, compared with `grep` on the same files.

use crate::report::Report;
use anyhow::{Context, ensure};
use clap::Args;
use std::{
    process::Command,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Text of the lines that are searched. One of them follows each 10 MB.
const WANTED: &str = "7f3a9c51";
const ROUNDS: usize = 5;

/// Options of the benchmark.
#[derive(Args, Debug)]
pub struct LogSearchArgs {
    /// Size of the container's output in MB
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &LogSearchArgs, report: &mut Report) -> anyhow::Result<()> {
    let copies = args.megabytes.div_ceil(10);
    for (driver, file_names) in [("local", "local.*.log"), ("json-file", "json.log*")] {
        let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
        write_log(&cluster, driver, copies);
        let (first, second) = cluster.agent_dirs(0);
        let mut find = Command::new("find");
        let files =
            find.args([first, second]).args(["-name", file_names]).output().context("cannot run find")?;
        let files = String::from_utf8(files.stdout)?;
        ensure!(!files.is_empty(), "the agent has no files named {file_names}");
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["--text", "--only-matching", WANTED]).args(files.lines());
        let grep = time_search(&mut grep, copies)?;
        let wharf =
            time_search(&mut cluster.client_command(&["logs", "--grep", WANTED, "big/talk"]), copies)?;
        let ratio = wharf.as_secs_f64() / grep.as_secs_f64();
        println!("{driver}: wharf logs --grep needs {wharf:.0?}, grep {grep:.0?}; the ratio is {ratio:.2}");
        report.add(&format!("seconds of logs --grep with {driver}"), &wharf.as_secs_f64());
        report.add(&format!("seconds of grep with {driver}"), &grep.as_secs_f64());
    }
    Ok(())
}

/// Lets a container print `copies` times 100,000 lines of 100 bytes. They stay uncompressed for `grep`.
fn write_log(cluster: &Cluster, driver: &str, copies: usize) {
    let image = import_busybox(cluster, "1");
    let rest = "method=GET path=/api/orders/recent status=200 duration=12ms client=192.0.2.17 agent=curl/8.5";
    cluster.apply(&format!(
        "name: big
services:
  talk:
    image: {image}
    command:
      - sh
      - -c
      - |
        seq 100000 199999 | sed 's|$$| {rest}|' >/tmp/lines
        for copy in $$(seq {copies}); do cat /tmp/lines; echo request {WANTED}; done
        echo finished
        exec sleep 1h
    stop_signal: SIGKILL
    logging: {{driver: {driver}, options: {{max-size: 100m, max-file: '{}', compress: 'false'}}}}
",
        copies / 5 + 2
    ));
    let read_end = || cluster.run_line("logs --tail 1 big/talk");
    wait_until("the log is written", 900, read_end, |end| end.contains("finished"));
}

/// Returns the median time of a command that prints one line for each match.
fn time_search(command: &mut Command, matches: usize) -> anyhow::Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
        times.push(start.elapsed());
        let found = String::from_utf8_lossy(&output.stdout).lines().count();
        ensure!(found == matches, "{command:?} has found {found} of {matches} lines");
    }
    times.sort();
    Ok(times[ROUNDS / 2])
}
