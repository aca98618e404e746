//! Finds the volumes that are deleted, or that lose their backups or their standby.

use super::{DataEffect, EffectKind, uses::Comparison};
use std::collections::BTreeMap;
use wharf_model::{DataId, ServiceName};
use wharf_replicated::backup::{
    Coverage, Omission, assess_coverage, find_backup_policy, has_default_backups,
};

pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let (before, after) = (comparison.before, comparison.after);
    let no_user = ServiceName::new(comparison.stack, "");
    let declared = before.stack(comparison.stack).into_iter().flat_map(|stack| stack.volumes.keys());
    let mut users: BTreeMap<&str, &ServiceName> = declared.map(|name| (name.as_str(), &no_user)).collect();
    for used in &comparison.past {
        if let DataId::Volume(name) = &used.data {
            users.insert(&**name, &used.service);
        }
    }
    let mut effects = Vec::new();
    for (name, service) in users {
        let Some(old) = before.volume(name).filter(|old| !old.removing) else { continue };
        let data = DataId::Volume(old.name.clone());
        let has_data = before.may_be_written(&data) || old.backups.last_good.is_some();
        let mut add = |kind| effects.push(DataEffect::new(service, &data, kind));
        let Some(new) = after.volume(name).filter(|new| !new.removing) else {
            if has_data {
                add(EffectKind::Deleted);
            }
            continue;
        };
        // Backups only pause during a `down`.
        let returns = before.stack(comparison.stack).is_none() && after.find_declaring_stack(new).is_some();
        let policy = if returns {
            old.spec.find_wanted_backup().map(|policy| &**policy)
        } else {
            before.active_backup_policy(old)
        };
        // They are also for what is written later.
        let ends_declared = policy.is_some_and(|policy| {
            after
                .active_backup_policy(new)
                .is_none_or(|kept| kept.schedule.is_none() && policy.schedule.is_some())
        });
        // A user who gives the volume another directory ends them, although the file says nothing about them.
        let lacks_permit = assess_coverage(after, new) == Coverage::Omitted(Omission::RepositoryPermit);
        let ends_default = (old.backups.last_good.is_some() || lacks_permit)
            && has_default_backups(before, old)
            && find_backup_policy(after, new).is_none_or(|kept| kept.schedule.is_none());
        if ends_declared || ends_default {
            add(EffectKind::BackupEnds);
        }
        if has_data && old.spec.standby.is_some() && new.spec.standby.is_none() {
            add(EffectKind::StandbyEnds);
        }
    }
    effects
}
