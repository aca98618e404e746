//! Turns the relative bind mounts of a Compose file, such as `./data`, into volumes.
//!
//! The project's directory is on the user's machine, so containers cannot write to it. Instead, each writable
//! path becomes a project volume (`DirectorySpec`). The stack and the path alone identify the volume, so the
//! data stays the same for any service, and wherever the project lies. A path within an existing volume is
//! mounted as a subpath of that volume.
//!
//! The *source* of a mount is its path relative to the project's directory. Many of these paths are never
//! written. So the `Binding` of a volume says when it is tied to a node: when its first task is placed
//! (`AtStart`), when a node reports a write (`OnWrite`), or separately on each node (`PerNode`).
//!
//! If the project's directory is already on a node, a volume can mount its path there *in place*. That node
//! is the volume's *origin*, and is stored in `DirectorySpec::node`.
//!
//! * `nested`: the volumes that copies and moves have to include
//! * `rollback`: the volumes that an older template has to mount

mod nested;
mod rollback;

pub use nested::{
    CopiedVolumes, list_companions, list_inner_volumes, list_nested_volumes, select_copied_volumes,
};
pub use rollback::{
    find_hidden_volume, list_unshared_volumes, mount_current_volumes, share_regained_volumes,
};

use crate::state::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};
use wharf_model::{Binding, DirectoryMount, DirectorySpec, Volume, ids::NodeId};

/// Longest part of a volume's name that stands for its path, in bytes.
const MAX_PATH_NAME: usize = 60;

/// Mount of a relative path.
#[derive(Clone, Copy, Debug, Default)]
pub struct PathUse<'a> {
    /// Name of the service within its stack.
    pub service: &'a str,
    /// Path relative to the project's directory: `.`, `./data` or `../data`.
    pub source: &'a str,
    /// True unless the mount is read-only.
    pub is_writable: bool,
    /// True if the service has a task on each node.
    pub is_global: bool,
    /// True if the source is a single file.
    pub is_file: bool,
    /// True if there is a sign that the service will write there, such as a target named `/data`. A wrong
    /// guess only ties the volume to a node early.
    pub has_sign: bool,
    /// Node that has the very directory of the source, so that the source's volume can mount it in place.
    pub origin: Option<NodeId>,
}

/// Volumes of a stack's relative paths.
#[derive(Clone, Debug, Default)]
pub struct Arrangement {
    /// Volumes by path.
    volumes: BTreeMap<String, PathVolume>,
}

/// Volume of one relative path.
#[derive(Clone, Debug)]
struct PathVolume {
    name: String,
    spec: DirectorySpec,
}

/// Volumes that have to be on one node, and the services that link them.
struct Group<'a> {
    paths: BTreeSet<&'a str>,
    services: BTreeSet<&'a str>,
}

/// Returns the path of `inner` within `outer`: `uploads` for `./app/uploads` in `./app`. It is empty if they
/// are the same, and `None` if `inner` is not within `outer`.
#[must_use]
pub fn find_inner_path<'a>(outer: &str, inner: &'a str) -> Option<&'a str> {
    let rest = inner.strip_prefix(outer)?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    // `../../a` begins with `..`, but is outside of it.
    (!rest.split('/').any(|name| name == "..")).then_some(rest)
}

/// Returns a path and then each of its parents.
pub fn list_outer_paths(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

/// Returns the name of the volume for a path. Nodes store the data under it, so it must stay the same in
/// later versions.
///
/// A plain path stays readable, with `--` for each slash: `./app/data` becomes `shop_dir.app--data`. Other
/// paths are shortened and get a hash.
#[must_use]
pub fn format_volume_name(stack: &str, path: &str) -> String {
    if path == "." {
        return format!("{stack}_project.dir");
    }
    // A name must not contain or border on `--`, which would be mistaken for a slash.
    let is_plain = |name: &str| {
        name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && !name.starts_with('-')
            && !name.ends_with('-')
            && !name.contains("--")
            && !name.contains("..")
    };
    let inner = path.strip_prefix("./").unwrap_or(path);
    if inner.len() <= MAX_PATH_NAME && inner.split('/').all(is_plain) {
        return format!("{stack}_dir.{}", inner.replace('/', "--"));
    }
    // The hash (FNV-1a) keeps the other paths apart. Their names contain three dashes, which the name of a
    // plain path never does.
    let hash = path.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let letters: String = inner.chars().filter(char::is_ascii_alphanumeric).take(MAX_PATH_NAME / 2).collect();
    format!("{stack}_dir.{letters}---{hash:016x}")
}

/// Returns whether a directory may have data: it is tied to a node, has an origin, or a node reports data for
/// it.
#[must_use]
pub fn has_data(state: &State, volume: &Volume) -> bool {
    volume.data.has_home()
        || volume.find_origin().is_some()
        || state.nodes_with_relevant_data(&volume.name).next().is_some()
}

/// Returns the volumes that these mounts need. A writable path gets its own volume, unless it is within an
/// existing one, or within one that is used in place.
#[must_use]
pub fn arrange(state: &State, stack: &str, uses: &[PathUse<'_>]) -> Arrangement {
    let mut existing = find_existing_volumes(state, stack, uses);
    for used in uses.iter().filter(|used| used.is_writable && used.origin.is_some()) {
        if existing.find_path(used.source).is_none_or(|path| path == used.source) {
            let spec =
                DirectorySpec { path: used.source.to_owned(), node: used.origin, ..DirectorySpec::default() };
            let name = format_volume_name(stack, used.source);
            existing.volumes.insert(spec.path.clone(), PathVolume { name, spec });
        }
    }
    let mut arrangement = existing.clone();
    for used in uses.iter().filter(|used| used.is_writable && existing.find_path(used.source).is_none()) {
        let spec = DirectorySpec { path: used.source.to_owned(), ..DirectorySpec::default() };
        let name = format_volume_name(stack, used.source);
        arrangement.volumes.insert(spec.path.clone(), PathVolume { name, spec });
    }

    // For the path of each volume, find the mounts that reach it. A mount reaches the volume that contains
    // its source, and all volumes within its source.
    let mut users_by_path: BTreeMap<String, Vec<&PathUse<'_>>> = BTreeMap::new();
    for used in uses {
        let containing = arrangement.find_path(used.source).map(str::to_owned);
        let inner = arrangement.list_inner(used.source).into_iter().map(|(_, mount)| mount.source);
        for path in containing.into_iter().chain(inner) {
            users_by_path.entry(path).or_default().push(used);
        }
    }
    arrangement.volumes.retain(|path, _| users_by_path.contains_key(path));
    // Both maps now have the same keys, in the same order.
    for ((path, users), PathVolume { name, spec }) in
        users_by_path.iter().zip(arrangement.volumes.values_mut())
    {
        let has_origin = spec.node.is_some();
        spec.binding = if has_origin { Binding::AtStart } else { choose_binding(path, users, spec.binding) };
        // An existing volume does not get the mark, so that an unchanged project changes nothing after an
        // upgrade.
        let may_be_marked = state
            .volume(name)
            .is_none_or(|volume| volume.spec.directory.as_ref().is_some_and(|known| known.is_file));
        spec.is_file = may_be_marked && users.iter().all(|used| used.is_file && used.source == path.as_str());
    }
    arrangement.form_groups(&users_by_path);
    arrangement
}

/// Returns the volumes of a stack that have to stay, because they have data or may get some at any moment.
fn find_existing_volumes(state: &State, stack: &str, uses: &[PathUse<'_>]) -> Arrangement {
    let mut existing = Arrangement::default();
    for volume in state.list_directory_volumes(stack).filter(|volume| !volume.removing) {
        let Some(spec) = &volume.spec.directory else { continue };
        // The stack declares the volume and still mounts it writable, so a running task may be about to write
        // there.
        let is_in_use = || {
            state.find_declaring_stack(volume).is_some()
                && uses
                    .iter()
                    .any(|used| used.is_writable && find_inner_path(&spec.path, used.source).is_some())
        };
        let is_bound = has_data(state, volume);
        if is_bound || is_in_use() {
            // `arrange` chooses the binding and the group anew. Only a volume with data keeps `AtStart`.
            let binding = if is_bound && spec.binding == Binding::AtStart {
                Binding::AtStart
            } else {
                Binding::OnWrite
            };
            let spec =
                DirectorySpec { path: spec.path.clone(), binding, group: String::new(), ..(**spec).clone() };
            existing.volumes.insert(spec.path.clone(), PathVolume { name: volume.name.to_string(), spec });
        }
    }
    existing
}

/// Decides when the volume of `path` is tied to a node. `users` are the mounts that reach the volume.
///
/// * `PerNode` if only global services use it.
/// * `AtStart` if a write is expected, or several services may exchange files through it.
/// * Otherwise, it keeps the `previous` binding.
fn choose_binding(path: &str, users: &[&PathUse<'_>], previous: Binding) -> Binding {
    if users.iter().all(|used| used.is_global) {
        return Binding::PerNode;
    }
    let expects_write = users
        .iter()
        .any(|used| used.is_writable && used.has_sign && find_inner_path(path, used.source).is_some());
    // Services that exchange files would each write to their own copy before the first write is known, so
    // they have to start on one node. This is not assumed for a single file, nor with a global service, which
    // runs on every node.
    let has_several_services = users.iter().any(|used| used.service != users[0].service);
    let may_exchange_files = has_several_services
        && !users.iter().any(|used| used.is_global || (used.is_file && used.source == path));
    if expects_write || may_exchange_files { Binding::AtStart } else { previous }
}

impl Arrangement {
    /// Returns the binding of the volume that contains a source.
    #[must_use]
    pub fn find_binding(&self, source: &str) -> Option<Binding> {
        Some(self.volumes.get(self.find_path(source)?)?.spec.binding)
    }

    /// Returns the names and settings of the volumes, sorted by their paths.
    pub fn list_volumes(&self) -> impl DoubleEndedIterator<Item = (&str, &DirectorySpec)> {
        self.volumes.values().map(|volume| (volume.name.as_str(), &volume.spec))
    }

    /// Returns the mount of the volume that contains a source. The caller adds the version of the project's
    /// files. Returns `None` if no volume contains the source, so that nothing can write there.
    #[must_use]
    pub fn find_mount(&self, source: &str) -> Option<DirectoryMount> {
        let PathVolume { name, spec } = self.volumes.get(self.find_path(source)?)?;
        let subpath = find_inner_path(&spec.path, source)?.to_owned();
        Some(DirectoryMount {
            source: source.to_owned(),
            volume: name.clone(),
            subpath,
            is_in_place: spec.node.is_some(),
            ..DirectoryMount::default()
        })
    }

    /// Returns the mounts that a container needs to see the other volumes within a source, each with its path
    /// there.
    #[must_use]
    pub fn list_inner(&self, source: &str) -> Vec<(String, DirectoryMount)> {
        let prefix = format!("{source}/");
        let below = self.volumes.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        below
            .filter_map(|(path, _)| Some((find_inner_path(source, path)?.to_owned(), self.find_mount(path)?)))
            .collect()
    }

    /// Returns the mounts of `list_inner` with their targets in a container that has the source at `target`.
    /// It leaves out the mounts that would be hidden by the container's other `targets`.
    #[must_use]
    pub fn list_inner_mounts(
        &self,
        source: &str,
        target: &str,
        targets: &[String],
    ) -> Vec<(String, DirectoryMount)> {
        let inner = self.list_inner(source).into_iter();
        let inner = inner.map(|(path, mount)| (format!("{}/{path}", target.trim_end_matches('/')), mount));
        // Another mount hides the inner one if its target is deeper than `target`, and contains the inner
        // target.
        let is_hidden = |inner: &str| {
            targets.iter().any(|other| other.len() > target.len() && Path::new(inner).starts_with(other))
        };
        inner.filter(|(inner, _)| !is_hidden(inner)).collect()
    }

    /// Returns the path of the innermost volume that contains a source.
    fn find_path<'a>(&self, source: &'a str) -> Option<&'a str> {
        list_outer_paths(source)
            .find(|path| self.volumes.contains_key(*path) && find_inner_path(path, source).is_some())
    }

    /// Forms groups of `AtStart` volumes that have to be on one node, because they are linked by services
    /// that mount several of them. A group is named after its first path.
    fn form_groups(&mut self, users_by_path: &BTreeMap<String, Vec<&PathUse<'_>>>) {
        let mut groups: Vec<Group<'_>> = Vec::new();
        for (path, users) in users_by_path {
            if self.volumes.get(path).is_none_or(|volume| volume.spec.binding != Binding::AtStart) {
                continue;
            }
            // The volume forms a new group, which absorbs all groups that share a service with it.
            let mut paths = BTreeSet::from([path.as_str()]);
            let mut services: BTreeSet<&str> = users.iter().map(|used| used.service).collect();
            let linked: Vec<_> =
                groups.extract_if(.., |group| !group.services.is_disjoint(&services)).collect();
            for group in linked {
                paths.extend(group.paths);
                services.extend(group.services);
            }
            groups.push(Group { paths, services });
        }
        // The volumes of a single service are placed together anyway, so they need no group.
        for group in groups.iter().filter(|group| group.paths.len() > 1 && group.services.len() > 1) {
            let Some(group_name) = group.paths.first() else { continue };
            for path in &group.paths {
                if let Some(volume) = self.volumes.get_mut(*path) {
                    (*group_name).clone_into(&mut volume.spec.group);
                }
            }
        }
    }
}
