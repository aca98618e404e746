//! Translates the containers of a service to its settings in a Compose file.

mod gateway;
mod host_config;
mod image;
mod layer;
mod mounts;
mod networks;
mod process;

use serde_json::{Map, Value};

use crate::api::{Config, Container};
use crate::docker;
use crate::draft::Draft;

pub(crate) use image::normalise_name;
pub(crate) use networks::has_generated_name;
pub(crate) use process::{list_variables, translate_health_check};

/// Containers of one service.
pub(crate) struct Service<'a> {
    pub(crate) name: &'a str,
    /// The first replica, whose settings count.
    pub(crate) container: &'a Container,
    pub(crate) replicas: &'a [&'a Container],
    /// Its settings in the user's files.
    pub(crate) own: Option<&'a wharf_compose::Service>,
}

/// Returns the settings that Docker records. It records neither hooks nor secrets from variables.
pub(crate) fn translate(draft: &mut Draft<'_>, service: &Service<'_>) -> Map<String, Value> {
    check(draft, service);
    let mut settings = Map::new();
    let image = docker::find_image(draft.context.host, service.container);
    image::add(draft, service, image, &mut settings);
    let unknown = Config::default();
    let inherited = image.map_or(&unknown, |image| &image.config);
    process::add(draft, service, inherited, &mut settings);
    host_config::add(draft, service, &mut settings);
    mounts::add(draft, service, &mut settings);
    networks::add(draft, service, inherited, &mut settings);
    gateway::adapt(draft, service, &mut settings);
    layer::report(draft, service);
    settings
}

fn check(draft: &mut Draft<'_>, service: &Service<'_>) {
    let first = service.container;
    // Builds with the same content have different ids, but the same manifest.
    let find_content = |container: &Container| {
        container
            .image_manifest_descriptor
            .as_ref()
            .map_or(&container.image, |manifest| &manifest.digest)
            .clone()
    };
    let sorted = |container: &Container| {
        let mut variables = container.config.env.clone();
        variables.sort();
        variables
    };
    for replica in service.replicas.iter().copied() {
        let name = replica.name();
        if replica.host_config.auto_remove {
            draft.refuse(format!("Docker would delete {name} when it stops: start it again without --rm"));
        }
        if replica.state.restarting {
            draft.refuse(format!("{name} keeps failing in Docker: repair or stop it"));
        } else if replica.state.paused {
            draft.refuse(format!("{name} is paused: unpause or stop it"));
        }
        if find_content(replica) != find_content(first)
            || replica.config.cmd != first.config.cmd
            || sorted(replica) != sorted(first)
        {
            draft.refuse(format!("the replicas of {} differ: run docker compose up -d first", service.name));
        }
    }
}
