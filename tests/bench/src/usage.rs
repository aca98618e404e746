//! CPU time, memory, disk writes and priority of processes.

use std::{fs, process::Command, time::Duration};

use anyhow::Context;

/// Unit of CPU times in `/proc`. It is always 10 ms, independent of the kernel's tick.
const TICK: Duration = Duration::from_millis(10);

/// Returns the total CPU time of these processes. Processes that have ended do not count.
pub fn cpu_time(pids: &[u32]) -> Duration {
    pids.iter().filter_map(|pid| process_cpu_time(*pid)).sum()
}

/// Returns the CPU time of this process.
pub fn own_cpu_time() -> Duration {
    process_cpu_time(std::process::id()).unwrap_or_default()
}

/// Returns the CPU time of a process and all its descendants, including the descendants that have ended.
pub fn tree_cpu_time(pid: u32) -> Duration {
    TreeUsage::read(&[pid]).cpu_time
}

/// Returns the CPU time of the whole machine: in programs, and in the kernel.
pub fn read_machine_times() -> anyhow::Result<(Duration, Duration)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let times: Vec<u64> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _io_wait, interrupts, soft_interrupts, ..] = times[..] else {
        anyhow::bail!("/proc/stat has too few times");
    };
    Ok((ticks(user + nice), ticks(system + interrupts + soft_interrupts)))
}

/// Usage of some processes and their descendants.
pub struct TreeUsage {
    /// CPU time of all of them, including descendants that have ended.
    pub cpu_time: Duration,
    /// For each of the first processes, the page faults of its ended children. Every child has some.
    pub child_faults: Vec<u64>,
}

impl TreeUsage {
    /// Reads the usage of these processes.
    pub fn read(roots: &[u32]) -> Self {
        let names = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.file_name());
        let pids = names.filter_map(|name| name.to_str()?.parse::<u32>().ok());
        let all: Vec<Stat> = pids.filter_map(Stat::read).collect();
        let mut process_tree = roots.to_vec();
        let mut next = 0;
        while let Some(parent) = process_tree.get(next).copied() {
            process_tree
                .extend(all.iter().filter(|process| process.parent == parent).map(|process| process.pid));
            next += 1;
        }
        let members = all.iter().filter(|process| process_tree.contains(&process.pid));
        TreeUsage {
            cpu_time: members.map(|process| ticks(process.own + process.children)).sum(),
            child_faults: roots
                .iter()
                .map(|pid| Stat::read(*pid).map_or(0, |root| root.child_faults))
                .collect(),
        }
    }
}

/// Usage of some processes, and of the descendants that they have waited for.
pub struct ProcessUsage {
    /// User and system time.
    pub cpu_time: Duration,
    /// Bytes that they have caused to be written to disks. Files in memory do not count.
    pub written_bytes: u64,
}

impl ProcessUsage {
    /// Reads the sums for these processes. Fails if a process has ended, because its usage would be missing.
    pub fn read(pids: &[u32]) -> anyhow::Result<Self> {
        let mut usage = ProcessUsage { cpu_time: Duration::ZERO, written_bytes: 0 };
        for pid in pids {
            let stat = Stat::read(*pid).with_context(|| format!("process {pid} has ended"))?;
            usage.cpu_time += ticks(stat.own + stat.children);
            usage.written_bytes += read_number(*pid, "io", "write_bytes:")?;
        }
        Ok(usage)
    }
}

/// Returns the proportional set size of a process in KiB: a page that several processes share counts in
/// parts.
pub fn read_pss_kib(pid: u32) -> anyhow::Result<u64> {
    read_number(pid, "smaps_rollup", "Pss:")
}

/// Returns the number after `key` in a file of `/proc/PID`.
fn read_number(pid: u32, file: &str, key: &str) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let number =
        text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("{path} has no {key}"))
}

fn process_cpu_time(pid: u32) -> Option<Duration> {
    Some(ticks(Stat::read(pid)?.own))
}

/// Fields of `/proc/PID/stat`.
struct Stat {
    pid: u32,
    parent: u32,
    /// User and system time in ticks.
    own: u64,
    /// Time of children that have ended, in ticks.
    children: u64,
    /// Minor page faults of these children.
    child_faults: u64,
}

impl Stat {
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses can contain any character.
        let (_, rest) = stat.rsplit_once(')')?;
        // Fields are counted from 0 after the name: 1 is the parent, 8 the faults of children, 11 and 12 are
        // the own times, 13 and 14 the times of children.
        let fields: Vec<&str> = rest.split_whitespace().collect();
        // User and system time are adjacent fields.
        let time = |index: usize| -> Option<u64> {
            Some(fields.get(index)?.parse::<u64>().ok()? + fields.get(index + 1)?.parse::<u64>().ok()?)
        };
        Some(Stat {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            own: time(11)?,
            children: time(13)?,
            child_faults: fields.get(8)?.parse().ok()?,
        })
    }
}

fn ticks(count: u64) -> Duration {
    TICK * u32::try_from(count).unwrap_or(u32::MAX)
}

/// Lets a process and its later children run before the agents, as if it had a machine of its own.
pub fn raise_priority(pid: u32) -> anyhow::Result<()> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        // The command fails for a thread that has just ended.
        let output =
            Command::new("renice").args(["--priority", "-15", "-p"]).arg(thread?.file_name()).output();
        output.context("cannot run renice")?;
    }
    Ok(())
}
