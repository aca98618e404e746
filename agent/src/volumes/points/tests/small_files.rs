//! Points of so many small files that a second thread writes their copies, also in a return.

use std::fs::{File, FileTimes};
use std::time::UNIX_EPOCH;

use super::faults::{Fault, inject};
use super::{Disk, Node};

const FILES: usize = 100;

fn create_node() -> Node {
    let node = Node::new(Disk::Ext4, 400);
    for number in 0..FILES {
        node.write(&format!("pages/{number}"), 200 + number * 600);
    }
    node
}

#[test]
fn a_later_round_updates_the_copies_of_small_files() {
    let node = create_node();
    let mut draft = node.begin().unwrap();
    draft.run_round(false).unwrap();
    node.tamper("pages/1");
    node.run("ln pages/0 first; ln pages/99 pages/last");
    node.run("truncate -s 10 pages/2; truncate -s 1M pages/3; rm pages/4");
    draft.run_round(true).unwrap();
    draft.keep("r1").unwrap();
    drop(draft);
    let earlier = node.describe();
    node.run("rm -r pages");
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), earlier);
}

#[test]
fn a_return_does_not_write_to_the_inodes_of_the_copies() {
    let node = create_node();
    node.take("r1");
    let store = node.store();
    let copies =
        Vec::from_iter(store.list_numbers().unwrap().into_iter().map(|number| store.locate_file(number)));
    for copy in &copies {
        File::open(copy).unwrap().set_times(FileTimes::new().set_accessed(UNIX_EPOCH)).unwrap();
    }
    node.run("rm -r pages");
    node.return_to("r1", "r2");
    assert!(copies.iter().all(|copy| copy.metadata().unwrap().accessed().unwrap() == UNIX_EPOCH));
}

#[test]
fn a_round_fails_if_any_copy_fails_and_leaves_no_files() {
    let node = create_node();
    // Each file takes two calls.
    for number in (0..2 * FILES).step_by(7) {
        let mut draft = node.begin().unwrap();
        let (result, has_failed) = inject(Fault::Error(number), || draft.run_round(true).map(drop));
        assert!(has_failed && result.is_err(), "call {number}");
        drop(draft);
        assert!(node.store().list_numbers().unwrap().is_empty(), "call {number}");
    }
}
