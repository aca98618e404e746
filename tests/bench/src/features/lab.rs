//! Servers of `features`, and the runs of its scripts. One host beside the cluster has the peers: dockerd
//! with mutual TLS, and rsync. So the client is equally far from Wharf and from them.

use super::table;
use crate::tools;
use anyhow::{Context, Result, anyhow, bail};
use futures::future::try_join_all;
use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use wharf_tests::{
    Cluster, Console, DistantSite, Dockerd, Engine, Host, Options, Process, busybox_rootfs, import_busybox,
    program_directory,
};

/// Seconds after which a script has failed.
const TIMEOUT: &str = "150";
/// Number of connections that measure the link. TCP's window would limit a single one.
const LINK_CONNECTIONS: usize = 4;
/// Time in which they gain speed, and for which their bytes are counted afterwards.
const LINK_TIME: Duration = Duration::from_secs(2);

/// Starts the measured cluster.
pub fn start_cluster() -> Cluster {
    // Large rows keep all processors busy, and no node must count as lost meanwhile.
    let controller_args = vec!["--missed-heartbeats=60".to_owned()];
    Cluster::start_with(Options { controller_args, ..Options::realistic() })
}

/// Peers and the console beside a cluster.
pub struct Lab<'a> {
    cluster: &'a Cluster,
    round_trip: Duration,
    /// Variables of all scripts.
    variables: Vec<(&'static str, String)>,
    /// These end before their host.
    _servers: (Console<'a>, Dockerd, Process),
    peer: Host,
}

/// Directory and variables of the scripts for one input. Dropping it deletes the directory.
pub struct Workspace<'a> {
    lab: &'a Lab<'a>,
    /// Start of the names of its stacks, containers and volumes.
    id: String,
    input: &'a str,
    directory: tempfile::TempDir,
}

/// Measured script with the others around it, as in a [`table::Row`].
pub struct Run<'a> {
    pub way: &'a str,
    pub script: &'a str,
    pub before: &'a str,
    pub output: &'a str,
    pub after: &'a str,
}

impl<'a> Run<'a> {
    /// Returns the run of a single script.
    pub fn of(script: &'a str) -> Self {
        Run { way: "wharf", script, before: "", output: "", after: "" }
    }
}

impl<'a> Lab<'a> {
    /// Starts the peers, and gives the clients their contexts.
    pub fn start(cluster: &'a Cluster, round_trip: Duration) -> Result<Self> {
        let peer = cluster.add_host("peer", 50);
        let home = cluster.path("lab");
        busybox_rootfs(&Path::new(&home).join("rootfs"));
        let console = Console::open(cluster);
        let variables = vec![
            ("HOME", home.clone()),
            ("TOOLS", tools::locate("").to_string_lossy().into_owned()),
            ("PROGRAMS", std::path::absolute(program_directory())?.to_string_lossy().into_owned()),
            ("WHARF_CONFIG_DIR", cluster.path("client")),
            ("CLUSTER", cluster.path("")),
            ("CONSOLE", console.address().to_owned()),
            ("CONTROLLER", cluster.controller_host(cluster.leader()).address.clone()),
            ("NODE", cluster.agent_host(0).address.clone()),
            ("PEER", peer.address.clone()),
            ("REGISTRY", cluster.registry_address()),
            ("IMAGE", import_busybox(cluster, "1")),
        ];
        let create = |host: &Host, script: &str| create_command(host, &variables, &Run::of(script));
        run_timed(create(&peer, "create_keys"))?;
        let options = format!(
            "--host tcp://{}:2376 --tlsverify --tlscacert {home}/peer.pem --tlscert {home}/peer.pem \
             --tlskey {home}/peer.key",
            peer.address
        );
        let directory = PathBuf::from(cluster.path("peer"));
        let dockerd = Dockerd::start_on_host(&directory, &peer, Engine::CurrentWithClassicStore, &options);
        let rsync = Process::spawn(create(&peer, "serve_rsync"), Path::new(&cluster.path("rsync.out")));
        run_timed(create(cluster.client_host(), "prepare_clients"))?;
        Ok(Lab { cluster, round_trip, variables, _servers: (console, dockerd, rsync), peer })
    }

    /// Delays all packets of the client, until the result is dropped.
    pub fn move_client_away(&self) -> DistantSite {
        DistantSite::start(&[self.cluster.client_host()], self.round_trip)
    }

    /// Returns the MB per second that the delayed link carries. No far row can be faster.
    pub fn measure_link(&self) -> Result<f64> {
        let _link = self.move_client_away();
        let listener = self.peer.spawn(async { std::net::TcpListener::bind("0.0.0.0:0") });
        let listener = listener.join().map_err(|_| anyhow!("cannot listen on the peers' host"))??;
        let address = format!("{}:{}", self.peer.address, listener.local_addr()?.port());
        let client = self.cluster.client_host().spawn(async move {
            listener.set_nonblocking(true)?;
            tokio::spawn(send_zeros(TcpListener::from_std(listener)?));
            try_join_all((0..LINK_CONNECTIONS).map(|_| count_bytes(&address))).await
        });
        let counts = client.join().map_err(|_| anyhow!("the client of the link has panicked"))?;
        let bytes: usize = counts.context("cannot measure the delayed link")?.into_iter().sum();
        Ok(bytes as f64 / 1e6 / LINK_TIME.as_secs_f64())
    }

    /// Creates the workspace of the pass with this number.
    pub fn create_workspace<'b>(&'b self, number: usize, input: &'b str) -> Result<Workspace<'b>> {
        let directory =
            tempfile::tempdir_in(self.cluster.path("lab")).context("cannot create a workspace")?;
        Ok(Workspace { lab: self, id: format!("p{number}x"), input, directory })
    }
}

impl Workspace<'_> {
    /// Runs a script on the client's host, and returns its wall time.
    pub fn run(&self, run: &Run<'_>) -> Result<Duration> {
        run_timed(self.create_command(run))
    }

    /// Starts a script on the client's host.
    pub fn spawn(&self, script: &str) -> Process {
        Process::spawn(self.create_command(&Run::of(script)), &self.directory.path().join("background.log"))
    }

    fn create_command(&self, run: &Run<'_>) -> Command {
        let mut command = create_command(self.lab.cluster.client_host(), &self.lab.variables, run);
        command.envs(self.input.split(' ').filter_map(|pair| pair.split_once('=')));
        command.env("ID", &self.id).env("WORKSPACE", self.directory.path());
        command
    }
}

fn create_command(host: &Host, variables: &[(&'static str, String)], run: &Run<'_>) -> Command {
    let mut command = host.command("bash");
    command.arg(table::locate("run.sh")).args([run.way, run.script, run.before, run.output, run.after]);
    // The user's contexts and proxies must not take a client elsewhere.
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(variables.iter().cloned());
    command
}

/// Runs a command of `run.sh`, and returns the time that it prints.
fn run_timed(mut command: Command) -> Result<Duration> {
    let output = command.env("TIMEOUT", TIMEOUT).output().context("cannot run bash")?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines = Vec::from_iter(errors.lines().map(str::trim).filter(|line| !line.is_empty()));
        bail!("{}: {}", output.status, lines[lines.len().saturating_sub(3)..].join("; "));
    }
    let micros =
        String::from_utf8_lossy(&output.stdout).trim().parse().context("run.sh has printed no time")?;
    Ok(Duration::from_micros(micros))
}

async fn send_zeros(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let zeros = vec![0; 1 << 18];
            while stream.write_all(&zeros).await.is_ok() {}
        });
    }
}

async fn count_bytes(address: &str) -> io::Result<usize> {
    let mut stream = TcpStream::connect(address).await?;
    let (start, mut buffer, mut bytes) = (Instant::now(), vec![0; 1 << 18], 0);
    while start.elapsed() < 2 * LINK_TIME {
        let count = stream.read(&mut buffer).await?;
        if start.elapsed() > LINK_TIME {
            bytes += count;
        }
    }
    Ok(bytes)
}
