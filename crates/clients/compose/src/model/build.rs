//! Settings for building the image of a service.

use std::collections::BTreeMap;

use wharf_model::Ulimit;

use super::FileUse;

/// Settings for building the image of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    /// Absolute path of the context directory. `None` if the build only needs the Dockerfile, or has a
    /// `repository`.
    pub context: Option<String>,
    /// Address of the Git repository that is the context, such as `https://host/app.git#v1:docs`.
    pub repository: Option<String>,
    /// Contexts by name. They replace stages and images with the same name in the Dockerfile.
    pub additional_contexts: BTreeMap<String, BuildContext>,
    /// Path of the Dockerfile, relative to the context.
    pub dockerfile: Option<String>,
    /// Content of the Dockerfile.
    pub dockerfile_inline: Option<String>,
    /// Build arguments.
    pub args: BTreeMap<String, String>,
    /// Stage to build. The default is the last stage.
    pub target: Option<String>,
    /// Labels of the image.
    pub labels: BTreeMap<String, String>,
    /// Additional names of the image.
    pub tags: Vec<String>,
    /// Secrets for `RUN --mount=type=secret`. The file name of the target is the secret's id.
    pub secrets: Vec<FileUse>,
    /// Paths of private keys or of the sockets of SSH agents, by id. An empty path means the user's agent.
    pub ssh: BTreeMap<String, String>,
    /// Images to import caches from.
    pub cache_from: Vec<String>,
    /// Image to export the cache to, at most one: `NAME`, or `type=registry,ref=NAME,mode=min` to export only
    /// steps whose layers are part of the image.
    pub cache_to: Vec<String>,
    /// Platforms of the image, as `OS/ARCHITECTURE`.
    pub platforms: Vec<String>,
    /// Network of `RUN` commands that do not set one.
    pub network: BuildNetwork,
    /// Let `RUN` commands choose the network of the node: the entitlement [`Build::HOST_NETWORK`].
    pub allow_host_network: bool,
    /// Additional entries of `/etc/hosts` for commands: name and address.
    pub extra_hosts: Vec<(String, String)>,
    /// Size of `/dev/shm` in bytes for commands.
    pub shm_size: Option<u64>,
    /// Resource limits of commands.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Run all steps without the cache.
    pub no_cache: bool,
    /// Check registries for newer base images.
    pub pull: bool,
}

impl Build {
    /// Name of BuildKit's entitlement for the network of the node.
    pub const HOST_NETWORK: &str = "network.host";
}

/// Additional context of a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BuildContext {
    /// Absolute path of a directory.
    Directory(String),
    /// An image.
    Image(String),
    /// Image of another service, which may also be built.
    Service(String),
}

impl BuildContext {
    /// Prefix of an image's name.
    pub(crate) const IMAGE: &str = "docker-image://";
    /// Prefix of a service's name.
    pub(crate) const SERVICE: &str = "service:";
}

/// Network of a build's commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BuildNetwork {
    /// Bridge of the node.
    #[default]
    Default,
    /// Network of the node.
    Host,
    /// Only the loopback interface.
    None,
}

impl BuildNetwork {
    /// Returns the name in Compose files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            BuildNetwork::Default => "default",
            BuildNetwork::Host => "host",
            BuildNetwork::None => "none",
        }
    }
}

impl super::Project {
    /// Returns the services with a build section. Each service comes after the services whose images its
    /// build uses.
    ///
    /// # Errors
    /// If builds depend on each other.
    pub fn sort_builds(&self) -> anyhow::Result<Vec<(&str, &Build)>> {
        let mut waiting: Vec<(&str, &Build)> = self
            .services
            .values()
            .filter_map(|service| Some((service.name.as_str(), service.build.as_ref()?)))
            .collect();
        let mut sorted = Vec::with_capacity(waiting.len());
        while !waiting.is_empty() {
            let is_waiting = |service: &str| waiting.iter().any(|(name, _)| *name == service);
            let needs_waiting_build = |build: &Build| {
                build.additional_contexts.values().any(|context| match context {
                    BuildContext::Service(service) => is_waiting(service),
                    BuildContext::Directory(_) | BuildContext::Image(_) => false,
                })
            };
            let Some(next) = waiting.iter().position(|(_, build)| !needs_waiting_build(build)) else {
                let names: Vec<&str> = waiting.iter().map(|(name, _)| *name).collect();
                anyhow::bail!("the builds of services {} depend on each other", names.join(", "));
            };
            sorted.push(waiting.remove(next));
        }
        Ok(sorted)
    }
}
