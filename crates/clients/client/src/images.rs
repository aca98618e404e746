//! Images of a stack: gives their names a registry, and pins their tags to digests, so that all nodes run the
//! same image, including nodes that start tasks later.
//!
//! Before a stack is planned, a name such as `web:1` passes these steps:
//!
//! 1. [`PreferredRegistry::apply`] (optional) prefixes it with a preferred registry that has the image.
//! 2. [`qualify_images`] prefixes the remaining short names with the cluster's default registry.
//! 3. [`ShortNames::list_moves`] rejects a short name that now leads to another registry than before.
//! 4. [`pin_images`] asks the registry for the digest, and appends it: `web:1@sha256:...`.

use crate::{Client, Error, ErrorKind, Result, objects::list_request};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;
use wharf_model::{
    DOCKER_HUB, ImageParts, PullPolicy, explicit_registry, image_registry, keywords::Keyword,
    qualify_image_name, strip_registry,
};
use wharf_proto::{
    display::{service_image, strip_digest},
    v1::{
        ContainerSpec, GetRequest, Kind, NodeImagesRequest, Registry, ResolveImage, Service, StackSpec,
        node_images_reply::Reply, node_images_request::What,
    },
};
use wharf_units::text::quote_word;

/// Longest wait for a registry. A slow name server can take 5 seconds for it, and again for its token server.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of requests to registries at the same time. Each may need one of an account's 64 tunnels.
pub const PARALLEL_REQUESTS: usize = 32;

/// Reason why an image has no digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The registry has no such image.
    Missing,
    /// The registry refuses to deliver the image, which may exist.
    Denied,
    /// A name without a registry would lead to another registry than the one that the service uses.
    Moved,
    /// No node is ready to ask the registry.
    NoNode,
    /// The registry gave no usable answer, so the image may exist.
    Unanswered,
    /// Only the cluster's cache has answered, from its memory, so the tag may have moved since.
    Unconfirmed,
}

/// Digest that a tag refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// Digest, such as `sha256:...`.
    pub digest: String,
    /// Set if only the cluster's cache has answered, from its memory.
    pub is_unconfirmed: bool,
}

impl Resolved {
    /// Returns a digest that the registry has confirmed.
    pub fn confirm(digest: impl Into<String>) -> Self {
        Resolved { digest: digest.into(), is_unconfirmed: false }
    }
}

/// Failure to find the digest of an image.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Unresolved {
    /// Reason why the digest was not found.
    pub reason: Reason,
    /// Text for people.
    pub message: String,
    /// Node that has reported the failure, if any.
    pub node: Option<String>,
}

impl Unresolved {
    /// Returns a failure that no node has reported.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Unresolved { reason, message: message.into(), node: None }
    }

    /// Returns whether nodes will be unable to pull the image.
    pub fn is_final(&self) -> bool {
        matches!(self.reason, Reason::Missing | Reason::Denied)
    }
}

/// Way to ask registries. A [`Client`] asks through a node, because only nodes have the cluster's logins.
#[tonic::async_trait]
pub trait Resolver: Sync {
    /// Returns the digest to which a name refers, and whether the registry has confirmed it.
    async fn resolve_tag(&self, image: &str) -> Result<Resolved, Unresolved>;

    /// Returns the digest to which a name refers, also if only the cache remembers it.
    async fn resolve_digest(&self, image: &str) -> Result<String, Unresolved> {
        Ok(self.resolve_tag(image).await?.digest)
    }

    /// Returns whether the registry has an image.
    async fn has_image(&self, image: &str) -> Result<bool, Unresolved> {
        match limit_time(self.resolve_digest(image)).await {
            Err(unresolved) if unresolved.reason == Reason::Missing => Ok(false),
            Err(unresolved) => Err(unresolved),
            Ok(_) => Ok(true),
        }
    }
}

#[tonic::async_trait]
impl Resolver for Client {
    async fn resolve_tag(&self, image: &str) -> Result<Resolved, Unresolved> {
        let unanswered = |error: Error| Unresolved::new(Reason::Unanswered, error.message);
        // Without named nodes, the controller selects one that is ready.
        let what = Some(What::Resolve(ResolveImage { name: image.to_owned() }));
        let request = &NodeImagesRequest { nodes: Vec::new(), what };
        let replies = self.call(|mut api| async move { api.node_images(request.clone()).await }).await;
        let mut replies = replies.map_err(unanswered)?;
        while let Some(reply) = replies.message().await.map_err(|status| unanswered(status.into()))? {
            let reason = match (reply.missing, reply.denied) {
                (true, false) => Reason::Missing,
                (true, true) => Reason::Denied,
                (false, _) => Reason::Unanswered,
            };
            match reply.reply {
                Some(Reply::Resolved(digest)) => {
                    return Ok(Resolved { digest, is_unconfirmed: reply.unconfirmed });
                }
                Some(Reply::Error(message)) => {
                    return Err(Unresolved { reason, message, node: Some(reply.node) });
                }
                _ => {}
            }
        }
        Err(Unresolved::new(Reason::NoNode, "no node is ready to ask the registry"))
    }
}

pub(crate) async fn limit_time<T>(answer: BoxFuture<'_, Result<T, Unresolved>>) -> Result<T, Unresolved> {
    let timed_out = |_| Unresolved::new(Reason::Unanswered, "its registry does not respond in time");
    timeout(TIMEOUT, answer).await.map_err(timed_out)?
}

/// Calls `ask` for each image, with up to `PARALLEL_REQUESTS` calls at the same time. Returns the answers by
/// image.
fn ask_all<'a, T: Send + 'a>(
    images: &'a BTreeSet<String>,
    ask: impl Fn(&'a str) -> BoxFuture<'a, T>,
) -> BoxFuture<'a, BTreeMap<&'a str, T>> {
    let mut answers = Vec::new();
    for image in images {
        answers.push(ask(image.as_str()).map(move |answer| (image.as_str(), answer)).boxed());
    }
    stream::iter(answers).buffer_unordered(PARALLEL_REQUESTS).collect().boxed()
}

/// Container of a service that has an image.
pub struct Image<'a> {
    /// Name of the service, without the stack.
    pub service: &'a str,
    /// Settings, with the name of the image.
    pub container: &'a mut ContainerSpec,
}

/// Returns the images of a stack. A service with `exec_in` runs its command in the container of another
/// service, so it has no image.
pub fn list_images(spec: &mut StackSpec) -> Vec<Image<'_>> {
    let images = spec.services.iter_mut().filter_map(|(service, spec)| {
        Some(Image { service, container: spec.template.as_mut()?.container.as_mut()? })
    });
    images.filter(|image| image.container.exec_in.is_none()).collect()
}

/// Returns the images of a stack that have no digest.
pub fn list_unpinned(spec: &mut StackSpec) -> Vec<Image<'_>> {
    list_images(spec).into_iter().filter(|image| !image.container.image.contains('@')).collect()
}

/// Returns the registry for unqualified image names.
pub fn find_default_registry<'a>(registries: impl IntoIterator<Item = &'a Registry>) -> &'a str {
    registries.into_iter().find(|registry| registry.default).map_or(DOCKER_HUB, |registry| &registry.host)
}

/// Adds the default registry to unqualified image names, unless it is Docker Hub.
pub fn qualify_images(images: Vec<Image<'_>>, default_registry: &str) {
    for Image { container, .. } in images {
        container.image = qualify_image_name(&container.image, default_registry).into_owned();
    }
}

/// Images that the services of a stack have in the cluster, by the services' names without the stack.
#[derive(Debug, Default)]
pub struct CurrentImages {
    images: BTreeMap<String, String>,
    /// Pairs of a registry and one of its mirrors.
    mirrors: BTreeSet<(String, String)>,
}

impl CurrentImages {
    /// Reads the images of a stack, which need not exist.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn fetch(client: &Client, stack: &str) -> Result<Self> {
        Ok(Self::fetch_with_registries(client, stack).await?.0)
    }

    /// Works as [`CurrentImages::fetch`], and also returns the cluster's registries.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn fetch_with_registries(client: &Client, stack: &str) -> Result<(Self, Vec<Registry>)> {
        let request = GetRequest { stack: stack.to_owned(), brief: true, ..list_request(Kind::Service) };
        let all_registries = list_request(Kind::Registry);
        let (services, registries) =
            tokio::join!(client.list::<Service>(&request), client.list::<Registry>(&all_registries));
        let registries = registries?;
        let services = match services {
            Err(error) if error.kind == ErrorKind::NotFound => Vec::new(),
            services => services?,
        };
        // The full name of a service is `STACK/SERVICE`.
        let find_image =
            |service: &Service| Some((service.name.split_once('/')?.1.to_owned(), service_image(service)));
        let mut mirrors = BTreeSet::new();
        for registry in &registries {
            mirrors.extend(registry.mirrors.iter().map(|mirror| (registry.host.clone(), mirror.clone())));
        }
        Ok((CurrentImages { images: services.iter().filter_map(find_image).collect(), mirrors }, registries))
    }

    /// Returns the current image of a service with its digest, if its name and tag are `image`. That may name
    /// a mirror of its registry, such as the registry that has replaced a lost one.
    pub fn find(&self, service: &str, image: &str) -> Option<&String> {
        self.images.get(service).filter(|current| {
            let name = strip_digest(current);
            name == image || (strip_registry(name) == strip_registry(image) && self.is_mirrored(name, image))
        })
    }

    /// Returns whether the registry of `image` is a mirror of that of `current`.
    fn is_mirrored(&self, current: &str, image: &str) -> bool {
        self.mirrors.contains(&(image_registry(current).to_owned(), image_registry(image).to_owned()))
    }
}

/// Service whose image a registry has not confirmed.
#[derive(Clone, Debug)]
pub struct ImageProblem {
    /// Name of the service, without the stack.
    pub service: String,
    /// Name about which the registry was asked.
    pub image: String,
    /// Reason why the image is not confirmed.
    pub cause: Unresolved,
    /// True if the service keeps the image that it already uses in the cluster.
    pub keeps_current: bool,
    /// True if the stack must not be applied.
    pub is_error: bool,
}

/// Registry that has precedence for unqualified image names, such as the registry of a context.
pub struct PreferredRegistry<'a> {
    /// Its host.
    pub host: &'a str,
    /// Fallback for the images that `host` does not have.
    pub default_registry: &'a str,
    /// Full names of the images that are about to be built and pushed to `host`.
    pub built: BTreeSet<String>,
}

impl PreferredRegistry<'_> {
    /// Returns `image` prefixed with this registry: `web:1` becomes `HOST/web:1`. Returns `None` if the name
    /// is empty or already has a registry, or if this registry is the default registry anyway.
    pub fn format_full_image_name(&self, image: &str) -> Option<String> {
        let is_short = !image.is_empty() && explicit_registry(image).is_none();
        (is_short && self.host != self.default_registry).then(|| format!("{}/{image}", self.host))
    }

    /// Adds this registry to unqualified image names, if it has the image, or the stack already uses the
    /// image from there.
    ///
    /// Returns the services for which this registry does not answer. Their names stay unqualified, and so
    /// lead to the default registry, where a stranger may have an image of the same name. Such a problem is
    /// therefore an error, unless the service already uses that image from the default registry.
    pub async fn apply(
        &self,
        images: Vec<Image<'_>>,
        current: &CurrentImages,
        resolver: &dyn Resolver,
    ) -> Vec<ImageProblem> {
        // Images that are built or already in use need no request, so services keep them even if the registry
        // does not respond.
        let used = BTreeSet::from_iter(current.images.values().map(|image| strip_digest(image)));
        let is_known = |name: &String| self.built.contains(name) || used.contains(name.as_str());
        let names = images.iter().filter_map(|image| self.format_full_image_name(&image.container.image));
        let names: BTreeSet<String> = names.filter(|name| !is_known(name)).collect();
        let answers = ask_all(&names, |name| resolver.has_image(name)).await;
        let mut problems = Vec::new();
        for Image { service, container } in images {
            let Some(image) = self.format_full_image_name(&container.image) else { continue };
            match answers.get(image.as_str()) {
                // `None` means that the image is known to be in this registry, so there was no request.
                None | Some(Ok(true)) => container.image = image,
                Some(Ok(false)) => {}
                Some(Err(cause)) => {
                    let qualified = qualify_image_name(strip_digest(&container.image), self.default_registry);
                    let keeps_current = current.find(service, &qualified).is_some();
                    let service = service.to_owned();
                    let cause = cause.clone();
                    problems.push(ImageProblem {
                        service,
                        image,
                        cause,
                        keeps_current,
                        is_error: !keeps_current,
                    });
                }
            }
        }
        problems
    }
}

/// Services whose image is written without a registry. Such a name can lead to a stranger's image when a
/// registry is lost or a setting changes.
pub struct ShortNames(BTreeSet<String>);

impl ShortNames {
    /// Finds the services with short image names. Call it before the names are qualified.
    pub fn find(spec: &mut StackSpec) -> Self {
        let short =
            list_images(spec).into_iter().filter(|image| explicit_registry(&image.container.image).is_none());
        ShortNames(short.map(|image| image.service.to_owned()).collect())
    }

    /// Returns an error for each of these services whose image would keep its repository but move to another
    /// registry. A move to a mirror is allowed, because an admin has declared that it has the same images.
    pub fn list_moves<'a>(
        &self,
        spec: &mut StackSpec,
        current: &CurrentImages,
        registries: impl IntoIterator<Item = &'a Registry>,
    ) -> Vec<ImageProblem> {
        let mut mirrors = BTreeSet::new();
        for registry in registries {
            mirrors.extend(registry.mirrors.iter().map(|mirror| (registry.host.as_str(), mirror.as_str())));
        }
        let mut problems = Vec::new();
        for Image { service, container } in list_images(spec) {
            if !self.0.contains(service) {
                continue;
            }
            let Some(before) = current.images.get(service) else { continue };
            let from = image_registry(before);
            let to = image_registry(&container.image);
            let name = strip_registry(&container.image);
            let is_same_repository =
                ImageParts::split(strip_registry(before)).repository == ImageParts::split(name).repository;
            if from != to && is_same_repository && !mirrors.contains(&(from, to)) {
                let message = format!(
                    "its image would move from the registry {from} to {to}, where {name} may be somebody else's image; to \
                     agree, write it as {to}/{name}, or else as {from}/{name}"
                );
                problems.push(ImageProblem {
                    service: service.to_owned(),
                    image: container.image.clone(),
                    cause: Unresolved::new(Reason::Moved, message),
                    keeps_current: false,
                    is_error: true,
                });
            }
        }
        problems
    }
}

/// Adds digests to images, and returns the services whose digest was not found. Such a service keeps the
/// digest that it has in the cluster, or else stays unpinned. An unpinned image is an error if the nodes will
/// be unable to pull it.
///
/// A digest that only the cache remembers is a problem too, with [`Reason::Unconfirmed`]. It may be older
/// than the service's own digest, so it is only used for a service that has none.
pub async fn pin_images(
    images: Vec<Image<'_>>,
    current: &CurrentImages,
    resolver: &dyn Resolver,
) -> Vec<ImageProblem> {
    let names: BTreeSet<String> = images.iter().map(|image| image.container.image.clone()).collect();
    let digests = ask_all(&names, |name| limit_time(resolver.resolve_tag(name)).boxed()).await;
    let mut problems = Vec::new();
    for Image { service, container } in images {
        let image = container.image.clone();
        match digests.get(image.as_str()) {
            Some(Ok(Resolved { digest, is_unconfirmed: false })) => {
                container.image = format!("{image}@{digest}");
            }
            Some(Ok(Resolved { digest, is_unconfirmed: true })) => {
                let kept = current.find(service, &image);
                container.image = kept.cloned().unwrap_or_else(|| format!("{image}@{digest}"));
                let message = format!(
                    "what the cluster's cache remembers of {image} may be outdated, because the registry \
                     {registry} has not confirmed it. If it is down or at its rate limit, apply again later. If \
                     it refuses access, run: wharf login {registry}",
                    registry = quote_word(image_registry(&image))
                );
                problems.push(ImageProblem {
                    service: service.to_owned(),
                    image,
                    cause: Unresolved::new(Reason::Unconfirmed, message),
                    keeps_current: kept.is_some(),
                    is_error: false,
                });
            }
            Some(Err(cause)) => {
                let current_pinned_image = current.find(service, &image);
                container.image.clone_from(current_pinned_image.unwrap_or(&image));
                // With pull_policy: never, the image only needs to exist on the nodes.
                let is_error = cause.is_final()
                    && current_pinned_image.is_none()
                    && container.pull_policy != PullPolicy::Never.keyword();
                let service = service.to_owned();
                let cause = cause.clone();
                problems.push(ImageProblem {
                    service,
                    image,
                    cause,
                    keeps_current: current_pinned_image.is_some(),
                    is_error,
                });
            }
            None => {}
        }
    }
    problems
}
