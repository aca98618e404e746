//! Parses `x-wharf-standby`: the settings for keeping a copy of a volume on a second node.

use wharf_model::{SIZE_OPTION, StandbyPolicy, expand::has_placeholder, ids::Millis};

use super::field::Field;
use crate::model::Volume;
use crate::report::Report;

/// Key of the settings in a volume.
pub(super) const KEY: &str = "x-wharf-standby";

/// Parses the settings of `volume`. Their only key is `max_loss`, the longest time of writes that an
/// automatic failover may lose.
pub(super) fn parse_standby(
    field: &Field<'_>,
    volume: &Volume,
    report: &mut Report,
) -> Option<StandbyPolicy> {
    let section = field.parse_object(report)?;
    if volume.plugin().is_some() || volume.driver_opts.keys().any(|key| key != SIZE_OPTION) {
        field.error(report, "is not possible with a driver or other driver_opts than size");
    }
    if has_placeholder(&volume.name) {
        field.error(report, "is not possible for a volume with a placeholder in its name");
    }
    let Some(limit) = section.field("max_loss") else { return Some(StandbyPolicy::default()) };
    let max_loss = Millis::from(limit.parse_duration(report)?);
    if max_loss < StandbyPolicy::MIN_LOSS {
        limit.error_hint(
            report,
            "must be at least 15s",
            "to lose nothing, use the replication of the database",
        );
    }
    Some(StandbyPolicy { max_loss })
}
