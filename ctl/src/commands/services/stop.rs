//! `wharf stop` and `wharf start`, for stacks, services, and the containers of Docker's API.

use crate::{
    cli::{Start, Stop},
    client::{Client, into_tasks, list_request},
    failure::{Failure, Result},
    names::{self, ResolvedName},
    output::{advise_wharf, print_line},
    steps::{
        follow::{self, Scope, is_final},
        restarts,
        routes::print_stack_routes,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_client::stops::{Switch, Switched};
use wharf_model::{Activity, NodeState, RUN_STACK, ids::Millis};
use wharf_proto::v1::{GetRequest, Kind, Service, Task};

/// Exit code of a program that got SIGKILL.
const KILLED: i32 = 137;

/// What the names of a command stand for.
#[derive(Default)]
struct Targets {
    /// Names of services within their stacks, by stack. No names mean the whole stack.
    stacks: BTreeMap<String, Vec<String>>,
    /// Full names of standalone containers.
    containers: BTreeSet<String>,
}

impl Targets {
    async fn resolve(client: &Client, given: &[String]) -> Result<Self> {
        let mut whole = Vec::new();
        let mut targets = Targets::default();
        for resolved in names::resolve(client, given).await? {
            match resolved {
                ResolvedName::Stack(stack) => whole.push(stack),
                ResolvedName::Service(name) => match name.split_once('/') {
                    Some((stack, service)) if stack != RUN_STACK => {
                        targets.stacks.entry(stack.to_owned()).or_default().push(service.to_owned());
                    }
                    _ => targets.containers.extend([name.clone()]),
                },
                ResolvedName::Task(name) if name.contains('/') => {
                    return Err(Failure::usage(format!("{name} is a task; name its service or its stack")));
                }
                ResolvedName::Task(name) => return Err(Failure::missing("stack or service", name)),
            }
        }
        targets.stacks.extend(whole.into_iter().map(|stack| (stack, Vec::new())));
        Ok(targets)
    }
}

/// Returns the services that a request has named or changed.
fn list_concerned<'a>(switched: &'a Switched, names: &[String]) -> Vec<&'a Service> {
    let is_concerned = |service: &&Service| {
        let is_named = names.is_empty() || names.iter().any(|name| name == get_short_name(service));
        !service.removing && (is_named || switched.changed.contains(&service.name))
    };
    switched.services.iter().filter(is_concerned).collect()
}

fn get_short_name(service: &Service) -> &str {
    service.name.split_once('/').map_or(service.name.as_str(), |(_, name)| name)
}

async fn switch_containers(client: &Client, targets: &Targets, switch: Switch) -> Result<()> {
    let verb = if switch == Switch::Start { "started" } else { "stopped" };
    for container in &targets.containers {
        client.switch_container(container, switch).await?;
        print_line(&format!("container {container} {verb}"))?;
    }
    Ok(())
}

/// Stops stacks and services, and waits until their tasks have ended.
///
/// # Errors
/// If a name is unknown, or a task may still run.
pub(crate) async fn stop(client: &Client, args: Stop, wait_timeout: Duration) -> Result<()> {
    let timeout = args.grace.map(|grace| Millis(u64::try_from(grace.as_millis()).unwrap_or(u64::MAX)));
    let switch = Switch::Stop { timeout };
    let targets = Targets::resolve(client, &args.targets).await?;
    // All stacks get the request before the first wait, so that they stop together.
    let mut requests = Vec::new();
    for (stack, names) in &targets.stacks {
        let request = GetRequest { stack: stack.clone(), all: true, ..list_request(Kind::Task) };
        let live = into_tasks(client.get(&request).await?).into_iter().filter(|task| !is_final(task));
        let live = BTreeSet::from_iter(live.map(|task| task.id));
        requests.push((stack, names, live, client.switch_services(stack, names, switch).await?));
    }
    switch_containers(client, &targets, switch).await?;
    let mut remaining = Vec::new();
    for (stack, names, live, switched) in requests {
        let concerned = list_concerned(&switched, names);
        warn_about_dependents(&switched, &concerned);
        let services = Vec::from_iter(concerned.iter().map(|service| service.name.clone()));
        if args.detach {
            services.iter().try_for_each(|name| print_line(&format!("{name}: stopping")))?;
            continue;
        }
        let tasks = client.wait_until_stopped(stack, &services, wait_timeout).await?;
        for name in &services {
            let own = tasks.iter().filter(|task| task.service == *name);
            let (ended, left): (Vec<&Task>, Vec<&Task>) = own
                .filter(|task| live.contains(&task.id) || !is_final(task))
                .partition(|task| is_final(task));
            if left.is_empty() {
                let outcome = if args.grace == Some(Duration::ZERO) && !ended.is_empty() {
                    "stopped at once".to_owned()
                } else {
                    describe_stop(&ended, switched.changed.contains(name))
                };
                print_line(&format!("{name}: {outcome}"))?;
            }
            remaining.extend(left.into_iter().map(describe_remaining));
        }
    }
    if remaining.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("the stop is recorded, but not complete:\n  {}", remaining.join("\n  "))))
}

/// Describes how the tasks of a service have `ended`.
fn describe_stop(ended: &[&Task], is_changed: bool) -> String {
    let killed = ended.iter().filter(|task| task.exit_code == Some(KILLED));
    let killed = Vec::from_iter(killed.map(|task| task.name.as_str())).join(", ");
    if !killed.is_empty() {
        format!("stopped; {killed} did not end in time, and had to be killed")
    } else if is_changed || !ended.is_empty() {
        "stopped".to_owned()
    } else {
        "was stopped already".to_owned()
    }
}

fn describe_remaining(task: &Task) -> String {
    let Task { name, node, .. } = task;
    if task.node_state() == Some(NodeState::Down) {
        format!("{name} may still run on {node}, which is down; it ends when the node returns")
    } else {
        format!("{name} has not ended yet; to follow it: {}", advise_wharf(["get", "tasks", name, "-w"]))
    }
}

fn warn_about_dependents(switched: &Switched, stopped: &[&Service]) {
    for dependent in switched.services.iter().filter(|service| service.stopped == 0 && service.running > 0) {
        let Some(spec) = &dependent.spec else { continue };
        for needed in stopped.iter().filter(|service| spec.depends_on.contains_key(get_short_name(service))) {
            eprintln!("warning: {} depends on {}, and keeps running", dependent.name, needed.name);
        }
    }
}

/// Starts stacks and services, and waits until their tasks run.
///
/// # Errors
/// If a name is unknown, or a task does not run.
pub(crate) async fn start(client: &Client, args: Start, wait_timeout: Duration) -> Result<()> {
    let targets = Targets::resolve(client, &args.targets).await?;
    let stacks = Vec::from_iter(targets.stacks.keys().map(String::as_str));
    let before = follow::record_state(client, &stacks).await?;
    let mut followed = Vec::new();
    for (stack, names) in &targets.stacks {
        let switched = client.switch_services(stack, names, Switch::Start).await?;
        let concerned = list_concerned(&switched, names);
        let ended = concerned.iter().filter(|service| {
            !switched.changed.contains(&service.name) && restarts::has_failed_for_good(service)
        });
        let ended = Vec::from_iter(ended.map(|service| service.name.clone()));
        client.restart_services(&ended).await?;
        for service in concerned {
            let name = &service.name;
            if service.activity() == Some(Activity::Stopped) {
                let command = advise_wharf(["scale", &format!("{name}=1")]);
                print_line(&format!("{name}: has 0 replicas; to give it one: {command}"))?;
                continue;
            }
            if ended.contains(name) {
                print_line(&format!("{name}: had ended, and starts again"))?;
            } else if !switched.changed.contains(name) {
                print_line(&format!("{name}: was not stopped"))?;
            } else if args.detach {
                print_line(&format!("{name}: starting"))?;
            }
            followed.push(name.clone());
        }
    }
    switch_containers(client, &targets, Switch::Start).await?;
    if args.detach || followed.is_empty() {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(followed), &before, wait_timeout).await?;
    for stack in stacks {
        print_stack_routes(client, stack).await?;
    }
    Ok(())
}
