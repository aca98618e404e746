//! Results and errors with which a Raft replica replies to the controller's requests.

use std::fmt;

/// Callback for a reply. Called at most once, and dropped without a call when the replica stops.
pub type Reply<T> = Box<dyn FnOnce(T) + Send>;

/// Command that was committed and applied here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied<T> {
    /// Log index.
    pub index: u64,
    /// Term in which the command was proposed.
    pub term: u64,
    /// Result from the state machine.
    pub output: T,
}

/// Reasons why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader. The command was not proposed.
    #[error("not the leader{}; send the request to the leader", describe_leader(*.leader))]
    NotLeader {
        /// Leader, if this replica knows it.
        leader: Option<u64>,
    },
    /// Too many commands are pending. The command was not proposed.
    #[error("overloaded: too many changes are waiting to be committed; try again later")]
    Overloaded,
    /// The disk is nearly full. The command was not proposed.
    #[error(
        "the leader's disk is nearly full ({} MiB free); free space on the file system of its data directory, \
         then try again", .free >> 20
    )]
    NoSpace {
        /// Free bytes.
        free: u64,
    },
    /// The command is too large. It was not proposed.
    #[error("the change has {size} bytes, more than the limit of {limit} bytes; split it")]
    TooLarge {
        /// Size of the command in bytes.
        size: usize,
        /// Limit in bytes.
        limit: usize,
    },
    /// The command is empty. It was not proposed.
    #[error("the change is empty")]
    Empty,
    /// An entry of another leader replaced the command, which was not applied and never will be.
    #[error("the change was replaced by one of a new leader and not applied; try again")]
    Superseded,
    /// Leadership was lost before the command was committed. It may still be applied.
    #[error("leadership was lost before the change was confirmed; retry with the same request id")]
    Unknown,
    /// The replica has stopped. A pending command may still be applied.
    #[error("this controller is stopping; retry at another controller with the same request id")]
    Stopped,
}

impl ProposeError {
    /// Returns whether the command certainly was not and will not be applied, so that retrying cannot apply
    /// it twice.
    #[must_use]
    pub fn did_not_happen(&self) -> bool {
        !matches!(self, Self::Unknown | Self::Stopped)
    }
}

/// Reasons why a linearizable read fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader with a quorum confirmed the read in time.
    #[error("no leader with a quorum responded in time{}; try again", describe_leader(*.leader))]
    NoQuorum {
        /// Current leader, if known.
        leader: Option<u64>,
    },
    /// Too many reads are pending.
    #[error("overloaded: too many reads are waiting; try again later")]
    Overloaded,
    /// The replica's thread did not answer.
    #[error(
        "this controller does not process its log; check its disk and its load, or try another controller"
    )]
    Stalled,
    /// The replica has stopped.
    #[error("this controller is stopping; try another controller")]
    Stopped,
}

/// Reasons why the members were not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change was not committed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Another membership change is in progress.
    #[error("another membership change is in progress; try again later")]
    InProgress,
    /// The change is invalid for the current members.
    #[error("{0}")]
    Refused(String),
}

/// Reasons why leadership was not transferred.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader{}", describe_leader(*.leader))]
    NotLeader {
        /// Leader, if this replica knows it.
        leader: Option<u64>,
    },
    /// The chosen member is not a voter.
    #[error("controller {0} is not a voter; promote it first")]
    NotVoter(u64),
    /// The successor was not elected in time.
    #[error("controller {0} did not take over in time; it may be unreachable or far behind")]
    TimedOut(u64),
    /// The replica has stopped.
    #[error("this controller is stopping")]
    Stopped,
}

fn describe_leader(leader: Option<u64>) -> impl fmt::Display {
    match leader {
        Some(id) => format!(" (it is controller {id})"),
        None => " (none is known)".to_owned(),
    }
}

/// Members after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Index of the log entry with the change.
    pub index: u64,
    /// Ids of the voters, sorted.
    pub voters: Vec<u64>,
    /// Ids of the learners, sorted.
    pub learners: Vec<u64>,
}
