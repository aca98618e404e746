//! Prevents a service from starting without its existing data, when a relative mount becomes a volume.
//!
//! The files of a Compose project are normally stored with the stack and updated by each `wharf apply`.
//! *Data* is content for which that is impossible, such as a database or a large directory. The client sends
//! an *offer* for each mount, with its *source* (such as `./data`). A project is *relocated* if it was read
//! from a repository or from the cluster, so that no client has its data.
//!
//! * `check_data` plans the one-time upload of data, or explains why the volume does not get it.
//! * `check_moved_file` detects that a moved Compose file would leave the data behind in an old volume.

use std::path::{Path, PathBuf};

use tonic::Status;

use super::{
    directories::locate_project,
    mount_kinds::remove_dots,
    staging::{OfferedBind, Staging, describe_source_files, format_first_paths, refuse_lost_files},
    uploaded_data::Comparison,
};
use crate::features::volume_jobs::Delivery;
use wharf_model::{Binding, DirectoryMount};
use wharf_proto::v1::{self, OfferedMount, ProjectLayout, ProjectListing};
use wharf_replicated::directories::{Arrangement, find_inner_path, has_data, list_outer_paths};

impl<'a> Staging<'a> {
    /// Decides what happens to a source that contains data. The first matching case applies:
    ///
    /// 1. The source's files were stored with the stack so far, and their changes would no longer arrive:
    ///    error.
    /// 2. The project is relocated: error.
    /// 3. The volume has data already: nothing is uploaded, and the plan says so. If the source is
    ///    read-only and has changed: error.
    /// 4. The source is only a part of a volume, or a global service needs it on several nodes: error.
    /// 5. Otherwise, a one-time upload is planned.
    ///
    /// `data` is the offer that reports the data. It has the same source as `bind`, but may belong to another
    /// service.
    pub(super) fn check_data(
        &mut self,
        spec: &v1::StackSpec,
        bind: &OfferedBind<'a>,
        data: &OfferedMount,
        mount: &DirectoryMount,
        binding: Option<Binding>,
    ) -> Result<(), Status> {
        let offer = bind.offer;
        let state = self.contents.state;
        let volume = &mount.volume;
        let previous = self.find_previous(&offer.service, &offer.source);
        let previous_files =
            previous.map(|previous| self.versions.read_stored(previous.version)).transpose()?;
        // Files such as `.gitkeep` do not count.
        let had_stored_files = previous_files.is_some_and(|files| !files.has_only_placeholders());
        // The volume counts as having data in three cases:
        // * A node reports data in it.
        // * Its nodes have left the cluster.
        // * It is placed and has had stored files. A node reports these only some seconds after it has
        //   written them.
        let volume_has_data = state.nodes_with_relevant_data(volume).next().is_some()
            || state.volume(volume).is_some_and(|volume| {
                state.is_volume_lost(volume) || (had_stored_files && has_data(state, volume))
            });
        // Set if only parts of the source are data: the names of these parts.
        let left_out =
            self.find_partial_tree(data).map(|partial| format_first_paths(partial.data_paths.iter()));
        // In this case the volume has the data, and the other files are still stored with the stack.
        let still_gets_changes = volume_has_data && left_out.is_some();
        if had_stored_files && !still_gets_changes {
            let refusal = refuse_lost_files(data);
            let remedy = if volume_has_data || self.project.is_relocated {
                ""
            } else {
                ". To upload it once instead, remove the stack first"
            };
            return Err(Status::failed_precondition(format!("{}{remedy}", refusal.message())));
        }
        if self.project.is_relocated {
            return Err(refuse_large_files(data));
        }
        let OfferedMount { source, reason, .. } = data;
        let cause = if reason.is_empty() { "it contains a database" } else { reason };
        if volume_has_data {
            if self.compare_uploaded_data(spec, data, volume, cause, left_out.as_deref())?
                == Comparison::Unchanged
                && left_out.is_none()
            {
                let text = format!("{source} was uploaded once to volume {volume}, because {cause}");
                self.staged.remind(&offer.service, text, "A change of its files cannot be deployed");
            } else {
                self.describe_skipped_upload(&offer.service, source, volume, left_out);
            }
            return Ok(());
        }
        let refuse = |remedy: &str| {
            Status::failed_precondition(format!(
                "services.{}: {source} cannot be added to volume {volume}, because {cause}; {remedy}",
                offer.service
            ))
        };
        if !mount.subpath.is_empty() {
            return Err(refuse("move it out of that directory"));
        }
        if binding == Some(Binding::PerNode) && state.nodes().nth(1).is_some() {
            return Err(refuse(
                "a global service needs it on each node, so copy it there, and set x-wharf-from: node",
            ));
        }
        let later = left_out.map_or("Later changes on this machine do not reach it".to_owned(), |paths| {
            format!("Later changes on this machine reach it, except those of {paths}")
        });
        self.staged.remind(&offer.service, format!("{source} is uploaded once, because {cause}"), &later);
        let upload = self.describe_source(spec, bind, volume);
        let service = self.staged.format_service_name(&offer.service);
        self.staged.uploads.entry(source.clone()).or_insert((service, upload));
        Ok(())
    }

    /// Tells the user that the client's data is not uploaded, because the volume has data already. `left_out`
    /// names the data if it is only a part of the source.
    fn describe_skipped_upload(
        &mut self,
        service: &str,
        source: &str,
        volume: &str,
        left_out: Option<String>,
    ) {
        let skipped = left_out.map_or("No file of this machine reaches it".to_owned(), |paths| {
            format!("These parts on this machine do not reach it: {paths}")
        });
        self.staged.remind(service, format!("{source} has its data in volume {volume}"), &skipped);
    }

    /// Has the nodes check the files of a mount for conflicts, if these are new. Unchanged files are checked
    /// while a node reports conflicts, so that it forgets those of an edit that the user has taken back.
    pub(super) fn add_delivery(&mut self, mount: &DirectoryMount, tree: &ProjectListing, is_new: bool) {
        let state = self.contents.state;
        let Some(volume) = state.volume(&mount.volume) else { return };
        let mut nodes = volume.data.list_homes().filter_map(|id| state.node(id));
        if is_new || nodes.any(|node| node.volumes.conflicts.contains_key(&volume.name)) {
            self.staged.deliveries.entry(mount.source.clone()).or_insert_with(|| Delivery {
                volume: mount.volume.clone(),
                files: v1::FindConflicts { subpath: mount.subpath.clone(), listing: Some(tree.clone()) },
            });
        }
    }

    /// Tells what happens to the data of a volume that gets files of the project for the first time.
    pub(super) fn describe_first_files(
        &mut self,
        offer: &OfferedMount,
        mount: &DirectoryMount,
        tree: &ProjectListing,
    ) {
        let DirectoryMount { source, volume, .. } = mount;
        if self.contents.state.nodes_with_relevant_data(volume).next().is_none() {
            return;
        }
        let text = format!(
            "{} is merged into volume {volume}. Files that were uploaded once or that containers have written stay. If \
             the project has another version of one, the apply stops until you choose",
            describe_source_files(source, tree)
        );
        self.staged.add_note(offer, text);
    }

    /// Fails if a mount would get a new, empty volume for the same directory of the client. That happens when
    /// only the Compose file has moved, so that `./data` has become `../data`. The state does not show it.
    ///
    /// `previous_layout` tells where the project was when it was last applied.
    pub(super) fn check_moved_file(
        &self,
        spec: &v1::StackSpec,
        binds: &[OfferedBind<'a>],
        arrangement: &Arrangement,
        previous_layout: Option<&ProjectLayout>,
    ) -> Result<(), Status> {
        let state = self.contents.state;
        let is_mounted =
            |name: &str| spec.volumes.get(name).is_some_and(|declared| declared.directory.is_some());
        // The volumes with data that the new spec no longer mounts, as names and sources.
        let unmounted = state.list_directory_volumes(self.contents.stack);
        let unmounted = unmounted
            .filter(|volume| !volume.removing && !is_mounted(&volume.name) && has_data(state, volume));
        let unmounted = Vec::from_iter(
            unmounted.filter_map(|volume| Some((&*volume.name, &*volume.spec.directory.as_ref()?.path))),
        );
        let previous_directory = previous_layout.map(locate_project);
        for OfferedBind { offer, path, .. } in binds {
            let OfferedMount { service, source, .. } = offer;
            let Some(mount) = arrangement.find_mount(source) else { continue };
            let is_new_volume = state.volume(&mount.volume).is_none();
            for (volume, old_source) in &unmounted {
                let is_same_directory = match &previous_directory {
                    Some(directory) => Path::new(path).starts_with(locate_source(directory, old_source)),
                    // After `wharf down`, the previous place of the Compose file is unknown, so compare the
                    // sources without their `.` and `..`.
                    None => remove_dots(source) == remove_dots(old_source),
                };
                let is_within_old_source = find_inner_path(old_source, source).is_some();
                if is_new_volume && is_same_directory && !is_within_old_source {
                    return Err(Status::failed_precondition(format!(
                        "services.{service}: {source} would lack the data of {old_source} in volume {volume}, because the Compose file \
                         has moved; keep a Compose file in the previous directory, which can name the new file in `include`; to \
                         start without this data, remove the stack and the volume; nothing was changed"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Returns the absolute path of a source of the project in `directory`.
fn locate_source(directory: &Path, source: &str) -> PathBuf {
    let mut located = directory.to_owned();
    for name in source.split('/') {
        match name {
            "." => {}
            ".." => _ = located.pop(),
            _ => located.push(name),
        }
    }
    located
}

/// Returns whether a path is one of the sorted paths in `data`, or lies within one.
pub(super) fn is_within_data(path: &str, data: &[String]) -> bool {
    list_outer_paths(path).any(|path| data.binary_search_by(|other| other.as_str().cmp(path)).is_ok())
}

pub(super) fn refuse_large_files(offer: &OfferedMount) -> Status {
    let OfferedMount { service, source, reason, .. } = offer;
    Status::failed_precondition(format!(
        "services.{service}: {source} cannot be uploaded with the project, because {reason}; put its files into an image, or remove \
         them from the project; nothing was changed"
    ))
}
