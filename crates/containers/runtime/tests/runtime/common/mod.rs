//! Node for tests: a root filesystem with the host's busybox, and shims with their own run directory.

pub mod cases;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use wharf_runtime::api::{ContainerRuntime, CreateError, CreateRequest, Exit, LogOptions, Started};
use wharf_runtime::client::{Shims, ShimsConfig};
use wharf_runtime::host::HostFacts;
use wharf_runtime::logs::{Cursor, Entry, Start};
use wharf_runtime::runtimes::Runtimes;
use wharf_runtime::spec::ContainerSpec;

const RUNC: &str = "/usr/sbin/runc";
pub const DEADLINE: Duration = Duration::from_secs(30);

/// OOM score adjustment of the process that starts the containers, as the agent's systemd unit sets one.
/// Containers must not inherit it.
pub const AGENT_OOM_SCORE: u64 = 100;

/// Runtimes with which all test cases must pass: the embedded one, called `wharf`, and runc.
pub const RUNTIMES: [&str; 2] = ["wharf", "runc"];

/// Node with its own directories and cgroups, whose containers use one of the [`RUNTIMES`].
pub struct Node {
    pub shims: Shims,
    pub rootfs: PathBuf,
    pub host: HostFacts,
    pub dir: tempfile::TempDir,
    pub runtime: &'static str,
    /// Cgroup that contains the cgroups of the containers: a slash and a unique name.
    cgroup_parent: String,
}

/// Exit status and output of a container.
#[derive(Debug)]
pub struct ContainerResult {
    pub exit: Exit,
    pub stdout: String,
    pub stderr: String,
}

impl Node {
    pub fn new(runtime: &'static str) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        assert!(Path::new(RUNC).exists(), "install runc: the tests compare with it");
        let dir = tempfile::Builder::new().prefix("wharf-runtime-").tempdir().unwrap();
        mount_as_run(&dir.path().join("run"));
        let rootfs = dir.path().join("rootfs");
        make_rootfs(&rootfs);
        std::fs::write("/proc/self/oom_score_adj", AGENT_OOM_SCORE.to_string()).unwrap();
        let host = HostFacts::detect().unwrap();
        let unique = dir.path().file_name().unwrap().to_str().unwrap().to_owned();
        let shims = open_shims(dir.path(), &host);
        Self { shims, rootfs, host, dir, runtime, cgroup_parent: format!("/{unique}") }
    }

    /// Simulates a restart of the agent.
    pub fn restart_agent(&mut self) {
        self.shims = open_shims(self.dir.path(), &self.host);
    }

    /// Returns a container that runs a shell script. A last command such as `sleep 1000` replaces the shell.
    /// With `sleep 1000; true`, the shell stays the container's first process.
    pub fn script(&self, id: &str, script: &str) -> ContainerSpec {
        self.command(id, &["sh", "-c", script])
    }

    pub fn command(&self, id: &str, args: &[&str]) -> ContainerSpec {
        let args = args.iter().map(|a| (*a).to_owned()).collect();
        let mut spec = ContainerSpec::new(id, &self.rootfs, args);
        spec.cgroup_parent.clone_from(&self.cgroup_parent);
        spec
    }

    pub async fn start(&self, spec: &ContainerSpec) -> Result<Started, CreateError> {
        self.start_with_log(spec, LogOptions::default()).await
    }

    pub async fn start_with_log(
        &self,
        spec: &ContainerSpec,
        log: LogOptions,
    ) -> Result<Started, CreateError> {
        let request = CreateRequest { spec: spec.clone(), runtime: Some(self.runtime.to_owned()), log };
        self.shims.create(request).await
    }

    /// Runs a container until it exits, and deletes it.
    pub async fn run(&self, spec: &ContainerSpec) -> ContainerResult {
        self.try_run(spec).await.unwrap_or_else(|e| panic!("{}: {e}", self.runtime))
    }

    /// Runs a container until it exits, and deletes it. Returns an error if it cannot be started.
    pub async fn try_run(&self, spec: &ContainerSpec) -> Result<ContainerResult, CreateError> {
        self.start(spec).await?;
        let exit = with_timeout(self.shims.wait(&spec.id)).await.unwrap();
        let finished = ContainerResult {
            exit,
            stdout: self.logged(&spec.id, "stdout"),
            stderr: self.logged(&spec.id, "stderr"),
        };
        with_timeout(self.shims.delete(&spec.id)).await.unwrap();
        self.shims.remove_logs(&spec.id).await.unwrap();
        Ok(finished)
    }

    /// Returns all entries of a container's log.
    pub fn entries(&self, id: &str) -> Vec<Entry> {
        let mut log = Cursor::open(&self.shims.log_dir(id), Start::default()).unwrap();
        let mut all = Vec::new();
        loop {
            let entries = log.read().unwrap();
            if entries.is_empty() {
                return all;
            }
            all.extend(entries);
        }
    }

    /// Returns the output of one stream in a container's log.
    pub fn logged(&self, id: &str, stream: &str) -> String {
        let entries = self.entries(id).into_iter().filter(|entry| entry.stream.as_str() == stream);
        let line = |entry: Entry| {
            let end = if entry.partial { "" } else { "\n" };
            format!("{}{end}", String::from_utf8_lossy(&entry.line))
        };
        entries.map(line).collect()
    }

    /// Waits until the container's log contains a string.
    pub async fn wait_for_output(&self, id: &str, expected: &str) {
        wait_until(&format!("{expected:?} in the log of {id}"), || {
            self.logged(id, "stdout").contains(expected)
        })
        .await;
    }

    /// Kills all containers, because the containers of a failed test could disturb other tests.
    fn kill_all_containers(&self) {
        let kill = |pid| nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL);
        for pid in find_processes_with(self.dir.path().to_str().unwrap()) {
            let _ = kill(pid);
        }
        for mount in &self.host.cgroup_mounts {
            let parent = mount.path.join(&self.cgroup_parent[1..]);
            for container in list_directories(&parent).iter().map(|name| parent.join(name)) {
                let pids = std::fs::read_to_string(container.join("cgroup.procs")).unwrap_or_default();
                for pid in pids.lines().filter_map(|l| l.parse().ok()) {
                    let _ = kill(pid);
                }
                // The kernel keeps the cgroup busy for a moment.
                std::thread::sleep(Duration::from_millis(50));
                let _ = std::fs::remove_dir(container);
            }
        }
    }

    /// Checks that no process, mount, cgroup or file of any container is left.
    pub async fn assert_clean(&self) {
        let dir = self.dir.path().to_str().unwrap().to_owned();
        let shims = || find_processes_with(&dir);
        wait_until("the exit of the shims", || shims().is_empty()).await;
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        let mount_points =
            mounts.lines().filter_map(|line| line.split(' ').nth(4)).filter(|path| path.contains(&dir));
        // The test mounts the first one, and `Shims` the second one for its init program.
        let expected = [format!("{dir}/run"), format!("{dir}/run/.programs")];
        let left: Vec<&str> =
            mount_points.filter(|path| !expected.iter().any(|known| known == path)).collect();
        assert!(left.is_empty(), "mounts are left: {left:?}");
        let files: Vec<String> =
            list_names(&self.dir.path().join("run")).into_iter().filter(|n| !n.starts_with('.')).collect();
        assert!(files.is_empty(), "left in the run directory: {files:?}");
        let state = list_names(&self.dir.path().join("run/.oci"));
        assert!(state.is_empty(), "left of the OCI runtime: {state:?}");
        for mount in &self.host.cgroup_mounts {
            let left = list_directories(&mount.path.join(&self.cgroup_parent[1..]));
            assert!(left.is_empty(), "cgroups are left in {}: {left:?}", mount.path.display());
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.kill_all_containers();
        }
        for mount in &self.host.cgroup_mounts {
            let _ = std::fs::remove_dir(mount.path.join(&self.cgroup_parent[1..]));
        }
        // Detaches all mounts below it as well.
        let _ = umount2(&self.dir.path().join("run"), MntFlags::MNT_DETACH);
    }
}

/// Mounts a tmpfs with the flags that Debian and Ubuntu use for `/run`.
fn mount_as_run(directory: &Path) {
    std::fs::create_dir(directory).unwrap();
    let flags = MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("run"), directory, Some("tmpfs"), flags, Some("mode=0755")).unwrap();
}

fn open_shims(dir: &Path, host: &HostFacts) -> Shims {
    let mut runtimes = Runtimes::default();
    runtimes.add(&format!("runc={RUNC}")).unwrap();
    Shims::new(ShimsConfig {
        shim: env!("CARGO_BIN_EXE_wharf-shim").into(),
        run_dir: dir.join("run"),
        log_dir: dir.join("log"),
        runtimes,
        host: host.clone(),
    })
    .unwrap()
}

fn make_rootfs(rootfs: &Path) {
    for name in ["bin", "etc", "tmp", "home"] {
        std::fs::create_dir_all(rootfs.join(name)).unwrap();
    }
    std::fs::copy("/bin/busybox", rootfs.join("bin/busybox")).expect("install busybox-static");
    let listed = std::process::Command::new("/bin/busybox").arg("--list").output().unwrap();
    for name in String::from_utf8(listed.stdout).unwrap().lines().filter(|n| *n != "busybox") {
        std::os::unix::fs::symlink("busybox", rootfs.join("bin").join(name)).unwrap();
    }
    let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102:Web:/home/web:/bin/sh\n";
    std::fs::write(rootfs.join("etc/passwd"), passwd).unwrap();
    std::fs::write(rootfs.join("etc/group"), "root:x:0:\nweb:x:102:\nlogs:x:200:web\n").unwrap();
}

fn list_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|e| e.file_name().to_string_lossy().into_owned()).collect()
}

fn list_directories(dir: &Path) -> Vec<String> {
    list_names(dir).into_iter().filter(|n| dir.join(n).is_dir()).collect()
}

/// Returns the processes with this text in their command line.
pub fn find_processes_with(word: &str) -> Vec<i32> {
    let all = list_names(Path::new("/proc")).into_iter().filter_map(|n| n.parse::<i32>().ok());
    all.filter(|pid| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).contains(word) && *pid != std::process::id().cast_signed()
    })
    .collect()
}

pub fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

/// Waits for a condition with a timeout.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timeout: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("timeout")
}
