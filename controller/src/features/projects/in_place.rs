//! Uses the directory of a writable relative mount, such as `./data`, where it is (*in place*) instead of a
//! copy. The rule: a new directory stays in place if its tasks can use it where it is first applied. A copy
//! on the machine of a node always has a reason in the plan: `choose_place` finds those of the Compose file,
//! and `locate` those of the cluster.
//!
//! 1. A first plan names the sources that could stay: its uploads, and those of `offer_in_place`.
//! 2. The client calls `locate` for each, and writes the resulting node into the *offer* of the mount (its
//!    description in the request).
//! 3. `declare_in_place` then declares a volume that mounts the path on that node.
//!
//! The same steps let the volume follow a directory that was moved on its node, with its project.
//!
//! The volume of such a directory is a bind mount, so it needs the same permit as any other path of a node.

use std::{collections::BTreeMap, path::Path, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;

use super::{
    directories::is_global,
    staging::{OfferedBind, Staging},
};
use crate::{
    access::{Call, refuse},
    features::volume_jobs::check_directory,
    leader::dispatcher::require_sessions,
};
use wharf_model::{DirectoryMount, Volume, ids::NodeId};
use wharf_proto::{
    convert::{check_name, check_text},
    missing_error,
    project::{has_file_names, join_paths},
    v1::{
        self, LocateDirectoryRequest, LocateDirectoryResponse, OfferedMount, PlannedUpload,
        offered_mount::Content, project_entry::Kind,
    },
};
use wharf_replicated::{
    access::{Privilege, check_privilege},
    directories::{Arrangement, find_inner_path, format_volume_name},
    state::State,
};

/// Option of a volume with the path that it mounts.
const DEVICE_OPTION: &str = "device";
/// Longest wait for a node's answer. The path may be on a file server that hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// What a source becomes if the client is on a node.
enum Place {
    /// The directory itself.
    Original,
    /// A copy, with the reason as a clause for users.
    Copy(String),
    /// There is no choice: the source is a file, or the stack already has it.
    Settled,
}

/// Returns the name of the node that has a directory of the client, if the stack may use it there. That node
/// has the client's kernel, and finds the same directory at the path. If several nodes share the kernel, it
/// also has the client's network namespace.
pub(super) async fn locate(
    call: &Call,
    request: LocateDirectoryRequest,
) -> Result<LocateDirectoryResponse, Status> {
    let stack = request.stack;
    let mut directory = request.directory.unwrap_or_default();
    check_name("stack", &stack)?;
    call.rights().check_creation(&stack).map_err(refuse)?;
    check_text("directory.path", &directory.path)?;
    check_text("earlier_path", &request.earlier_path)?;
    let state = call.published.state();
    let nodes = Vec::from_iter(state.nodes().filter(|node| node.description.boot_id == directory.boot_id));
    let is_only_node = nodes.len() == 1;
    if directory.boot_id.is_empty() || nodes.is_empty() || (!is_only_node && directory.network == 0) {
        return Ok(LocateDirectoryResponse::default());
    }
    let decline = |obstacle: String| LocateDirectoryResponse { node: String::new(), obstacle };
    // Without the permit, the answer must not tell what a node has.
    let privilege = Privilege::new("bind", &directory.path);
    if !call.rights().is_admin() && check_privilege(&state, &stack, "the directory", &privilege).is_err() {
        return Ok(decline(format!("the stack lacks the permit {privilege}")));
    }
    if is_only_node {
        // A rootless agent has its own network namespace.
        directory.network = 0;
    }
    let sessions = require_sessions(&call.core)?;
    // The request to an agent needs the name of any volume of the stack.
    let name = format_volume_name(&stack, ".");
    let mut checks = Vec::new();
    for node in &nodes {
        let check =
            check_directory(&sessions, node, name.clone(), directory.clone(), request.earlier_path.clone());
        checks.push(timeout(CHECK_TIMEOUT, check));
    }
    let answers = join_all(checks).await;
    let confirmed = nodes.iter().zip(answers).filter(|(_, answer)| matches!(answer, Ok(Ok(()))));
    let names = Vec::from_iter(confirmed.map(|(node, _)| node.name.as_str()));
    Ok(match names[..] {
        [_] if is_in_use(&state, &directory.path) => {
            decline("a service already uses this path, or one around or within it".to_owned())
        }
        [node] => LocateDirectoryResponse { node: node.to_owned(), obstacle: String::new() },
        [] if is_only_node => decline("the agent of this machine does not confirm that it has it".to_owned()),
        _ => LocateDirectoryResponse::default(),
    })
}

/// Returns whether a service has this path, or a path around or within it, as a volume or a writable bind
/// mount. Two stacks must not write to one database. The volume of a removed stack does not count, so a
/// project finds its directory under a new name.
fn is_in_use(state: &State, path: &str) -> bool {
    let overlaps = |other: &str| Path::new(other).starts_with(path) || Path::new(path).starts_with(other);
    let find_device = |name: &str| state.volume(name)?.spec.options.get(DEVICE_OPTION).map(String::as_str);
    state.services().map(|service| &service.spec.template.container).any(|container| {
        container.volume_names().filter_map(find_device).any(overlaps)
            || container.data_directories().any(overlaps)
    })
}

/// Returns the node of a volume that is used in place.
fn find_node(volume: &Volume) -> Option<NodeId> {
    volume.data.list_homes().next().or(volume.find_origin())
}

/// Returns whether a missing source is probably a forgotten file, because it and its target are named like
/// files. A directory in its place would be of no use.
fn lacks_file(offer: &OfferedMount) -> bool {
    offer.content() == Content::Missing && has_file_names(Path::new(&offer.source), Path::new(&offer.target))
}

impl<'a> Staging<'a> {
    /// Names a source in the plan if it gets a volume of its own, which could be used in place instead.
    /// `check_data` names the sources with data.
    pub(super) fn offer_in_place(
        &mut self,
        spec: &v1::StackSpec,
        bind: &OfferedBind<'a>,
        mount: &DirectoryMount,
    ) {
        let offer = bind.offer;
        let is_own_copy = !mount.is_in_place && mount.subpath.is_empty();
        let is_offered = bind.is_writable
            && !self.project.is_relocated
            && matches!(offer.content(), Content::Files | Content::Missing);
        if is_own_copy && is_offered {
            let directory = self.describe_source(spec, bind, &mount.volume);
            if directory.can_stay || !directory.copy_reason.is_empty() {
                self.staged.copied_directories.insert(offer.source.clone(), directory);
            }
        }
    }

    /// Returns the entry of a plan for a source whose `volume` is a copy, unless the client is on a node.
    pub(super) fn describe_source(
        &self,
        spec: &v1::StackSpec,
        bind: &OfferedBind<'a>,
        volume: &str,
    ) -> PlannedUpload {
        let entry = PlannedUpload {
            source: bind.offer.source.clone(),
            path: bind.path.clone(),
            volume: volume.to_owned(),
            ..PlannedUpload::default()
        };
        match self.choose_place(spec, bind.offer) {
            Place::Original => PlannedUpload { can_stay: true, ..entry },
            Place::Copy(copy_reason) => PlannedUpload { copy_reason, ..entry },
            Place::Settled => entry,
        }
    }

    /// Returns the node that `locate` has found for a mount, if its source can be used in place.
    pub(super) fn find_origin(
        &self,
        spec: &v1::StackSpec,
        offer: &OfferedMount,
    ) -> Result<Option<NodeId>, Status> {
        if offer.node.is_empty() || !matches!(self.choose_place(spec, offer), Place::Original) {
            return Ok(None);
        }
        let node =
            self.contents.state.node_named(&offer.node).ok_or_else(|| missing_error("node", &offer.node))?;
        Ok(Some(node.id))
    }

    /// Sets the bind options of the volumes that are used in place. `arrangement` has the volumes of the
    /// stack's relative mounts.
    pub(super) fn declare_in_place(
        &self,
        spec: &mut v1::StackSpec,
        binds: &[OfferedBind<'a>],
        arrangement: &Arrangement,
    ) -> Result<(), Status> {
        for (name, directory) in arrangement.list_volumes().filter(|(_, directory)| directory.node.is_some())
        {
            let declared = spec.volumes.entry(name.to_owned()).or_default();
            if declared.standby.is_some() {
                return Err(Status::failed_precondition(format!(
                    "volumes: {} is used in place, so it cannot have x-wharf-standby; to upload its data to a \
                     volume that can, remove the stack and the volume {name}, which deletes no file, and apply \
                     these files on that node; nothing was changed",
                    directory.path
                )));
            }
            if !declared.options.is_empty() {
                return Err(Status::failed_precondition(format!(
                    "volumes: {name} is a directory that its node has had before, so it cannot have driver_opts; \
                     to upload its data instead, remove the stack and the volume, which deletes no file, and apply it on that \
                     node; nothing was changed"
                )));
            }
            let state = self.contents.state;
            let bind = binds.iter().find(|bind| bind.offer.source == directory.path);
            // A volume keeps its path, wherever the project comes from now, unless `locate` has found that
            // its node has the directory at the new one.
            let has_moved = |node: NodeId| bind.is_some_and(|bind| bind.offer.node == state.node_name(node));
            if let Some(volume) = state.volume(name).filter(|volume| volume.find_origin().is_some())
                && !find_node(volume).is_some_and(has_moved)
            {
                declared.options.clone_from(&volume.spec.options);
            } else if let Some(bind) = bind {
                let options = [("type", "none"), ("o", "bind"), (DEVICE_OPTION, bind.path.as_str())];
                declared.options =
                    BTreeMap::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
            }
        }
        Ok(())
    }

    /// Decides whether a stack gets the real directory of a source, if a node offers it (see `locate`).
    fn choose_place(&self, spec: &v1::StackSpec, offer: &OfferedMount) -> Place {
        if !self.is_new_source(&offer.source) || self.is_file(offer) || lacks_file(offer) {
            return Place::Settled;
        }
        let mounts = &self.project.mounts;
        let is_outer = |other: &&OfferedMount| {
            other.source != offer.source && find_inner_path(&other.source, &offer.source).is_some()
        };
        if let Some(outer) = mounts.iter().find(is_outer) {
            return Place::Copy(format!("it is within {}, which is not used in place", outer.source));
        }
        let mut parts = mounts.iter().filter(|other| find_inner_path(&offer.source, &other.source).is_some());
        parts.find_map(|part| self.find_copy_reason(spec, offer, part)).map_or(Place::Original, Place::Copy)
    }

    /// Returns whether a source has no meaning in the stack yet. Another meaning would restart its tasks, or
    /// leave its data behind.
    fn is_new_source(&self, source: &str) -> bool {
        let state = self.contents.state;
        let name = format_volume_name(self.contents.stack, source);
        !self.is_mounted(source)
            && state.volume(&name).is_none()
            && state.nodes_with_relevant_data(&name).next().is_none()
    }

    /// Returns what the Compose file asks of `part` that one directory of one node cannot give. `part` mounts
    /// the source of `offer`, or a path within it.
    fn find_copy_reason(
        &self,
        spec: &v1::StackSpec,
        offer: &OfferedMount,
        part: &OfferedMount,
    ) -> Option<String> {
        let name = format_volume_name(self.contents.stack, &part.source);
        let mut settings = self.declared_volumes.get(&name).cloned().unwrap_or_default();
        if part.source == offer.source {
            settings.backup = None;
        }
        settings.directory = None;
        if settings != v1::VolumeSpec::default() {
            return Some(format!("volume {name} has settings that only a copy can have"));
        }
        // Existing data is uploaded to one node, so a copy of it would not serve more nodes either.
        let needs_all_nodes =
            offer.content() != Content::Data && spec.services.get(&part.service).is_some_and(is_global);
        needs_all_nodes.then(|| format!("the global service {} needs it on each node", part.service))
    }

    fn is_file(&self, offer: &OfferedMount) -> bool {
        self.find_tree(offer)
            .and_then(|tree| tree.entries.first())
            .is_some_and(|root| root.kind() == Kind::File)
    }

    /// Adds a mount of a volume that is used in place to the plan: a note with its path, and the directory
    /// that the client has to create.
    pub(super) fn add_in_place(
        &mut self,
        spec: &v1::StackSpec,
        bind: &OfferedBind<'a>,
        mount: &DirectoryMount,
    ) -> Result<(), Status> {
        let offer = bind.offer;
        let OfferedMount { service, source, .. } = offer;
        let state = self.contents.state;
        let name = &mount.volume;
        let device = spec.volumes.get(name).and_then(|declared| declared.options.get(DEVICE_OPTION));
        let path = join_paths(device.map_or("", String::as_str), &mount.subpath);
        let remedy = format!("remove the stack and volume {name}, which deletes no file");
        if mount.subpath.is_empty() && self.is_file(offer) {
            return Err(Status::failed_precondition(format!(
                "services.{service}: {source} is a file, but its volume is the directory {path}; {remedy}; nothing was changed"
            )));
        }
        let is_same_path = bind.path == path;
        let node = state.volume(name).and_then(|volume| find_node(volume));
        // A directory that the stack has had is never created again, because its data may only be elsewhere.
        let is_whole_volume = |other: &OfferedMount| {
            format_volume_name(self.contents.stack, &other.source) == *name
                && other.content() != Content::Missing
        };
        let is_new =
            node.is_none() || (!self.is_mounted(source) && self.project.mounts.iter().any(is_whole_volume));
        if is_new && is_same_path && offer.content() == Content::Missing && !lacks_file(offer) {
            self.staged.missing_directories.insert(path.clone());
        }
        let place = format!("{source} is used in place, in {path} of");
        let Some(node) = node else {
            let fact = format!("{place} this machine, which is a node");
            self.staged.remind(service, fact, /* explanation */ "");
            return Ok(());
        };
        let fact = format!("{place} {}", state.node_name(node));
        let explanation = "No files from another place reach it";
        let has_files = offer.content() == Content::Data
            || self.find_tree(offer).is_some_and(|tree| !tree.has_only_placeholders());
        if !is_same_path && mount.subpath.is_empty() {
            let directory = PlannedUpload {
                source: source.clone(),
                path: bind.path.clone(),
                volume: name.clone(),
                can_stay: true,
                earlier_path: path,
                ..PlannedUpload::default()
            };
            self.staged.moved_directories.insert(source.clone(), directory);
        }
        if !is_same_path && has_files {
            let text = format!(
                "{fact}. {explanation}. If you have moved that directory, its tasks fail after the next reboot. \
                 To use these files instead of that directory, {remedy}"
            );
            self.staged.warn(service, text);
        } else {
            self.staged.remind(service, fact, explanation);
        }
        Ok(())
    }
}
