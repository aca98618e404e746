//! The part of a client's call that decisions need. It has no connection to Raft, so the decisions also run
//! on a state without a controller.

use std::collections::BTreeMap;

use tonic::Status;

use super::refuse;
use crate::core::{propose::WriteError, vault::Vault};
use wharf_leader::{
    data_effects::check_started_databases,
    preview::{check_firewalls, check_taken_ports},
    routing::needs_ingress,
};
use wharf_model::{NetworkSpec, ServiceName, ServiceSpec, ids::Timestamp};
use wharf_replicated::{
    access::{
        Rights, SocketUpdate, assign_socket_account, check_authorship, hide_foreign_names, record_author,
    },
    command::Command,
    handlers::{check_command, check_quotas},
    state::State,
};

/// Client that asks for a change.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    /// Its roles.
    pub rights: &'a Rights,
    /// Id of its account; `None` for the certificate of an admin.
    pub account: Option<&'a str>,
    /// Key of the secrets and files that the change stores.
    pub vault: &'a Vault,
    /// Time of the request. The state only has the time of its last change.
    pub now: Timestamp,
}

impl Requester<'_> {
    /// Checks a command without proposing it.
    ///
    /// # Errors
    /// If a role, a permit or a quota does not allow the command, if it takes a port from the proxies, or if
    /// it opens a port that a firewall does not admit.
    pub fn check(&self, state: &State, command: &Command) -> Result<(), Status> {
        check_command(state, self.rights, command)
            .and_then(|()| check_started_databases(state, command))
            .and_then(|()| check_authorship(state, self.rights, command))
            .and_then(|()| check_quotas(state, command))
            .map_err(refuse)?;
        check_taken_ports(state, self.rights, command)
            .and_then(|()| check_firewalls(state, command))
            .map_err(|error| WriteError::Rejected(error).into())
    }

    /// Returns an error of the state machine as this client may read it.
    pub(crate) fn confine_error(&self, state: &State, error: Status) -> Status {
        if self.rights.is_admin() {
            return error;
        }
        let message = hide_foreign_names(state, self.rights, error.message());
        Status::with_details_and_metadata(
            error.code(),
            message,
            error.details().to_vec().into(),
            error.metadata().clone(),
        )
    }

    /// Completes the new spec of a service: sets its author, whether its routes need the ingress network, and
    /// the account as which its containers use Docker's socket. `networks` are the networks that its stack is
    /// about to declare.
    pub(crate) fn prepare_spec(
        &self,
        state: &State,
        name: Option<&ServiceName>,
        spec: &mut ServiceSpec,
        networks: &BTreeMap<String, NetworkSpec>,
        update: SocketUpdate,
    ) -> Result<(), Status> {
        let previous = name.and_then(|name| state.service_named(name)).map(|service| &*service.spec);
        record_author(state, self.rights, previous, spec, update);
        spec.template.container.joins_ingress = needs_ingress(state, spec, networks);
        spec.lower_to(state.level());
        let assigned = assign_socket_account(state, (self.account, self.rights), previous, spec, update);
        assigned.map_err(|refusal| Status::invalid_argument(refusal.0))
    }
}
