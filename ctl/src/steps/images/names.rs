//! Parses the names of images and platforms.

use crate::{
    client::Client,
    failure::{Failure, Result},
};
use wharf_image::{ImageName, Platform};
use wharf_model::explicit_registry;

/// Parses an image name. A name without a registry refers to Docker Hub.
pub(crate) fn parse_name(name: &str) -> Result<ImageName> {
    name.parse().map_err(|error| Failure::usage(format!("{error}")))
}

/// Returns the full name of an image to write, without a request to the cluster. A name without a registry
/// refers to the context's registry, or to Docker Hub if the context has none. `resolve_target` also
/// considers the cluster's default registry.
pub fn parse_target(client: Option<&Client>, name: &str) -> Result<ImageName> {
    match client.and_then(|client| client.registry.as_ref()) {
        Some(registry) if explicit_registry(name).is_none() => parse_name(&format!("{registry}/{name}")),
        _ => parse_name(name),
    }
}

/// Parses a platform. Without a text, returns the platform of this machine.
pub(crate) fn parse_platform(text: Option<&str>) -> Result<Platform> {
    match text {
        None => Ok(Platform::host()),
        Some(text) => text.parse().map_err(|error| Failure::usage(format!("{error}"))),
    }
}
