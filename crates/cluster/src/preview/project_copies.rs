//! Warns if a service mounts the copy of a project's path by the name of its volume, as a stack does that
//! takes over the `./data` of another one. The files are one level deeper there, so its program would start
//! empty.

use super::{Note, NoteKind, Severity};
use crate::{
    model::{MountKind, ServiceName, StackSpec},
    state::State,
};
use wharf_units::text::escape_value;

/// Returns a warning for each such mount that `spec` adds.
pub(super) fn create_warnings(state: &State, spec: &StackSpec) -> Vec<Note> {
    let mut warnings = Vec::new();
    for (short_name, wanted) in &spec.services {
        for mount in &wanted.template.container.mounts {
            let MountKind::Volume { name: Some(name), subpath: None, .. } = &mount.kind else { continue };
            let copy = state.volume(name).filter(|volume| volume.spec.is_directory());
            let Some(directory) = copy.and_then(|volume| volume.spec.directory.as_ref()) else { continue };
            let service = ServiceName::new(&spec.name, short_name);
            let present = state.service_named(&service);
            if present.is_some_and(|present| present.spec.template.container.mounts.contains(mount)) {
                continue;
            }
            let (path, target) = (escape_value(&directory.path), escape_value(&mount.target));
            let text = format!(
                "it finds no data in {target}, because volume {name} has the files of {path} in its subdirectory \
                 content; to mount these files, add \"volume: {{subpath: content}}\" in the long syntax of the mount"
            );
            warnings.push(Note::new(Severity::Danger, NoteKind::Data, &service, text));
        }
    }
    warnings
}
