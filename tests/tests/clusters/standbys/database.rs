//! PostgreSQL and SQLite under load, while their machines lose their power or their network.
//! `WHARF_POWER_CUTS` is the number of failovers. Ten failovers have each fault at each moment.

use std::{path::Path, process::Command, time::Duration};
use wharf_tests::{
    Options, share_root_mount,
    standby::{Fault, LEASE, Moment, Trial},
};

const FAULTS: [Fault; 2] = [Fault::PowerCut, Fault::Partition];
const MOMENTS: [Moment; 5] =
    [Moment::RoundOfBoth, Moment::Takeover, Moment::Promotion, Moment::Round, Moment::Random];
/// A busy machine delays the signs of life of an agent, and the kill at the end of a lease.
const TOLERANCE: Duration = Duration::from_secs(2);

fn count_orders(sqlite: &Path) -> u64 {
    let script = "import sqlite3, sys
print(*sqlite3.connect(sys.argv[1]).execute('SELECT count(*) FROM orders').fetchone())";
    let output = Command::new("python3").args(["-c", script]).arg(sqlite).output().expect("run Python");
    String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn databases_return_after_power_cuts_and_partitions_with_a_prefix_of_their_orders() {
    let count = std::env::var("WHARF_POWER_CUTS").map_or(FAULTS.len(), |count| count.parse().unwrap());
    // Mount namespaces of other tests would copy the mounts of the disks, and keep them in use.
    share_root_mount();
    let mut trial = Trial::start_with(Options { has_volatile_disks: true, ..Options::default() });
    let image = trial.cluster.import_server("orders");
    trial.apply_orders("shop", &image, "{x-wharf-standby: {}}", "log", Duration::from_millis(20));
    for number in 0..count {
        let fault = FAULTS[number % FAULTS.len()];
        let moment = MOMENTS[number % MOMENTS.len()];
        let outcome = trial.cause_failover(fault, moment);
        eprintln!("failover {}: {fault:?}, {moment:?}: {outcome:.1?}", number + 1);
        assert!(outcome.loss + LEASE <= outcome.reported + TOLERANCE, "more is lost than was reported");
        assert!(outcome.overrun <= LEASE + TOLERANCE, "the writer has outlived its lease");
        trial.check_witness();
        trial.end_fault(fault, &outcome.writer);
        let kept = trial.wait_for_snapshot(&outcome.writer, &outcome.snapshot);
        assert!(kept.join("db/PG_VERSION").exists());
        assert!(count_orders(&kept.join("sqlite")) >= outcome.last_write, "the snapshot lacks orders");
    }
    trial.wait_for_copy();
    trial.check_witness();
}
