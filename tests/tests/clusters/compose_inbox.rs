//! Tests that a writable relative path is the directory beside the Compose file on a node's own machine. All
//! hosts share one kernel and one disk, so a client is on a node if it runs in the node's network namespace.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;

use crate::project_files::{Project, assert_contains, run_in};
use wharf_tests::{Cluster, Options, import_busybox};

/// `./consume` is empty, `./dags` has a file, and the others are missing.
const INBOX: &str = r"name: inbox
x-base: &base {image: $IMAGE, command: [sleep, '1000000'], stop_signal: SIGKILL, restart: always}
services:
  app:
    <<: *base
    volumes: ['./consume:/consume', './dags:/dags', './export:/export', './export/old:/old']
    deploy: {update_config: {monitor: 0s}}
  far:
    <<: *base
    volumes: ['./far:/far']
    deploy: {placement: {constraints: [node.hostname == a1]}, update_config: {monitor: 0s}}
";

const SINGLE: &str = r"
services:
  app:
    image: $IMAGE
    command: [sleep, '1000000']
    stop_signal: SIGKILL
    restart: always
    volumes: ['./html:/www']
    deploy: {update_config: {monitor: 0s}, x-wharf-canary: 30%}
";

const REASONS: &str = r"
services:
  app:
    image: $IMAGE
    volumes: [./saved:/saved, ./saved/part:/part, ./html:/html, './conf:/conf:ro', ./conf/cache:/cache]
  everywhere: {image: $IMAGE, volumes: [./spool:/spool], deploy: {mode: global}}
volumes:
  dir.saved: {x-wharf-backup: false}
  dir.html: {labels: {copy: 'yes'}}
";

#[test]
fn a_relative_path_is_the_directory_itself_on_the_machine_of_a_node() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let inbox = Project::create(&cluster, "inbox", &image);
    inbox.write("compose.yaml", INBOX);
    inbox.write("dags/first", "1");
    fs::create_dir(inbox.directory.join("consume")).unwrap();
    check_plans(&inbox);
    check_directories(&inbox);
    check_other_machine(&inbox, &Project::create(&cluster, "checkout", &image));
    let site = Project::create(&cluster, "site", &image);
    check_existing_copy(&site);
    check_reasons(&Project::create(&cluster, "reasons", &image));
}

/// Runs the client for a project on the machine of `a2`. Returns its output.
fn run_on_node(project: &Project<'_>, args: &[&str]) -> String {
    let client = project.cluster.client_command(&[]);
    let program = client.get_args().last().unwrap().to_str().unwrap();
    let mut command = project.cluster.agent_host(1).command(program);
    command.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = command.args(args).args(["-f", &project.file()]).output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "wharf {args:?}: {printed}");
    printed
}

/// Other machines and users without the permit get copies. A plan creates nothing.
fn check_plans(inbox: &Project<'_>) {
    let cluster = inbox.cluster;
    let plan = cluster.run_ok(&["plan", "-f", &inbox.file()]);
    assert!(plan.contains("as a copy") && !plan.contains("in place"), "{plan}");

    let context = cluster.path("anna.json");
    cluster.run_ok(&["user", "add", "anna", "--role", "deploy:inbox", "--context-file", &context]);
    cluster.run_ok(&["context", "add", &context, "--name", "anna"]);
    let plan = run_on_node(inbox, &["--context", "anna", "plan"]);
    assert_contains(&plan, &["./consume is a copy, not the directory", "lacks the permit bind:/"]);

    assert_contains(&run_on_node(inbox, &["plan"]), &["./export is used in place"]);
    assert!(!inbox.directory.join("export").exists());
}

/// Files pass in both directions at once, and restart nothing.
fn check_directories(inbox: &Project<'_>) {
    let cluster = inbox.cluster;
    let plan = run_on_node(inbox, &["apply", "--yes"]);
    assert_contains(&plan, &["./consume is used in place", "./far is a copy", "cannot run on a2"]);
    assert!(!inbox.directory.join("far").exists());
    inbox.write("consume/scan", "scan");
    inbox.write("dags/second", "2");
    let script = "printf all >/export/backup; printf old >/old/backup; cat /consume/scan /dags/*";
    assert_eq!(run_in(cluster, "inbox/app.1", script), "scan12");
    for (path, text) in [("export/backup", "all"), ("export/old/backup", "old")] {
        assert_eq!(fs::read_to_string(inbox.directory.join(path)).unwrap(), text);
    }
    assert_contains(&run_on_node(inbox, &["apply", "--yes"]), &["Nothing changes."]);

    // The next task gets a path that is added within a directory, and a directory that was replaced.
    fs::remove_dir_all(inbox.directory.join("consume")).unwrap();
    inbox.write("consume/scan", "again");
    inbox.write("compose.yaml", &INBOX.replace("./export/old:", "./export/new:"));
    run_on_node(inbox, &["apply", "--yes"]);
    assert_eq!(run_in(cluster, "inbox/app.1", "printf new >/old/backup; cat /consume/scan"), "again");
    assert_eq!(fs::read_to_string(inbox.directory.join("export/new/backup")).unwrap(), "new");
}

/// A checkout on another machine gets the same data, also after the stack was removed.
fn check_other_machine(inbox: &Project<'_>, checkout: &Project<'_>) {
    let cluster = inbox.cluster;
    cluster.run_line("down inbox --yes");
    checkout.write("compose.yaml", INBOX);
    checkout.write("dags/first", "other");
    assert_contains(&checkout.apply(&[]), &["Warning on inbox/app:", "No files from another place reach it"]);
    assert_eq!(run_in(cluster, "inbox/app.1", "cat /export/backup /dags/first"), "all1");
    assert!(!checkout.directory.join("export").exists());
    cluster.run_line("down inbox --volumes --yes");
    assert_eq!(fs::read_to_string(inbox.directory.join("export/backup")).unwrap(), "all");
}

/// A stack that has a copy keeps it, even if nothing was written there.
fn check_existing_copy(site: &Project<'_>) {
    site.write("compose.yaml", SINGLE);
    site.write("html/page", "first");
    site.apply(&[]);
    let plan = run_on_node(site, &["apply", "--yes"]);
    assert!(plan.contains("Nothing changes.") && !plan.contains("in place"), "{plan}");
}

/// On a node, each copy has its reason. Settings for backups are none, also with another mount within.
fn check_reasons(project: &Project<'_>) {
    project.write("compose.yaml", REASONS);
    project.write("conf/settings", "1");
    let plan = run_on_node(project, &["plan"]);
    assert_contains(&plan, &["./saved is used in place", "./saved/part is used in place"]);
    for (source, reason) in [
        ("./html", "volume reasons_dir.html has settings"),
        ("./conf/cache", "it is within ./conf"),
        ("./spool", "the global service everywhere needs it"),
    ] {
        assert_contains(
            &plan,
            &[&format!("{source} is a copy, not the directory on this machine, because {reason}")],
        );
    }
    assert!(!plan.contains("./saved/part is a copy"), "{plan}");
    let elsewhere = project.cluster.run_ok(&["plan", "-f", &project.file()]);
    assert!(!elsewhere.contains("not the directory on this machine"), "{elsewhere}");
}
