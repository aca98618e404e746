//! Stand-in for the data of a node: where the paths of a container lead, and what was written there.

use crate::registry::Image;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
    path::{Path, PathBuf},
};
use wharf_model::{
    ImageVolumeScope, MountKind, Slot, Task,
    expand::{TaskContext, expand_container},
    ids::{ServiceId, TaskId},
};
use wharf_replicated::state::State;

/// Place on a node that holds data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    Volume(String),
    /// The node's own file system.
    Host,
    /// Directory for a `VOLUME` that is no named volume yet. The tasks of a slot on one node pass it on.
    ImageDirectory(ServiceId, Slot, String),
    /// Files that end with a task.
    Container(TaskId),
    /// Read-only files of the project. Their content is not modelled.
    Project,
}

/// Path within a storage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub storage: Storage,
    pub path: PathBuf,
}

impl Location {
    fn is_within(&self, outer: &Location) -> bool {
        self.storage == outer.storage && self.path.starts_with(&outer.path)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.storage {
            Storage::Volume(name) => write!(f, "volume {name}"),
            Storage::Host => write!(f, "host path {}", self.path.display()),
            Storage::ImageDirectory(..) => f.write_str("unnamed volume of the image"),
            Storage::Container(_) => f.write_str("files of the container"),
            Storage::Project => f.write_str("files of the project"),
        }
    }
}

/// Mount of a container.
pub struct MountPoint {
    pub target: String,
    pub source: Location,
    pub is_writable: bool,
}

/// Returns the mounts of a task: those of its spec, its image volumes, and the other paths of its image.
pub fn list_mounts(state: &State, task: &Task, image: &Image) -> Vec<MountPoint> {
    let service = state.service(task.service).expect("a task has a service");
    let template = state.template_of(task).expect("a task has a template");
    let node = task.node.and_then(|node| state.node(node)).map(|node| &**node);
    let context = TaskContext::new(service, task.slot, node);
    let mut mounts = Vec::new();
    let mut add = |target: &str, storage, path: &str, is_writable| {
        if mounts.iter().all(|mount: &MountPoint| Path::new(&mount.target) != Path::new(target)) {
            let source = Location { storage, path: path.into() };
            mounts.push(MountPoint { target: target.to_owned(), source, is_writable });
        }
    };
    for mount in &expand_container(Cow::Borrowed(&template.container), &context).mounts {
        let (storage, path) = match &mount.kind {
            MountKind::Bind { source, .. } => (Storage::Host, source.as_str()),
            MountKind::Volume { name: Some(name), subpath, .. } => {
                // This disk has the copy of a project's directory at the root of its volume.
                let is_copy = state.volume(name).is_some_and(|volume| volume.spec.is_directory());
                let subpath = subpath.as_deref().filter(|path| !(is_copy && *path == "content"));
                (Storage::Volume(name.clone()), subpath.unwrap_or_default())
            }
            MountKind::Directory(found) => (Storage::Volume(found.volume.clone()), found.subpath.as_str()),
            MountKind::Project { source, .. } => (Storage::Project, source.as_str()),
            MountKind::Volume { name: None, .. } | MountKind::Tmpfs { .. } => {
                (Storage::Container(task.id), mount.target.as_str())
            }
        };
        add(&mount.target, storage, path, !mount.read_only);
    }
    for (name, mount) in service.list_task_image_volumes(task) {
        add(&mount.path, Storage::Volume(name.to_string()), "", true);
    }
    if state.find_image_volume_scope(service) != ImageVolumeScope::Task {
        for path in &image.volumes {
            add(path, Storage::ImageDirectory(task.service, task.slot, path.clone()), "", true);
        }
    }
    let source = Location { storage: Storage::Container(task.id), path: "/".into() };
    mounts.push(MountPoint { target: "/".to_owned(), source, is_writable: !template.container.read_only });
    mounts
}

/// Returns where an absolute path of a container leads, and whether it can be written.
pub fn locate(mounts: &[MountPoint], path: &Path) -> Option<(Location, bool)> {
    let outer = mounts.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.target).ok()?)));
    let (mount, rest) = outer.min_by_key(|(_, rest)| rest.components().count())?;
    let path = mount.source.path.components().chain(rest.components()).collect();
    Some((Location { storage: mount.source.storage.clone(), path }, mount.is_writable))
}

/// The writes at each location of a node, oldest first.
#[derive(Default)]
pub struct Disk(BTreeMap<Location, Vec<String>>);

impl Disk {
    pub fn append(&mut self, location: Location, text: &str) {
        self.0.entry(location).or_default().push(text.to_owned());
    }

    pub fn read(&self, location: &Location) -> &[String] {
        self.0.get(location).map_or(&[], Vec::as_slice)
    }

    /// Returns where a text was written.
    pub fn find_text(&self, text: &str) -> Option<&Location> {
        self.0.iter().find(|(_, writes)| writes.iter().any(|write| write == text)).map(|(found, _)| found)
    }

    /// Returns whether something was written at or below a location.
    pub fn has_data(&self, outer: &Location) -> bool {
        self.0.keys().any(|location| location.is_within(outer))
    }

    /// Takes the files of a storage away, and returns them.
    pub fn take(&mut self, storage: &Storage) -> Disk {
        let (taken, kept) =
            mem::take(&mut self.0).into_iter().partition(|(location, _)| location.storage == *storage);
        self.0 = kept;
        Disk(taken)
    }

    /// Returns a copy of the files at or below a location.
    pub fn copy(&self, outer: &Location) -> Disk {
        let mut files = self.0.clone();
        files.retain(|location, _| location.is_within(outer));
        Disk(files)
    }

    /// Replaces the files at or below a location.
    pub fn replace(&mut self, outer: &Location, files: &Disk) {
        self.0.retain(|location, _| !location.is_within(outer));
        self.0.extend(files.0.clone());
    }

    /// Puts files back, which hide those at the same locations.
    pub fn put_back(&mut self, files: Disk) {
        self.0.extend(files.0);
    }

    /// Returns the storages that were written.
    pub fn list_storages(&self) -> BTreeSet<Storage> {
        self.0.keys().map(|location| location.storage.clone()).collect()
    }

    pub fn delete(&mut self, storage: &Storage) {
        self.0.retain(|location, _| location.storage != *storage);
    }

    pub fn rename(&mut self, from: &Storage, to: &Storage) {
        for (mut location, writes) in mem::take(&mut self.0) {
            if location.storage == *from {
                location.storage = to.clone();
            }
            self.0.entry(location).or_default().extend(writes);
        }
    }
}
