//! A program generates its settings, and a user edits them. Two agents share the machine, so no directory is
//! used in place.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;

use crate::project_files::{Project, assert_contains, run_in};
use wharf_tests::{Cluster, Options, import_busybox};

const SERVER: &str = "name: chat
services:
  server:
    image: $IMAGE
    command: [sleep, '1000000']
    init: true
    volumes: ['./files:/data']
    deploy: {replicas: REPLICAS, update_config: {monitor: 1s}}
";

#[test]
fn an_apply_stops_at_the_edit_of_a_generated_file() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let chat = Project::create(&cluster, "chat", &import_busybox(&cluster, "1"));
    let outside = cluster.write_file("outside", "private");
    chat.write("compose.yaml", &SERVER.replace("REPLICAS", "0"));
    chat.apply(&[]);
    let generate =
        format!("printf sqlite >/data/settings; ln -s {outside} /data/link; chown -hR 991:991 /data");
    cluster.run_ok(&["run", "--rm", "--service", "chat/server", "sh", "-c", &generate]);

    let settings = chat.directory.join("files/settings").display().to_string();
    fs::create_dir(chat.directory.join("files")).unwrap();
    cluster.run_ok(&["cp", "chat_dir.files:/settings", &settings]);
    assert_eq!(fs::read_to_string(&settings).unwrap(), "sqlite");
    let key = cluster.write_file("key", "signed");
    cluster.run_ok(&["cp", &key, "chat_dir.files:/"]);

    // A link in the volume means a path in the volume.
    cluster.expect_refusal("cp -L chat_dir.files:/link -", "does not exist");
    cluster.run_err(&["cp", &key, "chat_dir.files:/link"]);
    assert_eq!(fs::read_to_string(&outside).unwrap(), "private");

    chat.write("files/settings", "postgres");
    chat.write("compose.yaml", &SERVER.replace("REPLICAS", "1"));
    let (_, refusal) = cluster.run_err(&["apply", "--yes", "-f", &chat.file()]);
    let remedy = "volume resolve chat_dir.files --keep project";
    assert_contains(&refusal, &["have changed ./files/settings", remedy]);
    assert!(cluster.all_tasks("chat/server").is_empty());
    assert_contains(&cluster.run_line(remedy), &["when you apply the stack again"]);
    chat.apply(&[]);
    let found = run_in(&cluster, "chat/server", "cd /data; cat settings key; stat -c ' %u' settings key");
    assert_eq!(found, "postgressigned 991\n 991\n");
}
