//! Hooks: commands that run before the start of a container, or inside it after its start or before its end.

use super::{ImageParts, explicit_registry, is_default};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Commands that run beside a container's own program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hooks {
    /// Hooks after the container has started. The task counts as running once all these hooks have finished,
    /// and fails if one of them fails.
    pub post_start: Vec<Hook>,
    /// Hooks before the container gets its stop signal.
    pub pre_stop: Vec<Hook>,
    /// Steps before the first container of a template starts. Each has a container of its own, and the
    /// defaults of its image.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_start: Vec<Hook>,
}

/// Command that runs inside a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hook {
    /// Program and arguments. A step of `pre_start` passes them to its image's entrypoint, and may have none.
    pub command: Vec<String>,
    /// User as `user[:group]`, by name or number; `None` uses the container's.
    pub user: Option<String>,
    /// True if the command has every capability.
    pub privileged: bool,
    /// Working directory; `None` uses the container's.
    pub working_dir: Option<String>,
    /// Environment variables, added to the container's.
    pub environment: BTreeMap<String, String>,
    /// Image of a step of `pre_start`; `None` uses the container's.
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<String>,
}

impl super::ContainerSpec {
    /// Returns the container's image, and those of its steps of `pre_start`. A command in the container of
    /// another task has none.
    pub fn list_images(&self) -> impl Iterator<Item = &str> {
        let of_steps = self.hooks.pre_start.iter().filter_map(|step| step.image.as_deref());
        std::iter::once(self.image.as_str()).chain(of_steps).filter(|image| !image.is_empty())
    }
}

/// Returns whether the `name` in a step is `image` as a file has it, before a registry and a digest were
/// added.
#[must_use]
pub fn refers_to_image(name: &str, image: &str) -> bool {
    let (short, full) = (ImageParts::split(name), ImageParts::split(image));
    let registry = explicit_registry(image);
    let path = registry.and_then(|host| full.repository.strip_prefix(host)?.strip_prefix('/'));
    let is_same_repository = short.repository == full.repository || Some(short.repository) == path;
    short.digest.is_none() && short.tag == full.tag && is_same_repository
}
