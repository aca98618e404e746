//! A simulated cluster with the leader's loop for CSI volumes, and a driver that panics at each call in a
//! wrong order.

use crate::world::{
    World,
    spec::{global, modify},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    CsiDriver, CsiHandle, CsiOrigin, CsiPlugin, CsiRole, CsiVolume, NodeDescription, NodeState, Topology,
    ids::{NodeId, TaskId},
};
use wharf_replicated::{
    command::Command,
    csi::{self, Action, Call, CallError, ErrorKind, Retries},
};

pub const DRIVER: &str = "disks";

/// Way in which a call goes wrong.
#[derive(Clone, Copy)]
pub enum Fault {
    /// It has no effect.
    Refused(ErrorKind),
    /// It has its effect, but times out.
    TimedOut,
    /// It has its effect, and the leader fails before it has recorded that.
    LeaderLost,
}

type ChooseFault = Box<dyn FnMut(&Call) -> Option<Fault>>;

pub struct Rig {
    pub world: World,
    /// Purposes of all calls.
    pub calls: Vec<String>,
    pub choose_fault: ChooseFault,
    /// Zone of each node, if the driver has zones.
    pub zones: BTreeMap<NodeId, &'static str>,
    pub max_volumes: u64,
    /// True while a snapshot or restore runs.
    pub has_job: bool,
    /// Ids of the driver's volumes and snapshots.
    pub objects: BTreeSet<String>,
    pub attached: BTreeSet<(String, NodeId)>,
    /// Mounts with their admitted tasks. The mounts of machines that are off are missing.
    pub mounted: BTreeMap<(String, NodeId), BTreeSet<TaskId>>,
    retries: BTreeMap<String, Retries>,
}

impl Rig {
    /// Returns a cluster whose nodes run the driver.
    pub fn new(nodes: usize) -> Self {
        Rig::in_world(World::at_newest_level(nodes))
    }

    /// Starts the driver on the nodes of a cluster.
    pub fn in_world(mut world: World) -> Self {
        let driver = CsiDriver { name: DRIVER.to_owned(), role: CsiRole::All };
        let service = modify(global("driver:1"), |spec| spec.template.container.csi_driver = Some(driver));
        world.apply("storage", vec![("driver", service)]).unwrap();
        Rig {
            world,
            calls: Vec::new(),
            choose_fault: Box::new(|_| None),
            zones: BTreeMap::new(),
            max_volumes: 0,
            has_job: false,
            objects: BTreeSet::new(),
            attached: BTreeSet::new(),
            mounted: BTreeMap::new(),
            retries: BTreeMap::new(),
        }
    }

    /// Runs the cluster for some simulated seconds.
    pub fn run(&mut self, seconds: u64) {
        let end = self.world.now.plus_millis(seconds * 1000);
        while self.world.now < end {
            let is_idle = (0..1000).any(|_| {
                self.describe_plugins();
                !(self.world.run_round() | self.take_steps())
            });
            assert!(is_idle, "the leader does not come to rest: {:?}", self.calls);
            // Long waits take large steps, which keeps the tests fast.
            self.world.now = self.world.now.plus_millis(500.max(end.millis_since(self.world.now) / 3));
        }
    }

    /// Returns the calls since the last time.
    pub fn take_calls(&mut self) -> String {
        std::mem::take(&mut self.calls).join(", ")
    }

    /// Does what `wharf node down` does, for a machine that is really off.
    pub fn declare_down(&mut self, node: NodeId) {
        self.mounted.retain(|(_, other), _| *other != node);
        let state = self.world.state.clone();
        let tasks = state
            .load(node)
            .tasks
            .into_iter()
            .filter(|id| state.writes_shared_data(state.task(*id).unwrap()));
        self.world.propose(Command::OrphanTasks { tasks: tasks.collect() }).unwrap();
        let state = self.world.state.clone();
        for volume in state.csi_volumes_of(DRIVER) {
            self.change(&volume.name, |record| csi::give_up_nodes(&state, record, &[node]));
        }
    }

    pub fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut CsiVolume) -> T) -> T {
        let mut record = (**self.world.state.volume(name).unwrap().csi.as_ref().unwrap()).clone();
        let result = change(&mut record);
        self.world.propose(Command::UpdateCsiVolume { name: name.to_owned(), csi: record.into() }).unwrap();
        result
    }

    fn describe_plugins(&mut self) {
        let state = self.world.state.clone();
        for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
            let tasks = state.load(node.id).tasks.into_iter().map(|id| state.task(id).unwrap());
            let plugins =
                tasks.filter(|task| state.template_of(task).unwrap().container.csi_driver.is_some());
            let csi_plugins = Vec::from_iter(plugins.map(|task| CsiPlugin {
                task: task.id,
                pid: 1,
                problem: String::new(),
                can_create: true,
                can_attach: true,
                can_snapshot: true,
                node_id: node.name.clone(),
                topology: self.zones.get(&node.id).map(|zone| zone_place(zone)).unwrap_or_default(),
                max_volumes: self.max_volumes,
            }));
            if csi_plugins != node.description.csi_plugins {
                let description = NodeDescription { csi_plugins, ..(*node.description).clone() };
                self.world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
            }
        }
    }

    /// Takes one step of each volume. Returns false if there was none.
    fn take_steps(&mut self) -> bool {
        let state = self.world.state.clone();
        let now = self.world.now;
        let mut has_stepped = false;
        let users = state.list_csi_users();
        for volume in state.csi_volumes_of(DRIVER) {
            let name = &*volume.name;
            let users = users.get(&*volume.name).cloned().unwrap_or_default();
            let plan = csi::plan_volume(&state, volume, &users, self.has_job, now);
            let mut retries = self.retries.remove(name).unwrap_or_default();
            let due = retries.select_due(&state, volume, &plan.calls, now).first().copied();
            has_stepped |= plan.command.is_some() || due.is_some();
            if let Some(command) = plan.command {
                self.world.propose(command).unwrap();
            } else if let Some(call) = due {
                self.change(name, |record| call.record_start(record));
                self.calls.push(call.purpose.clone());
                let is_single = volume.spec.csi.as_ref().is_none_or(|spec| spec.is_for_one_node());
                let failed = |kind| Err(CallError { kind, message: "injected".to_owned() });
                let result = match (self.choose_fault)(call) {
                    Some(Fault::Refused(kind)) => failed(kind),
                    fault => match (self.answer(call, is_single), fault) {
                        (_, Some(Fault::LeaderLost)) => continue,
                        (_, Some(_)) => failed(ErrorKind::Temporary),
                        (answer, None) => Ok(answer),
                    },
                };
                self.change(name, |record| call.record_result(record, &result, now));
                retries.record(&state, volume, call, result.err().map(|error| error.kind), now);
            }
            self.retries.insert(name.to_owned(), retries);
        }
        has_stepped
    }

    fn answer(&mut self, call: &Call, is_single: bool) -> CsiHandle {
        let id = call.id.clone();
        let mut answer = CsiHandle::default();
        match &call.action {
            Action::Create { origin, place, .. } => {
                if let CsiOrigin::SnapshotOf(source) | CsiOrigin::FromSnapshot(source) = origin {
                    assert!(self.objects.contains(source), "the source exists");
                }
                answer.id = format!("id of {}", call.key);
                answer.topology.extend((!place.is_empty() && !origin.is_snapshot()).then(|| place.clone()));
                // A snapshot is complete at the second call.
                answer.is_incomplete = self.objects.insert(answer.id.clone()) && origin.is_snapshot();
            }
            Action::Delete { .. } => {
                assert!(
                    self.attached.iter().all(|(other, _)| *other != id),
                    "it is detached before it is deleted"
                );
                self.objects.remove(&id);
            }
            Action::Attach { node, .. } => {
                assert!(self.objects.contains(&id), "it is created before it is attached");
                self.attached.insert((id.clone(), *node));
                let count = self.attached.iter().filter(|(other, _)| *other == id).count();
                assert!(count == 1 || !is_single, "it is attached to one node at a time");
            }
            Action::Mount { tasks, .. } => {
                assert!(
                    self.attached.contains(&(id.clone(), call.node)),
                    "it is attached before it is mounted"
                );
                self.mounted.insert((id, call.node), tasks.clone());
            }
            Action::Unmount => {
                let tasks = self.mounted.remove(&(id, call.node)).unwrap_or_default();
                let mut tasks = tasks.iter().filter_map(|task| self.world.state.task(*task));
                assert!(tasks.all(|task| task.is_final()), "its tasks end before it is unmounted");
            }
            Action::Detach { node, .. } => {
                assert!(
                    !self.mounted.contains_key(&(id.clone(), *node)),
                    "it is unmounted before it is detached"
                );
                self.attached.remove(&(id, *node));
            }
        }
        answer
    }
}

pub fn zone_place(zone: &str) -> Topology {
    [("zone".to_owned(), zone.to_owned())].into()
}
