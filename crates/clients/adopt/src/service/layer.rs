//! Tells the user about the files that a service's containers have written outside of their mounts.

use std::path::Path;

use super::Service;
use crate::draft::Draft;
use crate::layers;

/// Names the data among these files, and keeps the service on the node that has it.
pub(super) fn report(draft: &mut Draft<'_>, service: &Service<'_>) {
    let host = draft.context.host;
    for replica in service.replicas.iter().copied() {
        check_secrets(draft, service, &replica.id);
        let Some(directories) = host.surroundings.own_directories.get(&replica.id) else { continue };
        let name = if service.replicas.len() == 1 { service.name } else { replica.name() };
        let paths = directories.iter().map(|directory| directory.path.clone());
        let directories = layers::describe(directories);
        if replica.is_running() {
            draft.stack.own_directories.entry(service.name.to_owned()).or_default().extend(paths);
            draft.tied_services.insert(service.name.to_owned());
            draft.warn(format!(
                "{name} has files outside of its volumes: {directories}. They come along, but an update \
                 starts without them, and no backup has them. A new volume does not get them by \
                 itself: the plan of that change prints the steps that copy them"
            ));
        } else {
            draft.warn(format!(
                "{name} has files outside of its volumes: {directories}. They stay in Docker, unless the adoption \
                 starts the service: to bring them along, start it first"
            ));
        }
    }
}

/// Refuses a secret that Compose has copied into a container, if its value is not known.
fn check_secrets(draft: &mut Draft<'_>, service: &Service<'_>, id: &str) {
    let stored = service.own.into_iter().flat_map(|own| own.secrets.iter().chain(&own.configs));
    let mut targets = Vec::from_iter(stored.map(|file| file.target.as_str()));
    targets.extend(service.container.mounts.iter().map(|mount| mount.destination.as_str()));
    let host = draft.context.host;
    let mut paths = host.layers.get(id).into_iter().flat_map(|layer| &layer.paths);
    let is_provided = |path: &str| targets.iter().any(|target| Path::new(target).starts_with(path));
    if let Some(secret) = paths.find(|path| path.starts_with("/run/secrets/") && !is_provided(path)) {
        draft.refuse(format!(
            "{} has the secret {secret}, which no readable Compose file provides: put its variable into the \
             project's .env",
            service.name
        ));
    }
}
