//! Texts with which `wharf` and the console show objects to people.

use crate::v1::{KeptService, Node, Release, ReleaseService, Route, Service, Stack, Task, TemplateVersion};
use std::collections::BTreeMap;
pub use wharf_model::strip_digest;
use wharf_model::{
    Activity, Commit, DesiredState, NodeState, RUN_STACK, ServiceSpec, TaskState, TaskTemplate,
};
use wharf_replicated::{
    access::is_route_label,
    diff::{Difference, diff_templates, list_settings},
};
pub use wharf_units::{format_bytes, format_span};

/// State that all clients show for a task or container that [is out of reach](Task::is_out_of_reach).
pub const UNKNOWN_STATE: &str = "unknown";

/// Returns the status of such a container, in the style of `docker ps`.
pub fn describe_unknown_status(task: &Task) -> String {
    format!("Unknown (node {} does not answer)", task.node)
}

/// Returns the state of a task as it is shown: `unknown` if it is out of reach, `paused` if its processes are
/// paused, `stopping` if it has to end, and `waiting` if it starts after a restart delay.
pub fn task_state(task: &Task) -> String {
    if task.is_out_of_reach() {
        return UNKNOWN_STATE.to_owned();
    }
    let is_delayed = task.desired() == Some(DesiredState::Ready) && task.hold_until.is_some();
    if task.paused {
        return "paused".to_owned();
    }
    match task.state() {
        // The program is not at fault.
        Some(TaskState::Failed) if task.ended_with_machine => "interrupted".to_owned(),
        Some(state) if !state.is_final() && task.must_stop() => "stopping".to_owned(),
        // The container has not been started, and waits for the end of its restart delay.
        Some(state) if state < TaskState::Starting && is_delayed => "waiting".to_owned(),
        _ => task.state.clone(),
    }
}

/// Returns the state of a node for users. A node that is `ready` can have a problem, such as a full disk.
pub fn node_state(node: &Node) -> &str {
    let description = node.description.as_ref();
    match node.state() {
        Some(NodeState::Ready) if description.is_some_and(|description| description.shutting_down) => {
            "shutting down"
        }
        Some(NodeState::Ready) if description.is_some_and(|description| !description.trouble.is_empty()) => {
            "troubled"
        }
        _ => &node.state,
    }
}

/// Returns the image in the current spec of a service.
pub fn service_image(service: &Service) -> String {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    template
        .and_then(|template| template.container.as_ref())
        .map_or_else(String::new, |container| container.image.clone())
}

/// Formats the numbers of running and desired tasks of a service. The first case that applies is shown:
///
/// * `stopped`, or `stopping` while a task runs: a person has stopped the service
/// * `idle`: a job with a schedule or with parameters is between its runs
/// * `asleep`: autoscaling has scaled the service to zero
/// * `2/3, 1 unknown`: the node of a running task does not answer
/// * `2/3`: no task has completed
/// * `2/3, 1 ended`: a task of a server has completed, although it is not meant to
/// * `done`: all tasks have completed
/// * `2/3, 1 done`: some tasks have completed
pub fn format_running(service: &Service) -> String {
    let Service { running, desired, finished, .. } = service;
    if service.stopped != 0 {
        String::from(if *running == 0 { "stopped" } else { "stopping" })
    } else if service.has_runs() && *desired == 0 {
        "idle".to_owned()
    } else if service.activity() == Some(Activity::Asleep) {
        "asleep".to_owned()
    } else if service.unconfirmed > 0 {
        format!("{running}/{desired}, {} unknown", service.unconfirmed)
    } else if *finished == 0 {
        format!("{running}/{desired}")
    } else if is_server(service) {
        format!("{running}/{desired}, {finished} ended")
    } else if *running == 0 && finished >= desired {
        "done".to_owned()
    } else {
        format!("{running}/{desired}, {finished} done")
    }
}

/// Returns whether a service's process is not meant to end, because the service has a published port or the
/// labels of an HTTP route. Jobs and single containers, which are in `RUN_STACK`, are never servers.
fn is_server(service: &Service) -> bool {
    if service.is_job() || service.stack == RUN_STACK {
        return false;
    }
    let Some(spec) = &service.spec else { return false };
    let containers = spec.template.iter().flat_map(|template| &template.container);
    let labels = containers.flat_map(|container| &container.labels).chain(&spec.labels);
    // `traefik.enable` alone proves nothing, because Compose files also set it to `false`.
    let mut names = labels.map(|(name, _)| name).filter(|name| *name != "traefik.enable");
    !format_ports(service).is_empty() || names.any(|name| is_route_label(name))
}

/// Formats the numbers of running and desired tasks of a stack with `separator` between them, and its
/// sleeping and stopped services.
#[must_use]
pub fn format_stack_running(stack: &Stack, separator: &str) -> String {
    let Stack { running, desired, asleep, stopped, .. } = stack;
    let absent = [(*asleep, "asleep"), (*stopped, "stopped")].into_iter().filter(|(count, _)| *count > 0);
    match &Vec::from_iter(absent)[..] {
        [(_, word)] if *desired == 0 => (*word).to_owned(),
        absent => {
            let parts = absent.iter().map(|(count, word)| format!("{count} {word}"));
            Vec::from_iter([format!("{running}{separator}{desired}")].into_iter().chain(parts)).join(", ")
        }
    }
}

/// Formats the number of tasks that get the requests of a route.
#[must_use]
pub fn format_route_tasks(route: &Route) -> String {
    if route.redirects {
        return "redirect".to_owned();
    }
    if route.asleep { "asleep".to_owned() } else { route.tasks.to_string() }
}

/// Describes the settings and the current state of a service's autoscaling. The text is empty without
/// autoscaling.
#[must_use]
pub fn describe_scaling(service: &Service) -> String {
    let Some(policy) = service.spec.as_ref().and_then(|spec| spec.scale) else { return String::new() };
    let settings = wharf_model::ScalePolicy::from(policy).list_settings();
    let settings = Vec::from_iter(settings.iter().map(|(key, value)| format!("{key} {value}"))).join(", ");
    let scaling = service.scaling.as_deref();
    let awake_reason = scaling.map_or("", |scaling| scaling.awake_reason.as_str());
    let state = if policy.suspended || service.stopped != 0 {
        "stopped by hand".to_owned()
    } else if service.activity() == Some(Activity::Asleep) {
        "asleep".to_owned()
    } else if awake_reason.is_empty() {
        String::new()
    } else {
        format!("awake: {awake_reason}")
    };
    // The obstacle is the reason why the number of tasks does not follow the load at present.
    let obstacle = scaling.map_or("", |scaling| scaling.obstacle.as_str());
    let parts = [settings.as_str(), obstacle, state.as_str()];
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("; ")
}

/// Formats thousandths of a device as a percentage.
pub fn format_share(thousandths: u64) -> String {
    match thousandths % 10 {
        0 => format!("{} %", thousandths / 10),
        rest => format!("{}.{rest} %", thousandths / 10),
    }
}

/// Formats the values of a run of a job with parameters: `FILE=a.mp4 SIZE=80`.
pub fn format_values(run: &crate::v1::JobRun) -> String {
    Vec::from_iter(run.values.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
}

/// Formats a published port: `127.0.0.1:8080->80/udp`. `host_ip` is empty for all addresses.
pub fn format_port(host_ip: &str, published: u32, target: u32, protocol: &str) -> String {
    let address = match host_ip {
        "" => String::new(),
        address if address.contains(':') => format!("[{address}]:"),
        address => format!("{address}:"),
    };
    format!("{address}{published}->{target}{}", if protocol == "udp" { "/udp" } else { "" })
}

/// Formats the ports that a service publishes. Those whose number each node chooses are listed with the
/// tasks.
pub fn format_ports(service: &Service) -> String {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    let container = template.and_then(|template| template.container.as_ref());
    let ports = container.into_iter().flat_map(|container| &container.ports);
    let shown = ports
        .filter_map(|port| Some(format_port(port.host_ip(), port.published?, port.target, &port.protocol)));
    shown.collect::<Vec<_>>().join(",")
}

/// Formats billionths of a CPU as a number of CPUs.
#[expect(clippy::cast_precision_loss, reason = "the value is rounded for display")]
pub fn format_cpus(nano_cpus: u64) -> String {
    // The result is rounded to hundredths of a CPU.
    format!("{}", (nano_cpus as f64 / 1e7).round() / 100.0)
}

/// Returns a label and a text for each link of a chain of waits.
pub fn describe_waits(chain: &[crate::v1::WaitLink]) -> Vec<(&'static str, String)> {
    let labels = std::iter::once("Waiting").chain(std::iter::repeat("Because"));
    labels.zip(chain).map(|(label, link)| (label, format!("{}: {}", link.name, link.reason))).collect()
}

/// Formats CPUs and memory, as far as they are not 0.
pub fn format_resources(nano_cpus: u64, bytes: u64) -> String {
    let mut parts = Vec::new();
    if nano_cpus > 0 {
        parts.push(format!("{} CPUs", format_cpus(nano_cpus)));
    }
    if bytes > 0 {
        parts.push(format_bytes(bytes));
    }
    parts.join(", ")
}

/// Returns the differences between two versions of a service; none if this program does not support one of
/// them.
pub fn compare_versions(stack: &str, from: &TemplateVersion, to: &TemplateVersion) -> Vec<Difference> {
    let template = |version: &TemplateVersion| TaskTemplate::try_from(version.template.clone()?).ok();
    let (Some(from), Some(to)) = (template(from), template(to)) else { return Vec::new() };
    diff_templates(stack, &from, &to)
}

/// Returns the start of an image's digest, which tells the builds of one tag apart; empty without a digest.
pub fn shorten_image_digest(image: &str) -> &str {
    let digest = image.split_once('@').and_then(|(_, digest)| digest.split_once(':'));
    digest.and_then(|(_, hex)| hex.get(..12)).unwrap_or_default()
}

/// Returns the release that has created a version of a service, and its change of that service. Both were
/// made by one command, so they have the same time.
pub fn find_release_of<'a>(
    releases: &'a [Release],
    service: &str,
    version: &TemplateVersion,
) -> Option<(&'a Release, &'a ReleaseService)> {
    let mut candidates = releases.iter().filter(|release| release.created == version.created);
    candidates
        .find_map(|release| Some((release, release.services.iter().find(|change| change.name == service)?)))
}

/// Returns the outcome that a release had before a user took it back. The progress of its services tells
/// that, because it no longer changes.
pub fn find_verdict(release: &Release) -> &str {
    if release.outcome != "undone" {
        &release.outcome
    } else if release.services.iter().any(|change| change.progress == "failed") {
        "failed"
    } else if release.services.iter().all(|change| change.progress == "done") {
        "good"
    } else {
        "unfinished"
    }
}

/// Returns the outcome of a release, after its verdict if a user has taken it back: `good, undone`.
pub fn describe_outcome(release: &Release) -> String {
    let verdict = find_verdict(release);
    if verdict == release.outcome { verdict.to_owned() } else { format!("{verdict}, {}", release.outcome) }
}

/// Returns the earlier release to which an undo went, if it has taken back several releases, and none since
/// that one remains.
fn find_return(releases: &[Release], release: &Release) -> Option<u64> {
    let mut earlier = releases.iter().rev().map(|other| other.number).filter(|other| *other < release.number);
    let number = earlier.find(|number| !release.undoes.contains(number))?;
    let is_return = release.origin == "undo" && release.undoes.len() > 1;
    (is_return && release.undoes.iter().all(|undone| *undone > number)).then_some(number)
}

/// Says how a release was made, and by whom: `apply by ann`, `commit 1a2b3c4 by Ann`, `rollback of 7`,
/// `return to 2`. `releases` are all those of its stack, oldest first.
pub fn describe_origin(releases: &[Release], release: &Release) -> String {
    let undone = Vec::from_iter(release.undoes.iter().map(u64::to_string));
    let (what, author) = match (find_return(releases, release), &release.commit) {
        (Some(number), _) => (format!("return to {number}"), &release.author),
        (None, Some(commit)) => (format!("commit {}", Commit::shorten(&commit.id)), &commit.author),
        (None, None) if release.is_update => ("update".to_owned(), &release.author),
        (None, None) if undone.is_empty() => (release.origin.clone(), &release.author),
        (None, None) => (format!("{} of {}", release.origin, undone.join(", ")), &release.author),
    };
    let what = if release.data_return.is_some() { format!("{what} with data") } else { what };
    if author.is_empty() { what } else { format!("{what} by {author}") }
}

/// Says that a rollback leaves a service as it is, and why.
pub fn describe_kept(kept: &KeptService) -> String {
    let fate = if kept.fate.is_empty() { "stays" } else { kept.fate.as_str() };
    format!("{} {fate}, because {}", kept.name, kept.reason)
}

/// Settings that have their own lines in the description of a service, so `list_further_settings` omits them.
const SUMMARIZED_SETTINGS: [&str; 10] = [
    "image",
    "ports",
    "deploy.replicas",
    "deploy.placement.constraints",
    "deploy.resources.limits.cpus",
    "deploy.resources.limits.memory",
    "deploy.resources.reservations.cpus",
    "deploy.resources.reservations.memory",
    "deploy.x-wharf-schedule.cron",
    "deploy.x-wharf-schedule.time_zone",
];

/// Returns the settings of a service that its description does not show elsewhere, by their names in Compose.
/// It omits defaults, `SUMMARIZED_SETTINGS` and autoscaling. Returns `None` if this program cannot convert
/// the spec, for example because of a newer setting.
pub fn list_further_settings(service: &Service) -> Option<BTreeMap<String, Vec<String>>> {
    let mut spec = service.spec.clone()?;
    // Only a standalone container has a lifecycle. It is taken out because `ServiceSpec::try_from` rejects
    // it.
    let lifecycle = spec.template.as_mut()?.container.as_mut()?.lifecycle.take();
    let mut settings = list_settings(&ServiceSpec::try_from(spec).ok()?);
    settings.retain(|name, _| !SUMMARIZED_SETTINGS.contains(&name.as_str()));
    settings.retain(|name, _| !name.starts_with("deploy.x-wharf-scale."));
    // A standalone container follows Docker's restart policy in its lifecycle, so that replaces the settings
    // of the service.
    if let Some(lifecycle) = lifecycle {
        settings
            .retain(|name, _| name != "deploy.max_concurrent" && !name.starts_with("deploy.restart_policy."));
        if !lifecycle.restart.is_empty() {
            settings.insert("restart".to_owned(), vec![lifecycle.restart]);
        }
    }
    Some(settings)
}

/// Describes the routes that lead to a service: their addresses, and their problems.
pub fn describe_routes(routes: &[Route], service: &Service) -> Vec<String> {
    let describe = |route: &Route| {
        let address = if route.urls.is_empty() { route.rule.clone() } else { route.urls.join(" ") };
        if route.problem.is_empty() { address } else { format!("{address} ({})", route.problem) }
    };
    let mut own = Vec::from_iter(routes.iter().filter(|route| route.service == service.name));
    // The longer rule of a name with `www` has the higher priority, but that name only redirects.
    own.sort_by_key(|route| route.redirects);
    own.into_iter().map(describe).collect()
}

/// Formats an error with its causes, separated by colons. Many messages contain their cause, which is not
/// repeated.
#[must_use]
pub fn format_error(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
