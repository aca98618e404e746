//! Finds written data that no service mounts any more, while its application goes on without it. The data of
//! a stack that was just removed is kept on purpose, and is no notice.

use super::Finding;
use crate::{
    access::{Action, Rights, find_volume_owner},
    state::{State, VolumeUsers},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_model::{
    DataId, DataRecord, DataWriter, ImageParts, NoticeId, NoticeKind, PREVIEW_MARK, Slot, Volume,
    expand::has_placeholder, ids::Timestamp,
};
use wharf_units::text::quote_word;

/// Returns the data that was left behind.
pub(super) fn list(state: &State, users: &VolumeUsers<'_>, rights: &Rights) -> Vec<Finding> {
    let paths = MountedPaths::of(state);
    let successors = index_successors(state);
    let mut findings = Vec::new();
    for (data, record) in state.list_data() {
        let Some(writer) = record.find_last_writer().filter(|writer| !writer.is_run()) else { continue };
        let volume = state.volume(data.as_str());
        // A path that is neither may be a file of settings, which an old agent has not observed.
        let is_data = volume.map_or(record.is_written() || record.has_home(), |volume| !volume.removing);
        let goes_on = state.stack(&writer.service.stack).is_some()
            || volume.is_some_and(|volume| {
                successors.get(&Role::of(writer)).is_some_and(|created| *created > volume.created)
            });
        let is_mounted = || {
            volume.is_some_and(|volume| !users.list_services(&volume.name).is_empty())
                || state.find_data_path(&data).is_some_and(|path| paths.covers(Path::new(path)))
                || (volume.is_none() && may_expand_to_its_path(state, writer))
        };
        if is_data && goes_on && state.may_be_written(&data) && !is_mounted() {
            let owner = volume.map_or(&*writer.service.stack, |volume| find_volume_owner(volume)).to_owned();
            let text = describe(state, &data, record, writer, rights);
            let id = NoticeId { kind: NoticeKind::LeftBehind, data };
            findings.push(Finding { id, owner, users: BTreeSet::new(), text });
        }
    }
    findings.extend(state.volumes().filter_map(|volume| find_left_by_replica(state, users, volume)));
    findings
}

/// Finds what a replica has left at its image's `VOLUME`. That was no volume while it was written, so it has
/// no writer, and only its name tells of its stack.
fn find_left_by_replica(state: &State, users: &VolumeUsers<'_>, volume: &Volume) -> Option<Finding> {
    if !volume.found || volume.removing || volume.data.find_last_writer().is_some() {
        return None;
    }
    let name = &volume.name;
    let (start, slot) = name.rsplit_once('-')?;
    // A node adds the id of the task if the name is taken.
    let slot: u32 = slot.split_once('.').map_or(slot, |(number, _)| number).parse().ok()?;
    let (stack, _) = start.rmatch_indices('_').map(|(at, _)| start.split_at(at)).find(|(stack, rest)| {
        rest.matches('_').count() > 1 && !stack.contains(PREVIEW_MARK) && state.stack(stack).is_some()
    })?;
    let node = &state.nodes_with_relevant_data(name).next()?.name;
    // Superseded data is a problem.
    if !users.list_services(name).is_empty() || state.find_superseding_volume(volume).is_some() {
        return None;
    }
    Some(Finding {
        id: NoticeId { kind: NoticeKind::LeftBehind, data: DataId::Volume(name.clone()) },
        owner: find_volume_owner(volume).to_owned(),
        // One service suffices to show the notice with its stack.
        users: state.services_of(stack).take(1).map(|service| service.name.clone()).collect(),
        text: format!(
            "volume {name} on {node} has data that no service mounts any more (a task of stack {stack} had it in \
             slot {slot}); mount it again, unless it can go"
        ),
    })
}

fn describe(
    state: &State,
    data: &DataId,
    record: &DataRecord,
    writer: &DataWriter,
    rights: &Rights,
) -> String {
    let place = match state.node(writer.node) {
        Some(node) if record.is_on(node.id) => format!(" on {}", node.name),
        _ => String::new(),
    };
    let origin = if rights.allows(Action::Read, &writer.service.stack) {
        format!("{} had it at {}", writer.service, quote_word(&writer.target))
    } else {
        "another stack had it".to_owned()
    };
    match data {
        DataId::Volume(name) => format!(
            "volume {name}{place} has data that no service mounts any more ({origin}); mount it again, unless it can go"
        ),
        DataId::Path(path) => format!(
            "no service mounts the directory {}{place} any more ({origin}); mount it again, unless you have moved its files",
            quote_word(path)
        ),
    }
}

/// Directories of nodes that services mount, also through volumes.
#[derive(Default)]
struct MountedPaths {
    writable: BTreeSet<PathBuf>,
    read_only: BTreeSet<PathBuf>,
}

impl MountedPaths {
    fn of(state: &State) -> Self {
        let mut paths = MountedPaths::default();
        for service in state.services().filter(|service| !service.removing) {
            let container = &service.spec.template.container;
            for mount in state.list_data_mounts(&service.name, container, Slot::Replica(1)) {
                let set = if mount.is_writable { &mut paths.writable } else { &mut paths.read_only };
                set.extend(state.find_data_path(&mount.data).map(PathBuf::from));
            }
        }
        paths
    }

    /// Returns whether a service mounts `path`, or can write around or within it. Monitors and programs for
    /// backups read whole disks, so that says nothing.
    fn covers(&self, path: &Path) -> bool {
        self.read_only.contains(path)
            || path.ancestors().any(|outer| self.writable.contains(outer))
            || self.writable.range(path.to_owned()..).next().is_some_and(|inner| inner.starts_with(path))
    }
}

/// Returns whether the writer's service has a path with placeholders at the writer's target. Each of its
/// slots and nodes may then get another directory.
fn may_expand_to_its_path(state: &State, writer: &DataWriter) -> bool {
    let mounts = state
        .service_named(&writer.service)
        .into_iter()
        .flat_map(|service| &service.spec.template.container.mounts);
    mounts
        .filter(|mount| mount.target == *writer.target)
        .any(|mount| mount.data_directory().is_some_and(has_placeholder))
}

/// What stays of a writer if its stack gets another name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Role<'a> {
    service: &'a str,
    target: &'a str,
    repository: &'a str,
}

impl<'a> Role<'a> {
    fn of(writer: &'a DataWriter) -> Self {
        Role {
            service: &writer.service.service,
            target: &writer.target,
            repository: ImageParts::split(&writer.image).repository,
        }
    }
}

/// Returns for each role of an existing service the creation time of its youngest volume.
fn index_successors(state: &State) -> BTreeMap<Role<'_>, Timestamp> {
    let mut successors = BTreeMap::new();
    for volume in state.volumes() {
        let Some(writer) = volume.data.find_last_writer() else { continue };
        if state.service_named(&writer.service).is_some() && !writer.service.stack.contains(PREVIEW_MARK) {
            let created = successors.entry(Role::of(writer)).or_insert(volume.created);
            *created = volume.created.max(*created);
        }
    }
    successors
}
