//! Context of a client's call, through which handlers propose commands.
//!
//! `Call::propose` checks a command against the client's roles, permits and quotas, attaches its audit entry,
//! and proposes it to Raft. Every command that a client causes is checked here, in its final form.
//!
//! The *gate*, the middleware in front of all gRPC services, has identified the client before. In a
//! *delegated* call, the leader itself is the client, and acts in the name of a user, for example to deploy
//! from Git.

use std::{collections::BTreeMap, ops::Deref, pin::Pin, sync::Arc};

use tokio_stream::Stream;
use tonic::{Request, Status};

use crate::{
    access::{
        Requester, audit,
        database_starts::Turn,
        delegation::Delegation,
        gate::{Actor, Caller},
        traces::TracedRequest,
    },
    base::shared_limit::Holder,
    core::{
        Core,
        propose::{Committed, WriteError},
    },
};
use wharf_leader::data_effects::may_start_database;
use wharf_model::{AuditEntry, Delegate, NetworkSpec, Principal, ServiceName, ServiceSpec, ids::RequestId};
use wharf_replicated::{
    access::{Refusal, Rights, SocketUpdate},
    command::Command,
    handlers::derive_events,
    state::State,
};
use wharf_traces::SpanContext;

/// Streamed response to a call.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Returns the error for a request that the client's rights or a quota do not allow.
#[must_use]
pub fn refuse(refusal: Refusal) -> Status {
    Status::permission_denied(refusal.0)
}

/// Context of an admitted call: the controller, and the client with its permissions.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) core: Arc<Core>,
    /// Name and rights of the client.
    pub(crate) actor: Actor,
    /// Span of the client, if it is part of a trace.
    pub(crate) trace: Option<SpanContext>,
    /// Certificate and connection of the client; `None` for the users of a node's own Docker socket.
    pub(crate) caller: Option<Caller>,
    /// Log index of the state when the call began.
    pub(crate) first_index: u64,
}

impl Deref for Call {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl Call {
    /// Returns the call that the gate has admitted.
    pub(crate) fn from_request<T>(core: &Arc<Core>, request: &Request<T>) -> Result<Self, Status> {
        let trace = request
            .metadata()
            .get(wharf_traces::HEADER)
            .and_then(|value| SpanContext::parse(value.to_str().ok()?));
        let caller = request.extensions().get::<Caller>().cloned();
        let actor = Actor::from_extensions(request)?.clone();
        Ok(Call { core: core.clone(), actor, trace, caller, first_index: core.published.view().index })
    }

    /// Returns the client in the form in which the cluster stores it, to act in its name later.
    pub(crate) fn to_delegate(&self) -> Delegate {
        let account = self.actor.account.clone().map_or(Principal::Admin, Principal::Account);
        // A client without an account has an admin's certificate, and is stored by that certificate's id.
        let admin = match (&account, self.caller.as_ref().and_then(Caller::identity)) {
            (Principal::Admin, Some(identity)) => identity.id.clone(),
            _ => String::new(),
        };
        Delegate { name: self.actor.name.to_string(), account, admin }
    }

    /// Returns the purpose of a delegated call, or `None` for other calls.
    pub(crate) fn find_delegation(&self) -> Option<&Delegation> {
        self.caller.as_ref()?.delegation()
    }

    /// Adds to an entry why the leader acts for the client, if it does.
    fn add_note(&self, mut entry: AuditEntry) -> AuditEntry {
        if let Some(Delegation { note, .. }) = self.find_delegation() {
            let separator = if entry.detail.is_empty() { "" } else { "; " };
            entry.detail = format!("{note}{separator}{}", entry.detail);
        }
        entry
    }

    /// Returns the roles of the client.
    pub(crate) fn rights(&self) -> &Rights {
        &self.actor.rights
    }

    /// Returns the client as the holder of places in shared limits. Containers use their account's share.
    pub(crate) fn to_holder(&self) -> Holder {
        let Actor { name, account, rights, .. } = &self.actor;
        Holder {
            id: account.as_ref().unwrap_or(name).clone(),
            name: name.clone(),
            is_admin: rights.is_admin(),
        }
    }

    /// Returns the client in the form that plans and checks need.
    pub(crate) fn to_requester(&self) -> Requester<'_> {
        Requester {
            rights: self.rights(),
            account: self.actor.account.as_deref(),
            vault: &self.vault,
            now: self.proposer.now(),
        }
    }

    /// Checks a command without proposing it.
    pub(crate) fn check(&self, state: &State, command: &Command) -> Result<(), Status> {
        self.to_requester().check(state, command)
    }

    /// Checks a command, proposes it, and waits until it is applied. A repeated request id returns the first
    /// result. A command that can lose data is refused here, so that no handler can forget its check.
    pub(crate) async fn propose(&self, request: RequestId, command: Command) -> Result<Committed, Status> {
        if command.find_impact().can_lose_data() {
            return Err(Status::internal("the change has skipped the check of its data; report this fault"));
        }
        self.propose_change(request, command).await
    }

    /// Works as [`Call::propose`], also for a command that can lose data. That must have passed
    /// `plans::check_losses` or `plans::check_plan`, unless its user has accepted the loss.
    pub(crate) async fn propose_change(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<Committed, Status> {
        if !may_start_database(&self.published.state(), &command) {
            return self.propose_checked(request, command).await;
        }
        let turn = Turn::take(&self.core).await;
        let state = self.published.state();
        // A retry would meet its first attempt, and a refused caller must not learn what the stack contains.
        if state.request_outcome(request).is_none() && self.check(&state, &command).is_ok() {
            let checked = turn.check_again(self.first_index, &command);
            checked
                .map_err(|status| self.record_failure(audit::describe_command(&state, &command), status))?;
        }
        drop(state);
        // A spawned Tokio task keeps the turn, because the proposal continues if the client disconnects.
        let call = self.clone();
        let proposal = tokio::spawn(async move {
            let result = call.propose_checked(request, command).await;
            drop(turn);
            result
        });
        proposal.await.map_err(|error| Status::internal(format!("the request failed: {error}")))?
    }

    /// Checks a command against roles, permits and quotas, and proposes it.
    async fn propose_checked(&self, request: RequestId, command: Command) -> Result<Committed, Status> {
        let state = self.published.state();
        // The lock below protects checks that depend on other writes. An admin's command in a cluster without
        // quotas has none. If its check fails, the path below records the refusal.
        if self.rights().is_admin() && state.quotas().next().is_none() && self.check(&state, &command).is_ok()
        {
            drop(state);
            return self.propose_audited(request, command).await;
        }
        // Checks and proposals run one at a time. Otherwise, two requests could both pass the check for the
        // rest of a quota, or for the same free name. A spawned Tokio task holds the lock, because the
        // proposal continues if the client disconnects.
        let lock = self.checked_writes.clone().lock_owned().await;
        let call = self.clone();
        let proposal = tokio::spawn(async move {
            let result = call.check_and_propose(request, command).await;
            drop(lock);
            result
        });
        proposal.await.map_err(|error| Status::internal(format!("the request failed: {error}")))?
    }

    /// Checks and proposes a command, while the caller holds the lock `checked_writes`.
    async fn check_and_propose(&self, request: RequestId, command: Command) -> Result<Committed, Status> {
        let view = self.published.view();
        // A retry returns the stored result. Its first attempt may have changed what the check depends on.
        if let Some(outcome) = view.state.request_outcome(request) {
            let reply =
                outcome.clone().map_err(|error| self.confine_error(WriteError::from(error).into()))?;
            return Ok(Committed { index: view.index, reply });
        }
        if let Err(status) = self.check_and_try(&view.state, &command) {
            return Err(self.record_failure(audit::describe_command(&view.state, &command), status));
        }
        self.propose_audited(request, command).await.map_err(|error| self.confine_error(error))
    }

    /// Returns an error as this client may read it.
    pub(crate) fn confine_error(&self, error: Status) -> Status {
        self.to_requester().confine_error(&self.published.state(), error)
    }

    /// Checks a command, and also tries it on `state` without applying it.
    ///
    /// The permission checks let a command pass if the state machine would reject it now. Such a command must
    /// not be proposed, because it could succeed unchecked in a later state.
    fn check_and_try(&self, state: &State, command: &Command) -> Result<(), Status> {
        self.check(state, command)?;
        derive_events(state, command)
            .map(drop)
            .map_err(|error| self.confine_error(WriteError::Rejected(error).into()))
    }

    /// Proposes a command that has passed the checks, together with its audit entry, and traces it.
    async fn propose_audited(&self, request: RequestId, command: Command) -> Result<Committed, Status> {
        let entry =
            Some(Box::new(self.attribute(audit::describe_command(&self.published.state(), &command))));
        let traced = TracedRequest::begin(self, self.trace, &self.actor.name, &command);
        // A delegated deployment can wrap its command, so that its cause is recorded in the same Raft entry.
        let command = match self.find_delegation().and_then(|delegation| delegation.enclose.as_ref()) {
            Some(enclose) if matches!(command, Command::ApplyStack { .. }) => enclose(command),
            _ => command,
        };
        let result = self.proposer.propose_audited(Some(request), command, entry).await.map_err(Status::from);
        if let Some(traced) = traced {
            traced.finish(&self.core, result.as_ref().err());
        }
        result
    }

    /// Adds the client to an entry of the audit log.
    pub(crate) fn attribute(&self, entry: AuditEntry) -> AuditEntry {
        audit::attribute(self.add_note(entry), &self.actor.name, self.actor.address)
    }

    /// Records a request that has failed, and returns its error.
    pub(crate) fn record_failure(&self, entry: AuditEntry, status: Status) -> Status {
        audit::record_failure(self, self.add_note(entry), (&self.actor.name, self.actor.address), status)
    }

    /// Records the decision about an action that is not a command, and returns it. An allowed action begins
    /// after its entry is committed.
    pub(crate) async fn record_decision(
        &self,
        entry: AuditEntry,
        decision: Result<(), Status>,
    ) -> Result<(), Status> {
        if let Err(status) = decision {
            return Err(self.record_failure(entry, status));
        }
        audit::record_allowed(self, self.attribute(entry)).await
    }

    /// Completes the new spec of a service, as [`Requester::prepare_spec`] does.
    pub(crate) fn prepare_spec(
        &self,
        state: &State,
        name: Option<&ServiceName>,
        spec: &mut ServiceSpec,
        networks: &BTreeMap<String, NetworkSpec>,
        update: SocketUpdate,
    ) -> Result<(), Status> {
        self.to_requester().prepare_spec(state, name, spec, networks, update)
    }
}
