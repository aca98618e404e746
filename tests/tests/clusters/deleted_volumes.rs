//! Tests that deleted volumes come back, and give way when their disk fills.

use std::{fs, path::Path};
use wharf_tests::{Cluster, Options, fill_disk, import_busybox, wait_until};

const STACK: &str = "
name: shop
services:
  db:
    image: 'IMAGE'
    command: sleep 1h
    stop_signal: SIGKILL
    volumes: ['data:/data', './files:/files', /slot]
volumes:
  data: {labels: {team: blue}}
  # With settings, the directory is a copy even on the machine of its node.
  dir.files: {labels: {team: blue}}
";
const PATHS: [&str; 3] = ["/data", "/files", "/slot"];

fn start_stack(cluster: &Cluster, image: &str) {
    cluster.apply(&STACK.replace("IMAGE", image));
    cluster.wait_for_running("shop/db", 1, 60);
}

fn run_in_task(cluster: &Cluster, script: &str) -> String {
    cluster.run_ok(&["exec", "shop/db", "--", "sh", "-c", script])
}

fn list_deleted(cluster: &Cluster) -> Vec<String> {
    cluster.run_line("volume ls --deleted -o name").lines().map(str::to_owned).collect()
}

fn wait_for_deleted(cluster: &Cluster, count: usize) -> Vec<String> {
    wait_until("the deleted volumes are listed", 60, || list_deleted(cluster), |ids| ids.len() == count)
}

/// Creates a volume on a1 with a file of this size, and returns the file.
fn create_volume(cluster: &Cluster, image: &str, name: &str, megabytes: u32) -> String {
    let script = format!("head -c {megabytes}000000 /dev/urandom >/v/file");
    cluster.run_line(&format!("volume create {name}"));
    cluster.run_ok(&["run", "--rm", "-v", &format!("{name}:/v"), image, "sh", "-c", &script]);
    let is_unused = |list: &String| !list.contains("run/");
    wait_until("the run is gone", 60, || cluster.run_line("get services -o name"), is_unused);
    cluster.path(&format!("a1/volumes/{name}/_data/file"))
}

#[test]
fn deleted_volumes_come_back_until_their_space_is_needed() {
    let options =
        Options { controllers: 1, agents: 1, agent_disk_size: Some(128 << 20), ..Options::default() };
    let mut cluster = Cluster::start_with(options);
    cluster.allow_error("this node takes no new tasks");
    cluster.allow_error("No space left on device");
    let image = import_busybox(&cluster, "1");
    fs::create_dir(cluster.path("files")).unwrap();
    cluster.write_file("files/settings", "settings");
    check_return_of_stack(&cluster, &image);
    check_taken_name(&mut cluster, &image);
    check_lack_of_space(&cluster, &image);
}

fn check_return_of_stack(cluster: &Cluster, image: &str) {
    start_stack(cluster, image);
    for path in PATHS {
        run_in_task(cluster, &format!("echo rows >{path}/file"));
    }
    cluster.run_line("volume snapshot shop_data --name early");
    cluster.wait_for_output("describe volume shop_dir.files", &["a1"]);
    let names = cluster.run_line("volume ls -o name");
    let (_, refusal) = cluster.run_err(&["volume", "rm", "shop_data", "--yes"]);
    assert!(refusal.contains("is in use by") && !refusal.contains("undelete"), "{refusal}");
    cluster.expect_refusal("down shop --volumes", "is kept for 2 days");
    cluster.expect_refusal("down shop --volumes --erase", "the deletion of shop_data cannot be taken back");
    cluster.run_line("down shop --volumes --yes");
    assert_eq!(cluster.run_line("volume ls -o name"), "");
    cluster.wait_for_output("volume ls --deleted --stack shop", &["shop_data", "shop_dir.files", "a1"]);

    let later = cluster.path("later.json");
    cluster.run_line(&format!("user add later --role deploy:shop --context-file {later}"));
    cluster.run_line(&format!("context add {later} --name later"));
    assert_eq!(cluster.run_line("--context later volume ls --deleted -o name"), "");
    cluster.expect_refusal("--context later volume undelete shop_data", "there is no deleted volume");

    cluster.run_line(&format!("volume undelete {}", wait_for_deleted(cluster, PATHS.len()).join(" ")));
    assert_eq!(cluster.run_line("volume ls --stack shop -o name"), names);
    assert!(cluster.run_line("volume inspect shop_data").contains("blue"));
    start_stack(cluster, image);
    for path in PATHS {
        assert_eq!(run_in_task(cluster, &format!("cat {path}/file")), "rows\n", "{path}");
    }
    assert!(cluster.run_line("volume snapshots shop_data").contains("early"));
    assert_eq!(list_deleted(cluster), [""; 0]);
}

/// Deletes a volume while its agent is away, and brings it back beside its successor.
fn check_taken_name(cluster: &mut Cluster, image: &str) {
    cluster.run_line("down shop --yes");
    cluster.kill_agent(0);
    cluster.run_line("volume rm shop_data --yes");
    cluster.run_line("volume create shop_data");
    cluster.start_agent(0);
    start_stack(cluster, image);
    assert_eq!(run_in_task(cluster, "ls /data"), "");
    cluster.expect_refusal("volume undelete shop_data", "choose another name with --as");
    cluster.run_line("volume undelete shop_data --as shop_old");
    let file = cluster.path("a1/volumes/shop_old/_data/file");
    wait_until(
        "the data is back",
        60,
        || fs::read_to_string(&file).ok(),
        |text| text.as_deref() == Some("rows\n"),
    );

    cluster.run_line("down shop --volumes --erase --yes");
    cluster.run_line("volume rm shop_old --yes");
    wait_for_deleted(cluster, 1);
    cluster.run_line("volume rm shop_old --erase --yes");
    let count_kept =
        || fs::read_dir(cluster.path("a1/volumes/.deleted")).expect("list the directory").count();
    wait_until("the data is erased", 60, count_kept, |count| *count == 0);
}

fn check_lack_of_space(cluster: &Cluster, image: &str) {
    for name in ["oldest", "newer"] {
        create_volume(cluster, image, name, 25);
    }
    let file = create_volume(cluster, image, "present", 35);
    cluster.run_line("volume rm oldest newer --yes");
    let ids = wait_for_deleted(cluster, 2);
    // The disk has room for a snapshot once one of the two has gone.
    cluster.run_line("volume snapshot present");
    assert_eq!(wait_for_deleted(cluster, 1), ids[1..]);
    cluster.wait_for_output("events --since 10m oldest", &["whose disk needed the space"]);

    let filler = fill_disk(Path::new(&cluster.path("a1")));
    wait_for_deleted(cluster, 0);
    fs::remove_file(filler).expect("delete the file");
    assert!(Path::new(&file).exists());
}
