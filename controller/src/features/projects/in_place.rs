//! Uses the existing data of a relative mount, such as `./data`, where it is (*in place*) instead of
//! uploading it. This is possible if the client runs on the machine of a node, which `locate` detects by the
//! kernel's boot id.
//!
//! The client first calls `locate`, and writes the resulting node into the *offer* of the mount (its
//! description in the request). `declare_in_place` then declares a volume that mounts the path on that node.
//!
//! The volume of such a directory is a bind mount, so it needs the same permit as any other path of a node.

use std::{collections::BTreeMap, path::Path, time::Duration};

use tokio::time::timeout;
use tonic::Status;

use super::staging::{OfferedBind, Staging};
use crate::{
    access::{Call, refuse},
    features::volume_jobs::check_directory,
    leader::dispatcher::require_sessions,
};
use wharf_cluster::{
    access::{Privilege, check_privilege},
    directories::{Arrangement, find_inner_path, format_volume_name, has_data},
    model::DirectoryMount,
    state::State,
};
use wharf_proto::{
    convert::{check_name, check_text},
    missing_error,
    v1::{self, LocateDirectoryRequest, OfferedMount},
};

/// Option of a volume with the path that it mounts.
const DEVICE_OPTION: &str = "device";
/// Longest wait for a node's answer. The path may be on a file server that hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the name of the node that has a directory of the client, if the stack may use it there.
pub(super) async fn locate(call: &Call, request: LocateDirectoryRequest) -> Result<Option<String>, Status> {
    let stack = request.stack;
    let directory = request.directory.unwrap_or_default();
    check_name("stack", &stack)?;
    call.rights().check_creation(&stack).map_err(refuse)?;
    check_text("directory.path", &directory.path)?;
    let state = call.published.state();
    // Without the permit, the answer must not tell what a node has.
    let is_permitted = call.rights().is_admin()
        || check_privilege(&state, &stack, "the directory", &Privilege::new("bind", &directory.path)).is_ok();
    if !is_permitted || directory.boot_id.is_empty() || is_mounted(&state, &directory.path) {
        return Ok(None);
    }
    // If several agents share a kernel, the directory belongs to none of them.
    let nodes = Vec::from_iter(state.nodes().filter(|node| node.description.boot_id == directory.boot_id));
    let [node] = nodes[..] else { return Ok(None) };
    let sessions = require_sessions(&call.core)?;
    // The agent checks that it sees the same directory as the client. That request needs the name of any
    // volume of the stack.
    let name = format_volume_name(&stack, ".");
    let checked = timeout(CHECK_TIMEOUT, check_directory(&sessions, node, name, directory)).await;
    Ok(matches!(checked, Ok(Ok(()))).then(|| node.name.clone()))
}

/// Returns whether a volume or a writable bind mount has this path, or a path around or within it. Two stacks
/// must not write to one database.
fn is_mounted(state: &State, path: &str) -> bool {
    let devices = state.volumes().filter_map(|volume| volume.spec.options.get(DEVICE_OPTION));
    let binds = state.services().flat_map(|service| service.spec.template.container.data_directories());
    let mut mounted = devices.map(String::as_str).chain(binds);
    mounted.any(|other| Path::new(other).starts_with(path) || Path::new(path).starts_with(other))
}

impl<'a> Staging<'a> {
    /// Sets the node and the bind options of the volumes that are used in place, in the spec and in the
    /// `arrangement` (the volumes of the stack's relative mounts).
    pub(super) fn declare_in_place(
        &self,
        spec: &mut v1::StackSpec,
        binds: &[OfferedBind<'a>],
        arrangement: &mut Arrangement,
    ) -> Result<(), Status> {
        let state = self.contents.state;
        let stack = self.contents.stack;
        // Volumes that are in place already keep their options, wherever the project comes from now.
        for (name, _) in arrangement.list_volumes().filter(|(_, directory)| directory.node.is_some()) {
            let options = state.volume(name).map(|volume| volume.spec.options.clone()).unwrap_or_default();
            let declared = spec.volumes.entry(name.to_owned()).or_default();
            if declared.backup.is_some() || !declared.options.is_empty() {
                return Err(Status::failed_precondition(format!(
                    "volumes: {name} is a directory that its node has had before, so it can have neither backups nor driver_opts; \
                     to upload its data instead, remove the stack and the volume, which deletes no file, and apply it on that \
                     node; nothing was changed"
                )));
            }
            declared.options = options;
        }
        // Then the mounts for which `locate` has found a node in this request.
        for OfferedBind { offer, path, .. } in binds.iter().filter(|bind| !bind.offer.node.is_empty()) {
            let name = format_volume_name(stack, &offer.source);
            let has_own_volume =
                arrangement.find_mount(&offer.source).is_some_and(|mount| mount.volume == name);
            if has_own_volume && self.can_stay(spec, offer) {
                let node = state.node_named(&offer.node).ok_or_else(|| missing_error("node", &offer.node))?;
                arrangement.set_origin(&offer.source, node.id);
                let options = [("type", "none"), ("o", "bind"), (DEVICE_OPTION, path.as_str())];
                let options = BTreeMap::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
                spec.volumes.entry(name).or_default().options = options;
            }
        }
        Ok(())
    }

    /// Returns whether the existing data of a mount can be used in place. That is impossible in these cases:
    ///
    /// * Its volume has settings in the Compose file, or has data already.
    /// * A parent directory is mounted too.
    /// * Only parts of the directory are data, and the other files are stored with the stack.
    pub(super) fn can_stay(&self, spec: &v1::StackSpec, offer: &OfferedMount) -> bool {
        let state = self.contents.state;
        let name = format_volume_name(self.contents.stack, &offer.source);
        let settings = spec.volumes.get(&name).cloned().unwrap_or_default();
        // `directory` is set by the controller, not by the user.
        let has_settings = v1::VolumeSpec { directory: None, ..settings } != v1::VolumeSpec::default();
        let is_parent = |other: &OfferedMount| {
            find_inner_path(&other.source, &offer.source).is_some_and(|rest| !rest.is_empty())
        };
        if has_settings || self.project.mounts.iter().any(is_parent) {
            return false;
        }
        self.find_partial_tree(offer).is_none()
            && state.volume(&name).is_none_or(|volume| !has_data(state, volume))
    }

    /// Adds a note to the plan that names the path which is used in place. It is a warning the first time,
    /// when the volume has no node yet.
    pub(super) fn describe_in_place(
        &mut self,
        spec: &v1::StackSpec,
        offer: &OfferedMount,
        mount: &DirectoryMount,
    ) {
        let state = self.contents.state;
        let path = spec.volumes.get(&mount.volume).and_then(|declared| declared.options.get(DEVICE_OPTION));
        let place = format!("{} is used in place, in {} of", offer.source, path.map_or("", String::as_str));
        let volume = state.volume(&mount.volume);
        match volume.and_then(|volume| volume.nodes.keys().next().copied().or(volume.find_origin())) {
            Some(node) => self.staged.remind(
                &offer.service,
                format!("{place} {}. No files from another place reach it", state.node_name(node)),
            ),
            None => self.staged.warn(
                &offer.service,
                format!(
                    "{place} this machine, which is a node. Stop all other programs that use it. It cannot be moved or backed \
                     up; to upload it instead, give volume {} backups or a label",
                    mount.volume
                ),
            ),
        }
    }
}
