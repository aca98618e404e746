//! The rules of the failover of volumes, under faults.

use super::seeds::{Share, list_seeds};
use wharf_sim::scenario::standbys::{Outage, run_standby_outage, run_standby_scenario};

#[test]
fn a_volume_never_has_two_writers_and_loses_only_what_is_reported() {
    let mut failovers = 0;
    let mut handovers = 0;
    for seed in list_seeds(18, Share::All) {
        let switches =
            run_standby_scenario(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        failovers += switches.failovers;
        handovers += switches.handovers;
    }
    println!("{failovers} failovers and {handovers} handovers");
    assert!(failovers > 0 && handovers > 0, "{failovers} failovers and {handovers} handovers");
}

#[test]
fn the_loss_of_all_controllers_or_of_the_standby_stops_no_writer() {
    run_standby_outage(Outage::Controllers).unwrap();
    run_standby_outage(Outage::Standby).unwrap();
}
