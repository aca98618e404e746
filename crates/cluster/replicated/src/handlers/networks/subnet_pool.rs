//! Command that sets the range from which networks get their subnets.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{Rejection, State},
};
use wharf_model::{AuditEntry, Subnet, level::Level};

/// Longest prefix of a pool: room for four overlay networks.
const MAX_POOL_PREFIX: u8 = 16;

/// Changes the pool. Existing networks keep their subnets.
pub(crate) fn set(pool: Subnet) -> Handler<'static> {
    let audit = move |_: &State| AuditEntry::new("cluster.set-subnet-pool", "").with_detail(pool.to_string());
    Rules::for_admins(Level::SEVENTH, audit).with_effects(move |_| {
        if pool.prefix() > MAX_POOL_PREFIX {
            return Err(Rejection::Invalid(format!(
                "pool {pool} is too small for several networks: choose a /12, or at least a /{MAX_POOL_PREFIX}"
            )));
        }
        Ok(vec![Event::SubnetPoolSet { pool }])
    })
}
