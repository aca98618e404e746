//! Checks that the programs find the data that is new in feature level 7: the stores of a volume with a
//! standby, the cluster's repository, and the replicas of the registry. `fixtures/level7/README.md` describes
//! the files.

use crate::fixtures::{TIMEOUT, restore_state, start_cluster, unpack, unpack_repository, wait_for_file};
use std::{
    fs,
    path::{Path, PathBuf},
};
use wharf_tests::{Cluster, Options, wait_for};

#[test]
fn the_stores_of_a_writer_and_its_standby_give_their_data() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    cluster.run_line("volume create shop_orders");
    cluster.kill_controller(0);
    let [writer, standby]: [PathBuf; 2] = [0, 1].map(|index| cluster.agent_dirs(index).1.join("volumes"));
    for (index, archive, volumes) in [(0, "writer.tar.gz", &writer), (1, "standby.tar.gz", &standby)] {
        cluster.kill_agent(index);
        unpack(&format!("level7/{archive}"), volumes);
        cluster.start_agent(index);
    }

    // Without a leader, the writer has only its record, by which it moves the joining volume into the store.
    wait_for_file(&writer.join("shop_orders/_data/file"), "orders\n");
    wait_for("the volume joins", TIMEOUT, || writer.join("shop_index/standby-unit").exists().then_some(()));
    wait_for_file(&writer.join("shop_index/_data/file"), "index\n");

    // The leader knows no node with data of the volume, so the standby keeps its copy as a snapshot.
    cluster.kill_agent(0);
    cluster.start_controller(0);
    let find_snapshot = || {
        fs::read_dir(standby.join("shop_orders/snapshots"))
            .ok()?
            .flatten()
            .find(|entry| entry.file_name().to_string_lossy().starts_with("standby-"))
    };
    wait_for_file(
        &wait_for("the copy is a snapshot", TIMEOUT, find_snapshot).path().join("_data/file"),
        "orders\n",
    );
}

#[test]
fn a_volume_returns_from_the_clusters_repository() {
    let cluster = start_cluster(1);
    cluster.run_line(&format!("backup {}", unpack_repository(&cluster, 7)));
    cluster.run_line("volume create shop_data --node a1");
    cluster.run_line("volume restore shop_data --backup latest --yes");
    let file = cluster.agent_dirs(0).1.join("volumes/shop_data/_data/file");
    assert_eq!(fs::read_to_string(file).unwrap(), "saved\n");
}

#[test]
fn the_state_returns_from_the_repository_and_the_registrys_replicas_keep_their_roles() {
    let mut cluster = start_cluster(0);
    restore_state(&mut cluster, 7);
    assert!(cluster.run_line("get services").contains("shop/web"));

    // The replicas join again, because stored certificates would expire.
    unpack("level7/registries.tar.gz", Path::new(&cluster.path("")));
    let read_store_ids = |cluster: &Cluster| {
        ["registry", "standby"].map(|name| {
            let record = fs::read_to_string(cluster.path(&format!("{name}/store/_replica"))).unwrap();
            record.split('"').skip_while(|word| *word != "store").nth(2).unwrap().to_owned()
        })
    };
    let store_ids = read_store_ids(&cluster);
    let host = cluster.add_host("standby", 21);
    let _standby = cluster.start_standby_registry(&host, "standby");
    cluster.restart_registry();
    // This reads and verifies each blob.
    cluster.run_line(&format!("image save idle:1 -o {}", cluster.path("idle.tar")));
    assert!(cluster.run_line("registry user ls").contains("builder"));
    // A store with images follows a primary only if its record says that it is a copy.
    cluster.run_line("image tag idle:1 idle:2");
    let tag = cluster.path("standby/store/repos/idle/_tags/2");
    wait_for("the standby copies the tag", TIMEOUT, || Path::new(&tag).exists().then_some(()));
    assert_eq!(read_store_ids(&cluster), store_ids);
}
