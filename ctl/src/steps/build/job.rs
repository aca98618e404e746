//! A `Job` holds the parameters of one image build. It reads the Dockerfile and the build contexts on this
//! machine, and creates the request for the node that builds.

use crate::{
    cli::ProgressMode,
    client::Client,
    failure::{Failure, Result},
    registries::Registries,
    steps::images::{full_names::FullNames, registry},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_build::{
    context::scan::{self, DigestCache},
    dockerfile::{self, DockerfileError},
    graph::{BuildGraph, GraphOptions, NamedContext, replace_image},
    settings::{CacheMode, CommandSettings},
    upload::ContextFiles,
    wire::{BuildRequest, ImageOutput},
};
use wharf_image::{Digest, ImageName, Platform};
use wharf_units::read_text;

/// Destination of the build result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Push the image to its registry.
    Push,
    /// Write the files of the image to a directory.
    Local(PathBuf),
    /// Write the files of the image to a tar archive; `-` is standard output.
    Tar(PathBuf),
    /// Write the image to an OCI archive.
    Oci(PathBuf),
}

/// Source of the Dockerfile.
#[derive(Debug, Clone)]
pub enum Dockerfile {
    /// Path of a file.
    File(PathBuf),
    /// Text from another source, with a name for error messages.
    Text { text: String, name: String },
}

/// Source of a named build context, which replaces a stage or image in the Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContextSource {
    /// Local directory.
    Directory(PathBuf),
    /// Full name of an image.
    Image(String),
}

/// Loaded Dockerfile.
pub(super) struct LoadedDockerfile {
    pub(super) text: String,
    /// Name for error messages.
    pub(super) name: String,
    /// Registries that the build accesses.
    pub(super) registries: BTreeSet<String>,
}

/// Dockerfile with the graph of its stages.
struct ParsedDockerfile {
    text: String,
    /// Name for error messages.
    name: String,
    graph: BuildGraph,
}

/// Parameters of a build.
#[derive(Clone)]
pub struct Job {
    /// Full names of the image.
    pub names: Vec<String>,
    /// Directory of the main build context.
    pub context: Option<PathBuf>,
    /// Named build contexts.
    pub contexts: BTreeMap<String, ContextSource>,
    pub dockerfile: Dockerfile,
    /// Build arguments.
    pub args: BTreeMap<String, String>,
    /// Stage to build; `None` for the last one.
    pub target: Option<String>,
    /// Platforms; empty for the platform of the node.
    pub platforms: Vec<Platform>,
    /// Labels to add to the image.
    pub labels: BTreeMap<String, String>,
    /// Secrets by id.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// SSH agents and keys, as `ID[=SOCKET|KEY]`.
    pub ssh: Vec<String>,
    /// Settings for the commands of RUN instructions.
    pub command_settings: CommandSettings,
    /// Ignore the build cache.
    pub no_cache: bool,
    /// Check registries for newer base images.
    pub pull: bool,
    pub output: Output,
    pub progress: ProgressMode,
    /// Node that runs the build; if empty, the controller selects one.
    pub node: String,
    /// Images to use as cache sources.
    pub cache_from: Vec<String>,
    /// Name to push the cache as.
    pub cache_to: Option<String>,
    /// Steps that the pushed cache contains.
    pub cache_mode: CacheMode,
    /// Registries of the cluster.
    pub registries: Registries,
}

impl Job {
    /// Makes the build use images from the user's own registry (set with `wharf context`), where possible.
    ///
    /// The node looks for an image without a registry, as in `FROM base`, in the cluster's default registry.
    /// If the user's registry has that image, this function adds the named build context
    /// `base=REGISTRY/base`, which overrides the name in the Dockerfile.
    pub(super) async fn resolve_images(&mut self, client: &Client) -> Result<()> {
        let ParsedDockerfile { graph, .. } = self.parse_dockerfile()?;
        for image in graph.list_images() {
            let Some(in_user_registry) = self.registries.qualify_with_context_registry(client, &image) else {
                continue;
            };
            let exists = self.registries.resolve_image(client, &image).await? == in_user_registry;
            if !exists {
                continue;
            }
            graph.check_replacement(&image, &in_user_registry).map_err(Failure::failed)?;
            replace_image(&mut self.contexts, &image, &in_user_registry, ContextSource::Image);
        }
        Ok(())
    }

    /// Returns the image on which the built one is based; empty for `scratch`.
    pub(crate) fn find_base_image(&self) -> Result<String> {
        Ok(self.parse_dockerfile()?.graph.find_base_image().unwrap_or_default().to_owned())
    }

    /// Returns the names that the node pushes: the names of the image and of the cache.
    pub(super) fn list_pushes(&self) -> Vec<String> {
        let mut names = if self.output == Output::Push { self.names.clone() } else { Vec::new() };
        names.extend(self.cache_to.clone());
        names
    }

    /// Loads the Dockerfile, and finds the registries that the build needs. Errors contain the file name and
    /// line.
    pub(super) fn load_dockerfile(&self) -> Result<LoadedDockerfile> {
        let ParsedDockerfile { text, name, graph } = self.parse_dockerfile()?;
        let other_images = self.names.iter().chain(&self.cache_from).chain(&self.cache_to);
        let used_images = graph.list_images();
        let images = used_images.iter().chain(other_images).map(String::as_str);
        let registry = |image| {
            Some(self.registries.qualify_image(image).parse::<ImageName>().ok()?.registry().to_owned())
        };
        let registries = images.filter_map(registry).collect();
        Ok(LoadedDockerfile { text, name, registries })
    }

    /// Reads and parses the Dockerfile, and creates the graph of the build.
    fn parse_dockerfile(&self) -> Result<ParsedDockerfile> {
        let (text, name) = match &self.dockerfile {
            Dockerfile::Text { text, name } => (text.clone(), name.clone()),
            Dockerfile::File(path) => {
                let text = std::fs::File::open(path)
                    .and_then(|file| read_text(file, dockerfile::MAX_DOCKERFILE_SIZE))
                    .map_err(Failure::of_file("read", path))?;
                (text, path.display().to_string())
            }
        };
        let file = dockerfile::Dockerfile::parse(&text).map_err(|error| dockerfile_error(&name, &error))?;
        let options = GraphOptions {
            args: self.args.clone(),
            target: self.target.clone(),
            // All platforms have the same stages, so the first one suffices here. The node creates the graphs
            // of the others.
            platform: self.platforms.first().cloned().unwrap_or_else(Platform::host),
            build_platform: Platform::host(),
            contexts: self.context_kinds(),
        };
        let graph = BuildGraph::new(&file, &options).map_err(|error| dockerfile_error(&name, &error))?;
        Ok(ParsedDockerfile { text, name, graph })
    }

    /// Returns the named contexts in the form that the node needs.
    fn context_kinds(&self) -> BTreeMap<String, NamedContext> {
        let kind = |context: &ContextSource| match context {
            ContextSource::Directory(_) => NamedContext::Directory,
            ContextSource::Image(image) => NamedContext::Image(image.clone()),
        };
        self.contexts.iter().map(|(name, context)| (name.clone(), kind(context))).collect()
    }

    /// Lists the files of all local contexts. Blocks while it reads files that have changed since the last
    /// build.
    pub(super) fn scan(&self) -> Result<Vec<ContextFiles>> {
        let main = self.context.as_deref().map(|root| {
            let dockerfile = match &self.dockerfile {
                Dockerfile::File(path) => path.clone(),
                Dockerfile::Text { .. } => root.join("Dockerfile"),
            };
            scan_directory(/* name */ None, root, &dockerfile)
        });
        let named = self.contexts.iter().filter_map(|(name, context)| match context {
            ContextSource::Directory(root) => {
                Some(scan_directory(Some(name.clone()), root, &root.join("Dockerfile")))
            }
            ContextSource::Image(_) => None,
        });
        main.into_iter().chain(named).collect()
    }

    /// Creates the request for the node. `ssh` contains the IDs of the SSH agents.
    pub(super) fn create_request(
        &self,
        dockerfile: LoadedDockerfile,
        ssh: Vec<String>,
    ) -> Result<BuildRequest> {
        let credentials = |registry: &String| {
            let credentials = registry::docker_credentials(registry)?;
            Some((registry.clone(), (credentials.username, credentials.password)))
        };
        // This variable makes builds reproducible: it replaces the current time in the image.
        let given = self.args.get("SOURCE_DATE_EPOCH").cloned();
        let epoch = given.or_else(|| std::env::var("SOURCE_DATE_EPOCH").ok()).filter(|text| !text.is_empty());
        let invalid = |_| Failure::usage("SOURCE_DATE_EPOCH is not a number of seconds since 1970");
        Ok(BuildRequest {
            dockerfile: dockerfile.text,
            names: self.names.clone(),
            args: self.args.clone(),
            target: self.target.clone(),
            platforms: self.platforms.clone(),
            labels: self.labels.clone(),
            secrets: self.secrets.clone(),
            ssh,
            command_settings: self.command_settings.clone(),
            contexts: self.context_kinds(),
            no_cache: self.no_cache,
            pull: self.pull,
            epoch: epoch.map(|text| text.parse().map_err(invalid)).transpose()?,
            created: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            output: match self.output {
                Output::Push => ImageOutput::Push,
                Output::Local(_) | Output::Tar(_) => ImageOutput::Files,
                Output::Oci(_) => ImageOutput::Archive,
            },
            credentials: dockerfile.registries.iter().filter_map(credentials).collect(),
            cache_from: self.cache_from.clone(),
            cache_to: self.cache_to.clone(),
            cache_mode: self.cache_mode,
        })
    }
}

/// Formats an error in a Dockerfile like a compiler: `FILE:LINE: MESSAGE`.
pub(super) fn dockerfile_error(name: &str, error: &DockerfileError) -> Failure {
    Failure::failed(format!("{name}:{}: {}", error.line, error.message))
}

/// Lists the files of a local context. `name` is `None` for the main context. An ignore file next to
/// `dockerfile` has precedence over the ignore file of the context.
fn scan_directory(name: Option<String>, root: &Path, dockerfile: &Path) -> Result<ContextFiles> {
    let failed = |error: anyhow::Error| Failure::failed(error.to_string());
    let root = root.canonicalize().map_err(|error| {
        Failure::failed(format!("cannot use {} as a build context: {error}", root.display()))
    })?;
    let ignore = scan::read_ignore_patterns(&root, dockerfile).map_err(failed)?;
    let cache = cache_file(&Digest::of(root.as_os_str().as_encoded_bytes()));
    let mut hashes = cache.as_deref().map(DigestCache::load).unwrap_or_default();
    let found = scan::scan(&root, &ignore, &mut hashes).map_err(failed)?;
    if let Some(cache) = cache {
        // If this fails, the next build only takes longer.
        let _ = hashes.save(&cache);
    }
    Ok(ContextFiles { name, root, manifest: found.manifest })
}

/// Returns the path of the file that caches the digests of a context's files. `context` is the digest of the
/// context's path.
fn cache_file(context: &Digest) -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache")))?;
    Some(cache.join("wharf/contexts").join(format!("{}.json", context.hex())))
}
