//! Replica of the state with its own log file. Several of them form a Raft group in this process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    Failure,
    timer::{TimedReplica, Timer},
    transport::{QueueTransport, Replicas},
};
use wharf_codec::encode_command;
use wharf_controller::{
    base::clock,
    raft::{self, LogStore, RaftConfig, RaftHandle, RaftStatus, RaftThread},
    replica::{PublishedState, Replica},
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{Outcome, Reply},
};

/// Running replica.
pub struct Member {
    id: u64,
    pub handle: RaftHandle<Outcome>,
    pub published: Arc<PublishedState>,
    /// Measures how long snapshots take.
    pub timer: Arc<Timer>,
    thread: RaftThread,
    /// All running replicas, to which the transport delivers messages.
    replicas: Arc<Replicas>,
}

impl Member {
    /// Starts the first replica of a group.
    pub fn bootstrap(path: PathBuf, id: u64, replicas: &Arc<Replicas>) -> Result<Self, Failure> {
        // A real controller stores its address with the member. Here, any text will do.
        raft::bootstrap(&LogStore::open(&path)?, id, b"one")?;
        Ok(Self::start(path, id, replicas)?.0)
    }

    /// Starts a replica that waits to be added to a group.
    pub fn join(path: PathBuf, id: u64, replicas: &Arc<Replicas>) -> Result<Self, Failure> {
        raft::join(&LogStore::open(&path)?, id)?;
        Ok(Self::start(path, id, replicas)?.0)
    }

    /// Starts a replica from its file. Also returns the time that opening the file took.
    pub fn start(
        path: impl AsRef<Path>,
        id: u64,
        replicas: &Arc<Replicas>,
    ) -> Result<(Self, Duration), Failure> {
        let started_at = Instant::now();
        let store = Arc::new(LogStore::open(path)?);
        let opened = started_at.elapsed();
        let (replica, published) = Replica::new(wharf_model::level::Level::NEWEST);
        let timer = Arc::new(Timer::default());
        let machine = TimedReplica { replica, timer: timer.clone() };
        let transport = QueueTransport::new(id, replicas.clone());
        let (handle, thread) = raft::start(RaftConfig::new(id), store, machine, transport)?;
        replicas.insert(id, handle.clone());
        Ok((Self { id, handle, published, timer, thread, replicas: replicas.clone() }, opened))
    }

    pub fn status(&self) -> RaftStatus {
        self.handle.status().borrow().clone()
    }

    pub async fn wait(&self, what: &str, done: impl FnMut(&RaftStatus) -> bool) -> Result<(), Failure> {
        let mut status = self.handle.status();
        let timeout = Duration::from_secs(600);
        match tokio::time::timeout(timeout, status.wait_for(done)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(format!("timed out waiting for {what}: {:?}", self.status()).into()),
        }
    }

    pub async fn propose(&self, command: Command) -> Result<Reply, Failure> {
        propose(&self.handle, command).await
    }

    pub async fn stop(self) -> Result<(), Failure> {
        self.replicas.remove(self.id);
        self.handle.shutdown().await;
        tokio::task::spawn_blocking(|| self.thread.join()).await??;
        Ok(())
    }
}

pub async fn propose(handle: &RaftHandle<Outcome>, command: Command) -> Result<Reply, Failure> {
    let envelope = Envelope { at: clock::now(), request: None, command, audit: None };
    Ok(handle.propose(encode_command(&envelope)).await?.output?)
}
