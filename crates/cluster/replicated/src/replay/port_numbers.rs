//! Numbers of published ports at older feature levels. Old logs are replayed with this rule, so it must not
//! change.

use crate::handlers::networks::ports::AvoidedNumbers;
use wharf_model::level::Level;

/// Returns the numbers that `level` avoids.
pub(crate) fn lower(mut avoided: AvoidedNumbers<'_>, level: Level) -> AvoidedNumbers<'_> {
    if level < Level::RESERVED_PROXY_PORTS {
        avoided.as_new = &[];
    }
    if level < Level::RENUMBERED_PROXY_PORTS {
        avoided.as_old = &[];
    }
    avoided
}
