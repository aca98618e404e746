//! Reads information about a process from `/proc`, as for `docker top`.

use std::fs;
use std::time::{Duration, SystemTime};

use procfs::process::Stat;

use crate::api::ProcessInfo;
use crate::sessions::read_stat;

/// Longest command line that is returned, in bytes.
const MAX_COMMAND_LENGTH: usize = 512;

/// Returns a process, or `None` if it has exited.
pub(crate) fn read(pid: i32) -> Option<ProcessInfo> {
    let stat = read_stat(pid)?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    parse(pid, &stat, &status, &command_line)
}

/// Combines the contents of the files `stat`, `status` and `cmdline` in `/proc/PID`.
fn parse(pid: i32, stat: &Stat, status: &str, command_line: &[u8]) -> Option<ProcessInfo> {
    let field = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    let arguments = String::from_utf8_lossy(&command_line[..command_line.len().min(MAX_COMMAND_LENGTH)]);
    let command = arguments.trim_end_matches('\0').replace('\0', " ");
    let memory = field("VmRSS:").and_then(|text| text.trim_end_matches(" kB").parse::<u64>().ok());
    Some(ProcessInfo {
        pid,
        // The id in the innermost namespace comes last.
        inner_pid: field("NSpid:")
            .and_then(|text| text.split_whitespace().last()?.parse().ok())
            .unwrap_or(pid),
        parent: stat.ppid,
        uid: field("Uid:").and_then(|text| text.split_whitespace().next()?.parse().ok())?,
        cpu: ticks_to_time(stat.utime.checked_add(stat.stime)?)?,
        memory: memory.unwrap_or(0) * 1024,
        command: if command.is_empty() { format!("[{}]", stat.comm) } else { command },
        name: stat.comm.clone(),
        state: stat.state,
        group: stat.pgrp,
        session: stat.session,
        terminal: find_terminal_name(stat.tty_nr.cast_unsigned()).unwrap_or_default(),
        started_at: read_boot_time().checked_add(ticks_to_time(stat.starttime)?)?,
        virtual_memory: stat.vsize,
        nice: i32::try_from(stat.nice).ok()?,
        threads: u32::try_from(stat.num_threads).ok()?,
    })
}

/// Returns the name of a terminal below `/dev`, for its device number in `/proc`.
fn find_terminal_name(device: u32) -> Option<String> {
    /// Major number of the devices in `/dev/pts`.
    const PTS: u32 = 136;
    /// Major number of consoles and serial ports.
    const CONSOLES: u32 = 4;
    /// Minor number of the first serial port. Lower numbers are consoles.
    const FIRST_SERIAL_PORT: u32 = 64;
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    match major {
        PTS => Some(format!("pts/{minor}")),
        CONSOLES if minor < FIRST_SERIAL_PORT => Some(format!("tty{minor}")),
        CONSOLES => Some(format!("ttyS{}", minor - FIRST_SERIAL_PORT)),
        _ => None,
    }
}

/// Returns the time at which the machine was started.
fn read_boot_time() -> SystemTime {
    let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds = uptime.split_whitespace().next().and_then(|seconds| seconds.parse().ok());
    let uptime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let now = SystemTime::now();
    now.checked_sub(uptime.unwrap_or_default()).unwrap_or(now)
}

/// Converts clock ticks to a time. Returns `None` if the number is too large.
pub(super) fn ticks_to_time(ticks: u64) -> Option<Duration> {
    Some(Duration::from_millis(ticks.checked_mul(1000)? / read_clock_ticks()))
}

/// Returns the number of clock ticks per second.
fn read_clock_ticks() -> u64 {
    // SAFETY: takes a plain number.
    let ticks = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    u64::try_from(ticks).unwrap_or(100).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use procfs::FromRead;

    #[test]
    fn process_names_can_contain_any_character() {
        let line = "42 (a) (b) c) S 7 42 42 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 1 0 9 8 7".to_owned()
            + &" 0".repeat(28);
        let stat = &Stat::from_read(line.as_bytes()).unwrap();
        let status = "Name:\tx\nUid:\t101\t101\t101\t101\nNSpid:\t42\t3\nVmRSS:\t   12 kB\n";
        let process = parse(42, stat, status, b"sh\0-c\0true\0").unwrap();
        assert_eq!((process.inner_pid, process.parent, process.uid, process.memory), (3, 7, 101, 12 << 10));
        // The command has used 150 clock ticks in user mode and 50 in kernel mode.
        assert_eq!(
            (process.command.as_str(), process.cpu),
            ("sh -c true", Duration::from_millis(200_000 / read_clock_ticks()))
        );
        assert_eq!(parse(42, stat, status, b"").unwrap().command, "[a) (b) c]");
        assert!(Stat::from_read(&b""[..]).is_err());
        assert_eq!((process.name.as_str(), process.state, process.terminal.as_str()), ("a) (b) c", 'S', ""));
        assert_eq!((process.group, process.session, process.nice, process.threads), (42, 42, 0, 1));
        assert_eq!(process.virtual_memory, 8);
    }

    #[test]
    fn terminals_are_named() {
        // The device number of `/dev/pts/3` is 136:3. Large minor numbers are split around the major number.
        let names =
            [(136 << 8) | 3, (136 << 8) | 0x10_0001, (4 << 8) | 1, (4 << 8) | 65, 0].map(find_terminal_name);
        let expected = ["pts/3", "pts/257", "tty1", "ttyS1"].map(|name| Some(name.to_owned()));
        assert_eq!(names[..4], expected);
        assert_eq!(names[4], None);
    }

    #[test]
    fn information_about_this_process_can_be_read() {
        let own = i32::try_from(std::process::id()).unwrap();
        let process = read(own).unwrap();
        assert!(process.memory > 0 && process.threads > 0);
    }
}
