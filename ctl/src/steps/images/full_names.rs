//! Completes image names that have no registry, with the context's registry or the cluster's default one.

use super::{
    names::parse_target,
    registry::{docker_credentials, has_image},
};
use crate::{client::Client, failure::Result, registries::Registries};
use std::borrow::Cow;
use wharf_image::ImageName;

/// Completion of image names with the settings of the cluster's registries.
pub(crate) trait FullNames {
    /// Returns the full name of an image to read. An image name without a registry refers to the context's
    /// registry if that has the image, because [`Registries::resolve_target`] pushes such images there.
    /// Otherwise, it refers to the default registry.
    ///
    /// # Errors
    /// If the check whether the context's registry has the image fails. There is no fallback to the default
    /// registry then, because it may have a stranger's image with the same name.
    async fn resolve_image(&self, client: &Client, image: &str) -> Result<String>;

    /// Returns the full name of an image to push. An image name without a registry refers to the context's
    /// registry, or to the default one if the context has none.
    ///
    /// # Errors
    /// If the image name is invalid.
    fn resolve_target(&self, client: &Client, name: &str) -> Result<ImageName>;
}

impl FullNames for Registries {
    async fn resolve_image(&self, client: &Client, image: &str) -> Result<String> {
        let qualified = self.qualify_image(image).into_owned();
        let Some(in_context) = self.qualify_with_context_registry(client, image) else {
            return Ok(qualified);
        };
        // The caller rejects an invalid name.
        let Ok(name) = in_context.parse::<ImageName>() else { return Ok(qualified) };
        match has_image(client, self, &name, docker_credentials(name.registry()).as_ref()).await {
            Ok(true) => Ok(in_context),
            Ok(false) => Ok(qualified),
            Err(cause) => Err(self.describe_failed_check(image, name.registry(), &cause)),
        }
    }

    fn resolve_target(&self, client: &Client, name: &str) -> Result<ImageName> {
        // `parse_target` adds the context's registry to a name without one, so the default registry is only
        // added here if the context has none.
        let qualified =
            if client.registry.is_some() { Cow::Borrowed(name) } else { self.qualify_image(name) };
        parse_target(Some(client), &qualified)
    }
}
