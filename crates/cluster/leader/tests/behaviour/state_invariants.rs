//! The check of the state's invariants finds damaged states.

use crate::world::{World, spec::replicated};
use wharf_replicated::state::{SnapshotItem, State};

#[test]
fn damaged_states_break_an_invariant() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_for(1_000);
    assert_eq!(world.state.check_invariants(), Ok(()));

    let check_without = |is_lost: fn(&SnapshotItem) -> bool| {
        let mut state = State::default();
        world.state.snapshot_items().filter(|item| !is_lost(item)).for_each(|item| state.restore_item(item));
        state.check_invariants().unwrap_err().to_string()
    };
    assert!(check_without(|item| matches!(item, SnapshotItem::Counters { .. })).contains("assigned again"));
    assert!(check_without(|item| matches!(item, SnapshotItem::Service(_))).contains("the service of task"));
    assert!(check_without(|item| matches!(item, SnapshotItem::Node(_))).contains("the node of task"));

    // This leaves the node's old name in the index.
    let mut node = world.state.nodes().next().unwrap().as_ref().clone();
    node.name = "renamed".to_owned();
    world.state.restore_item(SnapshotItem::Node(node.into()));
    assert!(world.state.check_invariants().unwrap_err().to_string().contains("node_names"));
}
