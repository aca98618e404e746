//! The images that a user has pulled for a stack, and that the next apply installs.
//!
//! A Docker host keeps a pulled image until the next `up`. A cluster has no such place: its services have
//! digests, and nodes pull what they lack. So `wharf compose pull` notes the digests in the client's
//! settings. They count only while the tags still have them, so an old note never takes a service back.

use crate::{client::Client, contexts::Contexts, failure::Result};
use std::collections::BTreeMap;
use wharf_client::images::{Image, list_images};
use wharf_model::RUN_IMAGE_LABEL;
use wharf_proto::v1::{PlanIntent, StackSpec, service_spec::Mode};

/// Images with their digests, by the names of the services within the stack.
pub(crate) type PulledImages = BTreeMap<String, String>;

fn format_key(client: &Client, stack: &str) -> String {
    format!("{}/{stack}", client.context)
}

/// Returns the pulled images of a stack that are not applied yet.
pub(super) fn read(client: &Client, stack: &str) -> Result<PulledImages> {
    // A client that has logged in through its environment needs no directory, and then has pulled nothing.
    let Ok(contexts) = Contexts::open() else { return Ok(PulledImages::new()) };
    Ok(contexts.settings()?.pulled_images.remove(&format_key(client, stack)).unwrap_or_default())
}

/// Notes images for the next apply.
pub(crate) fn add(client: &Client, stack: &str, pulled: PulledImages) -> Result<()> {
    change(client, stack, |images| images.extend(pulled))
}

/// Tells the cluster which of the pinned images of `spec` the user has asked for. It gives them even to
/// services with data.
pub(crate) fn add_to_intent(client: &Client, spec: &mut StackSpec, intent: &mut PlanIntent) -> Result<()> {
    let pulled = read(client, &spec.name)?;
    for Image { service, container } in list_images(spec) {
        // Otherwise the cluster would keep a service of the same tag at the earlier image of the data.
        if pulled.values().any(|image| *image == container.image) {
            intent.outside_services.retain(|other| other != service);
        }
    }
    Ok(())
}

/// Forgets the images of the services of an applied spec. Otherwise the next apply would repeat an update
/// that was taken back.
pub(super) fn forget(client: &Client, spec: &StackSpec) -> Result<()> {
    // A service has not started on its image yet if it has no replicas, or only takes a point for a run.
    let is_installed = |name: &String| {
        let service = spec.services.get(name).filter(|service| !service.labels.contains_key(RUN_IMAGE_LABEL));
        let mode = service.and_then(|service| service.mode.as_ref());
        mode.is_some_and(|mode| !matches!(mode, Mode::Replicated(mode) if mode.replicas == 0))
    };
    if !read(client, &spec.name)?.keys().any(is_installed) {
        return Ok(());
    }
    change(client, &spec.name, |images| images.retain(|name, _| !is_installed(name)))
}

fn change(client: &Client, stack: &str, edit: impl FnOnce(&mut PulledImages)) -> Result<()> {
    Ok(Contexts::open()?.update_settings(|settings| {
        edit(settings.pulled_images.entry(format_key(client, stack)).or_default());
        settings.pulled_images.retain(|_, images| !images.is_empty());
    })?)
}
