//! Keeps services from starting without their data: plans the upload of what the client's machine has, and notices the data that a
//! changed path leaves behind.

use std::path::Path;

use tonic::Status;

use super::{
    directories::locate_project,
    meaning::Past,
    staging::{OfferedBind, Staging, name_first, refuse_lost_files},
};
use wharf_cluster::{
    directories::has_data,
    model::{Binding, DirectoryMount, MountKind},
};
use wharf_proto::v1::{self, OfferedMount, PlannedUpload, ProjectLayout};

impl<'a> Staging<'a> {
    /// Decides about content that cannot travel with the project: it is uploaded once.
    pub(super) fn check_data(
        &mut self,
        bind: &OfferedBind<'a>,
        data: &OfferedMount,
        mount: &DirectoryMount,
        binding: Option<Binding>,
    ) -> Result<(), Status> {
        let (offer, state, volume) = (bind.offer, self.contents.state, &mount.volume);
        let previous = self.find_previous(&offer.service, &offer.source);
        let previous = previous.map(|(version, _)| self.versions.read_stored(version)).transpose()?;
        let has_travelled = previous.is_some_and(|files| !files.has_only_placeholders());
        // A node reports a new volume only some seconds after it has put the project's files there.
        let is_filled = state.nodes_with_volume_data(volume).next().is_some()
            || state.volume(volume).is_some_and(|volume| {
                state.is_volume_lost(volume) || has_travelled && has_data(state, volume)
            });
        let left_out = self.find_partial_tree(data).map(|(_, paths)| name_first(paths.iter()));
        if has_travelled && !(is_filled && left_out.is_some()) {
            return Err(refuse_lost_files(data));
        }
        if self.project.is_relocated {
            return Err(refuse_large_files(data));
        }
        let OfferedMount { source, reason, .. } = data;
        let cause = if reason.is_empty() { "it contains a database" } else { reason };
        if is_filled {
            let has = format!("{source} has its data in volume {volume}");
            match left_out {
                Some(paths) => self.staged.remind(
                    &offer.service,
                    format!("{has}. These parts on this machine do not reach it: {paths}"),
                ),
                None => {
                    let text = format!(
                        "{has}. No file of this machine reaches it, because {cause}. To replace that data by these files, \
                         remove the stack, and run: wharf volume rm {volume}"
                    );
                    self.staged.warn(&offer.service, text);
                }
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
        self.staged.remind(&offer.service, format!("{source} is uploaded once, because {cause}. {later}"));
        let upload = PlannedUpload {
            source: source.clone(),
            path: bind.path.clone(),
            volume: volume.clone(),
            node: String::new(),
        };
        let service = self.staged.name_service(&offer.service);
        self.staged.uploads.entry(source.clone()).or_insert((service, upload));
        Ok(())
    }

    /// Warns if a service gets another directory in the place of one with data. Fails if it still means the same directory of
    /// the project, and only the Compose file has moved. `stored` is the layout of the previous project.
    pub(super) fn check_left_data(
        &mut self,
        spec: &v1::StackSpec,
        past: &Past<'_>,
        binds: &[OfferedBind<'a>],
        stored: Option<&ProjectLayout>,
    ) -> Result<(), Status> {
        let state = self.contents.state;
        for OfferedBind { offer, path, .. } in binds {
            let OfferedMount { service, source, .. } = offer;
            let Some(MountKind::Directory(old)) = past.find_mount(offer).map(|mount| &mount.kind) else {
                continue;
            };
            let DirectoryMount { source: old_source, volume, .. } = old;
            if old_source == source
                || spec.volumes.get(volume).is_some_and(|declared| declared.directory.is_some())
                || !state.volume(volume).is_some_and(|volume| has_data(state, volume))
            {
                continue;
            }
            if stored.is_some_and(|layout| is_same_path(&locate_project(layout), old_source, Path::new(path)))
            {
                return Err(Status::failed_precondition(format!(
                    "services.{service}: {source} was {old_source} before the Compose file has moved, and would lack the data of \
                     volume {volume}; keep a Compose file in the previous directory, which can name the new file in `include`; \
                     nothing was changed"
                )));
            }
            let text = format!(
                "{source} replaces {old_source}, but does not get its data, which stays in volume {volume}"
            );
            self.staged.warn(service, text);
        }
        Ok(())
    }
}

/// Returns whether a source of the project in `directory` is at an absolute path.
fn is_same_path(directory: &Path, source: &str, path: &Path) -> bool {
    let mut located = directory.to_owned();
    for name in source.split('/') {
        match name {
            "." => {}
            ".." => _ = located.pop(),
            _ => located.push(name),
        }
    }
    located == path
}

/// Returns whether a path is one of the sorted paths in `data`, or lies within one.
pub(super) fn is_within_data(path: &str, data: &[String]) -> bool {
    let mut outer = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
    outer.any(|path| data.binary_search_by(|other| other.as_str().cmp(path)).is_ok())
}

pub(super) fn refuse_large_files(offer: &OfferedMount) -> Status {
    let OfferedMount { service, source, reason, .. } = offer;
    Status::failed_precondition(format!(
        "services.{service}: {source} cannot travel with the project, because {reason}; put its files into an image, or remove \
         them from the project; nothing was changed"
    ))
}
