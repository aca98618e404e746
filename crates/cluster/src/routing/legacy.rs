//! Routes at older feature levels: there are no proxies below level 5, and no owners of records below 8.

use super::{Routing, addresses::ManagedHost};
use crate::{level::Level, state::State};

impl Routing {
    /// Derives the routes of a state.
    #[must_use]
    pub fn derive(state: &State) -> Routing {
        if state.level() < Level::ROUTES { Routing::default() } else { Routing::build(state) }
    }
}

/// Removes the owners that `level` cannot store. The leader compares them with the stored ones.
pub(super) fn lower_hosts(hosts: &mut [ManagedHost], level: Level) {
    if level < Level::RECORD_OWNERS {
        for host in hosts {
            host.owner = None;
        }
    }
}
