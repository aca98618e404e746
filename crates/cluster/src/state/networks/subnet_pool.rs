//! The range from which networks get their subnets, unless they declare one.

use crate::{
    event::Event,
    level::Level,
    model::{AuditEntry, Subnet},
    state::{
        Rejection, State,
        handler::{Handler, Rules},
    },
};
use std::net::Ipv4Addr;

/// Default pool: 10.64.0.0/10.
const DEFAULT_POOL: (Ipv4Addr, u8) = (Ipv4Addr::new(10, 64, 0, 0), 10);
/// Longest prefix of a pool: room for four overlay networks.
const MAX_POOL_PREFIX: u8 = 16;

impl State {
    /// Returns the range from which new networks get their subnets.
    #[must_use]
    pub fn subnet_pool(&self) -> Subnet {
        let chosen = self.cluster.as_ref().and_then(|info| info.subnet_pool);
        chosen.unwrap_or_else(|| Subnet::new(DEFAULT_POOL.0, DEFAULT_POOL.1))
    }
}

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
