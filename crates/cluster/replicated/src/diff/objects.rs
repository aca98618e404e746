//! Compares two specs of a volume or of a network.

use super::{
    Difference, DifferenceKind, diff_settings,
    settings::{Setting, Settings, add_settings},
    values::Notation,
};
use serde::Serialize;
use serde_json::Value;
use wharf_model::{NetworkSpec, VolumeSpec};

/// Prefixes of paths in a serialized volume, with their names in Compose. The first match counts.
const VOLUME_NAMES: &[(&str, &str)] = &[
    ("options.", "driver_opts."),
    ("backup.is_off", "x-wharf-backup.off"),
    ("backup.schedule.cron", "x-wharf-backup.schedule"),
    ("backup.schedule.", "x-wharf-backup."),
    ("backup.", "x-wharf-backup."),
    ("standby.", "x-wharf-standby."),
    ("csi.", "x-cluster-spec."),
];

/// Returns the settings in which two specs of a volume differ, including those of its backups and standby.
#[must_use]
pub fn diff_volumes(from: &VolumeSpec, to: &VolumeSpec) -> Vec<Difference> {
    let sections = [
        ("x-wharf-backup", from.backup.is_some(), to.backup.is_some()),
        ("x-wharf-standby", from.standby.is_some(), to.standby.is_some()),
    ];
    // A section may have no keys, and still has an effect.
    let switched = sections.into_iter().filter(|(_, had, has)| had != has).map(|(name, _, has)| {
        Difference::new(name, if has { DifferenceKind::Added } else { DifferenceKind::Removed })
    });
    // The keys of a section that goes are of no interest.
    let from = VolumeSpec {
        backup: to.backup.as_ref().and(from.backup.clone()),
        standby: to.standby.and(from.standby),
        ..from.clone()
    };
    let keys = diff_settings(&collect_volume(from), &collect_volume(to.clone()));
    switched.chain(keys).collect()
}

fn collect_volume(mut spec: VolumeSpec) -> Settings {
    // The author is in nobody's file.
    if let Some(policy) = &mut spec.backup {
        std::sync::Arc::make_mut(policy).author = wharf_model::Author::default();
    }
    collect(VOLUME_NAMES, &spec)
}

/// Returns the settings in which two specs of a network differ.
#[must_use]
pub fn diff_networks(from: &NetworkSpec, to: &NetworkSpec) -> Vec<Difference> {
    let collect_network = |spec: &NetworkSpec| {
        let mut settings = collect(&[], &NetworkSpec { subnet: None, ..spec.clone() });
        settings.extend(spec.subnet.map(|subnet| ("subnet".to_owned(), Setting::Text(subnet.to_string()))));
        settings
    };
    diff_settings(&collect_network(from), &collect_network(to))
}

fn collect(names: &[(&str, &str)], spec: &impl Serialize) -> Settings {
    let mut settings = Settings::new();
    let value = serde_json::to_value(spec).unwrap_or(Value::Null);
    add_settings(names, "", &value, Notation::Exact, &mut settings);
    settings
}
