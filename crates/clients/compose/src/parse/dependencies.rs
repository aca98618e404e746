//! Parses `depends_on` and the hooks `pre_start`, `post_start` and `pre_stop`, and checks that the
//! dependencies between services exist and form no cycle.

use std::collections::BTreeMap;

use wharf_model::{Condition, Dependency, Hook};

use super::field::{Field, Object};
use super::{command, neighbours, service};
use crate::model::CONDITIONS;
use crate::report::{Pos, Report};
use crate::schema::find_similar;
use crate::session::Session;

/// Parses `depends_on`. [`check_dependencies`] checks the references after all services are parsed.
pub(super) fn parse_dependencies(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, Dependency> {
    let mut dependencies = BTreeMap::new();
    let Some(object) = field.parse_object(report) else { return dependencies };
    for (name, _, entry) in object.entries() {
        let options = entry.parse_optional_object(report);
        let option = |key: &str| options.as_ref().and_then(|options| options.field(key));
        let condition = option("condition").and_then(|field| field.parse_choice(report, &CONDITIONS));
        let dependency = Dependency {
            condition: condition.unwrap_or(Condition::Started),
            required: option("required").and_then(|field| field.parse_boolean(report)).unwrap_or(true),
            restart: option("restart").and_then(|field| field.parse_boolean(report)).unwrap_or(false),
        };
        dependencies.insert(name.to_owned(), dependency);
    }
    dependencies
}

/// For each service, the names of its dependencies and the positions of these references.
type DependencyGraph<'a> = BTreeMap<&'a str, Vec<(&'a str, Pos)>>;

/// Checks that the dependencies of all enabled services exist and have no cycles. `is_available` returns
/// whether a service is enabled or has a `provider`, so that others may depend on it.
pub(super) fn check_dependencies(
    session: &mut Session<'_>,
    services: &[(&str, Field<'_>)],
    is_available: impl Fn(&str) -> bool,
) {
    let report = &mut session.report;
    let mut graph = DependencyGraph::new();
    for (name, field) in services {
        // A disabled service is in the graph without dependencies. So it can be told apart from an unknown
        // one.
        graph.insert(name, if is_available(name) { find_dependencies(field) } else { Vec::new() });
    }
    for (name, field) in services {
        for (other, pos) in &graph[name] {
            if !is_available(other) && !is_optional(field, other) {
                report_missing_dependency(&graph, name, other, *pos, report);
            }
        }
    }
    for (name, field) in services.iter().filter(|(name, _)| is_available(name)) {
        add_neighbours(&mut graph, name, field, report);
    }
    for (cycle, pos) in find_cycles(&graph) {
        let message = format!("services depend on each other: {}", cycle.join(" -> "));
        report.error_hint(pos, message, "remove one of these dependencies");
    }
}

/// Reports that the service `name` depends on `other`, which is disabled or does not exist.
fn report_missing_dependency(
    graph: &DependencyGraph<'_>,
    name: &str,
    other: &str,
    pos: Pos,
    report: &mut Report,
) {
    if graph.contains_key(other) {
        let message = format!("services.{name} depends on {other:?}, which has no active profile");
        report.error_hint(
            pos,
            message,
            "activate one of its profiles with --profile, or give both services the same profiles",
        );
        return;
    }
    let message = format!("services.{name}.depends_on: there is no service {other:?}");
    match find_similar(other, graph.keys().copied()) {
        Some(near) => report.error_hint(pos, message, format!("did you mean {near:?}?")),
        None => report.error(pos, message),
    }
}

/// Checks the service names in `x-wharf-affinity`. A service that must be near another service waits until
/// that service is placed, so the affinity is added to `graph` and can be part of a cycle.
fn add_neighbours<'a>(
    graph: &mut DependencyGraph<'a>,
    name: &'a str,
    service: &Field<'a>,
    report: &mut Report,
) {
    let path = format!("services.{name}.deploy.placement.x-wharf-affinity");
    for neighbours::Neighbour { name: other, pos, must_be_near } in neighbours::find_neighbours(service) {
        if other == name {
            let hint = "to keep its tasks apart, set max_replicas_per_node: 1";
            report.error_hint(pos, format!("{path}: names the service itself"), hint);
        } else if !graph.contains_key(other) {
            let hint = match find_similar(other, graph.keys().copied()) {
                Some(similar) => format!("did you mean {similar:?}?"),
                None => "for a service of another stack, write STACK/SERVICE".to_owned(),
            };
            report.error_hint(pos, format!("{path}: there is no service {other:?}"), hint);
        } else if must_be_near {
            graph.entry(name).or_default().push((other, pos));
        }
    }
}

fn find_dependencies<'a>(service: &Field<'a>) -> Vec<(&'a str, Pos)> {
    // Values of the wrong type were already reported when the service was parsed.
    let Some(service) = service.as_object() else { return Vec::new() };
    let Some(entries) = service.field("depends_on").and_then(|field| field.as_object()) else {
        return Vec::new();
    };
    entries.entries().map(|(name, pos, _)| (name, pos)).collect()
}

/// Returns whether a service sets `required: false` for its dependency `name`.
fn is_optional(service: &Field<'_>, name: &str) -> bool {
    // `parse_dependencies` has already reported invalid values, so the messages are discarded here.
    let report = &mut Report::default();
    let mut find_required = || {
        let dependencies = service.parse_object(report)?.field("depends_on")?;
        let dependency = dependencies.parse_object(report)?.field(name)?;
        dependency.parse_object(report)?.field("required")?.parse_boolean(report)
    };
    find_required() == Some(false)
}

/// Progress of the search for cycles at a service that it has reached.
enum Visit {
    /// The service is on the current path, so reaching it again closes a cycle.
    OnPath,
    /// All dependencies of the service were followed.
    Finished,
}

/// Returns each cycle once, with the position of the entry that closes it. Searches depth-first, without
/// recursion.
fn find_cycles<'a>(graph: &DependencyGraph<'a>) -> Vec<(Vec<&'a str>, Pos)> {
    let mut found = Vec::new();
    let mut visited: BTreeMap<&str, Visit> = BTreeMap::new();
    for start in graph.keys() {
        if visited.contains_key(start) {
            continue;
        }
        // Path from the start, with the number of dependencies already followed from each service.
        let mut path: Vec<(&str, usize)> = vec![(start, 0)];
        visited.insert(start, Visit::OnPath);
        while let Some((name, followed)) = path.last_mut() {
            let Some((next, pos)) = graph.get(name).and_then(|others| others.get(*followed)).copied() else {
                visited.insert(name, Visit::Finished);
                path.pop();
                continue;
            };
            *followed += 1;
            match visited.get(next) {
                Some(Visit::Finished) => {}
                Some(Visit::OnPath) => {
                    let from = path.iter().position(|(service, _)| *service == next).unwrap_or(0);
                    let cycle = path[from..].iter().map(|(service, _)| *service).chain([next]).collect();
                    found.push((cycle, pos));
                }
                None if graph.contains_key(next) => {
                    visited.insert(next, Visit::OnPath);
                    path.push((next, 0));
                }
                // The service does not exist, so it cannot be part of a cycle.
                None => {}
            }
        }
    }
    found
}

/// Parses `post_start` or `pre_stop`: commands that run in the container.
pub(super) fn parse_hooks(field: &Field<'_>, report: &mut Report) -> Vec<Hook> {
    let mut hooks = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        let Some(command) = object.field("command") else {
            item.error(report, "the key command is missing");
            continue;
        };
        let words = command::parse_command(&command, report);
        if words.as_ref().is_some_and(Vec::is_empty) {
            command.error(report, "must not be empty");
        }
        let Some(words) = words else { continue };
        hooks.push(parse_hook(&object, words, report));
    }
    hooks
}

/// Parses `pre_start`: steps that run in containers of their own, with the command of their image by default.
pub(super) fn parse_steps(field: &Field<'_>, report: &mut Report) -> Vec<Hook> {
    let mut steps = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        if let Some(field) = object.field("per_replica")
            && field.parse_boolean(report) == Some(true)
        {
            let hint = "remove it to run the step once for the service, or run the command in the entrypoint";
            field.error_hint(report, "true is not supported", hint);
        }
        let words = object.parse("command", report, command::parse_command).unwrap_or_default();
        let image = object.parse("image", report, service::parse_image_name);
        steps.push(Hook { image, ..parse_hook(&object, words, report) });
    }
    steps
}

/// Parses the keys that all hooks have beside their command.
fn parse_hook(object: &Object<'_>, command: Vec<String>, report: &mut Report) -> Hook {
    Hook {
        command,
        user: object.parse("user", report, service::parse_user),
        privileged: object.parse_flag("privileged", report),
        working_dir: object.parse("working_dir", report, service::parse_working_dir),
        environment: object.parse("environment", report, Field::parse_pairs),
        image: None,
    }
}
