//! Runs a separate dockerd 20.10, with which the benchmarks compare Wharf. It does not change the machine's
//! network.

use crate::tools;
use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use std::{
    env, fs,
    ops::Deref,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};
use wharf_tests::{Host, Process, RunDirectory};

/// Longest time for a program to start.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// `docker` with the socket of a daemon, or of an agent.
pub struct DockerClient {
    socket: PathBuf,
}

impl DockerClient {
    /// Creates a client for a socket.
    pub fn new(socket: PathBuf) -> Self {
        DockerClient { socket }
    }

    /// Returns the value of `DOCKER_HOST` for other clients.
    pub fn url(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Connects to the socket.
    pub fn connect(&self) -> anyhow::Result<UnixStream> {
        UnixStream::connect(&self.socket).with_context(|| format!("cannot connect to {}", self.url()))
    }

    /// Returns a `docker` command with these arguments.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(tools::locate(tools::DOCKER));
        command.arg("--host").arg(self.url()).args(args);
        command
    }

    /// Runs `docker`, which must succeed.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<()> {
        self.run_for_output(args).map(drop)
    }

    /// Runs `docker`, which must succeed, and returns its output.
    pub fn run_for_output(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.command(args).output().context("cannot run docker")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "docker {}: {}", args.join(" "), errors.trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Creates an image with the files in `root`.
    pub fn import(&self, root: &Path, image: &str) -> anyhow::Result<()> {
        let mut tar = Command::new("tar");
        let mut tar = tar.arg("-C").arg(root).args(["-cf", "-", "."]).stdout(Stdio::piped()).spawn()?;
        let archive = tar.stdout.take().context("tar has no output")?;
        let imported = self.command(&["import", "-", image]).stdin(archive).output()?;
        ensure!(tar.wait()?.success(), "tar failed");
        let errors = String::from_utf8_lossy(&imported.stderr);
        ensure!(imported.status.success(), "docker import: {}", errors.trim());
        Ok(())
    }

    /// Removes all containers.
    pub fn remove_containers(&self) -> anyhow::Result<()> {
        let all = self.run_for_output(&["ps", "-aq"])?;
        let all: Vec<&str> = all.split_whitespace().collect();
        if all.is_empty() { Ok(()) } else { self.run(&[&["rm", "-f"], all.as_slice()].concat()) }
    }
}

/// Running dockerd. Dropping it also stops its containers and containerd.
pub struct Docker {
    daemon: Process,
    client: DockerClient,
    _run: RunDirectory,
}

impl Deref for Docker {
    type Target = DockerClient;

    fn deref(&self) -> &DockerClient {
        &self.client
    }
}

impl Docker {
    /// Starts a dockerd without container networks that pulls from `registry`.
    pub fn without_network(registry: &str, directory: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new("dockerd");
        command.args(["--insecure-registry", registry]);
        command.args(["--iptables=false", "--ip6tables=false", "--bridge=none"]);
        Docker::start(command, directory)
    }

    /// Starts a dockerd with its default bridge in the network namespace of `host`.
    pub fn start_on(host: &Host, directory: &Path) -> anyhow::Result<Self> {
        let mut command = host.command("dockerd");
        command.args(["--bip", "172.31.0.1/24", "--ip6tables=false"]);
        Docker::start(command, directory)
    }

    fn start(mut command: Command, directory: &Path) -> anyhow::Result<Self> {
        tools::find(tools::DOCKER)?;
        tools::find("old-dockerd/complete")?;
        // dockerd also looks there for containerd and runc.
        let own = ["old-dockerd/usr/sbin", "old-dockerd/usr/bin"].map(tools::locate);
        let inherited = env::var_os("PATH").unwrap_or_default();
        command.env("PATH", env::join_paths(own.into_iter().chain(env::split_paths(&inherited)))?);
        let directory = directory.join("docker");
        fs::create_dir_all(&directory)?;
        let socket = directory.join("socket");
        let run = RunDirectory::create();
        command.arg("--data-root").arg(directory.join("data")).arg("--exec-root").arg(run.path());
        command.arg("--pidfile").arg(directory.join("pid")).arg("--log-level=error");
        // Otherwise dockerd silently takes a much slower driver on a file system that does not support this
        // one.
        command.arg("--storage-driver=overlay2");
        let client = DockerClient::new(socket);
        command.arg("--host").arg(client.url());
        let daemon = Process::spawn(command, &directory.join("log"));
        let docker = Docker { daemon, client, _run: run };
        let ready = || UnixStream::connect(&docker.client.socket).is_ok() && docker.run(&["version"]).is_ok();
        wait_until_ready("dockerd", ready).with_context(|| docker.daemon.output())?;
        Ok(docker)
    }

    /// Returns its process id.
    pub fn pid(&self) -> u32 {
        self.daemon.pid()
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // Containers and swarm networks would outlive the daemon. The command fails if the daemon is
        // not part of a swarm.
        let _ = self.run(&["swarm", "leave", "--force"]);
        let _ = self.remove_containers();
        self.daemon.signal(Signal::SIGTERM);
        self.daemon.wait();
    }
}

/// Waits until a program is ready.
pub fn wait_until_ready(what: &str, ready: impl Fn() -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while !ready() {
        ensure!(Instant::now() < deadline, "{what} does not start");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
