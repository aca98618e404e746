//! Failover of the cluster's own image registry, which can have a primary and standby replicas.
//!
//! Each replica reports its state to the leader periodically, and gets the current roles in response.
//! `wharf_leader::registry_roles` decides from the reports when the roles change, and this module commits
//! that.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use tonic::Status;

use crate::{
    core::{Core, Extension},
    leader::dispatcher::{Dispatcher, Sessions},
};
use wharf_leader::registry_roles::{Decision, RegistryFacts, ReplicaReports};
use wharf_model::{RegistryRoles, ReplicaReport};
use wharf_replicated::{access::is_own_registry, command::Command, state::State};

/// Reports of one term, by registry.
pub(crate) struct RegistryReports {
    /// Start of the term.
    started: Instant,
    reports: Mutex<BTreeMap<String, ReplicaReports>>,
}

impl Extension<Sessions> for RegistryReports {
    fn create(sessions: &Sessions) -> Self {
        RegistryReports { started: sessions.started.into_std(), reports: Mutex::default() }
    }
}

/// Records the report of a replica, and returns the roles. Returns `None` if the registry cannot have roles.
/// The answer acts as a lease for the primary, so `state` must come from a linearizable read.
pub(crate) async fn handle_report(
    core: &Core,
    state: &State,
    host: String,
    report: &ReplicaReport,
) -> Result<Option<RegistryRoles>, Status> {
    let Some(registry) = state.registry(&host) else { return Ok(None) };
    // The roles tell nodes where to pull from. So only the cluster's own registries can get roles, or a
    // replica could redirect the pulls from a foreign registry.
    if registry.roles.is_none() && !is_own_registry(state, &host) {
        return Ok(None);
    }
    let sessions = find_sessions(core)?;
    let current = registry.roles.as_ref();
    let RegistryReports { started, reports } = sessions.extension::<RegistryReports>();
    let facts = RegistryFacts::read(state, &host);
    let decision = reports.lock().entry(host.clone()).or_default().decide(facts, report, started.elapsed());
    let wait = || Status::failed_precondition("the other replicas have not reported yet; see wharf status");
    let (roles, response) = match decision {
        Decision::Keep => return Ok(current.cloned()),
        Decision::Wait => return Err(wait()),
        Decision::Adopt(roles) => (roles, Err(wait())),
        Decision::Change(roles) => (roles.clone(), Ok(Some(roles))),
    };
    let expected = current.map(|roles| roles.version);
    core.proposer.propose(/* request */ None, Command::SetRegistryRoles { host, expected, roles }).await?;
    response
}

/// Reasons why running replicas of a registry do not serve.
#[derive(Default)]
pub(crate) struct IdleReplicas {
    /// Address of a primary that waits for its standbys.
    pub(crate) waiting_primary: Option<String>,
    /// Addresses of the replicas that may have images which the primary lacks.
    pub(crate) diverged: Vec<String>,
}

/// Returns the replicas of the registry `host` that need a person.
pub(crate) fn find_idle_replicas(sessions: &Sessions, state: &State, host: &str) -> IdleReplicas {
    let RegistryReports { started, reports } = sessions.extension::<RegistryReports>();
    let reports = reports.lock();
    let roles = state.registry(host).and_then(|registry| registry.roles.as_ref());
    let Some((roles, reports)) = roles.zip(reports.get(host)) else { return IdleReplicas::default() };
    let now = started.elapsed();
    IdleReplicas {
        waiting_primary: reports.is_primary_waiting(roles, now).then(|| roles.primary.address.clone()),
        diverged: reports.list_diverged(roles, now),
    }
}

/// Returns the command with which the replica at `address` replaces a lost primary.
pub(crate) fn plan_takeover(core: &Core, host: &str, address: &str) -> Result<Command, Status> {
    let refuse = |reason: &str| Status::failed_precondition(format!("registry {host}: {reason}"));
    let state = core.published.state();
    let sessions = find_sessions(core)?;
    let current = state.registry(host).and_then(|registry| registry.roles.as_ref());
    let current = current.ok_or_else(|| refuse("it has no standbys"))?;
    let RegistryReports { started, reports } = sessions.extension::<RegistryReports>();
    let roles = reports.lock().entry(host.to_owned()).or_default().force_takeover(
        current,
        address,
        started.elapsed(),
    );
    let roles = roles.map_err(|reason| refuse(&reason))?;
    Ok(Command::SetRegistryRoles { host: host.to_owned(), expected: Some(current.version), roles })
}

fn find_sessions(core: &Core) -> Result<Arc<Sessions>, Status> {
    core.extension::<Dispatcher>()
        .current_sessions()
        .ok_or_else(|| Status::unavailable("this controller is not the leader"))
}
