//! Describes after a failure what still runs, and the commands that help.

use crate::output::{advise, advise_apply, advise_wharf, time::format_age};
use std::collections::BTreeMap;
use wharf_client::rollout::count_reached;
use wharf_model::{Availability, NodeState, RestartCondition, RolloutState, TaskState, keywords::Keyword};
use wharf_proto::{
    display::find_release_of,
    point_text::name_data,
    v1::{DataReturn, Node, Release, Rollout, Service, Task},
};
use wharf_units::{CommandLine, text::clean_output_line};

/// Maximum number of running services that are listed.
const MAX_RUNNING: usize = 6;
/// Prefix of a constraint for a label that users can set on a node.
const LABEL_PREFIX: &str = "node.labels.";

/// Returns the lines that follow the reason of a failure. `failed` are the services that did not reach their
/// desired state, and `releases` those of their stack.
pub fn describe_next_steps(
    services: &BTreeMap<String, Service>,
    failed: &[String],
    nodes: &[Node],
    releases: &[Release],
) -> String {
    let mut lines = Vec::new();
    let running: Vec<String> = services.values().filter_map(describe_running).collect();
    if !running.is_empty() {
        let more = match running.len().saturating_sub(MAX_RUNNING) {
            0 => String::new(),
            more => format!(" and {more} more services"),
        };
        lines.push(format!("still running: {}{more}", running[..running.len().min(MAX_RUNNING)].join(", ")));
    }
    let offer = releases.iter().find_map(|release| Some((release, release.offered_return.as_ref()?)));
    for service in failed.iter().filter_map(|name| services.get(name)) {
        let name = service.name.as_str();
        lines.extend(suggest_labels(service, nodes));
        // Suggest a rollback only for an unfinished update. After an automatic rollback, the previous version
        // already runs.
        let is_incomplete = |rollout: &Rollout| {
            matches!(rollout.state(), Some(RolloutState::Updating | RolloutState::Paused))
                && !rollout.lacks_earlier_version()
                && !service.is_rollout_restart()
                && !has_version_failed(service, rollout.from, releases)
                && !needs_removed_node(service, rollout.from, nodes)
        };
        // The update waits after its canaries, and its message has their results.
        if let Some(rollout) = service.rollout.as_ref().filter(|rollout| rollout.canary) {
            lines.push(clean_output_line(&rollout.message));
            lines.push(format!("to continue the update: {}", advise_wharf(["rollout", "promote", name])));
        }
        let is_stuck =
            service.rollout.as_ref().is_some_and(is_incomplete) && count_reached(service) < service.desired;
        if is_stuck && offer.is_none() {
            lines.push(if has_started_after_point(name, releases) {
                let stack = name.split_once('/').unwrap_or_default().0;
                let command = advise_wharf(["rollout", "undo", stack, "--with-data"]);
                format!("to return to the previous version with its data: {command}")
            } else if may_have_converted_data(service) {
                let command = advise_wharf(["rollout", "undo", name, "--accept-loss"]);
                format!("to return to the previous version, if its image can read the data: {command}")
            } else {
                format!("to return to the previous version: {}", advise_wharf(["rollout", "undo", name]))
            });
        }
        // The tag still names the build that has failed.
        if service.spec.as_ref().is_some_and(|spec| spec.built) && !service.unplaceable {
            lines.push(format!(
                "to deploy a correction of the code of {name}: {}",
                advise_apply(&["--build"])
            ));
        }
    }
    if let Some(((release, returned), (stack, _))) =
        offer.zip(failed.first().and_then(|name| name.split_once('/')))
    {
        lines.extend(describe_return(stack, release, returned, releases));
    }
    lines.iter().map(|line| format!("\n  {line}")).collect()
}

/// Returns whether the last change of a service has started on data that a restore point has.
fn has_started_after_point(service: &str, releases: &[Release]) -> bool {
    let mut pairs = releases.iter().zip(releases.iter().skip(1)).rev();
    let last = pairs.find_map(|(earlier, release)| {
        Some((earlier, release, release.services.iter().find(|change| change.name == service)?))
    });
    last.is_some_and(|(earlier, release, change)| {
        change.progress != "waiting" && release.point.is_some() && earlier.restorable_at > 0
    })
}

/// Returns the lines that lead back to the restore point of a release that has failed.
fn describe_return(stack: &str, release: &Release, offer: &DataReturn, releases: &[Release]) -> Vec<String> {
    let mut lines = Vec::new();
    if !offer.obstacle.is_empty() {
        lines.push(format!(
            "the data has not returned by itself, because {}",
            clean_output_line(&offer.obstacle)
        ));
    }
    let acceptance = (!offer.left.is_empty()).then_some("--accept-loss");
    if acceptance.is_some() {
        lines.push(format!("the restore point lacks {}", name_data(&offer.left)));
    }
    let command = advise(&CommandLine::wharf(["rollout", "undo", stack, "--with-data"]).args(acceptance));
    let age = format_age(offer.taken);
    // After a return that has failed, the previous version does not run.
    let has_failed_return = releases.iter().any(|later| {
        later.number > release.number
            && later.data_return.is_some()
            && later.point.as_ref().is_some_and(|point| point.has_failed)
    });
    let purpose = if release.undone_by == 0 || has_failed_return {
        "to return to the previous version with its data"
    } else {
        "if the previous version cannot use the data, return to the restore point"
    };
    lines.push(format!("{purpose}, which sets aside the writes of the last {age}: {command}"));
    lines
}

/// Returns the line for a change whose restore point could not be taken. `releases` are those of its stack.
pub fn describe_failed_point(releases: &[Release]) -> &'static str {
    let last = releases.iter().rfind(|release| release.origin != "rollback");
    let has_failed = |release: &Release| {
        release.data_return.is_none() && release.point.as_ref().is_some_and(|point| point.has_failed)
    };
    if last.is_some_and(has_failed) {
        "\n  correct the cause, and repeat the command; to go without a restore point, add --no-restore-point"
    } else {
        ""
    }
}

/// Returns whether the last update has given an outside image to a service with a writable mount. Its undo
/// may then need a confirmation.
fn may_have_converted_data(service: &Service) -> bool {
    let find_container = |number: u64| {
        let version = service.history.iter().find(|version| version.version == number)?;
        version.template.as_ref()?.container.as_ref()
    };
    let earlier = service.rollout.as_ref().and_then(|rollout| find_container(rollout.from));
    !service.spec.as_ref().is_some_and(|spec| spec.built)
        && earlier.zip(find_container(service.template)).is_some_and(|(earlier, present)| {
            earlier.image != present.image && present.mounts.iter().any(|mount| !mount.read_only)
        })
}

/// Returns whether a version is constrained to a node that the cluster does not have. Without `nodes`, that
/// is unknown.
fn needs_removed_node(service: &Service, number: u64, nodes: &[Node]) -> bool {
    let version = service.history.iter().find(|version| version.version == number);
    let placement = version.and_then(|version| version.template.as_ref()?.placement.as_ref());
    let constraints = placement.into_iter().flat_map(|placement| &placement.constraints);
    let mut hosts = constraints.filter_map(|constraint| {
        let (key, value) = constraint.split_once("==")?;
        (key.trim() == "node.hostname").then_some(value.trim())
    });
    let has_name = |node: &Node, host: &str| {
        node.name.eq_ignore_ascii_case(host)
            || node.description.as_ref().is_some_and(|own| own.hostname.eq_ignore_ascii_case(host))
    };
    !nodes.is_empty() && hosts.any(|host| !nodes.iter().any(|node| has_name(node, host)))
}

fn has_version_failed(service: &Service, number: u64, releases: &[Release]) -> bool {
    let version = service.history.iter().find(|version| version.version == number);
    let found = version.and_then(|version| find_release_of(releases, &service.name, version));
    found.is_some_and(|(_, change)| change.progress == "failed")
}

/// Returns the lines for services that the cluster keeps restarting in the version of their `failed_tasks`.
pub fn describe_retries(services: &BTreeMap<String, Service>, failed_tasks: &[Task]) -> String {
    let retried = failed_tasks
        .iter()
        .filter_map(|task| services.get(&task.service).filter(|service| is_retried(service, task)));
    let mut lines = Vec::from_iter(retried.map(|Service { name, .. }| {
        let restart = advise_wharf(["restart", name.as_str()]);
        format!("the cluster keeps retrying {name}, with growing delays; to try at once: {restart}")
    }));
    if !lines.is_empty() {
        lines.push(format!("if the Compose file is the cause, correct it, and run: {}", advise_apply(&[])));
    }
    lines.iter().flat_map(|line| ["\n  ", line.as_str()]).collect()
}

fn is_retried(service: &Service, task: &Task) -> bool {
    let restart = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.restart.as_ref());
    // Other rollouts have their own advice.
    let has_no_way_back = service.rollout.as_ref().is_none_or(|rollout| {
        rollout.state() == Some(RolloutState::Completed)
            || rollout.lacks_earlier_version()
            || service.is_rollout_restart()
    });
    task.state() == Some(TaskState::Failed)
        && task.template == service.template
        && has_no_way_back
        && service.given_up.is_empty()
        && !service.removing
        && !service.has_runs()
        && restart.is_none_or(|restart| restart.condition != RestartCondition::None.keyword())
}

/// Describes the running tasks of a service, if it has any.
fn describe_running(service: &Service) -> Option<String> {
    let Service { name, running, desired, up_to_date, removing, .. } = service;
    if *running == 0 || *removing {
        return None;
    }
    let previous = match running.saturating_sub(*up_to_date) {
        0 => String::new(),
        previous if previous == *running => " (previous version)".to_owned(),
        previous => format!(" ({previous} of the previous version)"),
    };
    Some(format!("{name} {running}/{desired}{previous}"))
}

/// Suggests to label a node, if a service requires labels that no node has.
fn suggest_labels(service: &Service, nodes: &[Node]) -> Option<String> {
    if !service.unplaceable {
        return None;
    }
    let placement = service.spec.as_ref()?.template.as_ref()?.placement.as_ref()?;
    let node = nodes.iter().find(|node| {
        node.state() == Some(NodeState::Ready) && node.availability() == Some(Availability::Active)
    })?;
    let required = placement.constraints.iter().filter_map(|constraint| {
        let (key, value) = constraint.split_once("==")?;
        Some((key.trim().strip_prefix(LABEL_PREFIX)?, value.trim()))
    });
    let has_label = |node: &Node, key: &str, value: &str| {
        node.labels.get(key).is_some_and(|label| label.eq_ignore_ascii_case(value))
    };
    let missing: Vec<String> = required
        .filter(|(key, value)| !nodes.iter().any(|node| has_label(node, key, value)))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if missing.is_empty() {
        return None;
    }
    let name = node.name.as_str();
    // A key may look like an option.
    let separator = missing.iter().any(|label| label.starts_with('-')).then_some("--");
    let command = CommandLine::wharf(["node", "label", name]).args(separator).args(missing);
    Some(format!("to run it on {name}, for example: {}", advise(&command)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::NO_EARLIER_VERSION;
    use wharf_proto::v1::{Placement, ReleaseService, ServiceSpec, TaskTemplate, TemplateVersion};

    fn service(name: &str, running: u32, up_to_date: u32) -> Service {
        Service { name: name.to_owned(), running, up_to_date, desired: 2, template: 3, ..Service::default() }
    }

    fn describe(services: Vec<Service>) -> String {
        let node = Node {
            name: "a1".to_owned(),
            state: "ready".to_owned(),
            availability: "active".to_owned(),
            labels: [("zone".to_owned(), "eu".to_owned())].into(),
            ..Node::default()
        };
        let failed = [services[0].name.clone()];
        let services = services.into_iter().map(|service| (service.name.clone(), service)).collect();
        let change = ReleaseService {
            name: "shop/web".to_owned(),
            progress: "failed".to_owned(),
            ..ReleaseService::default()
        };
        describe_next_steps(
            &services,
            &failed,
            &[node],
            &[Release { services: vec![change], ..Release::default() }],
        )
    }

    #[test]
    fn a_failure_says_whether_the_cluster_retries() {
        let task = Task {
            service: "shop/migrate".to_owned(),
            state: "failed".to_owned(),
            template: 3,
            ..Task::default()
        };
        let retries = |service: Service| {
            describe_retries(&BTreeMap::from([(service.name.clone(), service)]), std::slice::from_ref(&task))
        };
        let migrate = service("shop/migrate", 0, 0);
        let text = retries(migrate.clone());
        assert!(text.contains("keeps retrying shop/migrate") && text.ends_with("wharf apply"), "{text}");
        assert_eq!(retries(Service { template: 2, ..migrate.clone() }), "");
        assert_eq!(retries(Service { given_up: vec!["1".to_owned()], ..migrate }), "");
    }

    #[test]
    fn failures_name_what_runs_and_what_helps() {
        let rollout = |state: &str| Some(Rollout { state: state.to_owned(), ..Rollout::default() });
        let updated = Service { rollout: rollout("paused"), ..service("shop/web", 2, 0) };
        let expected = "
  still running: shop/db 2/2, shop/web 2/2 (previous version)
  to return to the previous version: wharf rollout undo shop/web";
        assert_eq!(describe(vec![updated.clone(), service("shop/db", 2, 2)]), expected);
        let mut first = updated.clone();
        first.rollout.as_mut().unwrap().message = format!("exit code 1; {NO_EARLIER_VERSION}");
        // A program may print the same words.
        for lacks in [false, true] {
            first.rollout.as_mut().unwrap().lacks_earlier_version = Some(lacks);
            assert_eq!(describe(vec![first.clone()]).contains("undo"), !lacks);
        }
        let after_failure = Service { history: vec![TemplateVersion::default()], ..updated.clone() };
        assert!(!describe(vec![after_failure]).contains("undo"));
        for (host, is_advised) in [("a1", true), ("gone", false)] {
            let constraints = vec![format!("node.hostname=={host}")];
            let placement = Some(Placement { constraints, ..Placement::default() });
            let template = Some(TaskTemplate { placement, ..TaskTemplate::default() });
            let history = vec![TemplateVersion { template, created: 1, ..TemplateVersion::default() }];
            assert_eq!(describe(vec![Service { history, ..updated.clone() }]).contains("undo"), is_advised);
        }
        let history = Vec::from([0, 3].map(|version| {
            let template = Some(TaskTemplate { restarted: version, ..TaskTemplate::default() });
            TemplateVersion { version, template, created: 1, ..TemplateVersion::default() }
        }));
        assert!(!describe(vec![Service { history, ..updated.clone() }]).contains("undo"), "it was a restart");
        let rolled_back = Service { rollout: rollout("rolled back"), ..updated };
        assert!(!describe(vec![rolled_back]).contains("undo"));

        let constraints = [
            "node.labels.disk==ssd",
            "node.labels.zone==EU",
            "node.labels.rack == a;touch b",
            "node.hostname!=a2",
        ];
        let placement =
            Placement { constraints: constraints.map(str::to_owned).into(), ..Placement::default() };
        let template = TaskTemplate { placement: Some(placement), ..TaskTemplate::default() };
        let spec = Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() });
        let unplaceable = Service { unplaceable: true, spec, ..service("shop/web", 0, 0) };
        let expected = "\n  to run it on a1, for example: wharf node label a1 disk=ssd 'rack=a;touch b'";
        assert_eq!(describe(vec![unplaceable]), expected);
    }
}
