//! What plans and the state record about standbys and their copies.

use crate::standbys::{DATA, LOGS, create_stack, start};
use wharf_cluster::preview::preview;

#[test]
fn the_plan_names_the_services_that_restart_for_a_standby() {
    let (world, ..) = start();
    let list = |copied: &[&str]| {
        let planned = preview(&world.state, &create_stack(copied)).unwrap();
        Vec::from_iter(planned.standby_restarts.iter().map(ToString::to_string))
    };
    assert_eq!(list(&[]), ["shop/db"]);
    assert!(list(&[DATA, LOGS]).is_empty());
}
