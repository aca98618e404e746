//! Leases that wake a service which is scaled to zero, and keep it awake while the leader needs one of its
//! tasks. Such work ends with the leadership, so leases are not replicated.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use super::ReportedLoads;
use crate::leader::dispatcher::Sessions;
use wharf_leader::scaling::Purpose;
use wharf_model::ids::ServiceId;

/// Longest wait for the scaler, which stops with the leadership.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// Wakes a service, and keeps it awake until the lease is dropped.
pub(crate) struct Lease {
    _reference: Arc<()>,
}

/// Leases of one term's leader.
#[derive(Default)]
pub(super) struct Leases {
    /// Each entry is valid while its `Lease` exists, which the weak reference shows.
    granted: Mutex<Vec<(ServiceId, Purpose, Weak<()>)>>,
    /// Changes when the scaler reads the leases.
    rounds: watch::Sender<()>,
}

impl Leases {
    /// Returns the services that have a lease, for the next decision.
    pub(super) fn collect(&self) -> BTreeMap<ServiceId, Purpose> {
        let mut granted = self.granted.lock();
        granted.retain(|(.., reference)| reference.strong_count() > 0);
        self.rounds.send_replace(());
        granted.iter().map(|(service, purpose, _)| (*service, *purpose)).collect()
    }
}

impl Lease {
    /// Takes a lease, and waits until the scaler's next round has read it. By then, any earlier decision to
    /// stop the service is applied, so the caller cannot choose a task that is about to stop.
    pub(crate) async fn take(sessions: &Sessions, service: ServiceId, purpose: Purpose) -> Lease {
        let leases = &sessions.extension::<ReportedLoads>().leases;
        let reference = Arc::new(());
        // Subscribe while holding the lock. `collect` signals under the same lock, so the next signal comes
        // from a round that has seen this lease.
        let mut rounds = {
            let mut granted = leases.granted.lock();
            granted.push((service, purpose, Arc::downgrade(&reference)));
            leases.rounds.subscribe()
        };
        sessions.extension::<ReportedLoads>().wake_due.notify_one();
        // A timeout means that the scaler has stopped with the leadership. The caller's work then fails by
        // itself.
        let _ = timeout(ROUND_TIMEOUT, rounds.changed()).await;
        Lease { _reference: reference }
    }
}
