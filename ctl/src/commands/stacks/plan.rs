//! `wharf plan`, and the plan that `wharf apply` shows.

use super::{directories, image_names, pin, project};
use crate::{
    cli::{Format, Plan},
    client::Client,
    failure::Result,
    output::{self, Ink, Style, sanitize},
    registries::Registries,
    suggestions,
};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{Write as _, stdout},
};
use wharf_client::apply::Stack;
use wharf_proto::plans::has_changes;
use wharf_proto::remarks::{Remark, RemarkKind, list_remarks};
use wharf_proto::v1::{PlanStackResponse, PlannedPlacement, StackSpec};

/// Maximum number of tasks that are listed for each service and node.
const MAX_TASKS: usize = 12;
/// Maximum length of a difference, in characters.
const MAX_DIFFERENCE_LENGTH: usize = 200;

/// Shows the changes that `wharf apply` would make. Calls `open_client` only if the Compose files are valid,
/// so that errors in them are reported even without a cluster.
///
/// # Errors
/// If the Compose files are invalid, or a request fails.
pub(crate) async fn plan<'a>(open_client: impl Fn() -> Result<&'a Client>, args: &Plan) -> Result<()> {
    let stack = project::load_stack(&args.files)?;
    let client = open_client()?;
    let Stack { mut spec, project, completing_services, has_swarm_keys, outside_services, .. } =
        crate::decryption::decrypt_stack(client, stack).await?;
    client.check_stack_level(&spec).await?;
    let registries = Registries::fetch(client).await?;
    // A move means that an image name without a registry now leads to another registry than before.
    let moves = image_names::resolve_image_names(
        client,
        &registries,
        &mut spec,
        &project,
        /* builds_now */ false,
    )
    .await?;
    image_names::warn_about_moves(&moves);
    // Like `wharf apply`, sends the digests to which the tags of the images refer now.
    let pin::UnpinnedImages { missing, mut notes } =
        pin::pin_images(client, &registries, &mut spec, args.resolve_image.unwrap_or_default()).await?;
    if let Err(failure) = pin::reject_missing(&missing, &project) {
        eprintln!("warning: wharf apply would reject this stack:\n{}", failure.message);
    }
    client.keep_restart_policies(&mut spec, &completing_services, has_swarm_keys).await?;
    if args.resolve_image.is_none() {
        notes.extend(client.keep_builds(&mut spec, &outside_services, /* has_built */ false).await?);
        notes.extend(client.keep_data_images(&mut spec, &outside_services).await?);
    }
    let mut planned = request_plan(client, &mut spec, &completing_services).await?;
    planned.notes.extend(notes);
    match args.output {
        Format::Table | Format::Wide => print_plan(&spec.name, &planned),
        Format::Json | Format::Yaml => output::print_value(&planned, args.output),
        Format::Name => planned.changes.iter().try_for_each(|change| output::print_line(&change.service)),
    }
}

/// Requests the plan for a stack, and warns about new volumes whose names look misspelled.
/// `completing_services` are the services that are done when their process exits with code 0, although the
/// Compose files do not say so.
///
/// It can change `spec`: a mount whose directory is on a node is tied to that node.
///
/// # Errors
/// If the request fails.
pub(crate) async fn request_plan(
    client: &Client,
    spec: &mut StackSpec,
    completing_services: &[String],
) -> Result<PlanStackResponse> {
    let mut planned = client.plan_stack(spec, completing_services).await?;
    directories::use_in_place(client, spec, &mut planned, completing_services).await?;
    client.add_image_volume_notes(&mut planned, spec).await;
    let new_volumes =
        planned.objects.iter().filter(|object| object.kind == "volume" && object.action == "create");
    // Only check the volumes that the user has named. The controllers generate the names of volumes for
    // relative paths.
    let new_volumes: Vec<&str> = new_volumes
        .map(|volume| volume.name.as_str())
        .filter(|name| spec.volumes.contains_key(*name))
        .collect();
    suggestions::warn_about_new_volumes(client, &new_volumes).await;
    Ok(planned)
}

/// Prints a plan as text.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_plan(stack: &str, plan: &PlanStackResponse) -> Result<()> {
    Ok(stdout().lock().write_all(format_plan(Style::detect(), stack, plan).as_bytes())?)
}

fn format_plan(style: Style, stack: &str, plan: &PlanStackResponse) -> String {
    let mut text = match plan.version {
        0 => format!("Stack {stack} is new.\n"),
        _ => format!("Stack {stack}:\n"),
    };
    let (harmful, others): (Vec<Remark>, Vec<Remark>) =
        list_remarks(plan).into_iter().partition(|remark| remark.kind.is_harmful());
    text.extend(harmful.iter().map(|remark| format_remark(style, remark)));
    text.push_str(&format_changes(style, plan));
    text.push_str(&format_placements(style, &plan.placements));
    text.extend(others.iter().map(|remark| format_remark(style, remark)));
    if !has_changes(plan) {
        text.push_str("Nothing changes.\n");
    }
    text
}

/// Returns a line for each service, with its differences, and a line for each other object that changes.
fn format_changes(style: Style, plan: &PlanStackResponse) -> String {
    let mut text = String::new();
    let width = plan.changes.iter().map(|change| change.service.len()).max().unwrap_or(0);
    for change in &plan.changes {
        let verb = match change.action.as_str() {
            "create" => Some("starts"),
            "update" => Some("replaces"),
            "scale" => Some("starts or stops"),
            "remove" => Some("stops"),
            _ => None,
        };
        let effect = match verb {
            Some(verb) if change.tasks > 0 => format!("  {verb} {}", count_tasks(change.tasks)),
            _ => String::new(),
        };
        let line = format!("  {}  {:width$}{effect}", format_action(style, &change.action), change.service);
        text.push_str(line.trim_end());
        text.push('\n');
        if matches!(change.action.as_str(), "update" | "scale") {
            for difference in &change.differences {
                text += &style.wrap("        ", 10, &[(Ink::Plain, &truncate(&sanitize(difference)))]);
                text.push('\n');
            }
        }
    }
    for object in &plan.objects {
        let action = format_action(style, &object.action);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {action}  {} {}", object.kind, sanitize(&object.name));
    }
    text
}

fn format_remark(style: Style, remark: &Remark) -> String {
    let (ink, separator) = match remark.kind {
        RemarkKind::NoNode => (Ink::Red, ':'),
        RemarkKind::Warning => (Ink::Yellow, ':'),
        RemarkKind::Note => (Ink::Cyan, ':'),
        RemarkKind::Wait => (Ink::Plain, ','),
    };
    let heading = format!("{}{separator}", sanitize(&remark.heading));
    let mut text = sanitize(&remark.text);
    if !remark.omitted.is_empty() {
        text.push_str(" (to list all: wharf plan -o yaml)");
    }
    style.wrap("", 2, &[(ink, heading.as_str()), (Ink::Plain, text.as_str())]) + "\n"
}

/// Returns an action with the sign and the colour that it has in a diff.
fn format_action(style: Style, action: &str) -> String {
    let (sign, ink) = match action {
        "create" => ('+', Ink::Green),
        "update" | "scale" => ('~', Ink::Yellow),
        "remove" => ('-', Ink::Red),
        _ => (' ', Ink::Faint),
    };
    style.paint(ink, &format!("{sign} {action:9}")).into_owned()
}

fn count_tasks(tasks: u32) -> String {
    if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") }
}

fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_DIFFERENCE_LENGTH) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns a line with the new tasks for each service and node.
fn format_placements(style: Style, placements: &[PlannedPlacement]) -> String {
    let mut by_location: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for placement in placements {
        by_location.entry((&placement.service, &placement.node)).or_default().push(&placement.task);
    }
    if by_location.is_empty() {
        return String::new();
    }
    let service_width =
        by_location.keys().map(|(service, _)| service.len()).fold("SERVICE".len(), usize::max);
    let node_width = by_location.keys().map(|(_, node)| node.len()).fold("NODE".len(), usize::max);
    let align = |service: &str, node: &str, tasks: &str| {
        format!("  {service:service_width$}  {node:node_width$}  {tasks:5}  ")
    };
    let heading = align("SERVICE", "NODE", "TASKS") + "SLOTS";
    let mut text = format!("Placement of new tasks:\n{}\n", style.paint(Ink::Faint, &heading));
    for ((service, node), tasks) in by_location {
        // `shop/web.3` becomes `3`.
        let slot =
            |task: &&str| task.strip_prefix(service).unwrap_or(task).trim_start_matches('.').to_owned();
        let mut slots: Vec<String> = tasks.iter().take(MAX_TASKS).map(slot).collect();
        if tasks.len() > MAX_TASKS {
            slots.push(format!("and {} more", tasks.len() - MAX_TASKS));
        }
        let start = align(service, node, &tasks.len().to_string());
        text += &style.wrap(&start, start.len(), &[(Ink::Plain, &slots.join(" "))]);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::stacks::project::load_text;
    use wharf_compose::convert;
    use wharf_proto::plans::add_notes;
    use wharf_proto::v1::{PlannedChange, PlannedFailure, PlannedNote, PlannedObject};

    fn change(service: &str, action: &str, tasks: u32, differences: &[&str]) -> PlannedChange {
        PlannedChange {
            service: service.to_owned(),
            action: action.to_owned(),
            tasks,
            differences: differences.iter().map(ToString::to_string).collect(),
        }
    }

    fn object(kind: &str, action: &str) -> PlannedObject {
        PlannedObject { kind: kind.to_owned(), name: "shop_x".to_owned(), action: action.to_owned() }
    }

    #[test]
    fn a_plan_lists_changes_placements_and_unplaced_tasks() {
        let placement = |slot: u32, node: &str| PlannedPlacement {
            service: "shop/web".to_owned(),
            task: format!("shop/web.{slot}"),
            node: node.to_owned(),
        };
        let plan = PlanStackResponse {
            version: 3,
            uploads: Vec::new(),
            copied_directories: Vec::new(),
            missing_directories: Vec::new(),
            new_images: Vec::new(),
            standby_restarts: Vec::new(),
            images_to_keep: BTreeMap::new(),
            builds_to_keep: BTreeMap::new(),
            changes: vec![
                change("shop/api", "update", 1, &["image: a:1 -> a:2"]),
                change("shop/db", "unchanged", 0, &[]),
                change("shop/old", "remove", 2, &[]),
                change("shop/web", "create", 4, &["mode: -> x"]),
            ],
            placements: vec![placement(1, "a1"), placement(2, "node2"), placement(3, "a1")],
            unplaced: vec![
                PlannedFailure {
                    service: "shop/web".to_owned(),
                    tasks: 1,
                    reason: "2 of 2 nodes: not enough memory".to_owned(),
                    awaits_dependency: false,
                },
                PlannedFailure {
                    service: "shop/db".to_owned(),
                    tasks: 1,
                    reason: "waiting for seed to complete".to_owned(),
                    awaits_dependency: true,
                },
            ],
            notes: vec![PlannedNote {
                service: "shop/api".to_owned(),
                text: "each task stops before its successor starts".to_owned(),
                is_warning: false,
            }],
            objects: vec![object("network", "update"), object("volume", "create")],
        };
        let expected = "\
Stack shop:
No node for 1 task of shop/web: 2 of 2 nodes: not enough memory
  ~ update     shop/api  replaces 1 task
        image: a:1 -> a:2
    unchanged  shop/db
  - remove     shop/old  stops 2 tasks
  + create     shop/web  starts 4 tasks
  ~ update     network shop_x
  + create     volume shop_x
Placement of new tasks:
  SERVICE   NODE   TASKS  SLOTS
  shop/web  a1     2      1 3
  shop/web  node2  1      2
Note on shop/api: each task stops before its successor starts
Not started yet: 1 task of shop/db, waiting for seed to complete
";
        assert_eq!(format_plan(Style::default(), "shop", &plan), expected);
    }

    #[test]
    fn warnings_come_first_and_similar_notes_are_said_once() {
        let note = |service: &str, text: &str, is_warning: bool| PlannedNote {
            service: format!("shop/{service}"),
            text: text.to_owned(),
            is_warning,
        };
        let mut notes = Vec::new();
        for number in 0..30 {
            let text = format!("./d{number} is in a volume. It binds no task");
            notes.push(note(&format!("s{}", number % 8), &text, false));
        }
        notes.push(note("s1", "./d0 is in a volume. It binds no task", false));
        notes.push(note("s1", "./db is in a volume. It binds its tasks", false));
        notes.extend(["s1", "s2"].map(|service| note(service, "./a is lost. Save it", true)));
        notes.push(note("s2", "./b is lost. Save it", true));
        let changes = vec![change("shop/s1", "create", 1, &[])];
        let plan = PlanStackResponse { changes, notes, ..PlanStackResponse::default() };
        let expected = [
            "Stack shop is new.",
            "Warning on shop/s1, shop/s2: ./a is lost. Save it",
            "Warning on shop/s2: ./b is lost. Save it",
            "  + create     shop/s1  starts 1 task",
            "Note on shop/s0, shop/s1, shop/s2, shop/s3, shop/s4, shop/s5 and 2 more: ./d0 is in a volume. \
             ./d1 is in a volume. ./d2 is in a volume. ./d3 is in a volume. For each of these and 26 more: \
             It binds no task (to list all: wharf plan -o yaml)",
            "Note on shop/s1: ./db is in a volume. It binds its tasks",
        ];
        assert_eq!(Vec::from_iter(format_plan(Style::default(), "shop", &plan).lines()), expected);
    }

    #[test]
    fn a_plan_without_changes_says_so() {
        let plan = PlanStackResponse {
            version: 1,
            changes: vec![change("shop/web", "unchanged", 0, &[])],
            ..PlanStackResponse::default()
        };
        assert!(!has_changes(&plan));
        let expected = "Stack shop:\n    unchanged  shop/web\nNothing changes.\n";
        assert_eq!(format_plan(Style::default(), "shop", &plan), expected);
        let plan = PlanStackResponse { objects: vec![object("network", "remove")], ..plan };
        assert!(has_changes(&plan));
        assert!(format_plan(Style::default(), "shop", &plan).ends_with("  - remove     network shop_x\n"));
        assert!(
            format_plan(Style::default(), "shop", &PlanStackResponse::default())
                .starts_with("Stack shop is new.\n")
        );
    }

    #[test]
    fn notes_explain_docker_sockets_and_programs_that_end() {
        let text = "name: shop\nservices:\n  seed: {image: a}\n  proxy: {image: a, restart: always, volumes: \
                    ['/var/run/docker.sock:/var/run/docker.sock:ro']}\n";
        let project = load_text(text);
        let spec = convert::to_stack_spec(&project).unwrap();
        let change = |service: &str, action: &str| PlannedChange {
            service: format!("shop/{service}"),
            action: action.to_owned(),
            ..PlannedChange::default()
        };
        let mut plan = PlanStackResponse {
            changes: vec![change("proxy", "create"), change("seed", "update"), change("gone", "remove")],
            ..PlanStackResponse::default()
        };
        let spec = StackSpec::from(&spec);
        let completing = ["seed".to_owned(), "gone".to_owned()];
        add_notes(&mut plan, &spec, &completing);
        let notes: Vec<&str> = plan.notes.iter().map(|note| note.service.as_str()).collect();
        assert_eq!(notes, ["shop/proxy", "shop/seed"]);
        assert!(plan.notes[0].is_warning && plan.notes[0].text.contains("its creator's rights"));
        // Nothing is said about services that do not change.
        let mut unchanged =
            PlanStackResponse { changes: vec![change("seed", "unchanged")], ..PlanStackResponse::default() };
        add_notes(&mut unchanged, &spec, &completing);
        assert!(unchanged.notes.is_empty());
    }
}
