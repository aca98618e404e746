//! Data types of notifications.
//!
//! A *target* is a notification channel, such as an ntfy topic. Besides its settings, the state has what the
//! target was already told and its queue of undelivered messages, so that a new leader neither repeats nor
//! loses a message. A *silence* suppresses the messages about some problems for a time.

use super::{Blob, ServiceName, StackPattern, is_default};
use crate::ids::{Millis, Timestamp};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, sync::Arc};

/// Largest number of messages that wait for one target. The oldest are dropped.
pub const MAX_WAITING_MESSAGES: usize = 200;
/// Number of a target's last messages whose titles are kept.
pub const MAX_SENT_MESSAGES: usize = 20;

/// Settings of a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSpec {
    /// Name of the target.
    pub name: Arc<str>,
    /// Kind of service, such as `ntfy`, for lists.
    pub service: String,
    /// Encrypted URL.
    pub url: Blob,
    /// Certificates of further trusted authorities, PEM.
    pub ca_pem: String,
    /// Owner of the target, whose rights limit what it is told.
    pub owner: super::Principal,
    /// Name of the admin who has added the target. It is recorded because the target outlives the removal of
    /// that admin.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub added_by: String,
    /// Stacks about which the target gets messages. If empty, it gets those about all stacks, and about the
    /// cluster itself.
    pub stacks: Vec<StackPattern>,
    /// True if it gets no warnings.
    pub is_critical_only: bool,
    /// True if it also gets a message for each deployment.
    pub reports_deployments: bool,
    /// If not 0, the target is a heartbeat: it gets no messages, and its URL is called at this interval.
    pub interval: Millis,
}

impl TargetSpec {
    /// Returns whether the target is a dead man's switch: it gets a call at each `interval`, and no messages.
    #[must_use]
    pub fn is_heartbeat(&self) -> bool {
        !self.interval.is_zero()
    }
}

/// Target with its delivery state, from which a new leader continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotifyTarget {
    /// Settings of the target.
    pub spec: Arc<TargetSpec>,
    /// Number of the last change of its settings, or of the last `NotifyChange::Update`, which is a
    /// compare-and-swap. No number is used twice.
    pub revision: u64,
    /// Problems that were reported to the target, by their ids.
    pub reported: OrdMap<String, ReportedProblem>,
    /// For each subject, the time of the last change that has been handled. Only later changes cause a
    /// message.
    pub deployed: OrdMap<ChangeSubject, Timestamp>,
    /// Messages that it has not accepted yet, the oldest first.
    pub waiting: Vector<Arc<Message>>,
    /// Number of messages that were dropped since it has last accepted one.
    pub dropped: u64,
    /// Reason why the last attempt has failed; empty after a success.
    pub failure: String,
    /// Time since which all attempts have failed, for at least one recipient.
    pub failing_since: Option<Timestamp>,
    /// Last messages that it has accepted, the oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub sent: Vector<Arc<SentMessage>>,
}

/// Subject of the messages about changes. It is stored as `STACK` or `STACK/SERVICE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ChangeSubject {
    /// Deployments of the stack with this name.
    Stack(String),
    /// New images of a service that does not install them by itself.
    Images(ServiceName),
}

impl ChangeSubject {
    fn stored_parts(&self) -> [&str; 3] {
        match self {
            ChangeSubject::Stack(name) => [name.as_str(), "", ""],
            ChangeSubject::Images(name) => [&*name.stack, "/", &*name.service],
        }
    }
}

impl From<String> for ChangeSubject {
    fn from(stored: String) -> Self {
        match stored.split_once('/') {
            Some((stack, service)) => ChangeSubject::Images(ServiceName::new(stack, service)),
            None => ChangeSubject::Stack(stored),
        }
    }
}

impl From<ChangeSubject> for String {
    fn from(subject: ChangeSubject) -> Self {
        subject.stored_parts().concat()
    }
}

/// Sorts by the stored text, so that all versions write the same snapshot.
impl Ord for ChangeSubject {
    fn cmp(&self, other: &Self) -> Ordering {
        let [own, other] =
            [self, other].map(|subject| subject.stored_parts().into_iter().flat_map(str::bytes));
        own.cmp(other)
    }
}

impl PartialOrd for ChangeSubject {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Record of a message that a target has accepted. It has no text, because that can contain lines of logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentMessage {
    /// Number of the message.
    pub number: u64,
    /// Time at which the target has accepted it.
    pub at: Timestamp,
    /// Occasion on which the message was sent.
    pub kind: MessageKind,
    /// One line.
    pub title: String,
}

/// Problem of which a target was told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedProblem {
    /// Title, for the message about its end.
    pub title: String,
    /// Stack; empty for the whole cluster.
    pub stack: String,
    /// True if it was reported as critical.
    pub is_critical: bool,
    /// Time at which the problem began.
    pub since: Timestamp,
    /// Number of times that the problem has come back soon after its end. The end of such a flapping problem
    /// is reported later.
    pub returns: u32,
    /// Time at which its end was reported.
    pub ended: Option<Timestamp>,
}

/// Message as plain text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Number, unique in the cluster. The state machine sets it.
    pub number: u64,
    /// Time at which it was written.
    pub at: Timestamp,
    /// Occasion on which the message is sent.
    pub kind: MessageKind,
    /// One line.
    pub title: String,
    /// Further lines.
    pub text: String,
    /// Ids of the problems that it describes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub problems: Vec<String>,
}

/// Occasion of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// Something does not work.
    Critical,
    /// Something still works, but needs a person.
    Warning,
    /// Problems have ended.
    Resolved,
    /// A stack was changed or removed.
    Deployment,
    /// A user tries the target.
    Test,
}

/// Decision of the leader about one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetUpdate {
    /// Changes of [`NotifyTarget::reported`]. `None` removes an entry.
    pub reported: Vec<(String, Option<ReportedProblem>)>,
    /// Changes of [`NotifyTarget::deployed`]. `None` removes an entry.
    pub deployed: Vec<(ChangeSubject, Option<Timestamp>)>,
    /// Message about these changes.
    pub message: Option<Message>,
}

/// Period in which new problems are not reported, if they match `problem`, `stack` and `node`. An empty field
/// matches all problems.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    /// Id or kind of the problems, or id of their cause.
    pub problem: String,
    /// Stack of the problems.
    pub stack: String,
    /// Node of the problems.
    pub node: String,
    /// Time at which the silence ends.
    pub until: Timestamp,
    /// Name of the user who has set it.
    pub user: String,
}

/// Change of targets or silences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifyChange {
    /// Adds a target, or replaces its settings.
    Store {
        /// New settings of the target.
        spec: Arc<TargetSpec>,
        /// True if a target of this name may exist. It keeps its waiting messages.
        replace: bool,
    },
    /// Removes a target.
    Remove {
        /// Name of the target.
        name: String,
        /// Account that must own it, or an admin, who removes any target.
        owner: super::Principal,
    },
    /// Records a decision of the leader, together with its message. So a new leader neither repeats nor
    /// misses it.
    Update {
        /// Name of the target.
        name: String,
        /// Revision that the target must have.
        revision: u64,
        /// Decision that the leader has made.
        update: Box<TargetUpdate>,
    },
    /// Records the result of an attempt to reach a target.
    Attempt {
        /// Name of the target.
        name: String,
        /// Number of the delivered message, or reason of the failure. Heartbeats and test messages have the
        /// number 0.
        result: Result<u64, String>,
    },
    /// Records that a message needs no repetition, although some recipients of a target refuse it.
    PartialDelivery {
        /// Name of the target.
        name: String,
        /// Number of the message.
        number: u64,
        /// Reason of the refusal.
        reason: String,
    },
    /// Sets the silence of some problems. An end in the past removes it.
    Silence(Silence),
}
