//! Adoptions across an upgrade, and with a client of the other version.

use crate::{
    programs::{find_previous, list_containers, start_previous, upgrade_cluster},
    shop::{read_file, write_file},
};
use wharf_tests::{Cluster, Dockerd, Engine, program_directory};

/// Starts a cluster of the previous release, and a container with a volume in the Docker of its node.
fn start() -> (Cluster, Dockerd) {
    let cluster = start_previous(1, 1);
    cluster.run_line("proxy set --acme off");
    let dockerd = Dockerd::start_on_node(&cluster, 0, Engine::Debian13);
    dockerd.import_ledger("ledger:1", /* more */ None);
    dockerd
        .run_line("run --detach --init --name notes --restart always --volume notes:/data ledger:1 sleep 1h");
    dockerd.run_ok(&["exec", "notes", "sh", "-c", "printf docker >/data/rows"]);
    (cluster, dockerd)
}

fn adopt(cluster: &Cluster, dockerd: &Dockerd) {
    // The command writes the stack's file to its working directory.
    let mut client = cluster.client_command(&["adopt", "--yes"]);
    let adoption = client.current_dir(cluster.path("")).output().expect("run the client");
    assert!(adoption.status.success(), "{adoption:?}");
    assert_eq!(dockerd.run_line("ps --quiet"), "");
}

/// Writes `rows` on Wharf, and expects them in Docker after the way back.
fn give_back(cluster: &Cluster, dockerd: &Dockerd, rows: &str) {
    write_file(cluster, "notes/notes", "/data/rows", rows);
    let printed = cluster.run_line("adopt --undo --yes");
    assert!(!printed.contains("recorded only"), "the cluster does not know the adoption: {printed}");
    assert_eq!(dockerd.run_line("exec notes cat /data/rows"), rows);
    assert_eq!(dockerd.run_line("inspect --format {{.HostConfig.RestartPolicy.Name}} notes"), "always\n");
    assert_eq!(cluster.run_line("get services -o name"), "");
}

#[test]
fn an_upgraded_cluster_gives_an_adopted_container_back_with_its_new_data() {
    let (mut cluster, dockerd) = start();
    adopt(&cluster, &dockerd);
    assert_eq!(read_file(&cluster, "notes/notes", "/data/rows"), "docker");
    let containers = list_containers(&cluster, &["notes/notes"]);
    upgrade_cluster(&mut cluster);
    assert_eq!(read_file(&cluster, "notes/notes", "/data/rows"), "docker");
    assert_eq!(list_containers(&cluster, &["notes/notes"]), containers, "the container was restarted");
    give_back(&cluster, &dockerd, "wharf");
}

#[test]
fn each_client_adopts_on_the_cluster_of_the_other_version() {
    let (mut cluster, dockerd) = start();
    cluster.use_programs(program_directory());
    adopt(&cluster, &dockerd);
    give_back(&cluster, &dockerd, "new");

    upgrade_cluster(&mut cluster);
    cluster.use_programs(find_previous());
    adopt(&cluster, &dockerd);
    give_back(&cluster, &dockerd, "old");
}
