//! The rules of the registry's replicas, under faults.

use super::seeds::{Share, list_seeds};
use wharf_sim::scenario::registries::run_registry_scenario;

#[test]
fn no_replica_of_a_registry_deletes_a_confirmed_push() {
    let mut pushes = 0;
    for seed in list_seeds(40, Share::All) {
        pushes +=
            run_registry_scenario(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
    }
    assert!(pushes > 0, "no push was confirmed");
}
