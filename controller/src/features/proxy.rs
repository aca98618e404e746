//! The controllers' part of the built-in reverse proxy, which routes HTTP requests by host name. The
//! dispatcher sends the routes to the proxies on the nodes.
//!
//! * `api`: requests of clients; `settings`: the settings as text
//! * `access_log`: searches the requests of all nodes
//! * `networks`: loop that adds the nodes with a proxy to the networks of routes
//! * `renewal`: loop that gets TLS certificates, from the cluster's own CA (`authority`) or through `acme`
//! * `addresses`: loop that maintains the A and AAAA records of routes
//! * `dns`: clients of the DNS providers, for these records and for DNS-01 challenges
//! * `pem`: reads and checks certificates

mod access_log;
mod acme;
mod addresses;
mod api;
mod authority;
mod dns;
mod networks;
mod pem;
mod renewal;
mod settings;

use std::sync::Arc;

use tonic::service::Routes;

use crate::{
    core::{Core, Extension},
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(api::ProxyService::server(core.clone()))
    }

    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(networks::extend_networks(core.clone(), sessions.clone()));
        spawn_outward(loops, core, addresses::keep_addresses(core.clone(), sessions.clone()));
        loops.spawn(renewal::keep_certificates(core.clone(), sessions.clone()));
    }
}

/// Lock that is held from reading a stored certificate or the proxies' settings until their change is
/// applied. Commands replace whole records, so concurrent changes would undo each other.
#[derive(Default)]
struct RecordLock(tokio::sync::Mutex<()>);

impl Extension<Core> for RecordLock {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}
