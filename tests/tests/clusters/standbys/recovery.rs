//! Restore of a cluster from a backup that is older than a failover.

use super::{COUNTER, TIMEOUT, Trial, VOLUME, find_index};
use wharf_tests::{import_busybox, wait_until};

#[test]
fn a_former_writer_does_not_start_on_its_old_data() {
    let mut trial = Trial::start(2, &[]);
    trial.apply(COUNTER, &import_busybox(&trial.cluster, "1"), "{x-wharf-standby: {}}");
    let (former, writer) = trial.wait_for_copy();
    let backup = trial.cluster.path("wharf.bak");
    trial.cluster.run_ok(&["backup", &backup]);
    trial.cluster.cut_power(find_index(&former));
    trial.wait_for_writes(|node| node == writer);
    let (_, snapshot) = trial.read_failover();
    let status = trial.wait_for_problem("failed-over");
    assert!(!status.contains("fail over by themselves") && !status.contains("It holds the data"), "{status}");

    trial.cluster.kill_controller(0);
    trial.cluster.kill_agent(find_index(&writer));
    trial.cluster.delete_controller_data(0);
    trial.cluster.start_controller_with_args(0, &["--restore", &backup]);
    trial.cluster.restore_power(find_index(&former));
    let wait_for_advice = |trial: &Trial, advice: &str| {
        let read = || trial.cluster.read_status("-o json");
        wait_until(advice, TIMEOUT, read, |status| status.contains(advice));
    };
    wait_for_advice(&trial, &format!("may be on {writer}"));
    trial.cluster.start_agent(find_index(&writer));
    wait_for_advice(&trial, "to choose the data");
    for name in [VOLUME, "shop_index"] {
        // The choice needs no force once the node has reported the epoch of its data.
        let choose = || trial.cluster.run(&["volume", "use", name, "--node", &writer]);
        wait_until("the later data is chosen", TIMEOUT, choose, |output| output.status.success());
    }
    // The witness is shared storage, to which a silent cluster lets no task write.
    trial.cluster.run_line("restore --original-is-gone --yes");
    trial.wait_for_snapshot(&former, &snapshot);
    assert_eq!(trial.wait_for_copy().0, writer);
    trial.wait_for_writes(|node| node == writer);
    let losses = trial.check_witness();
    assert!(losses[2..].iter().all(Option::is_none), "only the failover may lose writes: {losses:?}");
}
