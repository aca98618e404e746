//! Builds the images of a commit that is deployed from a Git source, as `wharf apply --build` does.
//!
//! For each service with a `build` section, the leader reads the Dockerfile and the context from its
//! checkout, and uploads them to a node, which builds and pushes the image. The digest of all inputs is the
//! cache key: an image whose inputs have not changed is not built again. The builds of a *preview* (the stack
//! of a branch) use the stack's name as their only tag.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use tokio::sync::mpsc;
use tonic::Code;

use super::{
    AttemptError,
    parser::{check_replacement, find_base_image, list_used_images},
    project::{Checkout, MAX_POINTER_BYTES, refuse_pointer},
    shares::Share,
};
use wharf_build::{
    context::{
        EntryKind,
        scan::{DigestCache, scan},
    },
    dockerfile::{MAX_DOCKERFILE_SIZE, RunNetwork},
    events::{Event, FailedOutput},
    graph::{NamedContext, replace_image},
    ignore::IgnorePatterns,
    settings::{CacheMode, CommandSettings},
    upload::{ContextFiles, MissingSender, Upload},
    wire::{BuildRequest, Decoder, ImageOutput, Message},
};
use wharf_client::{
    Client, ErrorKind, Session,
    apply::Stack,
    decryption::Keys,
    images::{PreferredRegistry, Resolver, list_images},
};
use wharf_compose::{Build, BuildContext, BuildNetwork, Project, convert::read_content};
use wharf_files::run_blocking;
use wharf_identity::VaultKey;
use wharf_model::{FileKind, ImageParts, explicit_registry, image_registry, qualify_image_name};
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{self, client_frame, interaction::What, server_frame::Frame},
};
use wharf_replicated::{
    access::{ImageWrite, Rights, check_image_write, find_image_store},
    state::State,
};
use wharf_units::format_utc;

/// Inputs of the builds of one commit.
pub(super) struct Builder<'a> {
    pub(super) client: &'a Client,
    pub(super) state: &'a State,
    /// Concurrency limits of the source's user.
    pub(super) share: &'a Share,
    pub(super) checkout: &'a Arc<Checkout>,
    /// Tells with which keys the encrypted files of the commit are decrypted. `keys.previews` is true for a
    /// preview.
    pub(super) keys: &'a Keys,
    /// Key for the digests of the inputs, which include secrets.
    pub(super) vault_key: &'a VaultKey,
    /// Images of earlier builds that still exist, by the digests of their inputs.
    pub(super) earlier: BTreeMap<String, String>,
    /// Receiver of the output of the builds.
    pub(super) log: &'a (dyn Fn(&[u8]) + Sync),
}

/// Result of a build, or of an earlier build with the same inputs.
struct BuiltImage {
    inputs_digest: String,
    /// Pinned name of the image, as `NAME@DIGEST`.
    image: String,
    /// Image on which it is based.
    base_image: String,
}

/// Returns whether a source runs a build. A commit must not make the cluster contact a repository of its
/// choice for the context.
fn is_built(build: &Build) -> bool {
    build.repository.is_none()
}

/// Returns warnings about the settings of builds that only `wharf apply --build` uses. The paths in
/// `build.ssh` would be those of the leader's machine.
pub(super) fn list_ignored_settings(project: &Project) -> Vec<String> {
    let warnings = project.services.iter().filter_map(|(name, service)| {
        let build = service.build.as_ref()?;
        let text = if !is_built(build) {
            "context: sources do not build other repositories; add it as a submodule"
        } else if !build.ssh.is_empty() {
            "ssh: has no effect in sources; pass the key in build.secrets"
        } else {
            return None;
        };
        Some(format!("warning: services.{name}.build.{text}"))
    });
    warnings.collect()
}

impl Builder<'_> {
    /// Builds the images, and pins the services to their digests. Returns the images by the digests of their
    /// inputs.
    pub(super) async fn build_images(
        &self,
        stack: &mut Stack,
    ) -> Result<BTreeMap<String, String>, AttemptError> {
        // The image of each service. Each build replaces a name by the pinned image, which later builds can
        // then use.
        let mut images: BTreeMap<String, String> = list_images(&mut stack.spec)
            .iter()
            .map(|image| (image.service.to_owned(), image.container.image.clone()))
            .collect();
        let mut built = BTreeMap::new();
        for (service, build) in stack.project.sort_builds().map_err(AttemptError::permanent)? {
            let Some(name) = images.get(service).filter(|_| is_built(build)).cloned() else { continue };
            let add_place = |error: AttemptError| {
                let shorten = |text: &str| self.checkout.shorten_paths(text);
                let place = |text: &str| format!("cannot build {service}: {}", shorten(text));
                match error {
                    AttemptError::Transient(text) => AttemptError::Transient(place(&text)),
                    AttemptError::Permanent(text) => AttemptError::Permanent(place(&text)),
                    AttemptError::Invalid { summary, details } => {
                        AttemptError::invalid(place(&summary), shorten(&details))
                    }
                    repetition @ AttemptError::Repetition(_) => repetition,
                }
            };
            let BuiltImage { inputs_digest, image, base_image } =
                self.build_image(&stack.project, build, &name, &images).await.map_err(add_place)?;
            if let Some(spec) = stack.spec.services.get_mut(service) {
                spec.base_image = base_image;
            }
            // Pin this service, and the services without a build that name the same image.
            let has_no_build = |other: &str| {
                !stack
                    .project
                    .services
                    .get(other)
                    .and_then(|other| other.build.as_ref())
                    .is_some_and(is_built)
            };
            for (other, other_image) in &mut images {
                if other == service || (*other_image == name && has_no_build(other)) {
                    other_image.clone_from(&image);
                }
            }
            built.insert(inputs_digest, image);
        }
        for image in list_images(&mut stack.spec) {
            image.container.image = images.remove(image.service).unwrap_or_default();
        }
        Ok(built)
    }

    /// Returns the full name under which an image is pushed.
    fn format_full_image_name(&self, image: &str, stack: &str) -> Result<String, AttemptError> {
        let name = match (explicit_registry(image), find_image_store(self.state)) {
            (Some(_), _) => image.to_owned(),
            (None, Some(registry)) => format!("{registry}/{image}"),
            (None, None) => {
                return Err(AttemptError::Transient(format!(
                    "the cluster has no registry for {image}; write one into the image's name, or run: wharf registry set HOST --default"
                )));
            }
        };
        if !self.keys.previews {
            return Ok(name);
        }
        // Anybody who can push a branch controls its preview. So the tag is replaced by the stack's name,
        // which nobody else pulls. If the preview may not push to the repository, the image goes below the
        // stack's name in the cluster's registry: `host/shop/web:1` becomes `STORE/STACK/shop/web:STACK`.
        let repository = ImageParts::split(&name).repository;
        // These are the rights to deploy this stack and no other.
        let rights = Rights::ADMIN.confine_to(stack);
        let is_refused = check_image_write(self.state, &rights, ImageWrite::Push(repository)).is_err();
        Ok(match (find_image_store(self.state), repository.split_once('/')) {
            (Some(store), Some((_, path))) if is_refused => format!("{store}/{stack}/{path}:{stack}"),
            _ => format!("{repository}:{stack}"),
        })
    }

    /// Builds the image `name`, unless an earlier build had the same inputs. `images` are the images of all
    /// services.
    async fn build_image(
        &self,
        project: &Project,
        build: &Build,
        name: &str,
        images: &BTreeMap<String, String>,
    ) -> Result<BuiltImage, AttemptError> {
        let mut request = self.create_request(project, build, name, images)?;
        for used in &build.secrets {
            let Some(stored) = project.secrets.get(&used.source) else { continue };
            let read = |path: &Path, _: FileKind| self.checkout.create_loader().read(path);
            let content = read_content(&used.source, stored, FileKind::Secret, &read)
                .map_err(AttemptError::permanent)?;
            let content = content.ok_or_else(|| {
                AttemptError::Permanent(format!(
                    "only tasks can read the external secret {}; use a file for the build",
                    used.source
                ))
            })?;
            let id = used.target.strip_prefix("/run/secrets/").unwrap_or(&used.target);
            request
                .secrets
                .insert(id.to_owned(), self.client.decrypt_file(&used.source, content, self.keys).await?);
        }
        let checkout = self.checkout.clone();
        let build = build.clone();
        let (dockerfile, files) = run_blocking(move || read_inputs(&checkout, &build)).await?;
        request.dockerfile = dockerfile;
        self.prefer_own_images(&mut request).await?;
        // The inputs are the request and the files. Modification times are left out, because each checkout
        // has new times. For the same reason, `created` is set only afterwards.
        let entries = files.iter().flat_map(|files| {
            files.manifest.entries().map(|entry| (&files.name, &entry.path, &entry.kind, entry.mode))
        });
        let inputs =
            serde_json::to_vec(&(&request, Vec::from_iter(entries))).map_err(AttemptError::permanent)?;
        let inputs_digest = self.vault_key.digest("source/build", &inputs);
        let permit = self.share.files.acquire().await;
        let base_image = find_base_image(&request).await?;
        drop(permit);
        if let Some(image) = self.earlier.get(&inputs_digest) {
            return Ok(BuiltImage { inputs_digest, image: image.clone(), base_image });
        }
        request.created = format_utc(SystemTime::now());
        let pushed_name = request.names.first().cloned().unwrap_or_default();
        (self.log)(format!("Building {pushed_name}\n").as_bytes());
        let digest = self.run_build(pushed_name.clone(), request, files).await?;
        Ok(BuiltImage { inputs_digest, image: format!("{pushed_name}@{digest}"), base_image })
    }

    /// Makes a short name, as in `FROM base`, mean the image in the cluster's registry if that has it. The
    /// node would take it from the default registry, where it may be a stranger's.
    async fn prefer_own_images(&self, request: &mut BuildRequest) -> Result<(), AttemptError> {
        let Some(host) = find_image_store(self.state) else { return Ok(()) };
        let default_registry = self.state.default_registry();
        let preferred = PreferredRegistry { host, default_registry, built: BTreeSet::new() };
        let _permit = self.share.files.acquire().await;
        for image in list_used_images(request).await? {
            let Some(own) = preferred.format_full_image_name(&image) else { continue };
            let describe =
                |cause| AttemptError::Transient(format!("cannot tell whether {own} exists: {cause}"));
            if self.client.has_image(&own).await.map_err(describe)? {
                check_replacement(request, &image, &own).await?;
                replace_image(&mut request.contexts, &image, &own, NamedContext::Image);
            }
        }
        Ok(())
    }

    /// Returns the request without its Dockerfile, secrets and time.
    fn create_request(
        &self,
        project: &Project,
        build: &Build,
        name: &str,
        images: &BTreeMap<String, String>,
    ) -> Result<BuildRequest, AttemptError> {
        let format_full_image_name = |image: &str| self.format_full_image_name(image, &project.name);
        let mut names = vec![format_full_image_name(name)?];
        // A preview pushes neither further tags nor a cache, because other stacks may use them.
        if !self.keys.previews {
            for tag in &build.tags {
                names.push(format_full_image_name(tag)?);
            }
        }
        let mut contexts = BTreeMap::new();
        for (name, context) in &build.additional_contexts {
            let context = match context {
                BuildContext::Directory(_) => NamedContext::Directory,
                BuildContext::Image(image) => NamedContext::Image(image.clone()),
                BuildContext::Service(service) => {
                    NamedContext::Image(images.get(service).cloned().ok_or_else(|| {
                        AttemptError::Permanent(format!(
                            "build context {name}: there is no service {service}"
                        ))
                    })?)
                }
            };
            contexts.insert(name.clone(), context);
        }
        let cache_to = if self.keys.previews { None } else { build.cache_to.first() };
        let cache_to =
            cache_to.map(|text| CacheMode::parse_image(text)).transpose().map_err(AttemptError::permanent)?;
        let parse_platform = |text: &String| {
            text.parse().map_err(|_| AttemptError::Permanent(format!("{text} is no platform")))
        };
        let epoch = build.args.get("SOURCE_DATE_EPOCH").and_then(|text| text.parse().ok());
        Ok(BuildRequest {
            dockerfile: String::new(),
            names,
            args: build.args.clone(),
            target: build.target.clone(),
            platforms: build.platforms.iter().map(parse_platform).collect::<Result<_, _>>()?,
            labels: build.labels.clone(),
            secrets: BTreeMap::new(),
            ssh: Vec::new(),
            command_settings: CommandSettings {
                network: match build.network {
                    BuildNetwork::Default => RunNetwork::Default,
                    BuildNetwork::Host => RunNetwork::Host,
                    BuildNetwork::None => RunNetwork::None,
                },
                allow_host_network: build.allow_host_network,
                hosts: build.extra_hosts.clone(),
                shm_size: build.shm_size,
                ulimits: build
                    .ulimits
                    .iter()
                    .map(|(name, limit)| (name.clone(), (limit.soft, limit.hard)))
                    .collect(),
            },
            contexts,
            no_cache: build.no_cache,
            pull: build.pull,
            epoch,
            created: String::new(),
            output: ImageOutput::Push,
            credentials: BTreeMap::new(),
            cache_from: build
                .cache_from
                .iter()
                .map(|image| format_full_image_name(image))
                .collect::<Result<_, _>>()?,
            cache_to: cache_to.map(|(image, _)| format_full_image_name(image)).transpose()?,
            cache_mode: cache_to.map_or_else(CacheMode::default, |(_, mode)| mode),
        })
    }

    /// Has a node build and push an image, and returns its digest.
    async fn run_build(
        &self,
        name: String,
        request: BuildRequest,
        files: Vec<ContextFiles>,
    ) -> Result<String, AttemptError> {
        // The request names all registries that the build uses. Finding them parses the Dockerfile, which
        // counts against the user's limit.
        let permit = self.share.files.acquire().await;
        let used = list_used_images(&request).await?;
        drop(permit);
        let pushed: Vec<String> = request.names.iter().chain(&request.cache_to).cloned().collect();
        let find_registry = |image: &String| {
            image_registry(&qualify_image_name(image, self.state.default_registry())).to_owned()
        };
        let registries: BTreeSet<String> =
            used.iter().chain(&pushed).chain(&request.cache_from).map(find_registry).collect();
        let build = v1::Build {
            name,
            platform: request.platforms.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            registries: registries.into_iter().collect(),
            pushes: Some(v1::BuildPushes { images: pushed }),
        };
        // The empty target lets the leader choose the node. Only a refusal is permanent, because a node that
        // can build may become available later.
        let session = self.client.interact("", What::Build(build)).await.map_err(|error| match error.kind {
            ErrorKind::Denied | ErrorKind::Invalid => AttemptError::Permanent(error.message),
            _ => AttemptError::Transient(error.message),
        });
        let Session { sender, frames } = session?;
        // The node names the file contents that it lacks. `receive_result` passes them to the upload through
        // this channel.
        let (missing_sender, missing) = mpsc::channel(1);
        let upload = Upload {
            sender,
            create_frame: |bytes| client_frame::Frame::Input(bytes).into(),
            frame_size: FRAME_DATA_SIZE,
            files,
            // There is no SSH agent, so this channel is closed.
            ssh_agent_messages: mpsc::channel(1).1,
        };
        tokio::select! {
            Err(error) = upload.run(request, missing) => Err(AttemptError::transient(error)),
            built = receive_result(frames, missing_sender, self.log) => built,
        }
    }
}

/// Follows a build to its end, and returns the digest of its image. The error of a failed build has the last
/// output of the step that has failed first.
async fn receive_result(
    mut frames: wharf_client::Frames,
    missing_sender: MissingSender,
    log: &(dyn Fn(&[u8]) + Sync),
) -> Result<String, AttemptError> {
    let mut decoder = Decoder::default();
    let mut missing = Vec::new();
    let mut output = FailedOutput::default();
    loop {
        match frames.next().await {
            Ok(Some(Frame::Output(bytes))) => decoder.push(&bytes),
            Ok(Some(Frame::Ended(_)) | None) => {
                return Err(AttemptError::transient("the build has ended without a result"));
            }
            Ok(Some(_)) => {}
            // Only these codes mean that the commit is at fault. Other errors, such as a lost node or a
            // registry that refuses the image, are transient.
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) => {
                return Err(AttemptError::invalid("the build has failed", output.describe(status.message())));
            }
            Err(status) => return Err(AttemptError::Transient(status.message().to_owned())),
        }
        while let Some(message) = decoder.next().map_err(AttemptError::permanent)? {
            match message {
                Message::MissingContents(digests) => missing.extend(digests),
                Message::EndOfMissingContents => {
                    // An upload that has failed reports that itself.
                    let _ = missing_sender.send(std::mem::take(&mut missing)).await;
                }
                Message::Event(event) => {
                    output.record(&event);
                    match event {
                        Event::Started { name, .. } => log(format!("=> {name}\n").as_bytes()),
                        Event::Log { bytes, .. } => log(&bytes),
                        _ => {}
                    }
                }
                Message::Built(summary) => return Ok(summary.digest.to_string()),
                _ => {}
            }
        }
    }
}

/// Reads the Dockerfile of a build, and lists the files of its contexts.
fn read_inputs(checkout: &Checkout, build: &Build) -> Result<(String, Vec<ContextFiles>), AttemptError> {
    let context = build.context.as_deref().map(Path::new);
    let path = context.unwrap_or(Path::new("/")).join(build.dockerfile.as_deref().unwrap_or("Dockerfile"));
    let dockerfile = match &build.dockerfile_inline {
        Some(text) => text.clone(),
        None => read_text(checkout, &path).map_err(|error| describe_unreadable(&path, &error))?,
    };
    let mut files = Vec::new();
    if let Some(context) = context {
        files.push(list_context(checkout, /* name */ None, context, &path)?);
    }
    for (name, context) in &build.additional_contexts {
        if let BuildContext::Directory(directory) = context {
            let directory = Path::new(directory);
            files.push(list_context(checkout, Some(name.clone()), directory, &directory.join("Dockerfile"))?);
        }
    }
    Ok((dockerfile, files))
}

fn describe_unreadable(path: &Path, error: &std::io::Error) -> AttemptError {
    AttemptError::Permanent(format!("cannot read {}: {error}", path.display()))
}

fn read_text(checkout: &Checkout, path: &Path) -> std::io::Result<String> {
    wharf_units::read_text(std::fs::File::open(checkout.locate(path)?)?, MAX_DOCKERFILE_SIZE)
}

/// Lists the files of a build context, without those that an ignore file excludes. Fails if one is in Git
/// LFS.
///
/// Links within the context are uploaded as links and not followed. So only the context's own path and the
/// ignore files have to be confined to the checkout, which `Checkout::locate` does.
fn list_context(
    checkout: &Checkout,
    name: Option<String>,
    context: &Path,
    dockerfile: &Path,
) -> Result<ContextFiles, AttemptError> {
    let root = checkout.locate(context).map_err(|error| describe_unreadable(context, &error))?;
    // As in Docker, `NAME.dockerignore` beside the Dockerfile takes precedence over `.dockerignore`.
    let mut ignore = IgnorePatterns::default();
    for path in
        [PathBuf::from(format!("{}.dockerignore", dockerfile.display())), context.join(".dockerignore")]
    {
        let text = wharf_files::if_exists(read_text(checkout, &path))
            .map_err(|error| describe_unreadable(&path, &error))?;
        if let Some(text) = text {
            ignore = IgnorePatterns::parse(&text)
                .map_err(|error| AttemptError::Permanent(format!("{}: {error:#}", path.display())))?;
            break;
        }
    }
    let manifest =
        scan(&root, &ignore, &mut DigestCache::default()).map_err(AttemptError::permanent)?.manifest;
    // Git LFS commits a small pointer file in place of the content.
    for entry in manifest.entries() {
        if matches!(entry.kind, EntryKind::File { size, .. } if size <= MAX_POINTER_BYTES) {
            refuse_pointer(
                &entry.path,
                &std::fs::read(root.join(&entry.path)).map_err(AttemptError::transient)?,
            )?;
        }
    }
    Ok(ContextFiles { name, root, manifest })
}
