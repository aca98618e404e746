//! Interrupts returns and restores at each call that changes a file, and then finishes or undoes them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use tokio_util::sync::CancellationToken;

use super::super::{Draft, Keeping, Live, Loaded, Restore, Return, WHOLE_VOLUME};
use super::faults::{Fault, inject};
use super::{Disk, Node, run};

const OLD: &str =
    "mkdir d kind; echo 1 >same; echo 2 >d/changed; echo 3 >renamed; echo 4 >deleted; ln deleted d/link
    echo 4 >twin; ln -s same symlink; chmod 4750 deleted; chown 7:8 d";
const MIGRATION: &str =
    "echo 5 >d/changed; mv renamed d/moved; rm deleted d/link symlink; rmdir kind; echo 6 >kind
    mkdir new; echo 6 >new/file; ln new/file new/link; chown 9 same";

type Files = BTreeMap<PathBuf, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Release,
    Snapshot,
    Backup,
}

/// Data after a migration, with a point of the data before.
struct Trial<'a> {
    node: &'a Node,
    origin: Origin,
    old: Files,
    migrated: Files,
}

fn open(node: &Node) -> Live {
    let mut live = node.open(CancellationToken::new());
    live.location = WHOLE_VOLUME.to_owned();
    live
}

impl<'a> Trial<'a> {
    fn begin(node: &'a Node, origin: Origin) -> Self {
        let copy = if origin == Origin::Backup { "cp -a . ../../download" } else { "" };
        run(&node.volumes, &format!("rm -rf .points download wiki/_data/*; cd wiki/_data; {OLD}; {copy}"));
        let (store, old) = (node.store(), node.describe());
        if origin != Origin::Backup {
            let mut draft = Draft::begin(node.store(), open(node), Keeping::OnNode).unwrap();
            draft.run_round(true).unwrap();
            match origin {
                Origin::Release => drop(draft.keep("r1").unwrap()),
                _ => draft.keep_snapshot("one").unwrap(),
            }
        }
        node.run(MIGRATION);
        let loaded = match origin {
            Origin::Release => None,
            Origin::Snapshot => Some(Loaded::share(&store, "snapshot@one", false).unwrap()),
            Origin::Backup => {
                let path = node.volumes.join("download");
                let mut source = Live::open(&path, &node.volumes, CancellationToken::new()).unwrap();
                source.location = WHOLE_VOLUME.to_owned();
                let loaded = Loaded::take(&store, &source).unwrap();
                fs::remove_dir_all(path).unwrap();
                Some(loaded)
            }
        };
        if let Some(loaded) = loaded {
            loaded.prepare(&open(node)).unwrap();
            Restore::of(&store, "before").keep(&loaded).unwrap();
        }
        Trial { node, origin, old, migrated: node.describe() }
    }

    /// Takes all steps, as each new leader does.
    fn advance(&self) -> io::Result<()> {
        let (store, live) = (self.node.store(), open(self.node));
        if self.origin != Origin::Release {
            let restore = Restore::of(&store, "before");
            return restore.apply(&live).and_then(|()| restore.finish());
        }
        let step = Return { store: &store, live: &live, point: "r1" };
        if step.find_previous("r2")?.is_none() {
            step.prepare()?.check()?;
        }
        step.set_aside("r2")?;
        step.replace("r2")
    }

    fn undo(&self) -> io::Result<()> {
        let (store, live) = (self.node.store(), open(self.node));
        if self.origin != Origin::Release {
            let restore = Restore::of(&store, "before");
            return restore.undo(&live).and_then(|()| restore.discard());
        }
        Return { store: &store, live: &live, point: "r1" }.undo("r2")?;
        store.remove("r2")
    }

    /// Runs steps with a fault, and returns whether they have got as far. No task may start on mixed files,
    /// and each listed snapshot must be whole.
    fn interrupt(&self, fault: Fault, steps: fn(&Self) -> io::Result<()>, goal: &Files) -> bool {
        let (result, has_failed) = inject(fault, || steps(self));
        assert!(has_failed || result.is_ok(), "{result:?}");
        let files = self.node.describe();
        assert!(result.is_err() || files == *goal, "{fault:?} has gone unnoticed");
        let is_marked = self.node.store().find_unfinished_return().is_some();
        assert!(is_marked || files == self.old || files == self.migrated, "{fault:?}: {files:#?}");
        self.check_snapshots(fault);
        has_failed
    }

    fn repeat(&self, fault: Fault, steps: fn(&Self) -> io::Result<()>, goal: &Files) {
        for _ in 0..2 {
            steps(self).unwrap_or_else(|error| panic!("after {fault:?}: {error}"));
            assert_eq!(self.node.describe(), *goal, "after {fault:?}");
            assert_eq!(self.node.store().find_unfinished_return(), None);
        }
    }

    fn read_point(&self, point: &str) -> Files {
        let target = self.node.volumes.join("export");
        self.node.store().export(point, "".as_ref(), &target).unwrap();
        let mut files = Files::new();
        super::describe(&target, "".as_ref(), &mut std::collections::HashMap::new(), &mut files);
        fs::remove_dir_all(target).unwrap();
        files
    }

    fn check_snapshots(&self, fault: Fault) {
        for (name, files) in [("one", &self.old), ("before", &self.migrated)] {
            if let Some(point) = self.node.store().find_snapshot(name).unwrap() {
                assert_eq!(self.read_point(&point), *files, "snapshot {name} after {fault:?}");
            }
        }
    }

    fn finish(&self, fault: Fault) {
        self.repeat(fault, Self::advance, &self.old);
        // No point may share a file with the data.
        self.node.run("for file in same deleted twin renamed d/changed; do echo 9 >$file; done");
        self.check_snapshots(fault);
        let previous = if self.origin == Origin::Release { "r2" } else { "replaced@before" };
        assert_eq!(self.read_point(previous), self.migrated, "after {fault:?}");
    }

    fn give_up(&self, fault: Fault) {
        self.repeat(fault, Self::undo, &self.migrated);
        let kept = match self.origin {
            Origin::Release => vec!["r1"],
            Origin::Snapshot => vec!["snapshot@one"],
            Origin::Backup => Vec::new(),
        };
        assert_eq!(self.node.store().list_names().unwrap(), kept);
        for point in kept {
            assert_eq!(self.read_point(point), self.old, "after {fault:?}");
        }
    }
}

fn interrupt_each_call(disk: Disk, origin: Origin) {
    let node = Node::new(disk, 128);
    // The test is about the order of the calls, so they need not reach the machine's disk.
    run(&node.volumes, "mount -o remount,nobarrier ..");
    for number in 0.. {
        let (kill, error) = (Fault::Kill(number), Fault::Error(number));
        let trial = Trial::begin(&node, origin);
        if !trial.interrupt(kill, Trial::advance, &trial.old) {
            assert!(number > 50, "the filter has seen only {number} calls");
            break;
        }
        trial.finish(kill);

        for fault in [kill, error] {
            let trial = Trial::begin(&node, origin);
            trial.interrupt(fault, Trial::advance, &trial.old);
            trial.give_up(fault);
        }
    }
    for number in 0.. {
        let kill = Fault::Kill(number);
        let trial = Trial::begin(&node, origin);
        trial.advance().unwrap();
        let has_failed = trial.interrupt(kill, Trial::undo, &trial.migrated);
        trial.give_up(kill);
        if !has_failed {
            break;
        }
    }
}

#[test]
fn a_return_survives_the_failure_of_each_call() {
    interrupt_each_call(Disk::Ext4, Origin::Release);
}

#[test]
fn the_restore_of_a_snapshot_survives_the_failure_of_each_call() {
    interrupt_each_call(Disk::Ext4, Origin::Snapshot);
}

#[test]
fn the_restore_of_a_backup_survives_the_failure_of_each_call() {
    interrupt_each_call(Disk::Ext4, Origin::Backup);
}

#[test]
fn a_restore_that_cannot_move_files_survives_the_failure_of_each_call() {
    interrupt_each_call(Disk::WithoutMoves, Origin::Backup);
}

#[test]
fn a_restore_undoes_a_cancelled_one_first() {
    let node = Node::new(Disk::Ext4, 128);
    let trial = (0..)
        .map(|number| {
            let trial = Trial::begin(&node, Origin::Snapshot);
            trial.interrupt(Fault::Kill(number), Trial::advance, &trial.old);
            trial
        })
        .find(|trial| node.describe() != trial.migrated)
        .unwrap();
    let store = node.store();
    let later = Restore::of(&store, "later");
    later.keep(&Loaded::share(&store, "snapshot@one", false).unwrap()).unwrap();
    later.apply(&open(&node)).and_then(|()| later.finish()).unwrap();
    assert_eq!(node.describe(), trial.old);
    assert_eq!(trial.read_point("replaced@later"), trial.migrated);
    assert_eq!(store.list_names().unwrap().len(), 2);
}
