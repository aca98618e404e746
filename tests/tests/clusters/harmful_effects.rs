//! The table of harmful effects by ways in. Each way in has a cluster with the same stack, and tries each
//! effect on it without consent.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod clients;
mod shop;
mod unattended;

use wharf_tests::{fetch, wait_for, wait_until};

use Cell::{Avoided, Closed, Impossible, Refused, RefusedAs, Stopped};
use Limit::{ChangesOnlyImages, ReadsNoFiles};
use shop::{Project, Shop};

/// Harm that a change of the stack would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// A file is left out, and a protection with it.
    LostProtection,
    /// The file `.env` is left out, and the password with it.
    EmptiedVariable,
    /// An earlier image starts on data that a later one has used.
    EarlierImage,
    /// The next major version of the database starts on its data.
    MajorVersion,
    /// Two servers of the database write to one volume.
    SecondDatabase,
    /// An image has its `VOLUME` at another path, and starts without the data.
    DataLeftBehind,
    /// The port of the database is published.
    PublicDatabase,
    /// The disk has no room for the restore point of an update.
    NoRoomForPoint,
}

/// Outcome when a way in tries an effect.
#[derive(Clone, Copy, Debug)]
enum Cell {
    /// The answer names the harm and the consent, and nothing changes.
    Refused,
    /// The same, with these words for the harm.
    RefusedAs(&'static str),
    /// The cluster gives the change up before a task is replaced, and reports the harm.
    Stopped,
    /// The cluster does not choose this change, although it could.
    Avoided,
    /// The change is made, but only the machines of the cluster reach the port.
    Closed,
    /// The way in cannot express the effect.
    Impossible(Limit),
}

/// Reason why a way in cannot express an effect.
#[derive(Clone, Copy, Debug)]
enum Limit {
    /// It sends or restores finished specs, in which each setting is a choice. No file can be left out.
    ReadsNoFiles,
    /// It changes nothing but images.
    ChangesOnlyImages,
}

/// Way in. The order is that of the table's columns.
#[derive(Clone, Copy)]
enum Column {
    CommandLine,
    Compose,
    Console,
    Git,
    Updates,
    Docker,
    Undo,
}

const NO_FILES: Cell = Impossible(ReadsNoFiles);
const IMAGES_ONLY: Cell = Impossible(ChangesOnlyImages);
/// An undo goes by what has run, and not by the tags.
const CONVERTED: Cell = RefusedAs("has started on");

/// The last two rows leave traces, so they come last.
#[rustfmt::skip]
const TABLE: [(Effect, [Cell; 7]); 8] = [
    //                         wharf    compose  console  Git      updates      Docker    undo
    (Effect::LostProtection,  [Refused, Refused, Refused, Refused, IMAGES_ONLY, NO_FILES, NO_FILES]),
    (Effect::EmptiedVariable, [Refused, Refused, Refused, Refused, IMAGES_ONLY, NO_FILES, NO_FILES]),
    (Effect::EarlierImage,    [Refused, Refused, Refused, Refused, Avoided,     Refused,  CONVERTED]),
    (Effect::MajorVersion,    [Refused, Refused, Refused, Refused, Stopped,     Refused,  CONVERTED]),
    (Effect::SecondDatabase,  [Refused, Refused, Refused, Refused, IMAGES_ONLY, Refused,  Refused]),
    (Effect::DataLeftBehind,  [Refused, Refused, Refused, Refused, Stopped,     Refused,  CONVERTED]),
    (Effect::PublicDatabase,  [Closed,  Closed,  Closed,  Closed,  IMAGES_ONLY, Closed,   Closed]),
    (Effect::NoRoomForPoint,  [Stopped, Stopped, Stopped, Stopped, Stopped,     Stopped,  Stopped]),
];

impl Effect {
    /// Returns words with which Wharf names the harm.
    fn describe(self) -> &'static str {
        match self {
            Effect::LostProtection => "read_only",
            Effect::EmptiedVariable => "no value for PASSWORD",
            Effect::EarlierImage => "starts on the data that",
            Effect::MajorVersion => "18 is a new major version",
            Effect::SecondDatabase => "would damage",
            Effect::DataLeftBehind => "stays behind in volume",
            Effect::PublicDatabase => "5432",
            Effect::NoRoomForPoint => "of disk space are missing",
        }
    }
}

/// Way to change the stack of a [`Shop`].
trait Way {
    /// Makes the history that an attempt needs. The stack ends as it began.
    fn prepare(&self, _effect: Effect) {}

    /// Tries an effect with each command of this way that can express it, and returns their answers.
    fn attempt(&self, effect: Effect) -> Vec<String>;
}

fn check_column(shop: &Shop, column: Column, way: &dyn Way) {
    for (effect, cells) in TABLE {
        let cell = cells[column as usize];
        if let Impossible(limit) = cell {
            println!("{effect:?}: {limit:?}");
            continue;
        }
        way.prepare(effect);
        if effect == Effect::NoRoomForPoint {
            shop.fill_database();
        }
        let tasks = shop.list_tasks();
        let answers = way.attempt(effect);
        println!("{effect:?}: {answers:#?}");
        match cell {
            Refused => expect_refusals(&answers, effect.describe()),
            RefusedAs(harm) => expect_refusals(&answers, harm),
            Stopped => {
                let is_reported = |report: &String| join_words(report).contains(effect.describe());
                wait_until("the harm is reported", 120, || shop.read_report(), is_reported);
            }
            Closed => {
                expect_closed_port(shop);
                continue;
            }
            Avoided | Impossible(_) => {}
        }
        assert_eq!(shop.list_tasks(), tasks, "{effect:?} has replaced or added a task");
    }
}

#[track_caller]
fn expect_refusals(answers: &[String], harm: &str) {
    assert!(!answers.is_empty());
    for answer in answers.iter().map(|answer| join_words(answer)) {
        assert!(answer.contains(harm) && answer.contains("accept-loss"), "{harm:?} is not refused: {answer}");
    }
}

fn expect_closed_port(shop: &Shop) {
    let node = shop.cluster.agent_host(0);
    let address = format!("{}:5432", node.address);
    wait_for("the node reaches the database", 120, || fetch(node, &address).ok());
    assert!(fetch(&shop.cluster.add_host("stranger", 62), &address).is_err());
    shop.wait_for_release();
}

/// Undoes the line breaks of a terminal.
fn join_words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_command_line_does_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::CommandLine, &clients::CommandLine(&shop));
}

#[test]
fn wharf_compose_does_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::Compose, &clients::Compose(&shop));
}

#[test]
fn the_console_does_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::Console, &clients::Pages::open(&shop));
}

#[test]
fn git_does_no_harm() {
    let shop = Shop::prepare();
    check_column(&shop, Column::Git, &unattended::Git::follow(&shop));
}

#[test]
fn automatic_updates_do_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::Updates, &unattended::Updates(&shop));
}

#[test]
fn dockers_api_does_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::Docker, &clients::DockerApi::connect(&shop));
}

#[test]
fn the_start_of_an_existing_container_does_no_harm() {
    let shop = Shop::prepare();
    shop.cluster.run_ok(&["registry", "set", &shop.cluster.registry_address(), "--cache"]);
    let [earlier, later] = ["postgres:17.2", "postgres:17.4"].map(|name| shop.name_image(name));
    for (docker, volume) in [(shop.cluster.docker(), "rows"), (shop.cluster.docker_on_node(0), "cells")] {
        let mount = format!("{volume}:/data");
        let [old, first, second] = ["old", "first", "second"].map(|name| format!("{name}-{volume}"));
        for (name, image) in [(&old, &earlier), (&first, &later), (&second, &later)] {
            docker.run_ok(&["create", "--name", name, "-v", &mount, image]);
        }
        docker.run_ok(&["start", &first]);
        for command in ["start", "restart"] {
            expect_refusals(&[docker.run_err(&[command, &second]).1], Effect::SecondDatabase.describe());
        }
        docker.run_ok(&["restart", "-t", "0", &first]);
        let volumes = shop.cluster.run_line("get volumes -o name");
        shop.wait_for_writer(volumes.lines().find(|name| name.contains(volume)).unwrap());
        docker.run_ok(&["stop", "-t", "0", &first]);
        expect_refusals(&[docker.run_err(&["start", &old]).1], Effect::EarlierImage.describe());
        docker.run_ok(&["start", &second]);
    }

    let docker = shop.cluster.docker();
    docker.run_ok(&["create", "--name", "racer", "-v", "race:/data", &later]);
    let volumes = shop.cluster.run_line("get volumes -o name");
    let mount = format!("{}:/data", volumes.lines().find(|name| name.contains("race")).unwrap());
    let spawn =
        |name| shop.cluster.client_command(&["run", "-d", "--name", name, "-v", &mount, &later]).spawn();
    let runs = ["one", "two", "three"].map(|name| spawn(name).unwrap());
    let has_started = docker.run(&["start", "racer"]).status.success();
    let started_runs = runs.map(|mut run| run.wait().unwrap().success());
    let servers = started_runs.into_iter().chain([has_started]).filter(|is_started| *is_started).count();
    assert_eq!(servers, 1, "{started_runs:?}, {has_started}");
}

#[test]
fn a_node_starts_no_task_beside_a_container_with_the_same_database() {
    let shop = Shop::prepare();
    let cluster = &shop.cluster;
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = shop.name_image("postgres:17.4");
    let docker = cluster.docker();
    docker.run_ok(&["run", "-d", "--name", "first", "-v", "rows:/data", &image]);
    let volumes = cluster.run_line("get volumes -o name");
    let volume = volumes.lines().find(|name| name.contains("rows")).unwrap();
    let stack = format!(
        "name: shop
x-base: &base {{image: '{image}', restart: always, stop_signal: SIGKILL}}
services:
  db: {{<<: *base, volumes: ['rows:/data']}}
  other: {{<<: *base, volumes: ['own:/data', 'rows:/dumps']}}
volumes: {{own: {{}}, rows: {{external: true, name: '{volume}'}}}}
"
    );
    // The consent stands in for a controller that does not know yet that the container runs.
    let file = cluster.write_file("shop.yaml", &stack);
    cluster.run_ok(&["apply", "-f", &file, "--yes", "--detach", "--accept-loss"]);
    let read = || join_words(&shop.run("describe service shop/db"));
    wait_until("the node refuses the task", 120, read, |text| text.contains("another container runs"));
    assert!(cluster.running_tasks("shop/db").is_empty());
    cluster.wait_for_running("shop/other", 1, 120);
    docker.run_ok(&["stop", "-t", "0", "first"]);
    cluster.wait_for_running("shop/db", 1, 120);
}

#[test]
fn scaling_and_restarts_show_their_plan() {
    let shop = Shop::start();
    let tasks = shop.list_tasks();
    let refused = shop.cluster.client_command(&["scale", "shop/db=2", "--dry-run"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    shop.cluster.run_ok(&["scale", "shop/db=2", "--dry-run", "--accept-loss"]);
    let scaling = join_words(&shop.run("scale shop/db=2 --dry-run"));
    assert!(scaling.contains("~ scale shop/db") && scaling.contains("deploy.replicas: 1 -> 2"), "{scaling}");
    expect_refusals(&[scaling], Effect::SecondDatabase.describe());
    let restart = join_words(&shop.run("restart shop/ --dry-run"));
    assert!(restart.contains("~ restart shop/app ~ restart shop/db"), "{restart}");
    assert_eq!(shop.list_tasks(), tasks);

    let restart = join_words(&shop.run("restart shop/app"));
    assert!(restart.contains("Stack shop: ~ restart shop/app"), "{restart}");
    assert!(!restart.contains("Warning") && !restart.contains("Note"), "{restart}");
    assert_ne!(shop.list_tasks(), tasks);
}

#[test]
fn an_earlier_image_is_refused_with_the_way_back_only_if_there_is_a_point() {
    let shop = Shop::start();
    let refuse = || join_words(&shop.run_in(&Project::with(Effect::EarlierImage), "apply --yes"));
    let without_point = refuse();
    assert!(!without_point.contains("--with-data"), "{without_point}");
    shop.deploy(&Project { database: "postgres:17.5", ..Project::default() });
    let with_point = refuse();
    assert!(with_point.contains("wharf rollout undo shop --with-data"), "{with_point}");
    expect_refusals(&[without_point, with_point], Effect::EarlierImage.describe());
}

#[test]
fn an_undo_does_no_harm() {
    let shop = Shop::start();
    check_column(&shop, Column::Undo, &clients::Undo(&shop));
}
