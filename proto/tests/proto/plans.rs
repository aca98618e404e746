//! Plans as text, and what they hide.

use wharf_proto::{
    differences::{DifferenceKind, Disclosure},
    plan_text::{self, PlainStyle},
    plans::has_changes,
    remarks::NoteKind,
    v1::{PlanStackResponse, PlannedChange, PlannedFailure, PlannedNote, PlannedObject, PlannedPlacement},
};
use wharf_replicated::diff::Difference;

fn format_plan(plan: &PlanStackResponse) -> String {
    let mut plan = plan.clone();
    plan.disclose(Disclosure::Harmless);
    plan_text::format_plan(&PlainStyle, "shop", &plan)
}

fn change(service: &str, action: &str, tasks: u32, differences: &[&str]) -> PlannedChange {
    PlannedChange {
        service: service.to_owned(),
        action: action.to_owned(),
        tasks,
        differences: differences.iter().map(ToString::to_string).collect(),
        ..PlannedChange::default()
    }
}

fn object(kind: &str, action: &str) -> PlannedObject {
    PlannedObject {
        kind: kind.to_owned(),
        name: "shop_x".to_owned(),
        action: action.to_owned(),
        ..PlannedObject::default()
    }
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
        notes: vec![PlannedNote::note(
            NoteKind::Rollout,
            "shop/api",
            "each task stops before its successor starts",
        )],
        objects: vec![object("network", "update"), object("volume", "create")],
        ..PlanStackResponse::default()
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
    assert_eq!(format_plan(&plan), expected);
}

#[test]
fn warnings_come_first_and_similar_notes_are_said_once() {
    let note = |service: usize, fact: &str, explanation: &str| {
        PlannedNote::note(NoteKind::Files, format!("shop/s{service}"), fact).explain(explanation)
    };
    let mut notes = Vec::new();
    for number in (0..30).chain([0]) {
        notes.push(note(number % 8, &format!("./d{number} is in a volume"), "It binds no task"));
    }
    notes.push(note(1, "./db is in a volume", "It binds its tasks"));
    notes.push(PlannedNote::warning(NoteKind::Network, "shop/s2", "its port is open"));
    notes.extend(
        ["shop/s1", "shop/s2"].map(|name| PlannedNote::danger(NoteKind::Data, name, "./a is lost. Save it")),
    );
    let changes = vec![change("shop/s1", "create", 1, &[])];
    let plan = PlanStackResponse { changes, notes, ..PlanStackResponse::default() };
    let expected = [
        "Stack shop is new.",
        "Warning on shop/s1, shop/s2: ./a is lost. Save it",
        "Warning on shop/s2: its port is open",
        "  + create     shop/s1  starts 1 task",
        "Note on shop/s0, shop/s1, shop/s2, shop/s3, shop/s4, shop/s5 and 2 more: ./d0 is in a volume. \
         ./d1 is in a volume. ./d2 is in a volume. ./d3 is in a volume. For each of these and 26 more: \
         It binds no task (to list all: wharf plan -o yaml)",
        "Note on shop/s1: ./db is in a volume. It binds its tasks",
    ];
    assert_eq!(Vec::from_iter(format_plan(&plan).lines()), expected);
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
    assert_eq!(format_plan(&plan), expected);
    let plan = PlanStackResponse { objects: vec![object("network", "remove")], ..plan };
    assert!(has_changes(&plan));
    assert!(format_plan(&plan).ends_with("  - remove     network shop_x\n"));
    assert!(format_plan(&PlanStackResponse::default()).starts_with("Stack shop is new.\n"));
}

#[test]
fn passwords_are_hidden_also_in_the_texts_of_an_old_stored_plan() {
    let texts =
        ["environment.A: made-up-1 -> made-up-2", "command: made-up added", "image: another build of a:1"];
    let typed = Difference::between("environment.B", Some("made-up".to_owned()), None);
    let changes = vec![
        change("shop/old", "update", 1, &texts),
        PlannedChange { settings: vec![typed.into()], ..change("shop/new", "update", 1, &[]) },
    ];
    let mut plan = PlanStackResponse { changes, ..PlanStackResponse::default() };
    plan.disclose(Disclosure::All);
    assert_eq!(plan.changes[0].differences, texts);
    assert_eq!(plan.changes[0].settings[2].read_kind(), DifferenceKind::NewBuild);
    plan.disclose(Disclosure::Harmless);
    assert_eq!(plan.changes[0].differences, ["environment.A: changed", "command: added", texts[2]]);
    assert_eq!(plan.changes[1].differences, ["environment.B: removed"]);
    assert!(!format!("{plan:?}").contains("made-up"));
    assert!(format_plan(&plan).contains("add --show-values"));
}
