//! Simulates many replicas in one thread. The test decides what is delivered, written, lost or delayed, and
//! equal decisions give equal runs.

mod network;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::checker::{Checker, Machine};
use wharf_controller::raft::{
    ChangeError, MembershipRequest, OutgoingSnapshot, ProposeError, RaftConfig, RaftCore, RaftStatus,
    RestoreJob, Role, SnapshotInbox, SnapshotJob, SnapshotPolicy, Store, Write, bootstrap, join, message,
};
use wharf_testkit::MemStore;

/// Data that is being sent between two replicas.
#[derive(Clone)]
pub enum Payload {
    Message(Bytes),
    /// All chunks of a snapshot, and the id of its transfer.
    Snapshot(Vec<Bytes>, u64),
}

#[derive(Clone)]
pub struct Packet {
    pub from: u64,
    pub to: u64,
    pub payload: Payload,
}

/// A replica, with its simulated disk and the work that its driver would do.
pub struct Node {
    pub store: Arc<MemStore>,
    pub core: Option<RaftCore<Machine, MemStore>>,
    /// Writes that are not durable yet.
    pub writes: VecDeque<Write>,
    /// Snapshot to create.
    snapshot_job: Option<SnapshotJob>,
    /// Snapshot to read.
    restore_job: Option<RestoreJob<Machine>>,
    inbox: SnapshotInbox<MemStore>,
    /// Number of starts.
    incarnation: u64,
}

/// Result of sending a snapshot: sender, its incarnation, receiver, and whether the snapshot arrived.
type Report = (u64, u64, u64, bool);

/// Simulated cluster.
pub struct Sim {
    pub nodes: BTreeMap<u64, Node>,
    pub packets_in_flight: VecDeque<Packet>,
    pub checker: Checker,
    /// Senders and receivers between which all packets are lost.
    cut: BTreeSet<(u64, u64)>,
    reports: Arc<Mutex<Vec<Report>>>,
    /// Snapshots that are being sent, by the id of their transfer.
    outgoing: BTreeMap<u64, OutgoingSnapshot>,
    /// Number of the last command or snapshot transfer.
    last_number: u64,
    snapshots_received: u64,
}

/// Size of the committed entries that a replica keeps in memory until they are applied, in bytes.
pub const MAX_UNAPPLIED: usize = 300;

fn config(id: u64) -> RaftConfig {
    // Each replica has its own fixed election timeout, so that equal decisions give equal runs.
    let jitter = id as usize * 3 % 10;
    // The sizes are so small that a few commands reach each limit.
    RaftConfig {
        election_ticks: 10,
        election_jitter: jitter..jitter + 1,
        max_message_bytes: 120,
        max_inflight_messages: 4,
        cache_bytes: 150,
        max_unapplied_bytes: MAX_UNAPPLIED,
        snapshot: SnapshotPolicy { entries: 15, bytes: 1 << 20, tail_entries: 4, tail_bytes: 1 << 20 },
        ..RaftConfig::new(id)
    }
}

/// Returns the data that all replicas store about a member: its address.
pub fn context(id: u64) -> Vec<u8> {
    format!("controller-{id}:7400").into_bytes()
}

impl Sim {
    /// Creates a cluster with replica 1 as its only member. The other replicas are ready to join.
    pub fn new(ids: Range<u64>) -> Self {
        let mut sim = Self {
            nodes: BTreeMap::new(),
            packets_in_flight: VecDeque::new(),
            checker: Checker::default(),
            cut: BTreeSet::new(),
            reports: Arc::default(),
            outgoing: BTreeMap::new(),
            last_number: 0,
            snapshots_received: 0,
        };
        for id in ids {
            let store = Arc::new(MemStore::default());
            if id == 1 {
                bootstrap(&*store, id, &context(id)).unwrap();
            } else {
                join(&*store, id).unwrap();
            }
            sim.nodes.insert(
                id,
                Node {
                    inbox: SnapshotInbox::new(store.clone()),
                    store,
                    core: None,
                    writes: VecDeque::new(),
                    snapshot_job: None,
                    restore_job: None,
                    incarnation: 0,
                },
            );
            sim.start(id);
        }
        sim
    }

    /// Creates a cluster of `count` voters.
    pub fn with_voters(count: u64) -> Self {
        let mut sim = Self::new(1..count + 1);
        sim.run_until("a leader", |sim| sim.leader() == Some(1));
        for id in 2..=count {
            sim.change_and_wait(&MembershipRequest::AddLearner { id, context: context(id) });
            sim.change_and_wait(&MembershipRequest::Promote { id });
        }
        sim
    }

    pub fn core(&mut self, id: u64) -> Option<&mut RaftCore<Machine, MemStore>> {
        self.nodes.get_mut(&id)?.core.as_mut()
    }

    pub fn status(&self, id: u64) -> RaftStatus {
        self.nodes[&id].core.as_ref().expect("it runs").status()
    }

    /// Returns the commands that a replica has applied, with the log index and term of each.
    pub fn applied_commands(&self, id: u64) -> &[(u64, u64, Vec<u8>)] {
        &self.nodes[&id].core.as_ref().expect("it runs").machine().applied_commands
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.core.is_some()).map(|(id, _)| *id).collect()
    }

    /// Returns the running leader with the highest term.
    pub fn leader(&self) -> Option<u64> {
        let statuses = self.running().into_iter().map(|id| self.status(id));
        // A new leader is `leading` once it has applied everything that earlier leaders committed.
        let leaders = statuses.filter(|status| status.role == Role::Leader && status.leading);
        leaders.max_by_key(|status| status.term).map(|status| status.id)
    }

    /// Returns whether a replica has stored a snapshot from the leader, but not read it yet.
    pub fn has_unrestored_snapshot(&self, id: u64) -> bool {
        self.nodes[&id].restore_job.is_some()
    }

    pub fn snapshots_received(&self) -> u64 {
        self.snapshots_received
    }

    /// Starts a replica from its disk.
    pub fn start(&mut self, id: u64) {
        let checker = self.checker.clone();
        let node = self.nodes.get_mut(&id).unwrap();
        node.incarnation += 1;
        node.inbox = SnapshotInbox::new(node.store.clone());
        node.core = Some(RaftCore::new(config(id), node.store.clone(), Machine::new(checker)).unwrap());
        self.poll(id);
    }

    /// Crashes a replica. None of its pending writes reaches the disk.
    pub fn crash(&mut self, id: u64) {
        self.crash_after_writes(id, 0);
    }

    /// Crashes a replica after the oldest `count` pending writes have reached the disk.
    pub fn crash_after_writes(&mut self, id: u64, count: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.core = None;
        let batches: Vec<_> = node.writes.drain(..).take(count).map(|write| write.batch).collect();
        node.store.persist(&batches).unwrap();
        node.store.crash();
        node.snapshot_job = None;
        node.restore_job = None;
    }

    /// Loses all packets from one replica to another. Packets in the other direction still arrive.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Disconnects a replica in both directions.
    pub fn isolate(&mut self, id: u64) {
        for other in self.nodes.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            self.cut.insert((id, other));
            self.cut.insert((other, id));
        }
    }

    pub fn reconnect_all(&mut self) {
        self.cut.clear();
    }

    pub fn tick(&mut self, id: u64) {
        if let Some(core) = self.core(id) {
            core.tick();
            self.poll(id);
        }
    }

    /// Completes all pending writes of a replica.
    pub fn persist_all(&mut self, id: u64) {
        self.persist(id, usize::MAX);
    }

    /// Completes the oldest `count` pending writes of a replica.
    pub fn persist(&mut self, id: u64, count: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        let completed: Vec<_> = node.writes.drain(..count.min(node.writes.len())).collect();
        let (Some(last), Some(core)) = (completed.last(), node.core.as_mut()) else { return };
        let last = last.id;
        let batches: Vec<_> = completed.into_iter().map(|write| write.batch).collect();
        node.store.persist(&batches).unwrap();
        core.confirm_writes(last);
        self.poll(id);
    }

    /// Completes the snapshots that a replica is creating and reading.
    pub fn finish_jobs(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(core) = node.core.as_mut() else { return };
        let snapshot_job = node.snapshot_job.take();
        let restore_job = node.restore_job.take();
        if snapshot_job.is_none() && restore_job.is_none() {
            return;
        }
        if let Some(job) = snapshot_job {
            core.finish_snapshot(job.run(&*node.store));
        }
        if let Some(job) = restore_job {
            core.finish_restore(job.run(&*node.store)).unwrap();
        }
        self.poll(id);
    }

    /// Proposes a unique command.
    pub fn propose(&mut self, id: u64) -> Vec<u8> {
        self.last_number += 1;
        let command = format!("command {}", self.last_number).into_bytes();
        let checker = self.checker.clone();
        let proposed = command.clone();
        let Some(core) = self.core(id) else { return command };
        let reply = move |result: Result<wharf_controller::raft::Applied<usize>, ProposeError>| match result {
            Ok(applied) => checker.observations().acknowledge(applied.index, proposed),
            Err(error) if error.did_not_happen() => checker.observations().reject(proposed),
            Err(_) => {}
        };
        core.propose(vec![(command.clone(), Box::new(reply))]);
        self.poll(id);
        command
    }

    /// Reads at a replica. The result must include everything that was acknowledged before.
    pub fn read(&mut self, id: u64) {
        let checker = self.checker.clone();
        let recorded = checker.observations().acknowledged_index();
        let Some(core) = self.core(id) else { return };
        core.read(Box::new(move |result| {
            if let Ok(index) = result {
                assert!(index >= recorded, "a read at {index} misses a command acknowledged at {recorded}");
                checker.observations().reads += 1;
            }
        }));
        self.poll(id);
    }

    /// Sends a membership change to a replica. The result appears in the returned variable.
    pub fn change(
        &mut self,
        id: u64,
        request: MembershipRequest,
    ) -> Arc<Mutex<Option<Result<(), ChangeError>>>> {
        let outcome = Arc::new(Mutex::new(None));
        let snapshot_id = outcome.clone();
        if let Some(core) = self.core(id) {
            let reply = move |result: Result<_, _>| *snapshot_id.lock().unwrap() = Some(result.map(drop));
            core.change_members(request, Box::new(reply));
            self.poll(id);
        }
        outcome
    }

    /// Changes the members through the current leader, and waits for the result.
    pub fn change_and_wait(&mut self, request: &MembershipRequest) {
        for _ in 0..200 {
            self.run_round();
            let Some(leader) = self.leader() else { continue };
            let outcome = self.change(leader, request.clone());
            for _ in 0..60 {
                self.run_round();
                if outcome.lock().unwrap().is_some() {
                    break;
                }
            }
            match outcome.lock().unwrap().take() {
                Some(Ok(())) => return,
                None | Some(Err(ChangeError::InProgress | ChangeError::Propose(_))) => {}
                Some(Err(error)) => panic!("{request:?}: {error}"),
            }
        }
        panic!("{request:?} was never accepted");
    }

    /// Advances all replicas by one tick, and then processes everything in order and without loss.
    pub fn run_round(&mut self) {
        for id in self.running() {
            self.tick(id);
        }
        self.run_until_idle();
    }

    /// Delivers messages and completes writes and jobs until the cluster is idle.
    pub fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let mut idle = true;
            for id in self.running() {
                let node = &self.nodes[&id];
                idle &= node.writes.is_empty() && node.snapshot_job.is_none() && node.restore_job.is_none();
                self.persist_all(id);
                self.finish_jobs(id);
            }
            for packet in std::mem::take(&mut self.packets_in_flight) {
                idle = false;
                self.deliver(packet);
            }
            if idle && !self.broadcast_commits() {
                return;
            }
        }
        panic!("the cluster never becomes idle");
    }

    /// Lets leaders send commit indexes that no entries have transmitted. Returns whether there were any.
    fn broadcast_commits(&mut self) -> bool {
        let mut any = false;
        for id in self.running() {
            let Some(core) = self.nodes.get_mut(&id).and_then(|node| node.core.as_mut()) else { continue };
            if core.has_unsent_commit() {
                core.broadcast_commit();
                any = true;
                self.poll(id);
            }
        }
        any
    }

    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&Self) -> bool) {
        for _ in 0..2_000 {
            if done(self) {
                return;
            }
            self.run_round();
        }
        panic!(
            "timed out waiting for {what}: {:#?}",
            self.running().into_iter().map(|id| self.status(id)).collect::<Vec<_>>()
        );
    }

    /// Executes the effects of a replica and checks its role.
    fn poll(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(core) = node.core.as_mut() else { return };
        let effects = core.poll().unwrap();
        let status = core.status();
        node.writes.extend(effects.writes);
        if let Some(job) = effects.snapshot_job {
            assert!(node.snapshot_job.replace(job).is_none(), "only one snapshot may be created at a time");
        }
        if let Some(job) = effects.restore_job {
            assert!(node.restore_job.replace(job).is_none(), "only one snapshot may be read at a time");
        }
        for snapshot_id in effects.discard {
            node.store.discard_snapshot(snapshot_id).unwrap();
        }
        if status.role == Role::Leader {
            self.checker.observations().record_leader(status.term, id);
        }
        for message in &effects.messages {
            let bytes = message::encode(message).into();
            self.packets_in_flight.push_back(Packet {
                from: id,
                to: message.to,
                payload: Payload::Message(bytes),
            });
        }
        for snapshot in effects.snapshots {
            self.send_snapshot(id, snapshot);
        }
    }
}
