//! System call filters. They are compiled once per profile and loaded by each container's process, because
//! compiling takes longer than all other steps of starting a container.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use anyhow::{Context, bail};
use libcontainer::oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
    LinuxSyscall,
};
use libseccomp::{ScmpAction, ScmpArch, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::sys::memfd::{MFdFlags, memfd_create};

/// Size of a BPF instruction in bytes.
const INSTRUCTION_SIZE: usize = 8;
/// Largest number of instructions that the kernel accepts.
const MAX_INSTRUCTIONS: usize = 4096;

/// Compiled filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CompiledFilter(Vec<u8>);

impl CompiledFilter {
    /// Reads a filter written by [`compile_seccomp_filter`].
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let bytes = std::fs::read(path)?;
        let count = bytes.len() / INSTRUCTION_SIZE;
        if count == 0 || count > MAX_INSTRUCTIONS || !bytes.len().is_multiple_of(INSTRUCTION_SIZE) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a compiled seccomp filter"));
        }
        Ok(Self(bytes))
    }

    /// Applies the filter to this process and its future children. The process needs `no_new_privs` or
    /// `CAP_SYS_ADMIN`.
    pub(crate) fn load(&self) -> io::Result<()> {
        let instructions: Vec<libc::sock_filter> = self
            .0
            .chunks_exact(INSTRUCTION_SIZE)
            .map(|b| libc::sock_filter {
                code: u16::from_ne_bytes([b[0], b[1]]),
                jt: b[2],
                jf: b[3],
                k: u32::from_ne_bytes([b[4], b[5], b[6], b[7]]),
            })
            .collect();
        let program = libc::sock_fprog {
            len: u16::try_from(instructions.len()).map_err(io::Error::other)?,
            filter: instructions.as_ptr().cast_mut(),
        };
        // SAFETY: `program` points to `len` instructions that live until after the call, which only reads
        // them.
        let result = unsafe {
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, std::ptr::from_ref(&program))
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

/// Reads a filter in the format of the OCI spec and writes it in compiled form.
///
/// # Errors
/// If the input is not a filter, or libseccomp rejects it.
pub fn compile_seccomp_filter(input: impl Read, mut output: impl Write) -> anyhow::Result<()> {
    let seccomp: LinuxSeccomp = serde_json::from_reader(input).context("cannot parse the seccomp filter")?;
    let filter = build_filter(&seccomp).context("cannot build the seccomp filter")?;
    let mut compiled = File::from(memfd_create("seccomp", MFdFlags::MFD_CLOEXEC)?);
    filter.export_bpf(&compiled)?;
    compiled.rewind()?;
    // These instructions must come first: libseccomp's filter always returns a result, so nothing after it
    // runs.
    let mut bytes = reject_unknown_calls(&seccomp)?;
    compiled.read_to_end(&mut bytes)?;
    if bytes.len() / INSTRUCTION_SIZE > MAX_INSTRUCTIONS {
        bail!("the seccomp filter is too large for the kernel");
    }
    output.write_all(&bytes)?;
    output.flush()?;
    Ok(())
}

fn build_filter(seccomp: &LinuxSeccomp) -> anyhow::Result<ScmpFilterContext> {
    let default = convert_action(seccomp.default_action(), seccomp.default_errno_ret())?;
    let mut filter = ScmpFilterContext::new(default)?;
    for arch in seccomp.architectures().iter().flatten() {
        filter.add_arch(convert_architecture(*arch))?;
    }
    for flag in seccomp.flags().iter().flatten() {
        // The flag TSYNC applies a filter to all threads of a process. The process that loads this filter has
        // only one thread, so that flag can be ignored.
        if *flag != LinuxSeccompFilterFlag::SeccompFilterFlagTsync {
            bail!("the flag {flag:?} is not supported by the embedded runtime; choose another runtime");
        }
    }
    // Compiles the rules to a binary tree instead of a list, because the kernel runs the filter for every
    // system call.
    filter.set_ctl_optimize(2)?;
    for rule in seccomp.syscalls().iter().flatten() {
        let action = convert_action(rule.action(), rule.errno_ret())?;
        // libseccomp rejects rules with the default action.
        if action == default {
            continue;
        }
        let args: Vec<ScmpArgCompare> = rule.args().iter().flatten().map(convert_condition).collect();
        for name in rule.names() {
            // A profile may name system calls that are too new for libseccomp, or belong to other
            // architectures. They get no rule, so the default action or `reject_unknown_calls` applies to
            // them.
            let Ok(call) = ScmpSyscall::from_name(name) else { continue };
            if has_distinct_args(rule.args().as_deref().unwrap_or_default()) {
                filter.add_rule_conditional(action, call, &args)?;
            } else {
                // libseccomp accepts each argument once per rule. As in runc, each condition then becomes a
                // rule of its own.
                for arg in &args {
                    filter.add_rule_conditional(action, call, std::slice::from_ref(arg))?;
                }
            }
        }
    }
    Ok(filter)
}

/// Returns `true` if no two conditions test the same argument of the system call.
fn has_distinct_args(args: &[LinuxSeccompArg]) -> bool {
    args.iter().enumerate().all(|(n, a)| args[..n].iter().all(|b| a.index() != b.index()))
}

fn convert_action(action: LinuxSeccompAction, errno: Option<u32>) -> anyhow::Result<ScmpAction> {
    let errno = i32::try_from(errno.unwrap_or(libc::EPERM.unsigned_abs()))?;
    Ok(match action {
        LinuxSeccompAction::ScmpActKill | LinuxSeccompAction::ScmpActKillThread => ScmpAction::KillThread,
        LinuxSeccompAction::ScmpActKillProcess => ScmpAction::KillProcess,
        LinuxSeccompAction::ScmpActTrap => ScmpAction::Trap,
        LinuxSeccompAction::ScmpActErrno => ScmpAction::Errno(errno),
        LinuxSeccompAction::ScmpActTrace => ScmpAction::Trace(u16::try_from(errno)?),
        LinuxSeccompAction::ScmpActLog => ScmpAction::Log,
        LinuxSeccompAction::ScmpActAllow => ScmpAction::Allow,
        LinuxSeccompAction::ScmpActNotify => {
            bail!("SCMP_ACT_NOTIFY is not supported by the embedded runtime; choose another runtime")
        }
    })
}

fn convert_condition(arg: &LinuxSeccompArg) -> ScmpArgCompare {
    let index = u32::try_from(arg.index()).unwrap_or(u32::MAX);
    let (op, value) = match arg.op() {
        LinuxSeccompOperator::ScmpCmpNe => (ScmpCompareOp::NotEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpLt => (ScmpCompareOp::Less, arg.value()),
        LinuxSeccompOperator::ScmpCmpLe => (ScmpCompareOp::LessOrEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpEq => (ScmpCompareOp::Equal, arg.value()),
        LinuxSeccompOperator::ScmpCmpGe => (ScmpCompareOp::GreaterEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpGt => (ScmpCompareOp::Greater, arg.value()),
        // As in runc, the first value is the mask and the second the expected result.
        LinuxSeccompOperator::ScmpCmpMaskedEq => {
            (ScmpCompareOp::MaskedEqual(arg.value()), arg.value_two().unwrap_or(0))
        }
    };
    ScmpArgCompare::new(index, op, value)
}

fn convert_architecture(arch: Arch) -> ScmpArch {
    match arch {
        Arch::ScmpArchNative => ScmpArch::Native,
        Arch::ScmpArchX86 => ScmpArch::X86,
        Arch::ScmpArchX86_64 => ScmpArch::X8664,
        Arch::ScmpArchX32 => ScmpArch::X32,
        Arch::ScmpArchArm => ScmpArch::Arm,
        Arch::ScmpArchAarch64 => ScmpArch::Aarch64,
        Arch::ScmpArchMips => ScmpArch::Mips,
        Arch::ScmpArchMips64 => ScmpArch::Mips64,
        Arch::ScmpArchMips64n32 => ScmpArch::Mips64N32,
        Arch::ScmpArchMipsel => ScmpArch::Mipsel,
        Arch::ScmpArchMipsel64 => ScmpArch::Mipsel64,
        Arch::ScmpArchMipsel64n32 => ScmpArch::Mipsel64N32,
        Arch::ScmpArchPpc => ScmpArch::Ppc,
        Arch::ScmpArchPpc64 => ScmpArch::Ppc64,
        Arch::ScmpArchPpc64le => ScmpArch::Ppc64Le,
        Arch::ScmpArchS390 => ScmpArch::S390,
        Arch::ScmpArchS390x => ScmpArch::S390X,
        Arch::ScmpArchRiscv64 => ScmpArch::Riscv64,
        Arch::ScmpArchParisc => ScmpArch::Parisc,
        Arch::ScmpArchParisc64 => ScmpArch::Parisc64,
        Arch::ScmpArchLoongarch64 => ScmpArch::Loongarch64,
        Arch::ScmpArchM68k => ScmpArch::M68k,
        Arch::ScmpArchSh => ScmpArch::Sh,
        Arch::ScmpArchSheb => ScmpArch::Sheb,
    }
}

/// Returns instructions that make a system call fail with ENOSYS if its number is higher than all numbers in
/// the filter, as runc does. Libraries try new calls first, and fall back to older ones only after ENOSYS,
/// not after the filter's usual EPERM.
///
/// Returns no instructions in these cases:
///
/// * The filter's default action is not to return an error code.
/// * Wharf does not know this architecture (`find_native_audit_arch`).
/// * The filter names no native system call.
fn reject_unknown_calls(seccomp: &LinuxSeccomp) -> anyhow::Result<Vec<u8>> {
    if seccomp.default_action() != LinuxSeccompAction::ScmpActErrno {
        return Ok(Vec::new());
    }
    let Some(audit_arch) = find_native_audit_arch() else { return Ok(Vec::new()) };
    let rules = seccomp.syscalls().iter().flatten();
    let numbers =
        rules.flat_map(LinuxSyscall::names).filter_map(|n| ScmpSyscall::from_name(n).ok()).map(i32::from);
    // Numbers from here on belong to the x32 interface, which has calls of its own.
    const FIRST_X32_CALL: u32 = 0x4000_0000;
    let Some(newest) = numbers.filter(|n| (0..FIRST_X32_CALL.cast_signed()).contains(n)).max() else {
        return Ok(Vec::new());
    };
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const IF_GREATER: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
    const IF_AT_LEAST: u16 = (libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    // Each instruction consists of the operation, the numbers of instructions to skip if its condition is
    // true and if it is false, and the operand. The input contains the call's number at offset 0 and the
    // architecture at offset 4. A jump past the last instruction continues with libseccomp's filter.
    let program: [(u16, u8, u8, u32); 6] = [
        (LOAD, 0, 0, 4),
        // Calls of another architecture: skip the rest.
        (IF_EQUAL, 0, 4, audit_arch),
        (LOAD, 0, 0, 0),
        // Calls of the x32 interface: skip the rest.
        (IF_AT_LEAST, 2, 0, FIRST_X32_CALL),
        // Known calls: skip the error.
        (IF_GREATER, 0, 1, u32::try_from(newest)?),
        (RETURN, 0, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs()),
    ];
    let mut bytes = Vec::with_capacity(program.len() * INSTRUCTION_SIZE);
    for (code, jt, jf, k) in program {
        bytes.extend_from_slice(&code.to_ne_bytes());
        bytes.extend_from_slice(&[jt, jf]);
        bytes.extend_from_slice(&k.to_ne_bytes());
    }
    Ok(bytes)
}

/// Returns the kernel's number for this architecture (`AUDIT_ARCH_*`). Returns `None` on architectures for
/// which Wharf has no default profile.
fn find_native_audit_arch() -> Option<u32> {
    match std::env::consts::ARCH {
        "x86_64" => Some(0xC000_003E),
        "aarch64" => Some(0xC000_00B7),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compiled(json: &str) -> anyhow::Result<Vec<u8>> {
        let mut out = Vec::new();
        compile_seccomp_filter(json.as_bytes(), &mut out)?;
        Ok(out)
    }

    #[test]
    fn a_filter_compiles_to_whole_instructions() {
        let json = r#"{"defaultAction":"SCMP_ACT_ERRNO","architectures":["SCMP_ARCH_X86_64","SCMP_ARCH_X86"],
            "syscalls":[{"names":["read","write","no_such_call"],"action":"SCMP_ACT_ALLOW"},
            {"names":["clone"],"action":"SCMP_ACT_ALLOW",
             "args":[{"index":0,"value":2114060288,"valueTwo":0,"op":"SCMP_CMP_MASKED_EQ"}]}]}"#;
        let bytes = compiled(json).unwrap();
        assert!(bytes.len() > 10 * INSTRUCTION_SIZE && bytes.len().is_multiple_of(INSTRUCTION_SIZE));
    }

    #[test]
    fn unsupported_actions_are_rejected() {
        assert!(compiled("{").is_err());
        let notify = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir"],"action":"SCMP_ACT_NOTIFY"}]}"#;
        assert!(format!("{:#}", compiled(notify).unwrap_err()).contains("NOTIFY"));
    }
}
