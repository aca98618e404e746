//! Tests the question of `wharf upgrade` about open ports. The cluster is real, and a script stands in for
//! `ssh` to a machine that only lacks the last step.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use std::{fs, os::unix::fs::PermissionsExt, path::Path};
use wharf_tests::{Cluster, Options, Terminal, import_hello};

/// Answers the function that the client calls in the last line of its script.
const SSH: &str = r#"#!/bin/sh
here=$(dirname "$0")
while read -r line; do
    case $line in "{ "*"; exit; }") break ;; esac
done
echo --wharf-output--
case $line in
"{ print_"*) cat "$here/facts" ;;
"{ lock_cluster"*) echo locked ;;
"{ select_package"*) echo 0 wharf_1.0.2_amd64.deb ;;
"{ finish_upgrade"*) touch "$here/finished" ;;
*) echo "error: unexpected call $line" >&2; exit 1 ;;
esac
cat >/dev/null
"#;
const QUESTION: &str = "Finish the upgrade? [y/N]";

/// Returns the first certificate of a member, as a machine reports it.
fn read_certificate(directory: &Path) -> String {
    let text = fs::read_to_string(directory.join("identity/cert.pem")).unwrap();
    text.lines().skip(1).take_while(|line| !line.starts_with("-----")).collect()
}

fn prepare_machine(cluster: &Cluster) {
    fs::create_dir(cluster.path("machine")).unwrap();
    let ssh = cluster.write_file("machine/ssh", SSH);
    fs::set_permissions(ssh, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.write_file("machine/SHA256SUMS", "");
    let facts = format!(
        "version=1.0.2\nupgraded_from=1.0.1\ninstallation=deb\ncontroller.certificate={}\nagent.certificate={}\n",
        read_certificate(Path::new(&cluster.path("c1"))),
        read_certificate(&cluster.agent_dirs(0).1)
    );
    cluster.write_file("machine/facts", &facts);
}

/// Starts an upgrade, and confirms its plan.
fn start_upgrade(cluster: &Cluster) -> Terminal {
    let machine = cluster.path("machine");
    let backups = tempfile::tempdir_in(&machine).unwrap().keep();
    let mut command = cluster.client_command(&["upgrade", "--from", &machine, "--ssh", "server"]);
    command.arg("--backup-dir").arg(backups);
    command.env("PATH", format!("{machine}:{}", std::env::var("PATH").unwrap()));
    let mut terminal = Terminal::start(command, 24, 200);
    terminal.wait_for_text("Continue? [y/N]");
    terminal.send_keys(b"y\n");
    terminal
}

#[test]
fn an_upgrade_asks_before_it_leaves_a_database_open() {
    let controller_args = vec!["--max-level=9".to_owned()];
    let options = Options { controllers: 1, agents: 1, controller_args, ..Options::default() };
    let cluster = Cluster::start_with(options);
    prepare_machine(&cluster);
    let image = import_hello(&cluster, "1");
    let apply = |keys: &str| {
        let common = format!("image: {image}, init: true, deploy: {{update_config: {{monitor: 1s}}}}");
        cluster.apply(&format!("name: shop\nservices:\n  db: {{{common}, ports: ['15432:5432'], {keys}}}\n"));
    };
    let take_finished = || fs::remove_file(cluster.path("machine/finished")).is_ok();

    apply("");
    for (answer, code) in [(b"n\n", 1), (b"y\n", 0)] {
        let mut terminal = start_upgrade(&cluster);
        terminal.wait_for_text("service shop/db: its database port 5432 is open to everybody");
        terminal.wait_for_text(QUESTION);
        terminal.send_keys(answer);
        terminal.wait_for_text(if code == 0 { "run version 1.0.2" } else { "The upgrade is not finished" });
        assert_eq!((terminal.wait_for_exit(), take_finished()), (code, code == 0), "{}", terminal.screen());
        assert!(!terminal.screen().contains("nothing was changed"), "{}", terminal.screen());
    }

    apply("x-wharf-allow: [203.0.113.7]");
    let mut terminal = start_upgrade(&cluster);
    assert_eq!((terminal.wait_for_exit(), take_finished()), (0, true), "{}", terminal.screen());
}
