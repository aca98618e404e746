//! Tests with the real programs of the previous release: the upgrade from them, and their client and agent in
//! a cluster of the present programs. `tools/scripts/build-previous` builds them.

mod adoption;
mod agents;
mod changes;
mod client;
mod copies;
#[path = "../clusters/csi_drivers/driver.rs"]
mod csi_driver;
mod defaults;
mod integrations;
mod ledger;
#[path = "../clusters/logins/provider.rs"]
mod login_provider;
mod office;
mod older_level;
mod output;
#[path = "../clusters/site_certificates/pebble.rs"]
#[allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]
mod pebble;
mod programs;
mod requests;
mod restores;
mod shop;
mod upgrade;
