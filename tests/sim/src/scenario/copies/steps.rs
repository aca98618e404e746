//! Commands of users and faults, including the jobs with which the leader carries commands out.

use super::{Cluster, Leader, NODE_TIMEOUT, VOLUMES, disk::Disk, ledger::Writes, machine::Machine};
use std::sync::Arc;
use wharf_model::{
    Availability, CopyRole, DeletionOrder, Mode, Mount, MountKind, RestartCondition, Run, ServiceSpec,
    StackSpec, StandbyPolicy, VolumeSpec,
    ids::{Millis, NodeId},
};
use wharf_replicated::{
    command::Command,
    state::{RecoveryController, Reply},
};

const STACK: &str = "shop";
/// Number of ticks for which a job waits until tasks have ended.
const STOP_TICKS: u64 = 2;
/// Longest wait until deleted volumes can come back.
const RETURN_TICKS: u64 = 10;

/// Command or fault. A text names a volume, and a `usize` is the index of a machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Lets ticks pass.
    Wait(u64),
    SwitchOff(usize),
    SwitchOn(usize),
    Isolate(usize),
    SlowDownRounds,
    /// Chooses the moment to which disks are reverted.
    SaveDisks,
    RevertDisk(usize),
    EmptyDisk(usize),
    LoseStore(&'static str, usize),
    /// Somebody creates the directory of a volume by hand.
    CreateDirectory(&'static str, usize),
    Downgrade(usize),
    SetAvailability(usize, Availability),
    /// The machine is scrapped, and a new one gets its index.
    RemoveNode(usize),
    /// The same by `node replace --volumes`, or without that flag if it is refused.
    ReplaceNode(usize),
    Use(&'static str, usize),
    ForceUse(&'static str, usize),
    /// Forces the start from a random snapshot with this role.
    RestoreSnapshot(&'static str, CopyRole),
    TakeSnapshot(&'static str),
    Move(&'static str, usize),
    RemoveCopy(&'static str, usize),
    /// Removes the stack, and then its volumes.
    RemoveVolumes,
    /// Removes the stack, deletes its volumes while this machine is off, and brings everything back.
    DeleteAndReturn(usize),
    SetKey(bool),
    SetJoined(bool),
    /// Runs a one-off container with both volumes.
    RunOnce,
    BackUpCluster,
    RestoreCluster,
    /// One controller continues without the others.
    Recover,
}

fn create_service(mode: Mode, volumes: &[&str]) -> ServiceSpec {
    let mut spec = ServiceSpec { mode, ..ServiceSpec::default() };
    "db:1".clone_into(&mut spec.template.container.image);
    spec.template.restart.condition = RestartCondition::Any;
    spec.template.restart.delay = Millis(0);
    for name in volumes {
        let kind = MountKind::Volume { name: Some((*name).to_owned()), nocopy: false, subpath: None };
        spec.template.container.mounts.push(Mount { kind, target: format!("/{name}"), read_only: false });
    }
    spec
}

impl Cluster {
    pub(super) fn take(&mut self, step: Step) {
        if !matches!(step, Step::Wait(_)) {
            self.note(&format!("{step:?}"));
        }
        let now = self.now();
        match step {
            Step::Wait(ticks) => {
                self.advance(ticks);
                self.note_copies();
            }
            Step::SwitchOff(index) => self.machines[index].switch_off(),
            Step::SwitchOn(index) => self.machines[index].switch_on(now),
            Step::Isolate(index) => self.machines[index].is_isolated = true,
            Step::SlowDownRounds => self.has_slow_rounds = true,
            Step::SaveDisks => {
                self.machines.iter_mut().for_each(|machine| machine.saved_disk = machine.disk.clone());
            }
            Step::RevertDisk(index) => self.revert_disk(index),
            Step::EmptyDisk(index) => self.damage(index, |machine| machine.disk = Disk::default()),
            Step::LoseStore(name, index) => self.damage(index, |machine| machine.disk.lose_store(name)),
            Step::CreateDirectory(name, index) => {
                self.machines[index].disk.open(name, /* ignores_stores */ false);
            }
            Step::Downgrade(index) => self.set_downgraded(index, true),
            Step::SetAvailability(index, availability) => {
                self.request(Command::SetAvailability { node: self.machines[index].id, availability });
            }
            Step::RemoveNode(index) => self.remove_node(index, /* is_replaced */ false),
            Step::ReplaceNode(index) => self.remove_node(index, /* is_replaced */ true),
            Step::Use(name, index) | Step::ForceUse(name, index) => {
                self.use_copy(name, self.machines[index].id, "", matches!(step, Step::ForceUse(..)));
            }
            Step::RestoreSnapshot(name, role) => {
                let copies = self.state.volume(name).map(|volume| self.state.list_copies(volume));
                let copies = copies.into_iter().flatten().filter(|copy| copy.role == role);
                let copies = Vec::from_iter(copies.map(|copy| (copy.node.id, copy.snapshot.to_owned())));
                if let Some((node, snapshot)) = self.rng.choose(&copies) {
                    self.use_copy(name, *node, snapshot, /* is_forced */ true);
                }
            }
            Step::TakeSnapshot(name) => {
                if let Some(home) = self.find_home(name) {
                    self.machines[home].disk.take_user_snapshot(name, now);
                }
            }
            Step::Move(name, index) => self.move_volume(name, index),
            Step::RemoveCopy(name, index) => {
                let node = self.machines[index].id;
                if self.request(Command::RemoveVolumeCopy { name: name.to_owned(), node }) {
                    let writes =
                        self.machines[index].disk.collect_writes(name, /* with_user_snapshots */ true);
                    self.find_account(name).accept_deletion(writes);
                }
            }
            Step::RemoveVolumes => self.remove_volumes(),
            Step::DeleteAndReturn(index) => self.delete_and_return(index),
            Step::SetKey(has_key) => {
                self.has_key = has_key;
                self.apply_stack();
            }
            Step::SetJoined(is_joined) => {
                self.is_joined = is_joined;
                self.apply_stack();
            }
            Step::RunOnce if self.has_one_home() => {
                let mut spec =
                    create_service(Mode::ReplicatedJob { completions: 1, concurrent: 1 }, &VOLUMES);
                spec.run = Some(Run { remove: true, ..Run::default() });
                self.request(Command::Run {
                    name: format!("look{}", self.tick),
                    spec: Arc::new(spec),
                    node: None,
                });
            }
            Step::RunOnce => {}
            Step::BackUpCluster => self.backup = Some(self.state.clone()),
            Step::RestoreCluster => {
                if let Some(backup) = self.backup.clone() {
                    self.state = backup;
                    self.recover(&RecoveryController::New {
                        name: "new".to_owned(),
                        address: "new:7400".to_owned(),
                    });
                }
            }
            Step::Recover => {
                let survivor = self.state.controllers().next().map(|controller| controller.id);
                self.recover(&RecoveryController::Survivor(survivor.expect("the cluster has a controller")));
            }
        }
    }

    /// Returns the machine whose data the tasks of a volume use, according to the state.
    pub(super) fn find_home(&self, name: &str) -> Option<usize> {
        self.find_index(self.state.volume(name)?.data.list_homes().next()?)
    }

    pub(super) fn has_one_home(&self) -> bool {
        self.find_home(VOLUMES[0]) == self.find_home(VOLUMES[1])
    }

    pub(super) fn apply_stack(&mut self) {
        let mode = Mode::Replicated { replicas: u32::from(!self.is_left_to_guests) };
        let first = create_service(mode, &VOLUMES[..if self.is_joined { 2 } else { 1 }]);
        let services =
            [("a".to_owned(), first), ("b".to_owned(), create_service(mode, &VOLUMES[1..]))].into();
        let standby = self.has_key.then(StandbyPolicy::default);
        let volumes =
            VOLUMES.map(|name| (name.to_owned(), VolumeSpec { standby, ..VolumeSpec::default() })).into();
        let spec = StackSpec { name: STACK.to_owned(), services, volumes, ..StackSpec::default() };
        self.request(Command::ApplyStack { spec, expected_version: None });
    }

    /// Returns a new machine that has joined the cluster.
    pub(super) fn register(&mut self, index: usize) -> Machine {
        let mut machine = Machine::new(format!("m{index}-{}", self.tick));
        let outcome = self.execute(Command::RegisterNode { description: machine.describe() });
        let Ok(Reply::Node(id)) = outcome else { panic!("a node cannot join: {outcome:?}") };
        self.note(&format!("  m{index} joins as {id:?}"));
        machine.id = id;
        machine.heard = self.tick;
        // A restored cluster would not know this node, and could not wait for its data.
        self.backup = None;
        machine
    }

    pub(super) fn set_downgraded(&mut self, index: usize, is_downgraded: bool) {
        let machine = &mut self.machines[index];
        machine.is_downgraded = is_downgraded;
        let command = Command::DescribeNode { node: machine.id, description: machine.describe() };
        self.request(command);
    }

    fn revert_disk(&mut self, index: usize) {
        for name in VOLUMES {
            let volume = self.state.volume(name);
            let is_plain = volume.is_some_and(|own| own.spec.standby.is_none() && own.standby.is_none());
            let mut saved = self.machines[index].saved_disk.clone();
            if is_plain && self.find_home(name).is_none_or(|home| home == index) && saved.has_data(name) {
                let older = saved.open(name, /* ignores_stores */ false).writes;
                self.find_account(name).accept_older_data(!older);
            }
        }
        self.damage(index, |machine| machine.disk = machine.saved_disk.clone());
    }

    /// Boots a machine after a `fault` has changed its disk.
    fn damage(&mut self, index: usize, fault: impl FnOnce(&mut Machine)) {
        self.coverage.damaged_disks += 1;
        let now = self.now();
        let collect = |machine: &Machine| {
            VOLUMES.map(|name| machine.disk.collect_writes(name, /* with_user_snapshots */ false))
        };
        let machine = &mut self.machines[index];
        let before = collect(machine);
        fault(machine);
        machine.switch_off();
        machine.switch_on(now);
        let after = collect(machine);
        for (number, name) in VOLUMES.into_iter().enumerate() {
            let existing = self.collect_writes(name, /* with_user_snapshots */ true);
            self.find_account(name).note_fault(before[number] & !after[number], existing);
        }
    }

    fn remove_node(&mut self, index: usize, is_replaced: bool) {
        self.machines[index].switch_off();
        self.advance(NODE_TIMEOUT + 1);
        let node = self.machines[index].id;
        let successor = self.register(index);
        let by = successor.id;
        let was_replaced = is_replaced
            && [true, false]
                .into_iter()
                .any(|volumes| self.request(Command::ReplaceNode { node, by, volumes }));
        if !was_replaced {
            self.request(Command::RemoveNode { node, force: true });
        }
        self.damage(index, |machine| *machine = successor);
    }

    fn recover(&mut self, controller: &RecoveryController) {
        let now = self.now();
        Arc::make_mut(&mut self.state).recover_with(controller, now).expect("the controller can continue");
        self.leader = Leader::new(now);
        self.coverage.recoveries += 1;
    }

    fn remove_volumes(&mut self) {
        self.request(Command::RemoveStack { stack: STACK.to_owned() });
        self.advance(STOP_TICKS + 1);
        for name in VOLUMES {
            if self.request(Command::RemoveVolume { name: name.to_owned(), force: false }) {
                self.find_account(name).accept_deletion(Writes::MAX);
            }
        }
        self.advance(STOP_TICKS);
        self.apply_stack();
    }

    /// No write is given up, so the ledger requires all of them meanwhile and afterwards.
    fn delete_and_return(&mut self, absent: usize) {
        // Guests would take the names meanwhile.
        if self.guests.is_some() {
            return;
        }
        self.request(Command::RemoveStack { stack: STACK.to_owned() });
        self.advance(STOP_TICKS + 1);
        self.take(Step::SwitchOff(absent));
        for name in VOLUMES {
            self.request(Command::DeleteVolume { name: name.to_owned(), force: false });
        }
        let ticks = self.rng.range(0..=6);
        self.advance(ticks);
        let trouble = self.rng.pick([Step::Recover, Step::Wait(1)]);
        self.take(trouble);
        self.take(Step::SwitchOn(absent));
        for _ in 0..RETURN_TICKS {
            self.advance(1);
            let state = self.state.clone();
            for record in state.deleted_volumes().filter(|record| record.order == DeletionOrder::Keep) {
                let name = record.volume.name.to_string();
                self.coverage.undeletions +=
                    usize::from(self.request(Command::UndeleteVolume { id: record.id, name }));
            }
            if VOLUMES.iter().all(|name| self.state.volume(name).is_some()) {
                break;
            }
        }
        // The nodes have not put the data back yet. A volume that has not returned starts empty, and fails
        // the ledger.
        self.apply_stack();
    }

    /// Returns whether a job can work on a machine's data of a volume.
    fn can_run_job(&self, name: &str, index: usize) -> bool {
        let machine = &self.machines[index];
        machine.is_connected() && machine.list_users().iter().all(|(_, used)| *used != name)
    }

    fn move_volume(&mut self, name: &'static str, to: usize) {
        self.request(Command::MoveVolume { name: name.to_owned(), to: self.machines[to].id });
        // A volume with a standby is handed over instead.
        let Some(moving) = self.state.volume(name).and_then(|volume| volume.moving) else { return };
        self.advance(STOP_TICKS);
        let is_free = self.can_run_job(name, to) && !self.machines[to].disk.has_directory(name);
        let from = self.find_index(moving.from).filter(|from| is_free && self.can_run_job(name, *from));
        let data = from.and_then(|from| self.machines[from].disk.plain.get(name).cloned());
        let complete = data.is_some();
        if self.request(Command::EndVolumeMove { name: name.to_owned(), number: moving.number, complete }) {
            self.machines[to].disk.plain.extend(data.map(|data| (name.to_owned(), data)));
        }
        self.advance(1);
    }

    /// Does what `wharf volume use` does. Returns whether it has succeeded.
    pub(super) fn use_copy(
        &mut self,
        name: &'static str,
        node: NodeId,
        snapshot: &str,
        is_forced: bool,
    ) -> bool {
        self.note(&format!(
            "  volume use {name} {} {snapshot}, force: {is_forced}",
            self.state.node_name(node)
        ));
        let Some(volume) = self.state.volume(name) else { return false };
        if let Err(refusal) = self.state.check_copy_choice(volume, node, snapshot, is_forced, self.now()) {
            self.note(&format!("  refused: {refusal}"));
            self.coverage.refusals += 1;
            return false;
        }
        let has_succeeded = if snapshot.is_empty() {
            self.request(Command::UseVolume { name: name.to_owned(), node })
        } else {
            self.switch_to_snapshot(name, node, snapshot)
        };
        // The choice of a writer applies to its whole unit.
        if has_succeeded && is_forced {
            VOLUMES.into_iter().for_each(|name| self.find_account(name).accept_any_data());
        }
        has_succeeded
    }

    fn switch_to_snapshot(&mut self, name: &'static str, node: NodeId, snapshot: &str) -> bool {
        let number = self.tick;
        if !self.request(Command::HoldVolumes { names: vec![name.to_owned()], number }) {
            return false;
        }
        self.advance(STOP_TICKS);
        let index = self.find_index(node).filter(|index| self.can_run_job(name, *index));
        let source =
            index.and_then(|index| Some((index, self.machines[index].disk.read_snapshot(name, snapshot)?)));
        let source = source.filter(|_| self.request(Command::SwitchVolume { name: name.to_owned(), node }));
        if let Some((index, writes)) = source {
            self.machines[index].disk.leave_lost_store(name);
            let data = self.machines[index].disk.open(name, /* ignores_stores */ false);
            let replaced = std::mem::replace(&mut data.writes, writes);
            self.find_account(name).accept_deletion(replaced & !writes);
        }
        self.request(Command::ReleaseVolumes { number });
        source.is_some()
    }
}
