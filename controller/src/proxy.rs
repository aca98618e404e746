//! The controllers' part of routes by host name. The dispatcher sends the routes to the nodes.
//!
//! * `api`: requests of clients; `listings`: what they get; `settings`: the settings as text
//! * `networks`: loop that adds the nodes with a proxy to the networks of routes
//! * `renewal`: loop that gets certificates, from the cluster's `authority` or by `acme`
//! * `addresses`: loop that keeps the A and AAAA records of routes; `dns`: the providers of these records and of DNS-01
//! * `pem`: reads and checks certificates

mod acme;
mod addresses;
mod api;
mod authority;
mod dns;
mod listings;
mod networks;
mod pem;
mod renewal;
mod settings;

pub(crate) use addresses::keep_addresses;
pub(crate) use api::ProxyService;
pub(crate) use listings::{describe_route, describe_routes, list_certificates};
pub(crate) use networks::extend_networks;
pub(crate) use renewal::keep_certificates;
