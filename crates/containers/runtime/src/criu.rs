//! Builds command lines for CRIU, the program that saves and restores processes, and explains its errors.
//!
//! CRIU is run inside the container's network namespace, so it does not save or restore links, addresses and
//! routes; the agent sets these up. In this mode, CRIU also tolerates protocols that the kernel lacks, such
//! as UDP-Lite since Linux 7.1.
//!
//! Bind mounts and the cgroup mount are *external* for CRIU: a checkpoint has only a key for each
//! (`omit_mount`), and the restore supplies its source on the new node (`supply_mount`).

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use libcontainer::oci_spec::runtime::Spec;
use nix::sched::{CloneFlags, setns};

use crate::checkpoint::Connections;
use crate::client::SHIM_PATH;

/// File of a checkpoint with the inodes of the pipes of stdin, stdout and stderr. The restored processes get
/// the pipes of their new shim instead.
pub(crate) const PIPES: &str = "pipes.json";

/// One invocation of CRIU, and the path of its log file.
pub(crate) struct Criu {
    pub(crate) command: Command,
    log: PathBuf,
}

impl Criu {
    pub(crate) fn new(program: &Path, action: &[&str], directory: &Path) -> Self {
        let mut command = Command::new(program);
        let log = directory.join(format!("{}.log", action.join("-")));
        command.args(action).arg("--images-dir").arg(directory).arg("--log-file").arg(&log);
        // `--cpu-cap=ins` checks that the restoring CPU has all instructions of the saving CPU, because
        // programs choose their instructions when they start.
        command.args(["-v2", "--cpu-cap=ins"]);
        command
            .env_clear()
            .env("PATH", SHIM_PATH)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Criu { command, log }
    }

    /// Adds the options that saving and restoring a container have in common. `pid` is a process in its
    /// network namespace.
    pub(crate) fn set_container(
        &mut self,
        spec: &Spec,
        pid: i32,
        connections: Connections,
    ) -> io::Result<()> {
        let root = spec.root().as_ref().ok_or_else(|| io::Error::other("the container has no root"))?;
        self.command.arg("--root").arg(root.path());
        // The runtime creates the cgroups, whose paths differ between nodes.
        self.command.args(["--manage-cgroups=ignore", "--file-locks"]).arg(match connections {
            Connections::Keep => "--tcp-established",
            Connections::Close => "--tcp-close",
        });
        self.enter_namespace(pid, "net")
    }

    /// Makes CRIU run in a namespace of the process `pid`.
    pub(crate) fn enter_namespace(&mut self, pid: i32, kind: &str) -> io::Result<()> {
        let namespace = File::open(format!("/proc/{pid}/ns/{kind}"))?;
        // SAFETY: runs between fork and exec, and makes one system call.
        unsafe { self.command.pre_exec(move || Ok(setns(&namespace, CloneFlags::empty())?)) };
        Ok(())
    }

    /// Names a mount whose content is not saved. `mount_point` is its path in the container, without links.
    pub(crate) fn omit_mount(&mut self, destination: &Path, mount_point: &Path) {
        let mut option = OsString::from("mnt[");
        option.push(mount_point);
        option.push(format!("]:{}", to_key(destination)));
        self.command.arg("--external").arg(option);
    }

    /// Gives an omitted mount its source on this node.
    pub(crate) fn supply_mount(&mut self, destination: &Path, source: &Path) {
        let mut option = OsString::from(format!("mnt[{}]:", to_key(destination)));
        option.push(source);
        self.command.arg("--external").arg(option);
    }

    /// Runs CRIU. It is never killed, because that could leave the container's processes with CRIU's code in
    /// them.
    pub(crate) fn run(mut self) -> Result<()> {
        // An existing log file is removed, because CRIU would write through a symbolic link with this name.
        // The error for a missing file is ignored.
        let _ = fs::remove_file(&self.log);
        let status = self.command.status().context("cannot run CRIU")?;
        if status.success() {
            return Ok(());
        }
        let log = fs::read(&self.log).unwrap_or_default();
        match find_cause(&String::from_utf8_lossy(&log)) {
            Some(cause) => bail!("CRIU failed: {cause}"),
            None => bail!("CRIU failed with {status}; to check the node, run there: criu check"),
        }
    }
}

/// Returns the mounts whose content belongs to the node, each with its destination and its source. `cgroup`
/// is the directory of the container's cgroup v2.
pub(crate) fn list_node_mounts(spec: &Spec, cgroup: Option<&Path>) -> Vec<(PathBuf, PathBuf)> {
    let mounts = spec.mounts().iter().flatten().filter_map(|mount| {
        let source = match mount.typ().as_deref() {
            Some("bind") => mount.source().as_deref(),
            Some("cgroup") => cgroup,
            _ => None,
        };
        Some((mount.destination().clone(), source?.to_owned()))
    });
    mounts.collect()
}

/// Returns the key of a mount in a checkpoint, such as `_2fdata` for `/data`. The encoding avoids the
/// characters that separate the parts of CRIU's options.
fn to_key(destination: &Path) -> String {
    let bytes = destination.as_os_str().as_bytes().iter();
    bytes
        .map(|byte| {
            if byte.is_ascii_alphanumeric() { char::from(*byte).to_string() } else { format!("_{byte:02x}") }
        })
        .collect()
}

/// Returns the first error in CRIU's log, with advice for known causes. Later errors are only its
/// consequences. An error's line has the form `... Error (FILE:LINE): MESSAGE`.
fn find_cause(log: &str) -> Option<String> {
    let errors =
        log.lines().filter_map(|line| Some(line.split_once("Error (")?.1.split_once("): ")?.1.trim()));
    // CRIU continues if it may not raise its own limit of open files.
    let cause = errors.into_iter().find(|error| !error.contains("RLIMIT_NOFILE for self"))?;
    let advice = [
        // Since Linux 6.16, only Unix sockets have the option SO_PASSCRED.
        ("Can't get 1:16 opt", "; on this kernel, sockets need CRIU 4.2"),
        ("Can't get rlimit", "; for programs of other users than root, the agent needs CAP_SYS_RESOURCE"),
        // The kernel refuses to pass io_uring descriptors to CRIU.
        ("send_fds failed (-22)", "; a program uses io_uring"),
    ];
    let advice = advice.into_iter().find(|(sign, _)| cause.contains(sign)).map_or("", |(_, advice)| advice);
    Some(format!("{cause}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_the_first_error_that_stops_criu() {
        let log = "Error (criu/util.c:1533): rlimit: Can't setup RLIMIT_NOFILE for self: Operation not permitted\n\
                   Warn  (criu/config.c:1060): an option is ignored\n\
                   (00.01) Error (criu/sockets.c:628): sockets: Can't get 1:16 opt: Operation not supported\n\
                   Error (criu/cr-dump.c:2111): Dumping FAILED.\n";
        let expected =
            "sockets: Can't get 1:16 opt: Operation not supported; on this kernel, sockets need CRIU 4.2";
        assert_eq!(find_cause(log).as_deref(), Some(expected));
        assert_eq!(find_cause(""), None);
    }

    #[test]
    fn keys_of_mounts_differ_and_have_no_separators() {
        let keys = ["/a:b]", "/a_3ab_5d", "/a b"].map(|path| to_key(Path::new(path)));
        assert_eq!(keys, ["_2fa_3ab_5d", "_2fa_5f3ab_5f5d", "_2fa_20b"]);
    }
}
