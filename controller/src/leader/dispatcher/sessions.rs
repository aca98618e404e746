//! Shared state of the agents' sessions during one term of the leader.
//!
//! `DispatcherState` decides, without I/O, what to send to agents and what to propose to Raft. [`Sessions`]
//! keeps it behind a lock. After each access, `with_dispatcher` wakes the tokio tasks that have new work.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{
    super::decide::dispatcher::{DispatcherState, EndReason, SessionKey},
    agent_streams::Streams,
};
use crate::{
    core::{Core, Extension, Extensions},
    leader::{Features, offload},
};
use wharf_identity::{TcpMonitor, TcpState};
use wharf_model::ids::{NodeId, Timestamp};
use wharf_proto::v1::LoadQuery;
use wharf_replicated::state::State;

/// Number of sessions that may build their messages at the same time. See `wait_for_permit` in
/// `session_stream.rs` for the reason.
const BUILD_PERMITS: usize = 8;

/// Agents' sessions during one term of this controller as leader.
pub struct Sessions {
    pub(crate) core: Arc<Core>,
    term: u64,
    /// Moment from which the dispatcher's times are measured.
    pub(crate) started: Instant,
    /// The same moment in the cluster's time, which is the time that commands carry.
    pub(crate) leading_since: Timestamp,
    dispatcher: Mutex<DispatcherState>,
    /// Signals of the open sessions. Locked after `dispatcher` where both locks are held.
    signals: Mutex<HashMap<SessionKey, Arc<SessionSignals>>>,
    /// Additional streams that were requested from agents.
    pub(super) streams: Streams,
    pub(super) features: Features,
    /// State that features keep for this term.
    extensions: Extensions,
    /// Autoscaled services whose load the agents have to report. Each session sends it to its agent when it
    /// changes.
    pub(crate) load_query: watch::Sender<LoadQuery>,
    /// Notified when there are commands to propose.
    pub(super) commands_due: Notify,
    /// Notified when reports were applied, so that their queue may have capacity again.
    pub(super) reports_applied: Notify,
    /// Limits the sessions that build their messages at the same time.
    pub(super) build_permits: Semaphore,
}

/// Numbers of the agents that reach each controller.
pub(in crate::leader) struct AgentCounts {
    /// Number of agents that respond to this leader.
    pub(in crate::leader) agents_here: usize,
    /// Id of each other controller, with the number of agents that have tried it and do not respond to this
    /// leader.
    pub(in crate::leader) agents_elsewhere: Vec<(u64, usize)>,
}

/// Signals to the tokio task that serves a session.
#[derive(Debug, Default)]
pub(super) struct SessionSignals {
    /// Notified when there are messages to send.
    pub(super) messages_due: Notify,
    /// Cancelled when the session has ended.
    ended: CancellationToken,
    end_reason: OnceLock<EndReason>,
    /// Reads the kernel's state of the session's TCP connection.
    connection: TcpMonitor,
}

impl SessionSignals {
    /// Waits until the session ends, and returns the reason.
    pub(super) async fn wait_for_end(&self) -> EndReason {
        self.ended.cancelled().await;
        // Always set, because `end` sets the reason first.
        self.end_reason.get().copied().unwrap_or(EndReason::Deposed)
    }

    fn end(&self, reason: EndReason) {
        // Keeps the first reason.
        let _ = self.end_reason.set(reason);
        self.ended.cancel();
    }
}

impl Sessions {
    /// Creates the sessions of a term, without any session yet. `last_session` is the number of the latest
    /// earlier session.
    pub(super) fn new(core: Arc<Core>, features: Features, term: u64, last_session: u64) -> Arc<Self> {
        let state = core.published.state();
        // This may scan all tasks of the cluster, so it must not block other tokio tasks. The dispatcher's
        // time starts at zero.
        let dispatcher = offload::run_in_place(&state, || {
            DispatcherState::new(term, last_session, core.timings, &state, Duration::ZERO)
        });
        let leading_since = core.proposer.now();
        Arc::new(Sessions {
            core,
            term,
            started: Instant::now(),
            dispatcher: Mutex::new(dispatcher),
            signals: Mutex::default(),
            streams: Streams::default(),
            leading_since,
            features,
            extensions: Extensions::default(),
            load_query: watch::Sender::default(),
            commands_due: Notify::new(),
            reports_applied: Notify::new(),
            build_permits: Semaphore::new(BUILD_PERMITS),
        })
    }

    /// Returns state of a feature that is dropped with these sessions, so that each term starts afresh.
    pub(crate) fn extension<T: Extension<Sessions>>(&self) -> &T {
        self.extensions.get(self)
    }

    /// Returns a receiver of `load_query` for a new session. A query that is not empty is marked as changed,
    /// so that the session sends it at once.
    pub(super) fn watch_load_query(&self) -> watch::Receiver<LoadQuery> {
        let mut query = self.load_query.subscribe();
        if *query.borrow() != LoadQuery::default() {
            query.mark_changed();
        }
        query
    }

    /// Returns the Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns whether a node's agent has a session and has sent something recently.
    #[must_use]
    pub fn is_responding(&self, node: NodeId) -> bool {
        self.with_dispatcher(|dispatcher, _, now| dispatcher.is_responding(node, now))
    }

    /// Returns for how long a node's heartbeat is overdue, unless the node was declared down or unknown.
    pub(in crate::leader) fn find_silence(&self, node: NodeId) -> Option<Duration> {
        self.with_dispatcher(|dispatcher, _, now| dispatcher.find_silence(node, now))
    }

    /// Counts the agents that reach this leader, and those that reach only another controller. The leader
    /// compares these numbers, to transfer its leadership to a controller that more agents can reach.
    ///
    /// `redirected_agents` has, by the id of a controller, the agents that have recently tried that
    /// controller.
    pub(in crate::leader) fn compare_reachability(
        &self,
        redirected_agents: &BTreeMap<u64, Vec<NodeId>>,
    ) -> AgentCounts {
        self.with_dispatcher(|dispatcher, state, now| {
            let agents_elsewhere = redirected_agents.iter().map(|(controller, agents)| {
                (*controller, dispatcher.count_not_responding(agents, state, now))
            });
            AgentCounts {
                agents_here: dispatcher.count_responding(now),
                agents_elsewhere: agents_elsewhere.collect(),
            }
        })
    }

    /// Converts a time of the dispatcher to an instant.
    pub(super) fn to_instant(&self, at: Duration) -> Instant {
        self.started + at
    }

    /// Calls `act` with the dispatcher's state, the cluster's state and the time since `started`. Then wakes
    /// the sessions that have messages to send or have ended, and the loop that proposes commands.
    pub(crate) fn with_dispatcher<T>(
        &self,
        act: impl FnOnce(&mut DispatcherState, &State, Duration) -> T,
    ) -> T {
        let (result, effects) = {
            let mut dispatcher = self.dispatcher.lock();
            // Read while the lock is held, so that neither time nor state go back from one call to the next.
            let state = self.core.published.state();
            let result = act(&mut dispatcher, &state, self.started.elapsed());
            (result, dispatcher.take_effects())
        };
        if !effects.ready_sessions.is_empty() || !effects.ended_sessions.is_empty() {
            let mut signals = self.signals.lock();
            for session in effects.ready_sessions.iter().filter_map(|key| signals.get(key)) {
                session.messages_due.notify_one();
            }
            for (key, reason) in effects.ended_sessions {
                if let Some(session) = signals.remove(&key) {
                    session.end(reason);
                }
            }
        }
        if effects.has_commands {
            self.commands_due.notify_one();
        }
        result
    }

    /// Sends everything again in every session.
    pub(in crate::leader) fn resend_all(&self) {
        self.with_dispatcher(|dispatcher, state, _| dispatcher.resync(state));
    }

    /// Returns the signals of a session, unless it has ended.
    pub(super) fn session(&self, key: SessionKey) -> Option<Arc<SessionSignals>> {
        self.signals.lock().get(&key).cloned()
    }

    /// Returns the state of a session's connection, unless it has ended.
    pub(super) fn read_connection(&self, key: SessionKey) -> Option<TcpState> {
        self.session(key)?.connection.read_state()
    }

    /// Adds the signals of a session that was just opened. Must be called inside the call of
    /// `with_dispatcher` that opens the session. Otherwise the session could miss a notification.
    pub(super) fn add_session(&self, key: SessionKey, connection: TcpMonitor) -> Arc<SessionSignals> {
        let session = Arc::new(SessionSignals { connection, ..SessionSignals::default() });
        self.signals.lock().insert(key, session.clone());
        session
    }

    /// Removes a session whose stream has ended.
    pub(super) fn close_session(&self, key: SessionKey) {
        self.with_dispatcher(|dispatcher, _, _| dispatcher.close_session(key));
        self.signals.lock().remove(&key);
        for feature in self.features {
            feature.on_session_closed(self, key);
        }
    }

    /// Ends every session. Returns the number of the latest one.
    pub(super) fn end_all(&self) -> u64 {
        self.with_dispatcher(|dispatcher, _, _| dispatcher.end_all_sessions())
    }
}
