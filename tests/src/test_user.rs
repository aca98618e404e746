//! Unprivileged user of this machine for rootless tests.

use crate::host::Host;
use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

/// Temporary user. Dropping it ends the user's processes and deletes the account and home directory.
#[derive(Debug)]
pub struct TestUser {
    name: String,
    uid: u32,
    /// Home directory.
    pub home: PathBuf,
    cgroup: Option<PathBuf>,
}

impl TestUser {
    /// Creates a user with a range of subordinate ids, as distributions assign to each user.
    ///
    /// # Panics
    /// If `useradd` fails.
    #[must_use]
    pub fn new() -> Self {
        let name = format!("wharf-{}", std::process::id());
        let output = Command::new("useradd").args(["--create-home", "--shell", "/bin/sh", &name]).output();
        let output = output.expect("useradd can be run (package passwd)");
        assert!(output.status.success(), "useradd: {}", String::from_utf8_lossy(&output.stderr));
        let home = Path::new("/home").join(&name);
        let uid = fs::metadata(&home).expect("a user has a home").uid();
        TestUser { name, uid, home, cgroup: None }
    }

    /// Copies a program to the user's home directory.
    ///
    /// # Panics
    /// If it cannot be copied.
    pub fn copy_program(&self, program: &Path) {
        let copy = self.home.join(program.file_name().expect("a program has a name"));
        fs::copy(program, &copy).expect("a program can be copied");
        fs::set_permissions(copy, Permissions::from_mode(0o755)).expect("modes can be set");
    }

    /// Creates a cgroup that the user owns. Later commands start in it, as with `systemd-run -p
    /// Delegate=yes`.
    ///
    /// # Panics
    /// If cgroup v2 is not mounted, or the cgroup cannot be created.
    pub fn create_cgroup(&mut self) {
        let hierarchies = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let hierarchy = hierarchies.into_iter().find(|path| path.join("cgroup.procs").exists());
        let group = hierarchy.expect("cgroup v2 is mounted").join(&self.name);
        fs::create_dir(&group).expect("a cgroup can be created");
        // The empty name stands for the cgroup's directory.
        for name in ["", "cgroup.procs", "cgroup.subtree_control", "cgroup.threads"] {
            chown(group.join(name), Some(self.uid), None).expect("the owner of a cgroup can be changed");
        }
        self.cgroup = Some(group);
    }

    /// Returns a command that runs as this user on `host` (a network namespace), without this process's
    /// environment.
    #[must_use]
    pub fn command(&self, host: &Host, program: &str) -> Command {
        let mut command = match &self.cgroup {
            None => host.command("setpriv"),
            Some(group) => {
                // The shell moves itself to the cgroup, and then becomes the command.
                let mut command = host.command("sh");
                command
                    .args(["-c", r#"echo $$ > "$0" && exec setpriv "$@""#])
                    .arg(group.join("cgroup.procs"));
                command
            }
        };
        command.args(["--reuid", &self.name, "--regid", &self.name, "--init-groups", "--"]).arg(program);
        command.current_dir(&self.home).env_clear();
        command.env("HOME", &self.home).env("PATH", "/usr/local/bin:/usr/bin:/bin");
        command
    }

    /// Lists the user's processes with their command lines. Ended processes, which have none, are omitted.
    #[must_use]
    pub fn processes(&self) -> Vec<(i32, String)> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let own_processes =
            entries.filter(|entry| entry.metadata().is_ok_and(|process| process.uid() == self.uid));
        own_processes
            .filter_map(|entry| {
                let pid = entry.file_name().to_str()?.parse().ok()?;
                let line = fs::read(entry.path().join("cmdline")).ok().filter(|line| !line.is_empty())?;
                Some((pid, String::from_utf8_lossy(&line).replace('\0', " ")))
            })
            .collect()
    }
}

impl Default for TestUser {
    fn default() -> Self {
        TestUser::new()
    }
}

impl Drop for TestUser {
    fn drop(&mut self) {
        for (pid, _) in self.processes() {
            let _ =
                nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
        }
        if let Some(group) = &self.cgroup {
            remove_cgroups(group);
        }
        match Command::new("userdel").args(["--force", "--remove", &self.name]).output() {
            Ok(output) if output.status.success() => {}
            other => eprintln!("userdel {}: {other:?}", self.name),
        }
    }
}

fn remove_cgroups(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroups(&entry.path());
        }
    }
    // The kernel keeps a cgroup busy for a moment after its last process has ended.
    let deadline = Instant::now() + Duration::from_secs(10);
    while let Err(error) = fs::remove_dir(group) {
        if Instant::now() > deadline {
            return eprintln!("remove {}: {error}", group.display());
        }
        sleep(Duration::from_millis(20));
    }
}
