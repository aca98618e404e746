//! Time from the command that deploys a new image until it serves on each node, compared with as many
//! dockerds. All nodes share this machine's processors and disk.

use super::{PullArgs, write_archive};
use crate::{
    docker::wait_until_ready,
    report::{Report, Spread, report_times},
    tools,
};
use anyhow::{Context, Result, ensure};
use std::{
    path::Path,
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Dockerd, Engine, Host, Options, Process, Switch, fetch, program_directory};

/// Address of the dockerds' registry.
const REGISTRY: &str = "10.88.0.20:5000";
const TIMEOUT: Duration = Duration::from_secs(900);

/// Runs the benchmark and prints the results.
pub fn measure_serving(args: &PullArgs, dir: &Path, report: &mut Report) -> Result<()> {
    if !args.without_docker {
        tools::find(tools::CURRENT_DOCKERD)?;
        tools::find(tools::NEWEST_CLIENTS)?;
    }
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for the image")?;
    let archive = directory.path().join("image.tar");
    let files = write_archive(&archive, args.size * 1_000_000).context("cannot create the image")?;
    println!("an image of {} MB in {files} files", args.size);
    let archive = archive.to_string_lossy();
    for &nodes in &args.nodes {
        let what = format!("until the image serves on {nodes} of {nodes} nodes");
        let wharf =
            (0..args.rounds).map(|_| serve_with_wharf(&archive, nodes)).collect::<Result<Vec<_>>>()?;
        report_times(report, &format!("wharf: {what}"), &wharf);
        if args.without_docker {
            continue;
        }
        let docker = (0..args.rounds).map(|_| serve_with_docker(&archive, nodes, dir));
        let docker = docker.collect::<Result<Vec<_>>>()?;
        report_times(report, &format!("dockerd: {what}"), &docker);
        let ratio = Spread::of_times(&wharf).median / Spread::of_times(&docker).median;
        println!("wharf takes {:.0} percent of dockerd's time", ratio * 100.0);
        report.add(&format!("share of dockerd's time {what}"), &ratio);
    }
    Ok(())
}

fn serve_with_wharf(archive: &str, nodes: u8) -> Result<Duration> {
    // All agents unpack at once, and must not count as lost meanwhile.
    let controller_args = vec!["--missed-heartbeats=600".to_owned()];
    let options = Options { controllers: 1, agents: nodes, controller_args, ..Options::realistic() };
    let cluster = Cluster::start_with(options);
    let image = format!("{}/large:1", cluster.registry_address());
    cluster.run_ok(&["image", "load", archive, &image]);
    let service = format!(
        "{{image: '{image}', ports: [{{target: 80, published: 8080, mode: host}}], deploy: {{mode: global}}}}"
    );
    let file = cluster.write_file("stack.yaml", &format!("name: large\nservices:\n  web: {service}\n"));
    let hosts = Vec::from_iter((0..nodes).map(|index| cluster.agent_host(index.into())));
    let apply = cluster.client_command(&["apply", "--yes", "--detach", "-f", &file]);
    time_until_served(vec![apply], cluster.client_host(), &hosts)
}

fn serve_with_docker(archive: &str, nodes: u8, dir: &Path) -> Result<Duration> {
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for Docker")?;
    let switch = Switch::new();
    let (client, registry_host) = (switch.add_host("client", 2), switch.add_host("registry", 20));
    let program = |name: &str| program_directory().join(name).to_string_lossy().into_owned();
    let mut registry = registry_host.command(&program("wharf-registry"));
    registry.args(["--allow-everyone", "--plain-http", "--listen", REGISTRY, "--data-dir"]);
    registry.arg(directory.path().join("registry"));
    let _registry = Process::spawn(registry, &directory.path().join("registry.log"));
    let wharf = |args: &[&str]| {
        let mut command = client.command(&program("wharf"));
        command.args(args).arg("--plain-http").env("WHARF_CONFIG_DIR", directory.path().join("client"));
        command.output().context("cannot run wharf")
    };
    let is_ready =
        || wharf(&["image", "ls", "--registry", REGISTRY]).is_ok_and(|output| output.status.success());
    wait_until_ready("the registry", is_ready)?;
    let image = format!("{REGISTRY}/large:1");
    let loaded = wharf(&["image", "load", archive, &image])?;
    ensure!(loaded.status.success(), "wharf image load: {}", String::from_utf8_lossy(&loaded.stderr));

    let hosts = Vec::from_iter((1..=nodes).map(|number| switch.add_host(&format!("d{number}"), 30 + number)));
    let options = format!("--insecure-registry {REGISTRY}");
    let daemons = Vec::from_iter(hosts.iter().map(|host| {
        let directory = directory.path().join(&host.address);
        Dockerd::start_on_host(&directory, host, Engine::CurrentWithClassicStore, &options)
    }));
    let commands = daemons.iter().map(|daemon| {
        let mut command = daemon.client_command("docker");
        command.args(["run", "--quiet", "--detach", "--publish", "8080:80", &image]);
        command
    });
    time_until_served(commands.collect(), &client, &Vec::from_iter(&hosts))
}

/// Runs the commands together. Returns the time until each node has answered a request of `client`.
fn time_until_served(mut commands: Vec<Command>, client: &Host, nodes: &[&Host]) -> Result<Duration> {
    // Earlier writes must not slow down the measured pull.
    nix::unistd::sync();
    let start = Instant::now();
    let spawn = |command: &mut Command| command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    for child in commands.iter_mut().map(spawn).collect::<Result<Vec<Child>, _>>()? {
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "cannot deploy: {}", String::from_utf8_lossy(&output.stderr));
    }
    for node in nodes {
        while let Err(error) = fetch(client, &format!("{}:8080", node.address)) {
            ensure!(start.elapsed() < TIMEOUT, "{} does not serve the image: {error}", node.address);
            sleep(Duration::from_millis(20));
        }
    }
    Ok(start.elapsed())
}
