//! Finds the relative bind mounts of a Compose project that must not become volumes.
//!
//! A writable relative mount normally becomes a volume of the stack, a *directory* (see `directories`). But a
//! mount can also be an ordinary bind mount of a *node path*: because the Compose file asks for that, or
//! because the stack has used that path before and may have data there. Such a mount keeps its node path,
//! even if its service is new or the project has moved.
//!
//! An *offer* is the client's description of a mount. Its *source* is the relative path, such as `./data`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    mount_kinds::{PreviousMounts, remove_dots},
    staging::{OfferedBind, Staging},
};
use wharf_model::Mount;
use wharf_proto::{
    project::join_paths,
    v1::{self, OfferedMount, mount, offered_mount::Meaning},
};
use wharf_replicated::{
    directories::{find_inner_path, format_volume_name},
    state::State,
};

/// Absolute paths on the nodes, by source.
type NodePaths<'a> = BTreeMap<&'a str, String>;

/// Mounts of a request, divided by whether they can become directories.
#[derive(Default)]
pub(super) struct SeparatedBinds<'a> {
    /// Mounts that have `x-wharf-from`, or are node paths.
    pub(super) excluded: Vec<OfferedBind<'a>>,
    /// Mounts that can become directories.
    pub(super) candidates: Vec<OfferedBind<'a>>,
}

/// Sources that are directories of a stack already. An old node path does not override them.
struct ExistingDirectories<'a> {
    state: &'a State,
    stack: &'a str,
    /// Sources that the stack's services mount as directories now.
    mounted: BTreeSet<&'a str>,
}

impl<'a> ExistingDirectories<'a> {
    fn new(state: &'a State, stack: &'a str) -> Self {
        let mounts =
            state.services_of(stack).flat_map(|service| service.spec.template.container.directory_mounts());
        let mounted = mounts.map(|mount| mount.source.as_str()).collect();
        ExistingDirectories { state, stack, mounted }
    }

    /// Returns whether a service mounts the source as a directory, or the volume for the source exists.
    fn contains(&self, source: &str) -> bool {
        self.mounted.contains(source)
            || self
                .state
                .volume(&format_volume_name(self.stack, source))
                .is_some_and(|volume| volume.spec.directory.is_some())
    }
}

impl<'a> Staging<'a> {
    /// Separates the mounts that cannot become directories from the rest, and sets their node paths.
    pub(super) fn separate_node_paths(
        &self,
        spec: &v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: Vec<OfferedBind<'a>>,
    ) -> SeparatedBinds<'a> {
        let directories = ExistingDirectories::new(self.contents.state, self.contents.stack);
        let mut node_paths = list_known_and_requested_paths(past, &binds, &directories);
        self.add_paths_of_moved_project(spec, past, &binds, &directories, &mut node_paths);
        let mut separated = SeparatedBinds::default();
        for bind in binds {
            if has_explicit_meaning(bind.offer) {
                separated.excluded.push(bind);
            } else if let Some(shared_path) = find_node_path(&bind, &node_paths, &directories) {
                // The path that is known for this mount takes precedence over the path of other mounts of the
                // source.
                let path = past.find_known_path(bind.offer, &bind.path).map_or(shared_path, str::to_owned);
                separated.excluded.push(OfferedBind { path, ..bind });
            } else {
                separated.candidates.push(bind);
            }
        }
        separated
    }

    /// Adds the node paths that may have data, but that the new spec no longer names. This happens when the
    /// project has moved: the source `./data` was `/old/shop/data`, and now resolves to `/new/shop/data`.
    fn add_paths_of_moved_project(
        &self,
        spec: &v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: &[OfferedBind<'a>],
        directories: &ExistingDirectories<'_>,
        node_paths: &mut NodePaths<'a>,
    ) {
        let bound_paths = list_bound_paths(spec);
        for old_path in past.list_data_paths() {
            if bound_paths.contains(old_path) {
                continue;
            }
            // If both `./db` and `./data/db` match, the longer source gets the path.
            let matching =
                binds.iter().filter(|bind| bind.is_writable && is_path_of_source(old_path, bind.offer, past));
            let Some(bind) = matching.max_by_key(|bind| bind.offer.source.len()) else { continue };
            let offer = bind.offer;
            // A source that is a directory already, or whose files were uploaded, keeps that meaning.
            if !directories.contains(&offer.source)
                && self.find_previous(&offer.service, &offer.source).is_none()
            {
                node_paths.entry(offer.source.as_str()).or_insert_with(|| old_path.to_owned());
            }
        }
    }
}

/// Returns whether a mount has `x-wharf-from`. The client sets `is_chosen` for `:rw` too, but then with a
/// reason.
fn has_explicit_meaning(offer: &OfferedMount) -> bool {
    offer.is_chosen && offer.reason.is_empty()
}

/// Returns the node paths that tasks may have used before, and those that the Compose file requests with
/// `x-wharf-from: node` or with mount propagation. The first mount of a source decides.
fn list_known_and_requested_paths<'a>(
    past: &PreviousMounts<'_>,
    binds: &[OfferedBind<'a>],
    directories: &ExistingDirectories<'_>,
) -> NodePaths<'a> {
    let mut node_paths = NodePaths::new();
    for bind in binds {
        let offer = bind.offer;
        let known =
            if directories.contains(&offer.source) { None } else { past.find_known_path(offer, &bind.path) };
        let is_requested =
            bind.propagates || (has_explicit_meaning(offer) && offer.meaning() == Meaning::Node);
        let path = match known {
            Some(known) => known,
            None if is_requested => bind.path.as_str(),
            None => continue,
        };
        node_paths.entry(offer.source.as_str()).or_insert_with(|| path.to_owned());
    }
    node_paths
}

/// Returns the absolute paths of all bind mounts in a spec.
fn list_bound_paths(spec: &v1::StackSpec) -> BTreeSet<&str> {
    let containers =
        spec.services.values().filter_map(|service| service.template.as_ref()?.container.as_ref());
    let mut paths = BTreeSet::new();
    for mount in containers.flat_map(|container| &container.mounts) {
        if let Some(mount::Kind::Bind(bind)) = &mount.kind {
            paths.insert(bind.source.as_str());
        }
    }
    paths
}

/// Returns whether a node path ends with the source of an offer, as `/old/shop/data` does with `../data`.
fn is_path_of_source(node_path: &str, offer: &OfferedMount, past: &PreviousMounts<'_>) -> bool {
    let suffix = remove_dots(&offer.source);
    if suffix.is_empty() {
        // A source such as `.` has no name to compare, so use the previous mount at the same target.
        return past.find_mount(offer).and_then(Mount::data_directory) == Some(node_path);
    }
    Path::new(node_path).ends_with(suffix)
}

/// Returns the node path of a mount's source. A writable source within another source inherits its node path:
/// if `./data` is `/srv/data`, then `./data/db` is `/srv/data/db`.
fn find_node_path(
    bind: &OfferedBind<'_>,
    node_paths: &NodePaths<'_>,
    directories: &ExistingDirectories<'_>,
) -> Option<String> {
    let source = bind.offer.source.as_str();
    if let Some(path) = node_paths.get(source) {
        return Some(path.clone());
    }
    if !bind.is_writable || directories.contains(source) {
        return None;
    }
    // In reverse order, the nearest parent comes first.
    let mut parents = node_paths.iter().rev();
    parents.find_map(|(parent, path)| Some(join_paths(path, find_inner_path(parent, source)?)))
}
