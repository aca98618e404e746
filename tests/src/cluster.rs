//! Cluster of controllers, a registry and agents for tests. Each is a process on its own host, which is a
//! network namespace of this machine.

mod agents;
mod cleanup;
mod client;
mod controllers;
mod logs;
mod programs;
mod reader;
mod registry;

use crate::{
    host::{Host, Switch},
    process::Process,
    run_directory::RunDirectory,
    slow_link::SlowLink,
    volatile_disk::VolatileDisk,
    wait::{wait_for, wait_until},
};
use nix::mount::{MsFlags, mount};
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Mutex,
};
use tempfile::TempDir;

/// Size of the file system in memory that has a cluster's files. Only the files use memory.
const MEMORY_DISK_SIZE: u64 = 16 << 30;

/// Size and settings of a test cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of controllers.
    pub controllers: u8,
    /// Number of agents.
    pub agents: u8,
    /// Additional arguments of every agent.
    pub agent_args: Vec<String>,
    /// `PATH` of the agents. If empty, they inherit the `PATH` of the test.
    pub agent_path: String,
    /// Additional environment variables of every agent.
    pub agent_env: Vec<(&'static str, String)>,
    /// Additional arguments of every controller.
    pub controller_args: Vec<String>,
    /// Size in bytes of a separate disk for each agent's data.
    pub agent_disk_size: Option<u64>,
    /// True if a power cut discards what an agent's machine has not synced. Such disks are slower.
    pub has_volatile_disks: bool,
    /// Size in bytes of a separate disk for each controller's data.
    pub controller_disk_size: Option<u64>,
    /// True if a silent node is down after a few seconds, as in production. Otherwise that takes ten minutes,
    /// so that a stall of a busy machine replaces no task.
    pub has_real_timeouts: bool,
    /// True if the cluster's files are on the machine's disk. Otherwise they are in memory, where syncs are
    /// fast, and the machine's disk usage has no effect on the cluster.
    pub has_real_disk: bool,
    /// True if the client's host has a round trip of 30 ms to the controllers and the registry.
    pub has_slow_link: bool,
}

impl Options {
    /// Returns the options for a test that loses nodes or controllers, or checks that none counts as lost.
    #[must_use]
    pub fn with_real_timeouts() -> Self {
        Options { has_real_timeouts: true, ..Options::default() }
    }

    /// Returns the options for a test of durability, of large files, or of the features of a file system.
    #[must_use]
    pub fn with_real_disk() -> Self {
        Options { has_real_disk: true, ..Options::default() }
    }

    /// Returns the options for a test of streams, such as those of `exec`, `cp`, logs and builds.
    #[must_use]
    pub fn with_slow_link() -> Self {
        Options { has_slow_link: true, ..Options::default() }
    }

    /// Returns the options of a cluster in production: real timeouts and a real disk. Benchmarks need them.
    #[must_use]
    pub fn realistic() -> Self {
        Options { has_real_disk: true, ..Options::with_real_timeouts() }
    }
}

impl Default for Options {
    fn default() -> Self {
        Options {
            controllers: 3,
            agents: 3,
            agent_args: Vec::new(),
            agent_path: String::new(),
            agent_env: Vec::new(),
            controller_args: Vec::new(),
            agent_disk_size: None,
            has_volatile_disks: false,
            controller_disk_size: None,
            has_real_timeouts: false,
            has_real_disk: false,
            has_slow_link: false,
        }
    }
}

/// Program of the cluster with its host. `process` is `None` while it does not run.
#[derive(Debug)]
struct Member {
    name: String,
    host: Host,
    process: Option<Process>,
}

/// Running cluster. Dropping it stops the programs and deletes their data. The client has the address
/// 10.88.0.2, the registry 10.88.0.20, the first controller 10.88.0.11 and the first agent 10.88.0.31. Tests
/// use these addresses.
#[derive(Debug)]
pub struct Cluster {
    directory: TempDir,
    /// Contains the run directories of the agents.
    run: RunDirectory,
    /// Directory of the programs under test.
    bin: PathBuf,
    options: Options,
    /// Host from which the tests run `wharf`.
    client: Host,
    slow_link: Option<SlowLink>,
    reader: reader::Reader,
    controllers: Vec<Member>,
    registry: Member,
    agents: Vec<Member>,
    /// Disks of the agents, if the options ask for them.
    pub(crate) volatile_disks: Vec<VolatileDisk>,
    switch: Switch,
    /// Texts of the errors that the test has declared.
    allowed_errors: Mutex<Vec<String>>,
}

impl Cluster {
    /// Starts a cluster of three controllers, a registry and three agents, and waits until all are ready.
    ///
    /// # Panics
    /// If they do not become ready in time.
    #[must_use]
    pub fn start() -> Self {
        Cluster::start_with(Options::default())
    }

    /// Like [`Cluster::start`], with a single controller. This saves processor time in tests that only
    /// concern the nodes.
    ///
    /// # Panics
    /// If the programs do not become ready in time.
    #[must_use]
    pub fn start_with_one_controller() -> Self {
        Cluster::start_with(Options { controllers: 1, ..Options::default() })
    }

    /// Starts a cluster with `options` and waits until it is ready.
    ///
    /// # Panics
    /// If it does not become ready in time.
    #[must_use]
    pub fn start_with(options: Options) -> Self {
        Cluster::start_with_programs(program_directory(), options)
    }

    /// Like [`Cluster::start_with`], with the programs in the directory `bin`.
    ///
    /// # Panics
    /// If the cluster does not become ready in time.
    #[must_use]
    pub fn start_with_programs(bin: PathBuf, options: Options) -> Self {
        let switch = Switch::new();
        let member =
            |name: String, last: u8| Member { host: switch.add_host(&name, last), name, process: None };
        let mut cluster = Cluster {
            directory: create_directory(&options),
            run: RunDirectory::create(),
            bin,
            client: switch.add_host("client", 2),
            slow_link: None,
            controllers: (1..=options.controllers).map(|n| member(format!("c{n}"), 10 + n)).collect(),
            registry: member("registry".to_owned(), 20),
            agents: (1..=options.agents).map(|n| member(format!("a{n}"), 30 + n)).collect(),
            options,
            volatile_disks: Vec::new(),
            switch,
            reader: reader::Reader::default(),
            allowed_errors: Mutex::default(),
        };
        cluster.start_members();
        if cluster.options.has_slow_link {
            cluster.slow_link = Some(SlowLink::start(&cluster.client, cluster.list_servers()));
        }
        cluster
    }

    /// Returns the addresses to which clients connect.
    fn list_servers(&self) -> Vec<SocketAddr> {
        let of_controllers = self.controllers.iter().flat_map(|controller| {
            [7400, 2376, 7480].map(|port| format!("{}:{port}", controller.host.address))
        });
        let all = of_controllers.chain([self.registry_address()]);
        all.map(|address| address.parse().expect("the hosts have IPv4 addresses")).collect()
    }

    /// Starts all programs, one role after the other.
    fn start_members(&mut self) {
        self.make_disks(&self.controllers, self.options.controller_disk_size);
        self.spawn_controller(0, &["--bootstrap".to_owned()], &[]);
        let admin = self.directory.path().join("admin.json");
        wait_for("the admin context is written", 30, || {
            fs::metadata(&admin).ok().filter(|file| file.len() > 0)
        });
        self.run_ok(&[
            "context",
            "add",
            admin.to_str().expect("temporary paths are UTF-8"),
            "--name",
            "test",
            "--use",
        ]);
        wait_for("the first controller responds", 30, || {
            self.run(&["get", "controllers"]).status.success().then_some(())
        });
        let first = format!("{}:7400", self.controllers[0].host.address);
        if self.controllers.len() > 1 {
            let token = self.token("controller");
            for index in 1..self.controllers.len() {
                self.spawn_controller(
                    index,
                    &["--join".to_owned(), first.clone()],
                    &[("WHARF_TOKEN", &token)],
                );
            }
            let expected = self.controllers.len();
            wait_until(
                "every controller votes",
                60,
                || self.controllers(),
                |all| all.iter().filter(|controller| controller.role != "learner").count() == expected,
            );
        }
        let addresses = self.controller_addresses();
        self.run_ok(&[
            "context",
            "set",
            "test",
            "--registry",
            &self.registry_address(),
            "--addresses",
            &addresses.join(","),
        ]);
        let token = self.token("registry");
        self.start_registry(&token);
        self.make_disks(&self.agents, self.options.agent_disk_size);
        if self.options.has_volatile_disks {
            let disks = self.agents.iter().map(|agent| VolatileDisk::create(self.path(&agent.name).into()));
            self.volatile_disks = disks.collect();
        }
        let token = self.token("agent");
        for index in 0..self.agents.len() {
            self.start_agent_with_token(index, &token);
            // The cluster prefers the lower id among equal nodes, so the order of the ids must not be left to
            // chance.
            wait_until("the agent has joined", 60, || self.nodes().len(), |count| *count > index);
        }
        let expected = self.agents.len();
        wait_until(
            "every agent is ready",
            60,
            || self.nodes(),
            |nodes| nodes.iter().filter(|node| node.state == "ready").count() == expected,
        );
    }

    /// Mounts a tmpfs of this size for the data of each member. Does nothing if `bytes` is `None`.
    fn make_disks(&self, members: &[Member], bytes: Option<u64>) {
        let Some(bytes) = bytes else { return };
        for member in members {
            let directory = self.path(&member.name);
            fs::create_dir(&directory).expect("a directory can be created");
            mount_tmpfs(Path::new(&directory), &format!("size={bytes}"));
        }
    }

    /// Returns the token with which a program of this role joins the cluster.
    fn token(&self, role: &str) -> String {
        self.run_ok(&["token", "show", "--role", role]).trim().to_owned()
    }

    /// Connects a further host to the cluster's switch, with the address `10.88.0.LAST`.
    #[must_use]
    pub fn add_host(&self, name: &str, last: u8) -> Host {
        self.switch.add_host(name, last)
    }

    /// Returns a path in the cluster's directory.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().expect("temporary paths are UTF-8").to_owned()
    }

    /// Returns the directory for a member's sockets.
    fn run_dir(&self, name: &str) -> String {
        self.run.path().join(name).to_str().expect("temporary paths are UTF-8").to_owned()
    }

    /// Returns the path of a program under test.
    #[must_use]
    pub fn program_path(&self, name: &str) -> PathBuf {
        self.bin.join(name)
    }

    /// Writes a file to the cluster's directory and returns its path.
    ///
    /// # Panics
    /// If that fails.
    pub fn write_file(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        fs::write(&path, text).expect("a file can be written");
        path
    }
}

/// Returns the directory that contains the directories of all clusters.
#[must_use]
pub fn find_clusters_directory() -> String {
    // Since Debian 13, `/tmp` is in memory.
    std::env::var("TMPDIR").unwrap_or_else(|_| "/var/tmp".to_owned())
}

/// Creates the directory for the files of a cluster.
fn create_directory(options: &Options) -> TempDir {
    let parent = find_clusters_directory();
    let directory = TempDir::with_prefix_in("wharf-", parent).expect("a directory can be created");
    if !options.has_real_disk {
        mount_tmpfs(directory.path(), &format!("size={MEMORY_DISK_SIZE},mode=755"));
    }
    directory
}

fn mount_tmpfs(directory: &Path, options: &str) {
    mount(Some("wharf-test"), directory, Some("tmpfs"), MsFlags::empty(), Some(options))
        .expect("a tmpfs can be mounted");
}

/// Returns the directory of the programs under test.
///
/// # Panics
/// If they are not built.
#[must_use]
pub fn program_directory() -> PathBuf {
    if let Some(directory) = std::env::var_os("WHARF_BIN_DIR") {
        return PathBuf::from(directory);
    }
    let test = std::env::current_exe().expect("the test's path is known");
    let directory = test.ancestors().find(|directory| directory.join("wharf-controller").exists());
    directory.map(Path::to_owned).expect("the programs are built: cargo build --bins")
}
