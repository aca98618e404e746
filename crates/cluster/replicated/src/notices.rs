//! *Notices*: risks for data that may be intended. `wharf status` and the console show them, but they are no
//! problems, and change no exit code. They follow from the state, which only stores their dismissal.

mod backups;
mod left_behind;

pub use backups::describe_ended_backups;

use crate::{
    access::{Action, Rights, find_volume_owner},
    backup::{Coverage, assess_coverage, describe_data_without_backup},
    state::{State, VolumeUsers},
};
use std::collections::BTreeSet;
use wharf_model::{
    DataId, DataRecord, NoticeId, NoticeKind, PREVIEW_MARK, ServiceName, Volume, ids::Timestamp,
};
use wharf_units::text::quote_word;

/// Risk for data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `None` for the line about all data without a backup, which cannot be dismissed.
    pub id: Option<NoticeId>,
    /// Stack whose users may dismiss it; empty without an id.
    pub stack: String,
    /// What is at risk, and how to end that.
    pub text: String,
}

/// Returns the notices that a user may see and nobody has dismissed. `stack` limits them to the data of one
/// stack, unless it is empty.
#[must_use]
pub fn list_notices(state: &State, rights: &Rights, stack: &str) -> Vec<Notice> {
    let without_backup = describe_data_without_backup(state, rights, stack);
    let without_backup = without_backup.map(|text| Notice { id: None, stack: String::new(), text });
    let is_shown = |found: &Finding| {
        let is_of_stack = found.owner == stack || found.users.iter().any(|user| *user.stack == *stack);
        (stack.is_empty() || is_of_stack)
            && rights.allows(Action::Read, &found.owner)
            && found.id.kind != NoticeKind::NotSaved
            && !found.is_dismissed(state)
    };
    let shown = list_findings(state, rights).into_iter().filter(is_shown);
    let shown = shown.map(|found| Notice { id: Some(found.id), stack: found.owner, text: found.text });
    without_backup.into_iter().chain(shown).collect()
}

/// Mounted data that the default backups leave out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsavedData {
    /// Id with which a user declines its backups.
    pub id: NoticeId,
    /// Stack that mounts it.
    pub stack: String,
    /// Why it is left out, and how to include it.
    pub text: String,
}

/// Returns the data that the default backups leave out, and for which nobody has declined them. It is a
/// problem, and only shares its dismissal with the notices.
#[must_use]
pub fn list_unsaved_data(state: &State) -> Vec<UnsavedData> {
    let mut findings = backups::list(state, &state.index_volume_users());
    let mut names = BTreeSet::new();
    findings.retain(|found| {
        found.id.kind == NoticeKind::NotSaved
            && !found.owner.contains(PREVIEW_MARK)
            && !found.is_dismissed(state)
            && names.insert((found.id.data.clone(), found.owner.clone()))
    });
    let convert = |found: Finding| UnsavedData { id: found.id, stack: found.owner, text: found.text };
    findings.into_iter().map(convert).collect()
}

/// Returns whether the cause of a notice is there, dismissed or not.
pub(crate) fn has_notice(state: &State, id: &NoticeId) -> bool {
    list_findings(state, &Rights::ADMIN).iter().any(|found| found.id == *id)
}

/// Notice before its selection for a user.
struct Finding {
    id: NoticeId,
    owner: String,
    /// Services that mount the data or may miss it, which may be of other stacks.
    users: BTreeSet<ServiceName>,
    text: String,
}

impl Finding {
    fn is_dismissed(&self, state: &State) -> bool {
        state.find_data(&self.id.data).is_some_and(|record| record.is_dismissed(self.id.kind))
    }
}

/// Returns all notices. Their texts name no service that `rights` hide.
fn list_findings(state: &State, rights: &Rights) -> Vec<Finding> {
    let users = state.index_volume_users();
    let mut findings = left_behind::list(state, &users, rights);
    for volume in state.volumes().filter(|volume| !volume.removing) {
        findings.extend(find_ended_backups(state, &users, volume));
        findings.extend(find_bound_service(state, &users, volume));
    }
    findings.extend(state.list_data().filter_map(|(data, record)| find_empty_start(state, data, record)));
    findings.extend(backups::list(state, &users));
    // A preview is a temporary stack for a Git branch.
    findings.retain(|found| !found.owner.contains(PREVIEW_MARK));
    findings.sort_by_key(|found| found.id.kind);
    findings
}

/// Finds a volume that services use, whose backups once had a schedule. Without any backup, the line about
/// such data names it.
fn find_ended_backups(state: &State, users: &VolumeUsers<'_>, volume: &Volume) -> Option<Finding> {
    // Only a schedule sets this time.
    let had_schedule = volume.backups.handled_until != Timestamp::default();
    let has_schedule = state.active_backup_policy(volume).is_some_and(|policy| policy.schedule.is_some());
    if !had_schedule || has_schedule || volume.backups.last_good.is_none() {
        return None;
    }
    if volume.spec.declines_backups() || assess_coverage(state, volume) != Coverage::Unconcerned {
        return None;
    }
    let name = &volume.name;
    let users = users.list_services(name);
    let text = format!(
        "volume {name} is in use, and gets no new backups, because no stack declares their schedule any more; for \
         new ones, add x-wharf-backup to the volume"
    );
    (!users.is_empty()).then(|| create_finding(NoticeKind::BackupsEnded, volume, users, text))
}

/// Finds an image volume that binds its service to a node, although the service's file declares no such data.
fn find_bound_service(state: &State, users: &VolumeUsers<'_>, volume: &Volume) -> Option<Finding> {
    let mount = volume.image_mount.as_deref()?;
    let service = state.service_named(&mount.service).filter(|service| !service.spec.mode.is_global())?;
    let container = &service.spec.template.container;
    let (node, node_name) = volume.data.list_named_homes().next()?;
    let is_bound_by_file = || {
        let mounts = state.list_data_mounts(&service.name, container, mount.slot);
        mounts.iter().filter(|other| container.has_mount_at(&other.target)).any(|other| {
            let is_shared = state.volume(other.data.as_str()).is_some_and(|volume| volume.is_shared());
            other.is_writable
                && !is_shared
                && state.find_data(&other.data).is_some_and(|record| record.is_on(node))
        })
    };
    // Whoever has declared its backups knows that it is data.
    if !mount.applies_to(container) || volume.spec.backup.is_some() || is_bound_by_file() {
        return None;
    }
    let text = format!(
        "{} is bound to {node_name}, because it has written to {}, which its image declares as a volume: it waits if that \
         node is lost, and stops before each update; if the data can go, list the path in x-wharf-disposable",
        service.name,
        quote_word(&mount.path)
    );
    Some(create_finding(NoticeKind::BoundToNode, volume, users.list_services(&volume.name), text))
}

/// Finds data whose written files were gone when a service that still exists started. People delete a
/// directory after `wharf down` in order to begin anew, so its task does not wait.
fn find_empty_start(state: &State, data: DataId, record: &DataRecord) -> Option<Finding> {
    let task = record.find_empty_start()?;
    // Services and tasks get their ids from one counter.
    let writer = record.list_writers().iter().find(|writer| {
        writer.task >= task
            && !writer.is_run()
            && state.service_named(&writer.service).is_some_and(|service| service.id.0 < task.0)
    })?;
    let text = format!(
        "{} has started empty in {}, because the files that were written to {} were gone; if that was not intended, \
         stop the service, and put them back, or restore them if they have a backup",
        writer.service,
        quote_word(&writer.target),
        quote_word(state.find_data_path(&data)?)
    );
    let id = NoticeId { kind: NoticeKind::StartedEmpty, data };
    Some(Finding { id, owner: writer.service.stack.to_string(), users: BTreeSet::new(), text })
}

fn create_finding(kind: NoticeKind, volume: &Volume, users: BTreeSet<ServiceName>, text: String) -> Finding {
    let id = NoticeId { kind, data: DataId::Volume(volume.name.clone()) };
    Finding { id, owner: find_volume_owner(volume).to_owned(), users, text }
}
