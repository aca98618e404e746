//! Runs replicas on separate threads, on real or failing disks, connected inside the process.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::checker::{Checker, Machine};
use wharf_controller::raft::{
    self, LogStore, OutgoingSnapshot, RaftConfig, RaftHandle, RaftStatus, RaftThread, SnapshotPolicy,
    Transport, Unreachable,
};
use wharf_testkit::LossyFile;

/// Handle of a replica. Its state machine answers each command with the number of applied commands.
pub type Handle = RaftHandle<usize>;

/// Connections between the replicas.
#[derive(Default)]
pub struct Network {
    pub handles: RwLock<HashMap<u64, Handle>>,
    /// Disconnected replicas.
    pub isolated: RwLock<HashSet<u64>>,
    /// Size of the messages sent to each replica, in bytes.
    pub sent_bytes: Mutex<HashMap<u64, u64>>,
}

impl Network {
    fn find(&self, from: u64, to: u64) -> Option<Handle> {
        let isolated = self.isolated.read().unwrap();
        if isolated.contains(&from) || isolated.contains(&to) {
            return None;
        }
        self.handles.read().unwrap().get(&to).cloned()
    }
}

/// Transport of one replica, with a bounded queue for each peer.
pub struct TestTransport {
    own_id: u64,
    network: Arc<Network>,
    runtime: tokio::runtime::Handle,
    queues: Mutex<HashMap<u64, mpsc::Sender<Bytes>>>,
}

impl TestTransport {
    pub fn new(own_id: u64, network: Arc<Network>) -> Arc<Self> {
        Arc::new(Self {
            own_id,
            network,
            runtime: tokio::runtime::Handle::current(),
            queues: Mutex::default(),
        })
    }

    fn queue(&self, to: u64) -> mpsc::Sender<Bytes> {
        let mut queues = self.queues.lock().unwrap();
        let open = |queue: &&mut mpsc::Sender<Bytes>| !queue.is_closed();
        if let Some(queue) = queues.get_mut(&to).filter(open) {
            return queue.clone();
        }
        let (sender, mut receiver) = mpsc::channel::<Bytes>(256);
        let network = self.network.clone();
        let from = self.own_id;
        self.runtime.spawn(async move {
            while let Some(message) = receiver.recv().await {
                if let Some(peer) = network.find(from, to) {
                    // Fails while the receiver is stopping.
                    let _ = peer.step(from, &message).await;
                }
            }
        });
        queues.insert(to, sender.clone());
        sender
    }
}

impl Transport for TestTransport {
    fn send(&self, to: u64, messages: Vec<Bytes>) -> Result<(), Unreachable> {
        self.network.find(self.own_id, to).ok_or(Unreachable)?;
        let queue = self.queue(to);
        let bytes: usize = messages.iter().map(Bytes::len).sum();
        *self.network.sent_bytes.lock().unwrap().entry(to).or_default() += bytes as u64;
        messages.into_iter().try_for_each(|message| queue.try_send(message)).map_err(|_| Unreachable)
    }

    fn send_snapshot(&self, mut snapshot: OutgoingSnapshot) {
        let network = self.network.clone();
        let from = self.own_id;
        self.runtime.spawn(async move {
            let Some(peer) = network.find(from, snapshot.to()) else { return };
            while let Ok(Some(chunk)) = snapshot.next_chunk() {
                if peer.receive_snapshot_chunk(from, chunk).await.is_err() {
                    return;
                }
            }
            snapshot.mark_delivered();
        });
    }
}

pub struct Cluster {
    dir: tempfile::TempDir,
    /// Disks that can fail, or `None` if the logs are on a real disk.
    pub disks: Option<HashMap<u64, LossyFile>>,
    adjust_config: fn(RaftConfig) -> RaftConfig,
    pub network: Arc<Network>,
    pub checker: Checker,
    pub threads: HashMap<u64, RaftThread>,
}

/// Returns settings with short ticks and frequent snapshots, so that short tests contain elections and
/// snapshots.
pub fn config(id: u64) -> RaftConfig {
    RaftConfig {
        tick: Duration::from_millis(20),
        snapshot: SnapshotPolicy { entries: 200, bytes: 1 << 20, tail_entries: 20, tail_bytes: 1 << 20 },
        ..RaftConfig::new(id)
    }
}

impl Cluster {
    /// Starts a cluster on real disks.
    pub async fn start(count: u64) -> Self {
        // Votes wait for the disk, and so does a replica during its first slow sync. The election timeout has
        // to outlast that.
        let wait_longer = |config| RaftConfig { election_ticks: 150, election_jitter: 0..75, ..config };
        Self::start_with(count, None, wait_longer).await
    }

    /// Starts a cluster on disks that can fail.
    pub async fn on_lossy_disks(count: u64, adjust_config: fn(RaftConfig) -> RaftConfig) -> Self {
        let disks = (1..=count).map(|id| (id, LossyFile::default())).collect();
        Self::start_with(count, Some(disks), adjust_config).await
    }

    async fn start_with(
        count: u64,
        disks: Option<HashMap<u64, LossyFile>>,
        adjust_config: fn(RaftConfig) -> RaftConfig,
    ) -> Self {
        let mut cluster = Self {
            dir: tempfile::tempdir().unwrap(),
            disks,
            adjust_config,
            network: Arc::default(),
            checker: Checker::default(),
            threads: HashMap::new(),
        };
        // `one` is data about replica 1 for the state machines, like `controller 2` in `join`.
        raft::bootstrap(&cluster.open(1), 1, b"one").unwrap();
        cluster.start_replica(1);
        let leader = cluster.wait_for(1, |status| status.leading).await;
        assert_eq!(leader.voters, [1]);
        for id in 2..=count {
            cluster.join(id).await;
        }
        cluster
    }

    /// Starts another replica, and makes it a voter. Replica 1 must lead.
    pub async fn join(&mut self, id: u64) {
        raft::join(&self.open(id), id).unwrap();
        self.start_replica(id);
        let leader = self.handle(1);
        leader.add_learner(id, format!("controller {id}").into_bytes()).await.unwrap();
        let caught_up =
            |status: &RaftStatus| status.peers.get(&id).is_some_and(|peer| peer.matched == status.last_index);
        self.wait_for(1, caught_up).await;
        let members = leader.promote(id).await.unwrap();
        assert!(members.voters.contains(&id));
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("{id}.redb"))
    }

    fn open(&self, id: u64) -> LogStore {
        match &self.disks {
            None => LogStore::open(self.path(id)).unwrap(),
            Some(disks) => LogStore::open_on(&self.path(id), disks[&id].clone()).unwrap(),
        }
    }

    pub fn disk(&self, id: u64) -> &LossyFile {
        &self.disks.as_ref().unwrap()[&id]
    }

    /// Replaces the contents of a disk, as after a power loss.
    pub fn replace_disk(&mut self, id: u64, contents: Vec<u8>) {
        self.disks.as_mut().unwrap().insert(id, LossyFile::with_content(contents));
    }

    /// Starts a replica from its log.
    pub fn start_replica(&mut self, id: u64) {
        let store = Arc::new(self.open(id));
        let transport = TestTransport::new(id, self.network.clone());
        let (handle, thread) = raft::start(
            (self.adjust_config)(config(id)),
            store,
            Machine::new(self.checker.clone()),
            transport,
        )
        .unwrap();
        self.network.handles.write().unwrap().insert(id, handle);
        self.threads.insert(id, thread);
    }

    pub async fn stop(&mut self, id: u64) {
        let handle = self.network.handles.write().unwrap().remove(&id).unwrap();
        handle.shutdown().await;
        let thread = self.threads.remove(&id).unwrap();
        tokio::task::spawn_blocking(|| thread.join()).await.unwrap().unwrap();
    }

    pub fn handle(&self, id: u64) -> Handle {
        self.network.handles.read().unwrap()[&id].clone()
    }

    pub async fn wait_for(&self, id: u64, what: impl FnMut(&RaftStatus) -> bool) -> RaftStatus {
        let mut status = self.handle(id).status();
        let found = tokio::time::timeout(Duration::from_secs(30), status.wait_for(what)).await;
        found.unwrap_or_else(|_| panic!("timed out waiting for replica {id}")).unwrap().clone()
    }

    /// Waits until a replica outside `excluded` leads, and returns its id.
    pub async fn wait_for_leader_except(&self, excluded: &[u64]) -> u64 {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let handles = self.network.handles.read().unwrap().clone();
            let leader_id = |(id, handle): (u64, Handle)| handle.status().borrow().leading.then_some(id);
            let candidates = handles.into_iter().filter(|(id, _)| !excluded.contains(id));
            if let Some(id) = candidates.filter_map(leader_id).next() {
                return id;
            }
            assert!(Instant::now() < deadline, "no leader was found");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Proposes a command through the current leader until it is committed.
    pub async fn propose(&self, command: &str) -> u64 {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let leader = self.wait_for_leader_except(&[]).await;
            // An attempt with an unknown outcome may have been committed, so each attempt uses a different
            // command.
            let bytes = format!("{command} attempt {attempt}").into_bytes();
            match self.handle(leader).propose(bytes.clone()).await {
                Ok(applied) => {
                    self.checker.observations().acknowledge(applied.index, bytes);
                    return applied.index;
                }
                Err(error) => {
                    if error.did_not_happen() {
                        self.checker.observations().reject(bytes);
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }
}
