//! Decides whether the relative mounts of the user's files can stay as they are.
//!
//! Data must stay in place, or the way back would lose what was written to a copy. An apply uses a relative
//! path in place only under the conditions of docs/project-files.md, and uploads the others.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use wharf_compose::{Loaded, MountFrom, MountKind};

use crate::api::Container;
use crate::draft::Draft;
use crate::model::Host;
use crate::own_files::{self, OwnFiles};

/// Largest number of files and directories of a mount that a client on another machine fetches.
const MAX_FETCHED_ENTRIES: usize = 100;

/// Returns the reasons why an apply of the user's files would not give the containers the same files.
pub(crate) fn list_differences(draft: &Draft<'_>, own: &OwnFiles) -> Vec<String> {
    let host = draft.context.host;
    let mut differences = Vec::new();
    for path in own_files::list_stored_files(&own.loaded) {
        if own_files::read(host, &path).is_err() {
            differences.push(format!("{} cannot be read", path.display()));
        }
    }
    let relative = list_sources(&own.loaded);
    for &source in &relative {
        let is_shared = (list_users(host, source).iter())
            .any(|(user, _)| user.is_running() && draft.project.find_service(user).is_none());
        let is_nested = relative.iter().any(|&other| {
            other != source && (Path::new(source).starts_with(other) || Path::new(other).starts_with(source))
        });
        let is_upload = is_uploaded(host, source);
        let can_stay = is_upload || host.directories.contains(source);
        if is_writable(host, source) && (is_shared || is_nested || !can_stay) {
            differences.push(format!("{source} would become a copy, but must stay in place"));
        } else if is_upload && !host.has_client && !is_fetched(host, own, source) {
            differences.push(format!("{source} can be uploaded only by a client on {}", host.node));
        }
    }
    differences
}

/// Returns the sources of the relative mounts, without those that only inactive profiles have.
fn list_sources(loaded: &Loaded) -> BTreeSet<&String> {
    let mounts = loaded.project.services.values().flat_map(|service| &service.volumes);
    let sources = mounts.filter_map(|mount| match &mount.kind {
        MountKind::Bind { source, .. } => Some(source),
        MountKind::Volume { .. } | MountKind::Tmpfs { .. } => None,
    });
    sources.filter(|source| loaded.relative_mounts.contains_key(*source)).collect()
}

/// Returns the containers that mount a path, each with whether it may write there.
fn list_users<'a>(host: &'a Host, source: &str) -> Vec<(&'a Container, bool)> {
    let mut users = Vec::new();
    for container in &host.containers {
        let mounts = container.mounts.iter().filter(|mount| Path::new(&mount.source) == Path::new(source));
        users.extend(mounts.map(|mount| (container, mount.is_writable)));
    }
    users
}

fn is_writable(host: &Host, source: &str) -> bool {
    list_users(host, source).iter().any(|(_, is_writable)| *is_writable)
}

/// Returns whether a copy of a source serves as well: no container can write it, or it is a single file, such
/// as `./Caddyfile` without `:ro`, that none has written since its start.
fn is_uploaded(host: &Host, source: &str) -> bool {
    let file = host.file_facts.get(Path::new(source)).filter(|facts| facts.entries.is_none());
    list_users(host, source).iter().all(|(user, is_writable)| {
        let start = user.state.started_at.parse::<jiff::Timestamp>().ok();
        !is_writable
            || file.zip(start).is_some_and(|(file, start)| i128::from(file.modified) < start.as_nanosecond())
    })
}

/// Returns a path and all that is known to be below it, or `None` if that is too much.
fn list_tree(host: &Host, source: &str) -> Option<Vec<PathBuf>> {
    let mut paths = vec![PathBuf::from(source)];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        let names = host.file_facts.get(&path).and_then(|facts| facts.entries.as_ref());
        paths.extend(names.into_iter().flatten().map(|name| path.join(name)));
        if paths.len() > MAX_FETCHED_ENTRIES {
            return None;
        }
        next += 1;
    }
    Some(paths)
}

/// Returns whether the node has sent all files of a source. One outside of the project is never uploaded.
fn is_fetched(host: &Host, own: &OwnFiles, source: &str) -> bool {
    Path::new(source).starts_with(own.input.find_project_dir())
        && list_tree(host, source)
            .is_some_and(|paths| paths.iter().all(|path| host.file_facts.contains_key(path)))
}

/// Returns the mounted files that the plan needs: single ones, and all that a client elsewhere must upload.
pub(crate) fn list_wanted(host: &Host, loaded: &Loaded) -> Vec<PathBuf> {
    let mut wanted = Vec::new();
    for source in list_sources(loaded) {
        if !host.directories.contains(source) {
            wanted.push(PathBuf::from(source));
        } else if !host.has_client && !is_writable(host, source) {
            wanted.extend(list_tree(host, source).unwrap_or_default());
        }
    }
    wanted
}

/// Returns the sources of Docker's bind mounts of which an apply of the user's files stores a copy.
pub(crate) fn list_uploads(host: &Host, own: &OwnFiles) -> Vec<PathBuf> {
    let mut uploads = own_files::list_stored_files(&own.loaded);
    for mount in own.loaded.project.services.values().flat_map(|service| &service.volumes) {
        if let MountKind::Bind { source, .. } = &mount.kind
            && own.loaded.relative_mounts.contains_key(source)
            && mount.from != Some(MountFrom::Node)
            && is_uploaded(host, source)
        {
            uploads.push(PathBuf::from(source));
        }
    }
    uploads
}
