//! Restricts the devices that a container may use on cgroup v2, with a small BPF program on its cgroup. On
//! cgroup v1, the embedded runtime uses the devices controller instead. Without a restriction, root in a
//! container could create a node for the host's disk and read it.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use crate::layout::{DeviceCgroup, DeviceKind, DeviceRule};

/// Commands of the system call `bpf`, and types and flags of its programs, from `<linux/bpf.h>`.
const PROG_LOAD: i32 = 5;
const PROG_ATTACH: i32 = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
const ALLOW_MULTI: u32 = 2;
/// Device types and kinds of access, `BPF_DEVCG_*`.
const TYPE_BLOCK: i32 = 1;
const TYPE_CHAR: i32 = 2;
const ACCESS_MKNOD: i32 = 1;
const ACCESS_READ: i32 = 2;
const ACCESS_WRITE: i32 = 4;

/// Character devices that every container may use, as in Docker: major, and minor or any.
const DEFAULT_DEVICES: [(i32, Option<i32>); 9] = [
    (1, Some(3)), // null
    (1, Some(5)), // zero
    (1, Some(7)), // full
    (1, Some(8)), // random
    (1, Some(9)), // urandom
    (5, Some(0)), // tty
    (5, Some(1)), // console
    (5, Some(2)), // ptmx
    (136, None),  // pts/*
];

/// Largest number of rules. Each takes at most six instructions, and the kernel accepts a million from
/// privileged processes.
const MAX_RULES: usize = 10_000;

/// eBPF instruction.
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// Destination in the low four bits, source in the high four bits.
    registers: u8,
    /// Position in memory, or number of instructions to skip if a condition is true.
    offset: i16,
    value: i32,
}

/// Used part of `union bpf_attr` for `BPF_PROG_LOAD`. The kernel takes the rest as zero.
#[repr(C)]
#[derive(Default)]
struct LoadAttributes {
    prog_type: u32,
    insn_cnt: u32,
    insns: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buf: u64,
}

/// Used part of `union bpf_attr` for `BPF_PROG_ATTACH`.
#[repr(C)]
struct AttachAttributes {
    target_fd: u32,
    attach_bpf_fd: u32,
    attach_type: u32,
    attach_flags: u32,
}

/// Restricts all processes of a cgroup to Docker's default devices and the devices in its rules. The kernel
/// keeps the program for as long as the cgroup exists.
pub(crate) fn restrict(cgroup: &DeviceCgroup) -> io::Result<()> {
    if cgroup.rules.len() > MAX_RULES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("more than {MAX_RULES} device rules"),
        ));
    }
    let directory = File::open(&cgroup.path)?;
    let program = load(&build_program(&cgroup.rules))?;
    let attributes = AttachAttributes {
        target_fd: directory.as_raw_fd().cast_unsigned(),
        attach_bpf_fd: program.as_raw_fd().cast_unsigned(),
        attach_type: ATTACH_CGROUP_DEVICE,
        // Other programs on this cgroup and its parents stay active. All of them must allow an access.
        attach_flags: ALLOW_MULTI,
    };
    bpf(PROG_ATTACH, &attributes).map(drop)
}

/// Returns a program that decides about one access to a device. Its input is `struct bpf_cgroup_dev_ctx`,
/// which has three words: `access << 16 | type`, the major number and the minor number. The program does
/// this:
///
/// ```text
/// if the access is mknod: allow
/// for each default device and each rule:
///     if type, major and minor match, and the rule permits the access: allow
/// deny
/// ```
fn build_program(rules: &[DeviceRule]) -> Vec<Instruction> {
    // Operation codes. The two conditions skip `offset` instructions if they are true.
    const LOAD_WORD: u8 = 0x61;
    const AND: u8 = 0x54;
    const SHIFT_RIGHT: u8 = 0x74;
    const MOVE: u8 = 0xbf;
    const SET: u8 = 0xb7;
    const IF_NOT_EQUAL: u8 = 0x55;
    const IF_ANY_BIT: u8 = 0x45;
    const EXIT: u8 = 0x95;
    // Registers. The kernel passes the address of the input in 1, and reads the result from 0.
    const RESULT: u8 = 0;
    const INPUT: u8 = 1;
    const ACCESS: u8 = 2;
    const TYPE: u8 = 3;
    const MAJOR: u8 = 4;
    const MINOR: u8 = 5;
    let instruction = |code, to: u8, from: u8, offset, value| Instruction {
        code,
        registers: to | from << 4,
        offset,
        value,
    };
    let allow = [instruction(SET, RESULT, 0, 0, 1), instruction(EXIT, 0, 0, 0, 0)];
    let deny = [instruction(SET, RESULT, 0, 0, 0), instruction(EXIT, 0, 0, 0, 0)];
    let allow_length: i16 = 2;
    let mut program = vec![
        // Splits the first word into the type and the access, and loads the other two words.
        instruction(LOAD_WORD, ACCESS, INPUT, 0, 0),
        instruction(MOVE, TYPE, ACCESS, 0, 0),
        instruction(AND, TYPE, 0, 0, 0xffff),
        instruction(SHIFT_RIGHT, ACCESS, 0, 0, 16),
        instruction(LOAD_WORD, MAJOR, INPUT, 4, 0),
        instruction(LOAD_WORD, MINOR, INPUT, 8, 0),
        // Creating a device node is harmless, because opening it is checked again.
        instruction(IF_NOT_EQUAL, ACCESS, 0, allow_length, ACCESS_MKNOD),
    ];
    program.extend(allow);
    let defaults = DEFAULT_DEVICES.iter().map(|(major, minor)| DeviceRule {
        kind: Some(DeviceKind::Character),
        major: Some(*major),
        minor: *minor,
        read: true,
        write: true,
    });
    for rule in defaults.chain(rules.iter().copied()) {
        // Conditions under which the rule does not apply, each as operation code, register and value.
        let mut mismatches = Vec::new();
        match rule.kind {
            Some(DeviceKind::Block) => mismatches.push((IF_NOT_EQUAL, TYPE, TYPE_BLOCK)),
            Some(DeviceKind::Character) => mismatches.push((IF_NOT_EQUAL, TYPE, TYPE_CHAR)),
            None => {}
        }
        if let Some(major) = rule.major {
            mismatches.push((IF_NOT_EQUAL, MAJOR, major));
        }
        if let Some(minor) = rule.minor {
            mismatches.push((IF_NOT_EQUAL, MINOR, minor));
        }
        let denied_read = if rule.read { 0 } else { ACCESS_READ };
        let denied_write = if rule.write { 0 } else { ACCESS_WRITE };
        let denied = denied_read | denied_write;
        if denied != 0 {
            mismatches.push((IF_ANY_BIT, ACCESS, denied));
        }
        // A mismatch jumps to the next rule: over the remaining conditions of this rule, and over `allow`.
        let mut remaining = i16::try_from(mismatches.len()).unwrap_or(0);
        for (condition, register, value) in mismatches {
            remaining -= 1;
            program.push(instruction(condition, register, 0, remaining + allow_length, value));
        }
        program.extend(allow);
    }
    program.extend(deny);
    program
}

fn load(program: &[Instruction]) -> io::Result<OwnedFd> {
    let license = c"Apache-2.0";
    let attributes = LoadAttributes {
        prog_type: PROG_TYPE_CGROUP_DEVICE,
        insn_cnt: u32::try_from(program.len()).map_err(io::Error::other)?,
        insns: program.as_ptr() as u64,
        license: license.as_ptr() as u64,
        ..LoadAttributes::default()
    };
    let fd = bpf(PROG_LOAD, &attributes)?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn bpf<T>(command: i32, attributes: &T) -> io::Result<i32> {
    // SAFETY: the attributes have the type that the command expects and are only read. The memory that they
    // point to lives until the caller returns.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { i32::try_from(result).map_err(io::Error::other) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::path::PathBuf;
    use std::process::Command;

    use super::*;
    use crate::host::HostFacts;

    /// Removes the cgroup, even if the test fails.
    struct Cgroup(PathBuf);

    impl Drop for Cgroup {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir(&self.0);
        }
    }

    #[test]
    fn only_default_devices_and_devices_in_rules_can_be_opened() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let host = HostFacts::detect().unwrap();
        let v2 = host.cgroup_mounts.iter().find(|m| m.v2).expect("this test needs a cgroup v2 hierarchy");
        let cgroup = Cgroup(v2.path.join(format!("wharf-test-devices-{}", std::process::id())));
        std::fs::create_dir(&cgroup.0).unwrap();
        let rule = |kind, major, minor, write| DeviceRule { kind, major, minor, read: true, write };
        let block = Some(DeviceKind::Block);
        let character = Some(DeviceKind::Character);
        let rules = vec![rule(block, Some(7), Some(1), true), rule(character, Some(10), None, false)];
        restrict(&DeviceCgroup { path: cgroup.0.clone(), rules }).unwrap();
        let node = tempfile::tempdir().unwrap();
        let allowed = |script: &str| {
            let procs = cgroup.0.join("cgroup.procs");
            let mut command = Command::new("/bin/sh");
            command.arg("-c").arg(script).current_dir(node.path());
            // SAFETY: only writes to a file between fork and exec; the test's other threads hold no lock it
            // needs.
            unsafe { command.pre_exec(move || std::fs::write(&procs, "0")) };
            command.stderr(std::process::Stdio::null()).status().unwrap().success()
        };
        assert!(allowed(
            ": > /dev/null && head -c 1 /dev/zero > /dev/null && head -c 1 /dev/urandom > /dev/null"
        ));
        assert!(allowed("mknod kmsg c 1 11"), "nodes can be created");
        assert!(!allowed("exec 3< kmsg"), "but not opened");
        assert!(allowed("mknod disk b 7 0"));
        assert!(!allowed("exec 3< disk"));
        assert!(allowed("mknod other b 7 1 && exec 3<> other"), "a rule allows it");
        assert!(allowed("mknod hwrng c 10 183 && exec 3< hwrng"), "a rule allows reading");
        assert!(!allowed("exec 3> hwrng"), "but not writing");
    }
}
