//! Time from one changed line of an application until its new page is served: with `wharf apply --build`,
//! with `docker compose up -d --build`, and with `git push`.

mod project;
mod visitor;

use crate::report::{Millis, Report, Spread};
use anyhow::{Context, Result, ensure};
use clap::Args;
use project::Project;
use serde_json::Value;
use std::{
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};
use visitor::{Visitor, Visits, now};
use wharf_tests::{Cluster, Dockerd, GitServer, Options, wait_until};

/// Arguments of `deploy`.
#[derive(Args, Debug)]
pub struct DeployArgs {
    /// Number of changes for each way to deploy
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
}

/// Address of Docker's machine, which exists only in its own network namespace.
const DOCKER_ADDRESS: &str = "10.89.0.1";
/// Phases of `wharf apply --build`, each with a part of the line that the command prints at its end.
const PRINTED_PHASES: [(&str, &str); 4] = [
    ("load the project", "building "),
    ("send the context", "#1 "),
    ("build", "note: pushing "),
    ("push", " sha256:"),
];

/// Name of a phase, and its end as the time since 1970.
type Phase = (&'static str, Duration);

/// One measured deployment. Times are since 1970.
struct Round {
    start: Duration,
    /// Phases before the page is served, in their order.
    phases: Vec<Phase>,
    visits: Visits,
    /// End of the command, or the verdict on the commit.
    end: Duration,
}

/// Docker's machine with its Compose.
struct Peer {
    dockerd: Dockerd,
    directory: PathBuf,
    compose: PathBuf,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &DeployArgs, dir: &Path, report: &mut Report) -> Result<()> {
    // Debian's dockerd comes without buildx. This version of Compose has its own client for BuildKit.
    let compose = crate::tools::find("docker-clients/cli-plugins/docker-compose")?;
    let python = crate::tools::find("servers/orders")?;
    for tool in ["dockerd/complete", "newest-docker-clients/complete", "ssh-server/sshd"] {
        crate::tools::find(tool)?;
    }
    let work = tempfile::tempdir_in(dir).context("cannot create a directory for the project")?;
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::realistic() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    cluster.run_line("proxy set --acme off");
    // Both sides have their data on the same disk.
    let directory = PathBuf::from(cluster.path("peer"));
    let peer = Peer { dockerd: Dockerd::start(&directory, DOCKER_ADDRESS), directory, compose };
    let mut project = Project::create(work.path(), &python, &cluster, &peer.dockerd)?;

    let (mut applies, mut ups) = (Vec::new(), Vec::new());
    // The first round fills the caches and the second one the clients' records of the context.
    for _ in 0..args.rounds + 2 {
        let page = project.change()?;
        applies.push(deploy_with_apply(&cluster, &project, &page)?);
        ups.push(deploy_with_compose(&peer, &project, &page)?);
    }
    drop(peer);
    let wharf = report_rounds(report, "wharf apply --build", &applies[2..]);
    let docker = report_rounds(report, "docker compose up -d --build", &ups[2..]);
    println!("time until the page is served, Wharf / Docker: {:.2}", wharf / docker);
    report.add("time until the page is served, Wharf / Docker", &(wharf / docker));
    report_rounds(report, "git push", &deploy_with_git(&cluster, &mut project, args.rounds)?);
    Ok(())
}

fn visit_wharf(cluster: &Cluster, page: &str) -> Result<Visitor> {
    Visitor::start(&cluster.client_host().network(), &cluster.agent_host(0).address, page)
}

fn deploy_with_apply(cluster: &Cluster, project: &Project, page: &str) -> Result<Round> {
    let mut command = cluster.client_command(&["apply", "--build", "--yes"]);
    command.current_dir(project.directory()).env("XDG_CACHE_HOME", cluster.path("cache"));
    let visitor = visit_wharf(cluster, page)?;
    let start = now();
    let mut child =
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("cannot run wharf")?;
    let progress = BufReader::new(child.stderr.take().context("wharf has no output")?);
    let lines = Vec::from_iter(progress.lines().map_while(io::Result::ok).map(|line| (now(), line)));
    let status = child.wait()?;
    let end = now();
    ensure!(status.success(), "wharf apply has failed: {lines:#?}");
    let visits = visitor.finish()?;
    let mut phases = Vec::new();
    for (name, text) in PRINTED_PHASES {
        let found = lines.iter().find(|(_, line)| line.contains(text));
        let (time, _) = found.with_context(|| format!("wharf apply has not printed {text:?}: {lines:#?}"))?;
        phases.push((name, *time));
    }
    phases.extend(read_task_phases(cluster, "plan and apply")?);
    Ok(Round { start, phases, visits, end })
}

fn deploy_with_compose(peer: &Peer, project: &Project, page: &str) -> Result<Round> {
    let mut command = Command::new(&peer.compose);
    command.args(["up", "-d", "--build"]).current_dir(project.directory());
    command.env_clear().env("HOME", &peer.directory).env("COMPOSE_BAKE", "false");
    command.env("DOCKER_HOST", format!("unix://{}/socket", peer.directory.display()));
    let visitor = Visitor::start(&peer.dockerd.network(), DOCKER_ADDRESS, page)?;
    let start = now();
    let output = run(&mut command)?;
    let end = now();
    ensure!(output.contains("load build definition"), "Compose has not used BuildKit: {output}");
    Ok(Round { start, phases: Vec::new(), visits: visitor.finish()?, end })
}

/// Lets a source take over the stack, and measures pushes. A webhook follows each push, as at a forge.
fn deploy_with_git(cluster: &Cluster, project: &mut Project, count: u32) -> Result<Vec<Round>> {
    let server = GitServer::start(cluster);
    let remote = server.create("shop");
    remote.git(&["config", "receive.denyCurrentBranch", "updateInstead"]);
    let path = remote.0.to_string_lossy();
    let local = project.create_repository();
    local.commit(&[]);
    local.git(&["push", "-q", &path, "main"]);
    let (url, token) = (server.http_url("shop"), server.token_file());
    cluster.run_ok(&["source", "add", "shop", &url, "--token-file", &token, "--interval", "1h"]);
    let shown = cluster.run_line("source show shop");
    let secret = shown.lines().find_map(|line| line.strip_prefix("Secret of the webhook: "));
    let header = format!("X-Gitlab-Token: {}", secret.context("the source has no webhook")?);
    let hook = format!("https://{}:7480/hooks/shop", cluster.controller_host(0).address);
    let mut webhook = cluster.client_host().command("curl");
    webhook.args(["-sSf", "--insecure", "--noproxy", "*", "-d", "{}", "-H", &header, &hook]);

    let mut rounds = Vec::new();
    for _ in 0..count {
        let page = project.change()?;
        let commit = local.commit(&[]);
        let visitor = visit_wharf(cluster, &page)?;
        let start = now();
        local.git(&["push", "-q", &path, "main"]);
        run(&mut webhook)?;
        let mut phases = vec![("push and webhook", now())];
        // Polls would take processor time from the deployment.
        visitor.wait_for_page()?;
        let read =
            || cluster.read_json(&["get", "sources", "shop"])[0]["stacks"][0]["deployments"][0].clone();
        let is_deployed = |found: &Value| found["commit"] == commit.as_str() && found["state"] == "deployed";
        let deployment = wait_until("the commit is deployed", 60, read, is_deployed);
        let visits = visitor.finish()?;
        phases.push(("find the commit", read_time(&deployment, "created")?));
        phases.extend(read_task_phases(cluster, "download, build, push, plan and apply")?);
        rounds.push(Round { start, phases, visits, end: read_time(&deployment, "since")? });
    }
    Ok(rounds)
}

/// Returns the phases that the times of the newest task delimit. `first` ends with its creation.
fn read_task_phases(cluster: &Cluster, first: &'static str) -> Result<[Phase; 3]> {
    let tasks = cluster.read_json(&["get", "tasks", "--service", "shop/web"]);
    let newest = tasks.as_array().and_then(|all| all.iter().max_by_key(|task| task["created"].as_u64()));
    let task = newest.context("the service has no task")?;
    Ok([
        (first, read_time(task, "created")?),
        ("place, prepare the image and start", read_time(task, "started")?),
        ("start Python and pass the health check", read_time(task, "since")?),
    ])
}

fn read_time(object: &Value, field: &str) -> Result<Duration> {
    let millis = object[field].as_u64().with_context(|| format!("there is no time {field} in {object}"))?;
    Ok(Duration::from_millis(millis))
}

/// Runs a command, which must succeed, and returns both of its outputs.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{command:?} has failed: {text}");
    Ok(text)
}

/// Prints and records rounds with the same phases. Returns the median of the seconds until the new page.
fn report_rounds(report: &mut Report, what: &str, rounds: &[Round]) -> f64 {
    let served = Vec::from_iter(rounds.iter().map(|round| round.visits.served.saturating_sub(round.start)));
    Millis::of(&served).report(report, &format!("{what}: until the new page is served"));
    let failed: u64 = rounds.iter().map(|round| round.visits.failed).sum();
    let sent: u64 = rounds.iter().map(|round| round.visits.sent).sum();
    println!("{what}: {failed} of {sent} requests failed");
    report.add(&format!("{what}: failed requests"), &failed);
    report.add(&format!("{what}: requests"), &sent);
    let mut phases: Vec<(&str, Vec<Duration>)> = Vec::new();
    for round in rounds.iter().filter(|round| !round.phases.is_empty()) {
        let mut previous = round.start;
        let ends = round.phases.iter().copied().chain([("route to the task", round.visits.served)]);
        for (index, (name, end)) in ends.enumerate() {
            if index == phases.len() {
                phases.push((name, Vec::new()));
            }
            // Phases can overlap: a node routes to its own task before the controllers know that it runs.
            let end = end.min(round.visits.served).max(previous);
            phases[index].1.push(end.saturating_sub(previous));
            previous = end;
        }
    }
    for (name, times) in &phases {
        Millis::of(times).report(report, &format!("{what}:   {name}"));
    }
    let ends = Vec::from_iter(rounds.iter().map(|round| round.end.saturating_sub(round.start)));
    Millis::of(&ends).report(report, &format!("{what}: until its end"));
    Spread::of_times(&served).median
}
