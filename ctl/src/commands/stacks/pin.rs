//! Pins the images of a stack: tags are resolved to digests when the stack is applied, so that all nodes run the same
//! image, including those that start tasks later.

use crate::commands::image::{
    nodes::{self, ResolveError},
    registry,
};
use crate::{
    cli::{RegistryArgs, ResolveImage},
    client::{Client, into_services, list_request},
    failure::{Failure, NOT_FOUND, Result, format_error},
    output::strip_digest,
    registries::Registries,
};
use futures::{StreamExt, stream};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;
use wharf_compose::Project;
use wharf_image::{ImageName, PullError, registry::RegistryError};
use wharf_proto::v1::{GetRequest, Kind, Service, ServiceSpec, StackSpec};

/// Timeout for resolving an image. The cluster may be able to reach registries that this machine cannot reach.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of images that are resolved in parallel.
const MAX_PARALLEL_REQUESTS: usize = 8;

/// Image that does not exist in its registry or that the cluster may not access.
#[derive(Debug, PartialEq, Eq)]
pub struct MissingImage {
    /// Names of the services that use it, without the stack.
    services: Vec<String>,
    /// Error of the registry.
    pub cause: String,
}

/// Reason why an image has no digest.
#[derive(Debug)]
enum Unresolved {
    /// The image does not exist, or the registry denies access to it.
    Missing(String),
    /// The registry gave no usable answer, so the image may exist.
    Unknown(String),
}

/// Returns an error if images of a stack are missing.
///
/// # Errors
/// If any image is missing.
pub fn reject_missing(missing: &[MissingImage], project: &Project) -> Result<()> {
    if missing.is_empty() {
        return Ok(());
    }
    let is_built = |name: &String| project.services.get(name).is_some_and(|service| service.build.is_some());
    let format_line = |missing: &MissingImage| {
        let hint =
            if missing.services.iter().any(is_built) { " (use --build to build and push it)" } else { "" };
        format!("service {}: {}{hint}", missing.services.join(", "), missing.cause)
    };
    let lines: Vec<String> = missing.iter().map(format_line).collect();
    Err(Failure::failed(format!("{}\nnothing was changed", lines.join("\n"))))
}

/// Pins the images of a stack's services, and returns the missing images. If an image cannot be resolved, its services
/// keep their current digest, or stay unpinned. `resolve_image` selects the images to resolve: all, those whose name
/// has changed, or none.
///
/// # Errors
/// If the current images cannot be requested from the cluster.
pub(crate) async fn pin_images(
    client: &Client,
    registries: &Registries,
    spec: &mut StackSpec,
    resolve_image: ResolveImage,
) -> Result<Vec<MissingImage>> {
    if resolve_image == ResolveImage::Never {
        return Ok(Vec::new());
    }
    // As long as `current` is empty, every image is resolved.
    let mut current = CurrentImages::default();
    if resolve_image == ResolveImage::Changed {
        current.load(client, &spec.name).await?;
    }
    let mut services_by_image: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, service) in &mut spec.services {
        let Some(image) = image_mut(service) else { continue };
        match current.find_pinned(name, image) {
            Some(pinned) => image.clone_from(pinned),
            None => services_by_image.entry(image.clone()).or_default().push(name.clone()),
        }
    }
    let requests = stream::iter(services_by_image).map(|(image, services)| async {
        let resolved = timeout(RESOLVE_TIMEOUT, resolve(client, registries, &image)).await;
        let timed_out = || Err(Unresolved::Unknown("its registry does not respond in time".to_owned()));
        (resolved.unwrap_or_else(|_| timed_out()), image, services)
    });
    let resolved_images: Vec<_> = requests.buffer_unordered(MAX_PARALLEL_REQUESTS).collect().await;
    if resolved_images.iter().any(|(resolved, ..)| resolved.is_err()) {
        // Services keep their current digest if an image cannot be resolved.
        current.load(client, &spec.name).await?;
    }
    let mut missing = Vec::new();
    for (resolved, image, services) in resolved_images {
        let pinned = resolved.as_ref().ok().and_then(Option::as_ref);
        let services_without_image = set_image(spec, &image, services, pinned, &current);
        match resolved {
            Ok(_) => {}
            Err(Unresolved::Unknown(cause)) => eprintln!(
                "warning: cannot resolve the tag of {image}, so nodes may run different images: {cause}"
            ),
            Err(Unresolved::Missing(cause)) if services_without_image.is_empty() => {
                eprintln!("warning: {cause}; services keep their current image");
            }
            Err(Unresolved::Missing(cause)) => {
                missing.push(MissingImage { services: services_without_image, cause });
            }
        }
    }
    missing.sort_by(|one, other| one.services.cmp(&other.services));
    Ok(missing)
}

/// Sets the image of services to `pinned`, or to their current image if `pinned` is `None`. Returns the services that
/// have no current image either, unless their nodes never pull images.
fn set_image(
    spec: &mut StackSpec,
    image: &str,
    services: Vec<String>,
    pinned: Option<&String>,
    current: &CurrentImages,
) -> Vec<String> {
    let mut without_image = Vec::new();
    for name in services {
        let Some(service) = spec.services.get_mut(&name) else { continue };
        // With pull_policy: never, the image only needs to exist on the nodes.
        let is_pulled = !is_never_pulled(service);
        let Some(service_image) = image_mut(service) else { continue };
        match pinned.or_else(|| current.find_pinned(&name, image)) {
            Some(pinned) => service_image.clone_from(pinned),
            None if is_pulled => without_image.push(name),
            None => {}
        }
    }
    without_image
}

/// Current images of a stack's services, by their name without the stack. They are only requested when needed.
#[derive(Default)]
struct CurrentImages(Option<BTreeMap<String, String>>);

impl CurrentImages {
    async fn load(&mut self, client: &Client, stack: &str) -> Result<()> {
        if self.0.is_some() {
            return Ok(());
        }
        let request = GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) };
        let objects = match client.get(&request).await {
            Err(failure) if failure.exit_code == NOT_FOUND => Vec::new(),
            other => other?,
        };
        let image = |service: Service| {
            let name = service.name.rsplit('/').next()?.to_owned();
            Some((name, service.spec?.template?.container?.image))
        };
        self.0 = Some(into_services(objects).into_iter().filter_map(image).collect());
        Ok(())
    }

    /// Returns the pinned image of a service, if its name and tag are still the same.
    fn find_pinned(&self, service: &str, image: &str) -> Option<&String> {
        self.0.as_ref()?.get(service).filter(|current| strip_digest(current) == image)
    }
}

/// Returns the image name in the spec of a service.
pub(in crate::commands) fn image_mut(service: &mut ServiceSpec) -> Option<&mut String> {
    let container = service.template.as_mut()?.container.as_mut()?;
    // A command in the container of another service has no image.
    container.exec_in.is_none().then_some(&mut container.image)
}

fn is_never_pulled(service: &ServiceSpec) -> bool {
    let container = service.template.as_ref().and_then(|template| template.container.as_ref());
    container.is_some_and(|container| container.pull_policy == "never")
}

/// Returns the image name with its digest. Returns `None` if the name already has a digest, or is invalid.
async fn resolve(
    client: &Client,
    registries: &Registries,
    image: &str,
) -> std::result::Result<Option<String>, Unresolved> {
    // The cluster rejects invalid names, with their location in the stack.
    let Ok(name) = image.parse::<ImageName>() else { return Ok(None) };
    if name.digest().is_some() {
        return Ok(None);
    }
    let pinned = |digest: String| Ok(Some(format!("{image}@{digest}")));
    let args = RegistryArgs::default();
    let connection = registry::connect(Some(client), name.registry(), &args)
        .map_err(|failure| Unresolved::Unknown(failure.message))?;
    // Only nodes have the cluster's credentials for the registry.
    if connection.credentials.is_none() && registries.has_login(name.registry()) {
        return match nodes::resolve_digest(client, &name).await {
            Ok(digest) => pinned(digest),
            Err(ResolveError::Missing(message) | ResolveError::Denied(message)) => {
                Err(Unresolved::Missing(message))
            }
            Err(ResolveError::Unanswered(message)) => Err(Unresolved::Unknown(message)),
        };
    }
    connection.client.update_settings(registries.settings());
    match connection.client.resolve_digest(&name, connection.credentials.as_ref()).await {
        Ok(digest) => pinned(digest.to_string()),
        // Nodes may have other credentials than this client, and trust other certificates.
        Err(error @ (RegistryError::Unauthorized { .. } | RegistryError::Tls { .. })) => {
            match nodes::resolve_digest(client, &name).await {
                Ok(digest) => pinned(digest),
                Err(ResolveError::Missing(message) | ResolveError::Denied(message)) => {
                    Err(Unresolved::Missing(message))
                }
                Err(_) => Err(Unresolved::Unknown(format_error(&PullError::from(error)))),
            }
        }
        Err(error) if error.denies_image() => Err(Unresolved::Missing(format_error(&PullError::from(error)))),
        Err(error) => Err(Unresolved::Unknown(format_error(&PullError::from(error)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_images_are_rejected_with_a_hint_to_build_them() {
        let text = "name: a\nservices:\n  web: {build: ., image: web}\n  db: {image: db}\n";
        let files = |_: &std::path::Path| Ok(text.as_bytes().to_vec());
        let input = wharf_compose::LoadInput {
            files: vec!["compose.yaml".into()],
            working_dir: "/srv".into(),
            env_files: Some(Vec::new()),
            ..wharf_compose::LoadInput::default()
        };
        let project = wharf_compose::load(&input, &files).unwrap().project;
        let missing =
            |name: &str| MissingImage { services: vec![name.to_owned()], cause: format!("no {name}") };
        assert!(reject_missing(&[], &project).is_ok());
        let rejected = reject_missing(&[missing("db"), missing("web")], &project).unwrap_err();
        let expected =
            "service db: no db\nservice web: no web (use --build to build and push it)\nnothing was changed";
        assert_eq!(rejected.message, expected);
    }
}
