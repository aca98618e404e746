//! Output for people: colours, and the width of a narrow terminal. The controllers are fakes.

use crate::support::{Cluster, command, controller, event, plan, service, stack, task};
use nix::pty::{Winsize, openpty};
use std::{fs::File, io::Read, process::Stdio};
use wharf_proto::v1::{Node, Object, PlannedNote, Rollout, object};

const WIDTH: u16 = 80;
const LONG_TEXT: &str = "its heartbeats have stopped, and nobody knows whether its containers still run, \
                         because the network between the machines has failed";
const RED: &str = "\u{1b}[31m";
/// Green as tables write it.
const TABLE_GREEN: &str = "\u{1b}[38;5;10m";

/// Runs `wharf` on a terminal, and returns its standard output. An empty `no_color` has no effect.
fn show(cluster: &Cluster, line: &str, no_color: &str) -> String {
    let size = Winsize { ws_row: 24, ws_col: WIDTH, ws_xpixel: 0, ws_ypixel: 0 };
    let pair = openpty(Some(&size), None).unwrap();
    let mut wharf = command(cluster.directory.path(), &Vec::from_iter(line.split(' ')));
    wharf.env("NO_COLOR", no_color).stdout(Stdio::from(pair.slave)).stderr(Stdio::inherit());
    let mut child = wharf.spawn().unwrap();
    // The command holds the other end of the terminal, which must be closed as well.
    drop(wharf);
    let mut shown = Vec::new();
    // Reading from a closed terminal ends with an error.
    let _ = File::from(pair.master).read_to_end(&mut shown);
    child.wait().unwrap();
    String::from_utf8(shown).unwrap()
}

/// Checks that the output fits without colours, and contains all words of `expected` in their order.
#[track_caller]
fn expect_fit(cluster: &Cluster, line: &str, expected: &str) {
    let shown = show(cluster, line, "1");
    let is_narrow = shown.lines().all(|line| line.chars().count() <= usize::from(WIDTH));
    let words = Vec::from_iter(shown.split_whitespace()).join(" ");
    assert!(
        is_narrow && !shown.contains('\u{1b}') && words.contains(expected),
        "{line}: {expected}\n{shown}"
    );
}

#[test]
fn problems_and_plans_have_colours_and_break_between_words() {
    let cluster = Cluster::start(1);
    let name = "a-node-with-a-name-that-is-long-enough-to-break".to_owned();
    let lost = Node {
        name: name.clone(),
        state: "down".to_owned(),
        message: LONG_TEXT.to_owned(),
        ..Node::default()
    };
    cluster
        .script
        .set_objects(vec![Object { object: Some(object::Object::Node(lost)) }, controller("c1", "leader")]);
    expect_fit(&cluster, "status", LONG_TEXT);
    // These tables leave out no column, so some cells go below their row.
    expect_fit(&cluster, "get nodes -o wide", &format!("message: {LONG_TEXT}"));
    let shown = show(&cluster, "status", "");
    assert!(
        shown.contains(&format!("{RED}critical:")) && shown.contains(&format!("wharf node rm {name}")),
        "{shown}"
    );

    cluster.write("compose.yaml", "name: shop\nservices:\n  web:\n    image: web:1\n");
    let mut planned = plan(0, "shop/web");
    planned.notes.push(PlannedNote {
        service: "shop/web".to_owned(),
        text: LONG_TEXT.to_owned(),
        is_warning: true,
        ..PlannedNote::default()
    });
    *cluster.script.plan.lock().unwrap() = planned;
    expect_fit(&cluster, "plan", LONG_TEXT);
    let shown = show(&cluster, "plan", "");
    assert!(shown.contains("\u{1b}[32m+ create"), "{shown:?}");
    assert!(!cluster.run(&["plan"]).expect_success().contains('\u{1b}'));
}

#[test]
fn events_keep_their_action_and_their_message() {
    let cluster = Cluster::start(1);
    for name in ["shop/web", "a-stack-with-a-long-name/and-its-service"] {
        let mut events =
            vec![event(1, 10, &format!("{name}.1"), "running"), event(2, 20, name, "rollout paused")];
        if let Some(object::Object::Event(last)) = &mut events[1].object {
            last.kind = "service".to_owned();
            last.message = LONG_TEXT.to_owned();
            last.at += 678;
        }
        events.push(service(name, 1, 1));
        cluster.script.set_objects(events);
        for line in ["events".to_owned(), format!("describe service {name}")] {
            expect_fit(&cluster, &line, &format!("{name} rollout paused {LONG_TEXT}"));
        }
    }
}

#[test]
fn a_broken_service_has_a_state_and_no_green_word() {
    let cluster = Cluster::start(1);
    let mut broken = service("shop/web", 0, 1);
    if let Some(object::Object::Service(service)) = &mut broken.object {
        service.rollout = Some(Rollout { state: "completed".to_owned(), ..Rollout::default() });
        service.given_up.push("t1".to_owned());
    }
    let failed = task("shop/web.1", "t1", "failed", "exit code 1");
    cluster.script.set_objects(vec![stack("blog"), stack("shop"), service("blog/web", 1, 1), broken, failed]);
    expect_fit(&cluster, "get services", "shop/web failing replicated 0/1");
    expect_fit(&cluster, "ls", "shop failing");
    let shown = show(&cluster, "get services", "");
    let green = Vec::from_iter(shown.lines().filter(|line| line.contains(TABLE_GREEN)));
    assert!(matches!(green[..], [line] if line.contains("blog/web")), "{shown:?}");
    // Programs keep their columns.
    assert!(!cluster.run(&["ls"]).expect_success().contains("STATE"));
}

#[test]
fn the_help_lists_the_daily_commands_and_names_the_way_to_the_rest() {
    let cluster = Cluster::start(0);
    let daily = cluster.run(&["--help"]).expect_success();
    assert!(daily.contains("wharf --help-all") && !daily.contains("  port-forward "), "{daily}");
    let all = cluster.run(&["--help-all"]).expect_success();
    assert!(all.contains("  apply ") && all.contains("  port-forward "), "{all}");
}

#[test]
fn a_missing_subcommand_prints_the_help_also_with_a_variable() {
    let cluster = Cluster::start(0);
    for (args, expected) in [(&[][..], "Run and manage containers"), (&["notify"], "List silences")] {
        let output = command(cluster.directory.path(), args).env("WHARF_CONTEXT", "test").output().unwrap();
        let help = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(2) && help.contains(expected) && !help.contains("__complete"),
            "{help}"
        );
    }
}
