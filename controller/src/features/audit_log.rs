//! Reading and exporting the audit log. [`crate::access::audit`] writes it.
//!
//! * `api`: the gRPC service; `delivery`: the leader's loop that sends the entries to a log server

mod api;
mod delivery;

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::service::Routes;

use crate::{
    core::{Core, Extension},
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};
use api::AuditService;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(AuditService::server(core.clone()))
    }

    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, _: &Arc<Sessions>) {
        spawn_outward(loops, core, delivery::run(core.clone()));
    }
}

/// Error of the last attempt to send entries to the log server, if that attempt has failed.
#[derive(Default)]
struct DeliveryError(Mutex<Option<String>>);

impl Extension<Core> for DeliveryError {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}
