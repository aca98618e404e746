//! The way back from an adoption that the previous programs have made.

use crate::{
    programs::{start_previous, upgrade_cluster},
    shop::{read_file, write_file},
};
use wharf_tests::{Dockerd, Engine};

#[test]
fn an_upgraded_cluster_gives_an_adopted_container_back_with_its_new_data() {
    let mut cluster = start_previous(1, 1);
    cluster.run_line("proxy set --acme off");
    let dockerd = Dockerd::start_on_node(&cluster, 0, Engine::Debian13);
    dockerd.import_ledger("ledger:1", /* more */ None);
    dockerd
        .run_line("run --detach --init --name notes --restart always --volume notes:/data ledger:1 sleep 1h");
    dockerd.run_ok(&["exec", "notes", "sh", "-c", "printf docker >/data/rows"]);
    // The command writes the stack's file to its working directory.
    let adoption =
        cluster.client_command(&["adopt", "--yes"]).current_dir(cluster.path("")).output().unwrap();
    assert!(adoption.status.success(), "{adoption:?}");
    assert_eq!(dockerd.run_line("ps --quiet"), "");
    assert_eq!(read_file(&cluster, "notes/notes", "/data/rows"), "docker");

    upgrade_cluster(&mut cluster);
    write_file(&cluster, "notes/notes", "/data/rows", "wharf");
    cluster.run_line("adopt --undo --yes");
    assert_eq!(dockerd.run_line("exec notes cat /data/rows"), "wharf");
    assert_eq!(dockerd.run_line("inspect --format {{.HostConfig.RestartPolicy.Name}} notes"), "always\n");
    assert_eq!(cluster.run_line("get services -o name"), "");
}
