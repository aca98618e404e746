//! Returns and restores replace the files of a volume one by one. Its standby gets only the result.

use super::{TIMEOUT, Trial, VOLUME, find_index};
use std::fs;
use wharf_tests::{import_busybox, wait_for};

/// Each version converts the data once.
const STACK: &str = "
name: shop
services:
  db:
    image: IMAGE
    command: [sh, -ec, 'cd /data; v=$$(cat /etc/version); [ -e $$v ] || { rm -f ?; echo $$v >>rows; echo $$v >$$v; }; sleep 1d']
    stop_signal: SIGKILL
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes:
  data: {x-wharf-standby: {}}
";

#[test]
fn a_standby_takes_over_with_the_result_of_a_return_and_never_with_a_part_of_it() {
    let mut trial = Trial::start(2, &[]);
    let images = ["1", "2"].map(|version| import_busybox(&trial.cluster, version));
    let read = |trial: &Trial| {
        trial.find_task();
        trial.cluster.run_ok(&["exec", "shop/db", "--", "sh", "-c", "cd /data; echo $(ls; cat rows)"])
    };
    trial.apply(STACK, &images[0], "");
    let (writer, standby) = trial.wait_for_copy();
    trial.apply(STACK, &images[1], "");
    assert_eq!(read(&trial), "2 rows 1 2\n");
    trial.cluster.run_line("rollout undo shop --with-data --yes");
    assert_eq!(read(&trial), "1 rows 1\n");

    trial.cluster.run_line("volume snapshot shop_data --name first");
    trial.cluster.run_ok(&["exec", "shop/db", "--", "sh", "-c", "cd /data; echo lost >rows; touch later"]);
    trial.cluster.run_line("volume restore shop_data --snapshot first --yes");
    assert_eq!(read(&trial), "1 rows 1\n");
    trial.wait_for_copy();

    // This is what a return leaves when its agent is killed.
    fs::write(trial.locate(&writer, &format!(".points/{VOLUME}/rewriting")), "release-9").unwrap();
    fs::write(trial.locate(&writer, &format!("{VOLUME}/_data/rows")), "mixed\n").unwrap();
    wait_for("a round is refused", TIMEOUT, || {
        trial.cluster.read_log(&writer).contains("only a part of its restored files").then_some(())
    });
    trial.cluster.cut_power(find_index(&writer));
    wait_for("the standby takes over", TIMEOUT, || {
        trial.cluster.running_tasks("shop/db").iter().any(|task| task.node == standby).then_some(())
    });
    let rows = trial.locate(&standby, &format!("{VOLUME}/_data/rows"));
    assert_eq!(fs::read_to_string(rows).unwrap(), "1\n");
}
