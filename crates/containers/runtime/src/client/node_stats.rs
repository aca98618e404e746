//! Reads the CPU time of the whole node. Clients compare it with the CPU time of a container, to show the
//! usage in percent.

use std::fs;
use std::time::Duration;

use super::process_info::ticks_to_time;

/// Returns the time that all CPUs have spent since the node's start, idle or not, in nanoseconds.
pub(crate) fn read_cpu_nanos() -> u64 {
    let ticks = sum_ticks(&fs::read_to_string("/proc/stat").unwrap_or_default());
    u64::try_from(ticks_to_time(ticks).unwrap_or(Duration::ZERO).as_nanos()).unwrap_or(u64::MAX)
}

/// Adds up the first line of `/proc/stat`: user, nice, system, idle, iowait, irq and softirq. As in Docker,
/// the time that other virtual machines used does not count.
fn sum_ticks(stat: &str) -> u64 {
    let line = stat.lines().next().unwrap_or_default();
    line.split_whitespace().skip(1).take(7).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_counts_and_the_time_of_other_machines_does_not() {
        assert_eq!(sum_ticks("cpu  1 2 3 4000 5 6 7 80000 9 10\ncpu0 1 1 1 1 1 1 1 1 1 1\n"), 4024);
        assert_eq!(sum_ticks(""), 0);
        assert!(read_cpu_nanos() > 0);
    }
}
