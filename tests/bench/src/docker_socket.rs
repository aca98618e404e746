//! Speed of Docker's commands at a node's socket, compared with dockerd. Both use the same `docker`,
//! docker-py and image.

use crate::{
    docker::{Docker, DockerClient},
    node::{kib, mib},
    report::{Millis, Report, Spread, report_times},
    tools,
};
use anyhow::{Context, bail, ensure};
use clap::Args;
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, Process, Switch, busybox_rootfs, import_busybox};

/// Arguments of `docker`.
#[derive(Args, Debug)]
pub struct DockerArgs {
    /// Number of rounds of short commands. Each runs every command once
    #[arg(long, default_value_t = 30, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,

    /// Number of containers that `docker ps --all` lists
    #[arg(long, default_value_t = 1000, value_name = "N")]
    listed: usize,

    /// Number of containers that docker-py creates, starts and removes
    #[arg(long, default_value_t = 100, value_name = "N")]
    created: usize,

    /// Number of containers that 16 clients create, start and remove at the same time
    #[arg(long, default_value_t = 500, value_name = "N")]
    parallel: usize,

    /// Size of the output that is read with `docker run` and `docker logs`
    #[arg(long, default_value_t = 200, value_name = "MB")]
    output: usize,
}

/// Name of the image at both sockets.
const IMAGE: &str = "bench:1";
/// Number of rounds of measurements that take seconds.
const LONG_ROUNDS: usize = 3;
/// Pause between two runs, so that cleaning up after one does not slow down the next.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which an agent is idle.
const IDLE_DELAY: Duration = Duration::from_secs(10);
/// Number of clients that use a server at the same time.
const CLIENTS: usize = 16;
/// Request behind `docker ps --all`. With HTTP 1.0, the response ends with the connection.
const LIST_REQUEST: &[u8] = b"GET /v1.41/containers/json?all=1 HTTP/1.0\r\nHost: docker\r\n\r\n";
/// Program that uses docker-py.
const PROGRAM: &str = include_str!("docker_socket.py");

/// Server of Docker's API with its clients.
struct Server<'a> {
    name: &'static str,
    client: &'a DockerClient,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &DockerArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for Docker")?;
    let root = directory.path().join("root");
    busybox_rootfs(&root);
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::realistic() });
    let socket = DockerClient::new(cluster.agent_dirs(0).0.join("docker.sock"));
    socket.import(&root, IMAGE)?;
    measure_memory(&cluster, &socket, args.rounds, report)?;

    let switch = Switch::new();
    // 2 is the last number of the host's address.
    let host = switch.add_host("docker", 2);
    let docker = Docker::start_on(&host, directory.path())?;
    docker.import(&root, IMAGE)?;
    let servers =
        [Server { name: "Wharf's socket", client: &socket }, Server { name: "dockerd", client: &docker }];
    let run = ["run", "--rm", IMAGE, "true"];
    compare_commands(&servers, "docker run --rm IMAGE true", &run, args.rounds, report)?;
    measure_python(&servers, args.created, report)?;
    measure_parallel_clients(&servers, args.parallel, report)?;
    measure_output(&servers, args.output * 1_000_000, report)?;
    for server in &servers {
        server.run_python(args.listed, &["keep"])?;
    }
    let what = format!("docker ps --all with {} containers", args.listed);
    compare_commands(&servers, &what, &["ps", "--all"], args.rounds, report)?;
    measure_lists(&servers, args.listed, args.rounds, report)?;
    servers.iter().try_for_each(|server| server.client.remove_containers())
}

/// Measures the memory of an idle agent that has run containers for `wharf`, and then for `docker`. A client
/// stays connected to the socket.
fn measure_memory(
    cluster: &Cluster,
    socket: &DockerClient,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let agent = cluster.agent(0).map(Process::pid).context("the agent does not run")?;
    let resident = || {
        std::thread::sleep(IDLE_DELAY);
        kib(agent, "VmRSS").map(mib).context("cannot read the memory of the agent")
    };
    // `1` is the tag of the image.
    let image = import_busybox(cluster, "1");
    for _ in 0..rounds {
        cluster.run_ok(&["run", "--rm", &image, "true"]);
    }
    let unused = resident()?;
    let mut events = socket.command(&["events"]).stdout(Stdio::null()).spawn()?;
    for _ in 0..rounds {
        socket.run(&["run", "--rm", IMAGE, "true"])?;
        socket.run(&["ps"])?;
    }
    let used = resident()?;
    events.kill()?;
    events.wait()?;
    println!("idle agent: {unused:.1} MiB resident, {used:.1} MiB with its Docker socket in use");
    report.add("MiB of an idle agent", &unused);
    report.add("MiB of an idle agent with its Docker socket in use", &used);
    Ok(())
}

/// Measures the time of a short command at both servers.
fn compare_commands(
    servers: &[Server<'_>; 2],
    what: &str,
    args: &[&str],
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut times = [Vec::new(), Vec::new()];
    for server in servers {
        // The first run is slower.
        server.client.run(args)?;
    }
    for _ in 0..rounds {
        for (server, times) in servers.iter().zip(&mut times) {
            std::thread::sleep(PAUSE);
            let start = Instant::now();
            server.client.run(args)?;
            times.push(start.elapsed());
        }
    }
    for (server, times) in servers.iter().zip(&times) {
        Millis::of(times).report(report, &format!("{}: {what}", server.name));
    }
    let [wharf, dockerd] = times.each_ref().map(|times| Spread::of_times(times).median);
    report_speed(report, what, dockerd / wharf);
    Ok(())
}

/// Measures how long docker-py takes to create, start and remove containers.
fn measure_python(servers: &[Server<'_>; 2], containers: usize, report: &mut Report) -> anyhow::Result<()> {
    let mut totals = [Vec::new(), Vec::new()];
    for _ in 0..LONG_ROUNDS {
        for (server, totals) in servers.iter().zip(&mut totals) {
            let steps = server.run_python(containers, &[])?;
            let each: Vec<String> =
                steps.iter().map(|(step, seconds)| format!("{step} {seconds:.2} s")).collect();
            println!("{}: {containers} containers with docker-py: {}", server.name, each.join(", "));
            totals.push(Duration::from_secs_f64(steps.values().sum()));
        }
    }
    let what = format!("{containers} containers created, started and removed with docker-py");
    for (server, totals) in servers.iter().zip(&totals) {
        report_times(report, &format!("{}: {what}", server.name), totals);
    }
    let [wharf, dockerd] = totals.each_ref().map(|totals| Spread::of_times(totals).median);
    report_speed(report, &what, dockerd / wharf);
    Ok(())
}

/// Measures how long several clients take to create, start and remove containers at the same time. Nothing
/// may be left behind.
fn measure_parallel_clients(
    servers: &[Server<'_>; 2],
    containers: usize,
    report: &mut Report,
) -> anyhow::Result<()> {
    let what = format!("{containers} containers created, started and removed by {CLIENTS} clients");
    for server in servers {
        let start = Instant::now();
        std::thread::scope(|scope| {
            let run = || server.run_python(containers / CLIENTS, &[]);
            let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(run)).collect();
            clients.into_iter().try_for_each(|client| match client.join() {
                Ok(result) => result.map(drop),
                Err(_) => bail!("a client panicked"),
            })
        })?;
        report_times(report, &format!("{}: {what}", server.name), &[start.elapsed()]);
        let left = server.client.run_for_output(&["ps", "-aq"])?;
        ensure!(left.is_empty(), "{}: containers are left: {left}", server.name);
    }
    Ok(())
}

/// Measures the request behind `docker ps --all` without the client, which takes most of the command's time.
fn measure_lists(
    servers: &[Server<'_>; 2],
    containers: usize,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    for server in servers {
        let mut times = Vec::new();
        for _ in 0..rounds {
            let start = Instant::now();
            let mut connection = server.client.connect()?;
            connection.write_all(LIST_REQUEST)?;
            let mut response = Vec::new();
            connection.read_to_end(&mut response)?;
            times.push(start.elapsed());
            ensure!(response.starts_with(b"HTTP/1.0 200"), "{} did not list its containers", server.name);
        }
        let what = format!("{}: list of {containers} containers, without the client", server.name);
        Millis::of(&times).report(report, &what);
    }
    Ok(())
}

/// Measures how fast `docker` receives the output of a running container, and of one that has ended.
fn measure_output(servers: &[Server<'_>; 2], size: usize, report: &mut Report) -> anyhow::Result<()> {
    // Lines of 100 bytes. The log keeps all of them.
    let program = format!("yes {} | head -c {size}", "x".repeat(99));
    let container = [
        &["run", "--name", "output", "--log-opt", "max-size=10g", "--log-opt", "max-file=1"][..],
        &[IMAGE, "sh", "-c", &program],
    ]
    .concat();
    let mut rates = [[Vec::new(), Vec::new()], [Vec::new(), Vec::new()]];
    for _ in 0..LONG_ROUNDS {
        for (server, [attached, logs]) in servers.iter().zip(&mut rates) {
            attached.push(read_output(server.client.command(&container), size)?);
            logs.push(read_output(server.client.command(&["logs", "output"]), size)?);
            server.client.run(&["rm", "output"])?;
        }
    }
    for (index, what) in ["attached output", "docker logs"].into_iter().enumerate() {
        let [wharf, dockerd] = rates.each_ref().map(|rates| Spread::of(rates[index].iter().copied()));
        for (server, rate) in servers.iter().zip([&wharf, &dockerd]) {
            println!(
                "{}: {what}: median {:.0} MB/s, min {:.0}, max {:.0}",
                server.name, rate.median, rate.min, rate.max
            );
            report.add(&format!("{}: MB/s of {what}", server.name), rate);
        }
        report_speed(report, what, wharf.median / dockerd.median);
    }
    Ok(())
}

/// Runs a command and returns the rate of its output in MB per second, from the first byte to the last.
fn read_output(mut command: Command, expected: usize) -> anyhow::Result<f64> {
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot run docker")?;
    let mut output = child.stdout.take().context("docker has no output")?;
    let mut buffer = vec![0; 1 << 20];
    let mut size = 0;
    let mut started = None;
    loop {
        let length = output.read(&mut buffer)?;
        if length == 0 {
            break;
        }
        started.get_or_insert_with(Instant::now);
        size += length;
    }
    let time = started.context("the container printed nothing")?.elapsed();
    ensure!(child.wait()?.success(), "docker failed");
    ensure!(size == expected, "docker returned {size} of {expected} bytes");
    #[expect(clippy::cast_precision_loss, reason = "the figure is only printed")]
    Ok(size as f64 / 1e6 / time.as_secs_f64())
}

fn report_speed(report: &mut Report, what: &str, ratio: f64) {
    println!("{what}: Wharf's socket is {ratio:.2} times as fast");
    report.add(&format!("{what}: speed relative to dockerd"), &ratio);
}

impl Server<'_> {
    /// Runs the program with docker-py, and returns the seconds of its steps. With "keep" in `more`, it only
    /// creates the containers.
    fn run_python(&self, containers: usize, more: &[&str]) -> anyhow::Result<BTreeMap<String, f64>> {
        let mut command = Command::new(tools::find(tools::DOCKER_PYTHON)?);
        command.args(["-c", PROGRAM, IMAGE, &containers.to_string()]).args(more);
        let output = command.env("DOCKER_HOST", self.client.url()).output();
        let output = output.context("cannot run Python")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: docker-py failed: {}", self.name, errors.trim());
        serde_json::from_slice(&output.stdout).context("the program with docker-py printed no JSON")
    }
}
