//! The course of a run. A *story* is a trouble of a healthy cluster, after which a person gets the volumes
//! going again. Any commands and faults follow, and then one last repair. Each repair has to succeed. The
//! rules of `ledger` hold all the time.

use super::{Cluster, Guests, NODES, STORY_KINDS, VOLUMES, steps::Step};
use crate::rng::Rng;
use wharf_model::{Availability, CopyRole};

/// Number of the stories of a run.
const STORIES: usize = 2;
/// Number of the steps after the stories.
const RANDOM_STEPS: usize = 10;
/// Number of ticks after which a lost writer is replaced, and the new one has a standby.
const FAILOVER_TICKS: u64 = 20;

/// Returns a story about the volume `name`, which is on the machine `writer`.
fn create_story(kind: u64, name: &'static str, writer: usize, standby: usize, rng: &mut Rng) -> Vec<Step> {
    let any = rng.index(NODES);
    let either = rng.pick([writer, writer, standby]);
    let pause = Step::Wait(rng.range(3..=6));
    let nothing = Step::Wait(1);
    let outage = rng.pick([Step::SwitchOff(writer), Step::Isolate(writer)]);
    let cordon = Step::SetAvailability(standby, rng.pick([Availability::Cordoned, Availability::Drained]));
    let handover =
        rng.pick([Step::Move(name, standby), Step::SetAvailability(writer, Availability::Drained)]);
    let recovery = rng.pick([Step::RestoreCluster, Step::Recover]);
    match kind {
        0 => vec![outage, Step::Wait(rng.range(2..=FAILOVER_TICKS))],
        1 => vec![rng.pick([Step::ReplaceNode(writer), Step::ReplaceNode(either), Step::RemoveNode(either)])],
        2 => {
            let reaction =
                rng.pick([cordon, Step::SetKey(false), Step::Use(name, any), Step::ForceUse(name, any)]);
            vec![Step::SaveDisks, Step::Wait(5), Step::RevertDisk(either), pause, reaction, Step::Wait(6)]
        }
        3 => {
            let fault = rng.pick([Step::EmptyDisk(either), Step::LoseStore(name, writer)]);
            vec![fault, nothing, rng.pick([cordon, cordon, nothing]), pause]
        }
        // A volume is to join another unit after it has lost its data.
        4 => vec![Step::LoseStore(name, writer), Step::Wait(3), Step::SetJoined(true), Step::Wait(8)],
        // The writer is lost before its new standby has a copy.
        5 => vec![
            Step::SlowDownRounds,
            cordon,
            pause,
            Step::RemoveNode(writer),
            nothing,
            Step::Use(name, any),
            Step::Wait(6),
        ],
        6 => {
            vec![handover, Step::Wait(rng.range(1..=5)), rng.pick([nothing, Step::SwitchOff(either)]), pause]
        }
        7 => vec![Step::BackUpCluster, rng.pick([nothing, handover]), Step::Wait(8), recovery, pause],
        // The former writer returns to a cluster that may have missed the failover.
        8 => vec![
            Step::BackUpCluster,
            Step::SwitchOff(writer),
            Step::Wait(FAILOVER_TICKS),
            Step::SwitchOff(standby),
            recovery,
            Step::SwitchOn(writer),
            rng.pick([Step::RemoveNode(standby), Step::RemoveNode(standby), nothing]),
            Step::Wait(8),
        ],
        9 => vec![
            Step::SetKey(false),
            Step::Wait(7),
            Step::BackUpCluster,
            Step::TakeSnapshot(name),
            Step::Move(name, any),
            pause,
            rng.pick([recovery, Step::ReplaceNode(any), Step::RestoreSnapshot(name, CopyRole::Snapshot)]),
            pause,
        ],
        10 => vec![Step::TakeSnapshot(name), pause, Step::RestoreSnapshot(name, CopyRole::Snapshot), pause],
        11 => {
            let change = rng.pick([Step::SetJoined(true), Step::SetKey(false)]);
            vec![rng.pick([Step::RunOnce, nothing]), Step::Wait(2), change, Step::Wait(8)]
        }
        12 => vec![Step::Downgrade(either), Step::Wait(rng.range(3..=12))],
        13 => {
            let removal = rng.pick([nothing, Step::SwitchOff(standby)]);
            vec![Step::DeleteAndReturn(either), Step::Wait(12), removal, Step::RemoveVolumes, pause]
        }
        _ => create_combined_story(kind, name, writer, standby, rng),
    }
}

/// Returns a story in which two troubles meet.
fn create_combined_story(
    kind: u64,
    name: &'static str,
    writer: usize,
    standby: usize,
    rng: &mut Rng,
) -> Vec<Step> {
    let pause = Step::Wait(rng.range(6..=12));
    let cordon = |index: usize| Step::SetAvailability(index, Availability::Cordoned);
    let failover = [Step::SwitchOff(writer), Step::Wait(FAILOVER_TICKS)];
    match kind {
        // A new epoch is due before the writer has noticed that its disk is older.
        14 => vec![
            Step::SaveDisks,
            Step::Wait(5),
            Step::SwitchOff(writer),
            Step::Wait(2),
            rng.pick([cordon(standby), Step::SetKey(false), Step::Recover]),
            Step::RevertDisk(writer),
            pause,
        ],
        15 => {
            let fault = rng.pick([Step::EmptyDisk(writer), Step::LoseStore(name, writer)]);
            vec![fault, Step::Wait(1), Step::SetKey(false), pause]
        }
        // The former writer has its data again when its successor has been removed.
        16 => {
            let end = [
                Step::SwitchOn(writer),
                Step::Wait(3),
                Step::RemoveNode(standby),
                Step::RevertDisk(writer),
                pause,
            ];
            [Step::SaveDisks].into_iter().chain(failover).chain(end).collect()
        }
        17 => vec![Step::Downgrade(writer), Step::Recover, Step::Wait(FAILOVER_TICKS)],
        // The standby has other data when it takes over, gets no standby itself, and has to step back.
        _ => {
            let others = (0..NODES).filter(|index| ![writer, standby].contains(index)).map(cordon);
            let start = [Step::Wait(4), Step::CreateDirectory(name, standby)];
            let end =
                [Step::Recover, Step::SwitchOn(writer), Step::Wait(2), Step::ForceUse(name, writer), pause];
            others.chain(start).chain(failover).chain(end).collect()
        }
    }
}

impl Cluster {
    pub(super) fn run(&mut self, seed: u64, guests: Option<Guests>) {
        self.repair();
        if let Some(guests) = guests {
            self.welcome(guests);
        }
        let mut kind = seed % STORY_KINDS;
        for _ in 0..STORIES {
            if self.violation.is_some() {
                return;
            }
            let name = self.rng.pick(VOLUMES);
            let (writer, standby) =
                self.find_home(name).zip(self.find_standby(name)).expect("the cluster is healthy");
            self.note(&format!("== story {kind} about {name}, writer m{writer}, standby m{standby}"));
            for step in create_story(kind, name, writer, standby, &mut self.rng) {
                self.take(step);
            }
            self.repair();
            kind = self.rng.range(0..=STORY_KINDS - 1);
        }
        self.note("== any steps");
        self.take(Step::SaveDisks);
        self.take(Step::BackUpCluster);
        for _ in 0..RANDOM_STEPS {
            let step = self.choose_step();
            self.take(step);
            let ticks = self.rng.pick([1, 1, 2, 3, 10]);
            self.take(Step::Wait(ticks));
        }
        self.repair();
    }

    pub(super) fn find_standby(&self, name: &str) -> Option<usize> {
        self.find_index(self.state.volume(name)?.standby.as_ref()?.order.standby?)
    }

    fn choose_step(&mut self) -> Step {
        let name = self.rng.pick(VOLUMES);
        let any = self.rng.index(NODES);
        let involved = [self.find_home(name), self.find_standby(name), None];
        let index = self.rng.pick(involved).unwrap_or(any);
        let availability =
            self.rng.pick([Availability::Active, Availability::Cordoned, Availability::Drained]);
        let role = self.rng.pick([CopyRole::Snapshot, CopyRole::Former]);
        let off = self.machines.iter().position(|machine| machine.is_off);
        self.rng.pick([
            Step::SwitchOff(index),
            Step::SwitchOn(off.unwrap_or(any)),
            Step::RevertDisk(index),
            Step::EmptyDisk(index),
            Step::LoseStore(name, index),
            Step::SetAvailability(index, availability),
            Step::RemoveNode(index),
            Step::ReplaceNode(index),
            Step::Use(name, index),
            Step::ForceUse(name, any),
            Step::TakeSnapshot(name),
            Step::RestoreSnapshot(name, role),
            Step::Move(name, index),
            Step::RemoveCopy(name, any),
            Step::RemoveVolumes,
            Step::SetKey(!self.has_key),
            Step::SetJoined(!self.is_joined),
            Step::RunOnce,
            Step::RestoreCluster,
            Step::Recover,
        ])
    }
}
