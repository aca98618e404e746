//! The replicated log: raft-rs on a `redb` database. A replica is one copy of the log, with its state
//! machine.
//!
//! [`start`] runs a replica with a [`Store`] (on a real disk, [`LogStore`]), a [`StateMachine`] and a
//! [`Transport`]. One thread runs Raft. Other threads write to the disk, and create and read snapshots.
//!
//! Modules for other parts of the controller:
//! * `bootstrap`: initializes the log of a new replica
//! * `config`: timeouts and limits
//! * `handle`: async interface to a running replica; `reply`: results and errors of its requests
//! * `status`: term, leader, members and log indexes of a replica
//! * `offline_log`: reads or replaces the log of a stopped replica
//!
//! Parts of a replica:
//! * `raft_core`: all decisions, without threads, clock or I/O, so that simulations can run them
//!   ([`RaftCore`])
//! * `driver`: the thread that runs the core; `writer`: the thread that writes the log; `helper_threads`:
//!   starts such threads, and reports their panics
//! * `disk_speed`: whether the driver may write to the disk itself
//! * `logger`: writes the log messages of raft-rs to the controller's own log
//!
//! Interfaces, and the data that passes through them:
//! * `storage`: the log on the disk; `disk_space`: when the disk counts as nearly full
//! * `state_machine`: applies the committed commands
//! * `transport`: sends messages to other replicas; `message`: encodes and checks them; `snapshot_chunks`:
//!   snapshots in parts; `byte_budget`: limits the size of queues

mod bootstrap;
pub(crate) mod byte_budget;
mod config;
mod disk_space;
mod disk_speed;
mod driver;
mod handle;
mod helper_threads;
pub mod leadership;
mod logger;
pub mod message;
mod offline_log;
mod raft_core;
mod reply;
mod snapshot_chunks;
mod state_machine;
mod status;
pub mod storage;
mod transport;
mod writer;

pub use ::raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};

pub use bootstrap::{bootstrap, join};
pub use config::{RaftConfig, SnapshotPolicy};
pub use disk_space::DiskSpace;
pub use driver::{RaftFailure, RaftThread, start};
pub use handle::{PeerError, RaftHandle};
pub use offline_log::{EntryContent, LogItem, LogMembers, OfflineLog, choose_recovery_term, replace_log};
pub use raft_core::{
    COMMIT_BROADCAST_DELAY, CoreError, Effects, MembershipRequest, ProposeReply, RaftCore, RestoreJob,
    RestoreResult, SendSnapshot, SnapshotJob, StepError, Write,
};
pub use reply::{Applied, ChangeError, Members, ProposeError, ReadError, Reply, TransferError};
pub use snapshot_chunks::{ArrivedSnapshot, MAX_SNAPSHOT_BYTES, OutgoingSnapshot, SnapshotInbox};
pub use state_machine::{
    ApplyError, MemberChange, MemberChangeKind, RestoreError, SnapshotDecoder, SnapshotEncoder, StateMachine,
};
pub use status::{PeerProgress, PeerState, RaftStatus, Role};
pub use storage::{LogStore, Store, StoreError};
pub use transport::{Transport, Unreachable};
