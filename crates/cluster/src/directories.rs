//! Turns the relative bind mounts of a Compose file, such as `./data`, into volumes.
//!
//! The project's directory is on the user's machine, so containers cannot write to it. Instead, each writable
//! path becomes a volume, which is called a *directory*. The stack and the path alone identify the volume, so
//! the data stays the same for any service, and wherever the project lies. A path within an existing volume
//! is mounted as a subpath of that volume.
//!
//! Many of these paths are never written. So the `Binding` of a volume says when it is tied to a node: when
//! its first task is placed (`AtStart`), when a node reports a write (`OnWrite`), or separately on each node
//! (`PerNode`).
//!
//! * `nested`: the volumes that copies and moves have to include
//! * `rollback`: the volumes that an older template has to mount

mod nested;
mod rollback;

pub use nested::{CopiedVolumes, list_companions, list_inner_volumes, select_copied_volumes};
pub(crate) use rollback::mount_current_volumes;

use crate::{
    ids::NodeId,
    model::{Binding, DirectoryMount, DirectorySpec, Volume},
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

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
    /// True if there is a hint that the service will write there. A wrong hint only ties the volume to a node
    /// early.
    pub has_sign: bool,
}

/// Volumes of a stack's relative paths.
#[derive(Clone, Debug, Default)]
pub struct Arrangement {
    /// Names and settings, by path.
    volumes: BTreeMap<String, (String, DirectorySpec)>,
}

/// Returns the path of `inner` within `outer`. It is empty if they are the same.
#[must_use]
pub fn find_inner_path<'a>(outer: &str, inner: &'a str) -> Option<&'a str> {
    let rest = inner.strip_prefix(outer)?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    (!rest.split('/').any(|name| name == "..")).then_some(rest)
}

/// Returns a path and then each of its parents.
pub fn list_outer_paths(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

/// Returns the name of the volume for a path. Nodes store the data under it, so it must stay the same in
/// later versions.
#[must_use]
pub fn name_volume(stack: &str, path: &str) -> String {
    if path == "." {
        return format!("{stack}_project.dir");
    }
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
    // FNV-1a keeps the other paths apart. No plain path leads to three dashes.
    let hash = path.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let letters: String = inner.chars().filter(char::is_ascii_alphanumeric).take(MAX_PATH_NAME / 2).collect();
    format!("{stack}_dir.{letters}---{hash:016x}")
}

/// Returns whether a directory has a node, or a node has its data.
#[must_use]
pub fn has_data(state: &State, volume: &Volume) -> bool {
    !volume.nodes.is_empty()
        || volume.find_origin().is_some()
        || state.nodes_with_volume_data(&volume.name).next().is_some()
}

/// Returns the volumes that these mounts need. A writable path gets its own volume, unless it is within an
/// existing one.
#[must_use]
pub fn arrange(state: &State, stack: &str, uses: &[PathUse<'_>]) -> Arrangement {
    let existing = find_existing_volumes(state, stack, uses);
    let mut arrangement = existing.clone();
    for used in uses.iter().filter(|used| used.is_writable && existing.find_path(used.source).is_none()) {
        let spec = DirectorySpec { path: used.source.to_owned(), ..DirectorySpec::default() };
        arrangement.volumes.insert(spec.path.clone(), (name_volume(stack, used.source), spec));
    }

    // A mount uses the volume around its source, and all volumes within its source. Unused volumes are
    // dropped.
    let mut users: BTreeMap<String, Vec<&PathUse<'_>>> = BTreeMap::new();
    for used in uses {
        let inner = arrangement.list_inner(used.source).into_iter().map(|(_, mount)| mount.source);
        for path in arrangement.find_path(used.source).map(str::to_owned).into_iter().chain(inner) {
            users.entry(path).or_default().push(used);
        }
    }
    arrangement.volumes.retain(|path, _| users.contains_key(path));
    // Both maps now have the same keys, in the same order.
    for ((path, users), (_, spec)) in users.iter().zip(arrangement.volumes.values_mut()) {
        spec.binding =
            if spec.node.is_some() { Binding::AtStart } else { choose_binding(path, users, spec.binding) };
    }
    arrangement.form_groups(&users);
    arrangement
}

/// Returns the volumes of a stack that have to stay, because they have data or may get some at any moment.
fn find_existing_volumes(state: &State, stack: &str, uses: &[PathUse<'_>]) -> Arrangement {
    let mut existing = Arrangement::default();
    for volume in state.list_directory_volumes(stack).filter(|volume| !volume.removing) {
        let Some(spec) = &volume.spec.directory else { continue };
        // A running task may be about to write there.
        let is_in_use = || {
            state.find_declaring_stack(volume).is_some()
                && uses
                    .iter()
                    .any(|used| used.is_writable && find_inner_path(&spec.path, used.source).is_some())
        };
        let is_bound = has_data(state, volume);
        if is_bound || is_in_use() {
            let binding = if is_bound && spec.binding == Binding::AtStart {
                Binding::AtStart
            } else {
                Binding::OnWrite
            };
            let spec =
                DirectorySpec { path: spec.path.clone(), binding, group: String::new(), node: spec.node };
            existing.volumes.insert(spec.path.clone(), (volume.name.to_string(), spec));
        }
    }
    existing
}

/// Decides when the volume of `path` is tied to a node. `users` are the mounts that reach the volume.
fn choose_binding(path: &str, users: &[&PathUse<'_>], previous: Binding) -> Binding {
    if users.iter().all(|used| used.is_global) {
        return Binding::PerNode;
    }
    let has_sign = users
        .iter()
        .any(|used| used.is_writable && used.has_sign && find_inner_path(path, used.source).is_some());
    // Services that exchange files would each write to their own copy before the first write is known.
    let is_shared = users.iter().any(|used| used.service != users[0].service)
        && !users.iter().any(|used| used.is_global || (used.is_file && used.source == path));
    if has_sign || is_shared { Binding::AtStart } else { previous }
}

impl Arrangement {
    /// Returns the binding of the volume that contains a source.
    #[must_use]
    pub fn find_binding(&self, source: &str) -> Option<Binding> {
        Some(self.volumes.get(self.find_path(source)?)?.1.binding)
    }

    /// Makes the volume with this path the directory that a node has already.
    pub fn set_origin(&mut self, path: &str, node: NodeId) {
        if let Some((_, spec)) = self.volumes.get_mut(path) {
            spec.binding = Binding::AtStart;
            spec.node = Some(node);
        }
    }

    /// Returns the names and settings of the volumes, sorted by their paths.
    pub fn list_volumes(&self) -> impl DoubleEndedIterator<Item = (&str, &DirectorySpec)> {
        self.volumes.values().map(|(name, spec)| (name.as_str(), spec))
    }

    /// Returns the mount for a source, without the project's files. `None` means that nothing can write
    /// there.
    #[must_use]
    pub fn find_mount(&self, source: &str) -> Option<DirectoryMount> {
        let (volume, spec) = self.volumes.get(self.find_path(source)?)?;
        let subpath = find_inner_path(&spec.path, source)?.to_owned();
        Some(DirectoryMount {
            source: source.to_owned(),
            volume: volume.clone(),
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
    fn form_groups(&mut self, users: &BTreeMap<String, Vec<&PathUse<'_>>>) {
        // Paths and services of each group.
        let mut groups: Vec<(BTreeSet<&str>, BTreeSet<&str>)> = Vec::new();
        for (path, users) in users {
            if self.volumes.get(path).is_none_or(|(_, spec)| spec.binding != Binding::AtStart) {
                continue;
            }
            let mut paths = BTreeSet::from([path.as_str()]);
            let mut services: BTreeSet<&str> = users.iter().map(|used| used.service).collect();
            let joined: Vec<_> =
                groups.extract_if(.., |(_, others)| !others.is_disjoint(&services)).collect();
            for (other_paths, other_services) in joined {
                paths.extend(other_paths);
                services.extend(other_services);
            }
            groups.push((paths, services));
        }
        // The volumes of a single service are placed together anyway.
        for (paths, _) in groups.iter().filter(|(paths, services)| paths.len() > 1 && services.len() > 1) {
            for path in paths {
                if let (Some((_, spec)), Some(first)) = (self.volumes.get_mut(*path), paths.first()) {
                    (*first).clone_into(&mut spec.group);
                }
            }
        }
    }
}
