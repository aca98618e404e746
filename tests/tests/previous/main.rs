//! Tests with the real programs of the previous release: the upgrade from them, and their client and agent in
//! a cluster of the present programs. `tools/scripts/build-previous` builds them.

mod adoption;
mod agents;
mod changes;
mod client;
mod defaults;
mod ledger;
mod office;
mod output;
mod programs;
mod requests;
mod shop;
mod upgrade;
