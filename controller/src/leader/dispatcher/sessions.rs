//! Agents' sessions during one term: the dispatcher's state behind a lock, and the tasks to notify when it
//! changes.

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
use wharf_cluster::{
    ids::{NodeId, Timestamp},
    state::State,
};
use wharf_identity::{TcpMonitor, TcpState};
use wharf_proto::v1::LoadQuery;

/// Number of sessions that may build their messages between two rounds of the runtime.
const BUILD_PERMITS: usize = 8;

/// Agents' sessions during one term of this controller as leader.
pub struct Sessions {
    pub(crate) core: Arc<Core>,
    term: u64,
    /// Moment from which the dispatcher's times are measured.
    pub(crate) started: Instant,
    /// The same moment in the cluster's time.
    pub(crate) leading_since: Timestamp,
    dispatcher: Mutex<DispatcherState>,
    /// Signals of the open sessions. Locked after `dispatcher` where both locks are held.
    signals: Mutex<HashMap<SessionKey, Arc<SessionSignals>>>,
    pub(super) streams: Streams,
    pub(super) features: Features,
    extensions: Extensions,
    /// Services whose load the agents have to report. Each session sends the changes.
    pub(crate) load_query: watch::Sender<LoadQuery>,
    /// Notified when there are commands to propose.
    pub(super) commands_due: Notify,
    /// Notified when reports were applied, so that their queue may have capacity again.
    pub(super) reports_applied: Notify,
    /// Limits the sessions that build their messages at the same time.
    pub(super) build_permits: Semaphore,
}

/// Signals to the tasks that serve a session.
#[derive(Debug, Default)]
pub(super) struct SessionSignals {
    /// Notified when there are messages to send.
    pub(super) messages_due: Notify,
    /// Cancelled when the session has ended.
    ended: CancellationToken,
    end_reason: OnceLock<EndReason>,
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

    /// Returns the load query for a new session. It is marked as changed unless it is empty.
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

    /// Returns the number of agents that respond here. `redirected_agents` are the agents that tried other
    /// controllers. Also returns for each of these controllers the number of its agents that do not respond
    /// here. The leader compares these numbers, to transfer its leadership to a controller that more agents
    /// can reach.
    pub(in crate::leader) fn compare_reachability(
        &self,
        redirected_agents: &BTreeMap<u64, Vec<NodeId>>,
    ) -> (usize, Vec<(u64, usize)>) {
        self.with_dispatcher(|dispatcher, state, now| {
            let agents_elsewhere = redirected_agents.iter().map(|(controller, agents)| {
                (*controller, dispatcher.count_not_responding(agents, state, now))
            });
            (dispatcher.count_responding(now), agents_elsewhere.collect())
        })
    }

    /// Converts a time of the dispatcher to an instant.
    pub(super) fn to_instant(&self, at: Duration) -> Instant {
        self.started + at
    }

    /// Runs `act` on the dispatcher's state, and then notifies the tasks that the changes concern.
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

    /// Adds the signals of a session that was just opened. Must be called before the dispatcher's state
    /// changes again, because the session would miss the notification of that change.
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
