//! Details of one object as text, for `wharf describe` and `wharf source show`.
//!
//! Stacks and services have their own layout here. All other kinds list their details themselves, through the
//! trait `Described`.

mod networks;

use crate::{
    cli::Describe,
    client::{Client, into_events, into_networks, into_services, into_stacks, into_tasks, list_request},
    failure::{Failure, Result},
    names::{self, ResolvedName},
    output::{
        Ink, Style, advise_wharf, clean_lines, describe_schedule, find_advice_context, fit_rows, fit_table,
        format_value, object_table, run_table, service_image,
        time::{format_exact_time, format_timestamp},
        use_colours,
    },
    steps::{events::concerns, lists::full_name},
};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    io::{Write, stdout},
};
use wharf_model::TaskState;
use wharf_proto::{
    display::{describe_routes, describe_waits, format_resources, list_further_settings},
    kinds::{Described, Description, FromObject, JOBS, KINDS, SERVICES, STACKS, TASKS},
    v1::{Event, GetRequest, ImageUpdate, Kind, Network, Object, Reservation, Route, Service, Task, object},
};
use wharf_units::text::{clean_output_line, escape_value};

/// Maximum number of recent events that are shown.
const MAX_EVENTS: usize = 10;
/// Width of the labels before values.
const LABEL_WIDTH: usize = 16;

/// Prints the details of an object.
///
/// # Errors
/// If the object does not exist.
pub(crate) async fn describe(client: &Client, args: &Describe) -> Result<()> {
    let (kind, name) = parse_target(client, &args.words).await?;
    if !kind.has_details {
        // Jobs are services, so the message does not list them separately.
        let described = KINDS.iter().filter(|kind| kind.has_details && ***kind != JOBS);
        let mut plurals: Vec<&str> = described.map(|kind| kind.plural).collect();
        let last = plurals.pop().unwrap_or_default();
        return Err(Failure::usage(format!(
            "only {} and {last} can be described; for other objects, use: wharf inspect",
            plurals.join(", ")
        )));
    }
    let name = full_name(client, kind.kind, &name).await?;
    // If no controller can be reached, each of the requests would try all of them in turn.
    client.connect().await?;
    let all_events = list_request(Kind::Event);
    let (text, events) = tokio::join!(describe_object(client, kind, &name), client.get(&all_events));
    let text = text? + &format_recent_events(&into_events(events?), &name);
    write!(stdout().lock(), "{}", clean_lines(&text, use_colours()))?;
    Ok(())
}

/// Returns the details of the object with a full name.
async fn describe_object(client: &Client, kind: &Description, name: &str) -> Result<String> {
    if kind.kind == Kind::Stack {
        return describe_stack(client, name).await;
    }
    let request = GetRequest { names: vec![name.to_owned()], all: true, ..list_request(kind.kind) };
    let found = client.get(&request).await?;
    let missing = || Failure::missing(kind.name, name);
    Ok(match kind.kind {
        Kind::Service => {
            let found = into_services(found);
            let service = found.first().ok_or_else(missing)?;
            let own_tasks = GetRequest { service: service.name.clone(), ..list_request(Kind::Task) };
            let (networks, routes, tasks) = tokio::join!(
                networks::list_networks(client, service),
                list_routes(client, &service.owner),
                client.get(&own_tasks)
            );
            describe_service(service, &networks?, &routes, &tasks?)
        }
        // A task that was replaced has the same name as its successor. The newest one comes first in the
        // response.
        Kind::Task => {
            let tasks = into_tasks(found);
            let task = tasks.iter().find(|task| task.is_up()).or(tasks.first()).ok_or_else(missing)?;
            format_details(task)
        }
        Kind::Node => {
            let node = found.first().ok_or_else(missing)?;
            let tasks = GetRequest { node: node.name(), ..list_request(Kind::Task) };
            let tasks = client.get(&tasks).await?;
            let details = node.message().map(format_details).ok_or_else(missing)?;
            [details, format_tasks(&tasks), format_reservations(tasks)].concat()
        }
        _ => found.first().and_then(Object::message).map(format_details).ok_or_else(missing)?,
    })
}

/// Returns the kind and the name of the object. Without a kind, the name determines it.
async fn parse_target(client: &Client, words: &[String]) -> Result<(&'static Description, String)> {
    let unknown =
        |kind: &str| Failure::usage(format!("unknown kind {kind}; to list the kinds, use: wharf get --help"));
    match words {
        [kind, name] => Ok((Description::parse(kind).ok_or_else(|| unknown(kind))?, name.clone())),
        _ => Ok(match names::resolve_object(client, words.last().map_or("", String::as_str)).await? {
            Some(ResolvedName::Stack(name)) => (&STACKS, name),
            Some(ResolvedName::Service(name)) => (&SERVICES, name),
            Some(ResolvedName::Task(name)) => (&TASKS, name),
            None => return Err(Failure::usage("the name of the object is missing")),
        }),
    }
}

/// Returns a table of the latest events about an object and the objects that belong to it.
fn format_recent_events(events: &[Event], name: &str) -> String {
    let found: Vec<&Event> = events.iter().filter(|event| concerns(event, name)).collect();
    if found.is_empty() {
        return String::new();
    }
    let rows = found.iter().skip(found.len().saturating_sub(MAX_EVENTS)).map(|event| {
        vec![format_exact_time(event.at), event.name.clone(), event.action.clone(), event.message.clone()]
    });
    let table = fit_table(vec!["TIME", "NAME", "ACTION", "MESSAGE"], rows.collect());
    format!("\nRecent events:\n{}", table.render())
}

/// Appends a line with a label, unless the value is empty.
fn add_line(text: &mut String, label: &str, value: &str) {
    // The reason of a failure may quote the output of a program.
    let value = if matches!(label, "Message" | "Error" | "Waiting" | "Because") {
        clean_output_line(value)
    } else {
        escape_value(value)
    };
    if !value.is_empty() {
        let start = format!("{:<LABEL_WIDTH$}", format!("{label}:"));
        text.push_str(&Style::detect().wrap(&start, LABEL_WIDTH, &[(Ink::Plain, &value)]));
        text.push('\n');
    }
}

/// Returns a line for each detail of an object, followed by its tables.
fn format_details(message: &dyn Described) -> String {
    let mut text = String::new();
    for cell in message.details().0 {
        add_line(&mut text, cell.heading, &format_value(cell.value));
    }
    for rows in message.detail_tables().into_iter().filter(|rows| !rows.is_empty()) {
        text.push('\n');
        text.push_str(&fit_rows(rows, /* wide */ true).render());
    }
    text
}

/// Returns an empty line and the table of the tasks, if there are any.
fn format_tasks(tasks: &[Object]) -> String {
    if tasks.is_empty() {
        String::new()
    } else {
        format!("\n{}", object_table(tasks, /* wide */ false).render())
    }
}

/// Returns the table of the live tasks that have reservations or limits. Those that reserve most come first.
fn format_reservations(tasks: Vec<Object>) -> String {
    let tasks = tasks.into_iter().filter_map(Task::from_object);
    let live = tasks.filter(|task| !task.state().is_some_and(TaskState::is_final));
    let mut amounts = Vec::from_iter(live.filter_map(|task| {
        let resources = task.resources?;
        let pair = [resources.reservations, resources.limits].map(Option::unwrap_or_default);
        (pair != [Reservation::default(); 2]).then_some((task.name, pair))
    }));
    if amounts.is_empty() {
        return String::new();
    }
    amounts.sort_by_key(|(_, [reserved, _])| Reverse((reserved.memory, reserved.nano_cpus)));
    let rows = amounts.into_iter().map(|(name, pair)| {
        let [reserved, limits] = pair.map(|amount| format_resources(amount.nano_cpus, amount.memory));
        vec![name, reserved, limits]
    });
    format!("\nResources:\n{}", fit_table(vec!["TASK", "RESERVED", "LIMITS"], rows.collect()).render())
}

async fn describe_stack(client: &Client, name: &str) -> Result<String> {
    let named = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Stack) };
    let own_tasks = names::select_stack(Kind::Task, name.to_owned());
    let own_services = names::select_stack(Kind::Service, name.to_owned());
    let all_networks = list_request(Kind::Network);
    let (found, services, networks, routes, tasks) = tokio::join!(
        client.get(&named),
        client.get(&own_services),
        client.get(&all_networks),
        list_routes(client, name),
        client.get(&own_tasks)
    );
    let stack = into_stacks(found?).into_iter().next().ok_or_else(|| Failure::missing(STACKS.name, name))?;
    let (services, networks) = (into_services(services?), into_networks(networks?));
    let mut tasks_by_service: BTreeMap<String, Vec<Object>> = BTreeMap::new();
    for listed in tasks? {
        if let Some(object::Object::Task(task)) = &listed.object {
            let service = task.service.clone();
            tasks_by_service.entry(service).or_default().push(listed);
        }
    }
    let mut text = String::new();
    add_line(&mut text, "Stack", &stack.name);
    // An undeclared stack has no Compose file, and so no version. It only groups containers by a label, as
    // for a project of `docker compose`.
    if !stack.undeclared {
        add_line(&mut text, "Version", &stack.version.to_string());
    }
    add_line(&mut text, "Running", &wharf_proto::display::format_stack_running(&stack, " of "));
    add_line(&mut text, "Created", &format_timestamp(stack.created));
    add_line(&mut text, "Updated", &format_timestamp(stack.updated));
    add_line(&mut text, "Volumes", &stack.volumes.keys().cloned().collect::<Vec<_>>().join(", "));
    let in_stack = networks.iter().filter(|network| network.stack == stack.name);
    add_line(
        &mut text,
        "Networks",
        &in_stack.map(|network| network.name.as_str()).collect::<Vec<_>>().join(", "),
    );
    for found in &services {
        text.push('\n');
        let tasks = tasks_by_service.remove(&found.name).unwrap_or_default();
        text.push_str(&describe_service(found, &networks, &routes, &tasks));
    }
    Ok(text)
}

/// Returns the HTTP routes of a stack, or none if the request fails, as it does with controllers that do not
/// support routes. The labels among a service's settings then still show which routes it asks for.
async fn list_routes(client: &Client, stack: &str) -> Vec<Route> {
    crate::steps::routes::fetch_routes(client, stack).await.map(|found| found.routes).unwrap_or_default()
}

/// Returns the settings that have no line of their own. The controller has hidden the values that the user
/// may not read.
fn format_settings(service: &Service) -> String {
    // There is no list if the service has a setting that this client does not support.
    let Some(settings) = list_further_settings(service) else {
        let hint = format!("For all its settings, use: {}", advise_wharf(["inspect", &service.name]));
        return format!("\n{}\n", Style::detect().wrap("", 2, &[(Ink::Plain, &hint)]));
    };
    let mut text = String::new();
    let style = Style::detect();
    for (name, values) in &settings {
        let label = format!("  {}:", escape_value(name));
        let wrap = |start: &str, value: &String| style.wrap(start, 6, &[(Ink::Plain, value)]) + "\n";
        // A single value follows its label. Several values get a line each.
        if let [value] = &values[..] {
            text += &wrap(&format!("{label} "), value);
        } else {
            text.extend([label, "\n".to_owned()]);
            // The lines of a script keep their indentation.
            let indent = |value: &str| " ".repeat(4 + value.len() - value.trim_start_matches(' ').len());
            text.extend(values.iter().map(|value| wrap(&indent(value), value)));
        }
    }
    if text.is_empty() { text } else { format!("\nSettings:\n{text}") }
}

fn add_image_update(text: &mut String, update: &ImageUpdate) {
    let checked = match update.checked {
        0 => "the next check is due".to_owned(),
        time => format!("checked {}", format_timestamp(time)),
    };
    add_line(text, "Image updates", &format!("{}; {checked}", update.stage));
    add_line(text, "  New image", &update.image);
    add_line(text, "  Reason", &update.message);
    let commands = update.steps.iter().map(|step| step.format_command(find_advice_context()));
    let commands = Vec::from_iter(commands).join(" && ");
    let next_step = match update.steps.first() {
        // Advice without a command has only its text.
        None => update.remedy.clone(),
        Some(step) if step.text.is_empty() => commands,
        Some(step) => format!("{}: {commands}", step.text),
    };
    add_line(text, "  Next step", &next_step);
}

fn add_resources_and_placement(text: &mut String, service: &Service) {
    let Some(template) = service.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return };
    let resources = template.resources.unwrap_or_default();
    let limits = resources.limits.unwrap_or_default();
    let reserved = resources.reservations.unwrap_or_default();
    add_line(text, "Limits", &format_resources(limits.nano_cpus, limits.memory));
    add_line(text, "Reservations", &format_resources(reserved.nano_cpus, reserved.memory));
    let Some(placement) = &template.placement else { return };
    add_line(text, "Constraints", &placement.constraints.join(", "));
    for rule in &placement.affinities {
        let preference = if rule.preferred { " (not required)" } else { "" };
        add_line(text, "Affinity", &format!("{}: {}{preference}", rule.distance, rule.service));
    }
    if placement.priority != 0 {
        add_line(text, "Priority", &placement.priority.to_string());
    }
}

/// Returns the details of a service, followed by tables of its tasks, its job runs and its versions.
fn describe_service(service: &Service, networks: &[Network], routes: &[Route], tasks: &[Object]) -> String {
    let mut text = String::new();
    add_line(&mut text, "Service", &service.name);
    add_line(&mut text, "Id", &service.id);
    // The owner differs only for a container that names its stack in a label.
    if service.owner != service.stack {
        add_line(&mut text, "Stack", &service.owner);
    }
    add_line(&mut text, "Mode", &service.mode);
    add_line(&mut text, "Schedule", &describe_schedule(service));
    add_line(&mut text, "Parameters", &service.parameters().join(", "));
    let image = service_image(service);
    // If the image does not fit in one line, its digest gets a line of its own.
    let fits_one_line = || Style::detect().fits(&format!("{:LABEL_WIDTH$}{image}", ""));
    match image.split_once('@') {
        Some((name, digest)) if !fits_one_line() => {
            add_line(&mut text, "Image", name);
            text += &format!("        {}\n", escape_value(digest));
        }
        _ => add_line(&mut text, "Image", &image),
    }
    if let Some(update) = &service.image_update {
        add_image_update(&mut text, update);
    }
    add_line(
        &mut text,
        "Running",
        &format!("{} of {} ({} up to date)", service.running, service.desired, service.up_to_date),
    );
    add_line(&mut text, "Scaling", &wharf_proto::display::describe_scaling(service));
    for change in service.scaling.iter().flat_map(|scaling| &scaling.changes) {
        let line =
            format!("{} to {} at {}: {}", change.from, change.to, format_timestamp(change.at), change.reason);
        add_line(&mut text, "  Scaled", &line);
    }
    add_line(&mut text, "Version", &service.template.to_string());
    add_line(&mut text, "Updated", &format_timestamp(service.updated));
    if let Some(rollout) = &service.rollout {
        let rollout_text = format!("{} (version {} to {})", rollout.state, rollout.from, rollout.to);
        let separator = if rollout.message.is_empty() { "" } else { ": " };
        add_line(&mut text, "Rollout", &format!("{rollout_text}{separator}{}", rollout.message));
    }
    add_resources_and_placement(&mut text, service);
    networks::add_service_addresses(service, networks, &mut text);
    for route in describe_routes(routes, service) {
        add_line(&mut text, "Route", &route);
    }
    for (label, link) in describe_waits(&service.waits) {
        add_line(&mut text, label, &link);
    }
    text.push_str(&format_settings(service));
    text.push_str(&format_tasks(tasks));
    if !service.runs.is_empty() {
        text.push('\n');
        text.push_str(&run_table(service).render());
    }
    if service.history.len() > 1 {
        text.push('\n');
        text.push_str(&crate::steps::versions::version_table(service, &Default::default()).render());
    }
    text
}
