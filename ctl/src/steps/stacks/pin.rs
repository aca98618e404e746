//! Pins the images of a stack: adds the digest to which each tag refers now, so that all nodes run the same
//! image. The registries are asked from this machine, or else through a node. The user is told about images
//! that get no digest.

use crate::{
    cli::ResolveImage,
    client::Client,
    failure::{Failure, Result, format_error},
    registries::Registries,
    steps::images::{node_requests, registry},
};
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use wharf_client::images::{
    self, CurrentImages, Image, ImageProblem, Reason, Resolved, Resolver, Unresolved,
};
use wharf_client::step_images::{Refresh, pin_step_images};
use wharf_compose::Project;
use wharf_image::{Credentials, ImageName, PullError, registry::RegistryError};
use wharf_model::explicit_registry;
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlannedNote, StackSpec},
};

/// Time without an answer after which a node is asked too. If a firewall drops the packets of this machine,
/// there is no error to react to.
const NODE_DELAY: Duration = Duration::from_secs(2);

/// Images that have not got the digest of their tag.
#[derive(Default)]
pub struct UnpinnedImages {
    pub missing: Vec<MissingImage>,
    /// Warnings for the plan about services that keep their current digest because their tag cannot be
    /// resolved. The plan would otherwise just show no change for them.
    pub notes: Vec<PlannedNote>,
}

/// Image that does not exist in its registry or that the cluster may not access.
#[derive(Debug, PartialEq, Eq)]
pub struct MissingImage {
    /// Names of the services that use it, without the stack.
    services: Vec<String>,
    /// Error of the registry.
    pub cause: String,
}

/// Removes the images that the project can build from `missing`, and returns the services that build them.
pub(crate) fn take_buildable(missing: &mut Vec<MissingImage>, project: &Project) -> Vec<String> {
    let is_built =
        |name: &&String| project.services.get(*name).is_some_and(|service| service.build.is_some());
    let mut builders = Vec::new();
    missing.retain(|image| {
        // One build is enough for all services with this image.
        let builder = image.services.iter().find(is_built);
        builders.extend(builder.cloned());
        builder.is_none()
    });
    builders
}

/// Returns the note of a plan about an image that applying it would build.
pub(crate) fn announce_build(stack: &str, service: &str) -> PlannedNote {
    let text = "its image does not exist yet, and is built first";
    PlannedNote::note(NoteKind::Image, format!("{stack}/{service}"), text)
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

/// Checks that the cluster supports the settings of a stack, and returns its registries and the stack's
/// current images. All requests are sent at once.
///
/// # Errors
/// If the controllers are too old, or a request fails.
pub(crate) async fn read_cluster(client: &Client, spec: &StackSpec) -> Result<(Registries, CurrentImages)> {
    let mut containers =
        spec.services.values().filter_map(|service| service.template.as_ref()?.container.as_ref());
    let needs_context_registry = containers.any(|container| {
        let host = explicit_registry(&container.image);
        !container.image.contains('@') && (host.is_none() || host == client.registry.as_deref())
    });
    if needs_context_registry {
        registry::connect_early(client);
    }
    // If no controller can be reached, each of the requests would try all of them in turn.
    client.connect().await?;
    let (checked, found) = tokio::join!(
        client.check_stack_level(spec),
        CurrentImages::fetch_with_registries(client, &spec.name)
    );
    // Controllers that are too old would silently ignore settings that they do not know.
    checked?;
    let (current, registries) = found?;
    Ok((registries.into(), current))
}

/// Pins the images of a stack's services, and returns the images that have no digest. If an image cannot be
/// resolved, its services keep their current digest, or stay unpinned. `resolve_image` selects the images to
/// resolve: all, those whose name has changed, or none.
pub(crate) async fn pin_images(
    client: &Client,
    registries: &Registries,
    current: &CurrentImages,
    spec: &mut StackSpec,
    resolve_image: ResolveImage,
) -> UnpinnedImages {
    if resolve_image == ResolveImage::Never {
        return UnpinnedImages::default();
    }
    let mut images = images::list_unpinned(spec);
    // Keep only the images whose tags have to be resolved.
    images.retain_mut(|Image { service, container }| {
        // If the name has not changed, the service keeps the digest that it has in the cluster.
        if resolve_image == ResolveImage::Changed
            && let Some(pinned) = current.find(service, &container.image)
        {
            container.image.clone_from(pinned);
            return false;
        }
        // An invalid name is left to the cluster, which rejects it with its location in the stack.
        container.image.parse::<ImageName>().is_ok()
    });
    let mut problems_by_image: BTreeMap<String, Vec<ImageProblem>> = BTreeMap::new();
    for problem in images::pin_images(images, current, &LocalResolver::new(client, registries)).await {
        problems_by_image.entry(problem.image.clone()).or_default().push(problem);
    }
    report_problems(&spec.name, problems_by_image)
}

/// Pins the images of a stack's services and of their steps. `resolve_image` is the option that the user has
/// given, if any.
///
/// # Errors
/// If the current images of steps cannot be requested from the cluster.
pub(crate) async fn pin_stack(
    client: &Client,
    registries: &Registries,
    current: &CurrentImages,
    spec: &mut StackSpec,
    resolve_image: Option<ResolveImage>,
) -> Result<UnpinnedImages> {
    let mut unpinned = pin_images(client, registries, current, spec, resolve_image.unwrap_or_default()).await;
    let refresh = match resolve_image {
        None => Refresh::Pinned,
        Some(ResolveImage::Always) => Refresh::All,
        Some(ResolveImage::Changed) => Refresh::Nothing,
        Some(ResolveImage::Never) => return Ok(unpinned),
    };
    let resolver = LocalResolver::new(client, registries);
    let warnings = pin_step_images(client, spec, registries.default_registry(), refresh, &resolver);
    unpinned.notes.extend(Box::pin(warnings).await?);
    Ok(unpinned)
}

/// Decides what each unresolved image means for the user. An image has one problem for each service that uses
/// it.
///
/// * The registry gave no clear answer: print a warning, because nodes may still get the image.
/// * The image is missing or forbidden, but all its services keep their current digest: print a warning.
/// * The image is missing or forbidden, and a service needs it: return it as missing.
fn report_problems(stack: &str, problems_by_image: BTreeMap<String, Vec<ImageProblem>>) -> UnpinnedImages {
    let mut missing = Vec::new();
    let mut notes = Vec::new();
    for (image, problems) in problems_by_image {
        let Some(ImageProblem { cause, .. }) = problems.first() else { continue };
        let errors = problems.iter().filter(|problem| problem.is_error);
        let services: Vec<String> = errors.map(|problem| problem.service.clone()).collect();
        notes.extend(problems.iter().filter(|problem| problem.keeps_current).map(|problem| {
            let text =
                format!("{image} was not checked for a newer image, because its tag cannot be resolved");
            PlannedNote::warning(NoteKind::Image, format!("{stack}/{}", problem.service), text)
        }));
        if cause.reason == Reason::Unconfirmed {
            eprintln!("warning: {cause}");
        } else if !cause.is_final() {
            let effect = if problems.iter().all(|problem| problem.keeps_current) {
                "services keep their current image"
            } else {
                "nodes may run different images"
            };
            eprintln!("warning: cannot resolve the tag of {image}, so {effect}: {cause}");
        } else if services.is_empty() {
            eprintln!("warning: {cause}; services keep their current image");
        } else {
            missing.push(MissingImage { services, cause: cause.to_string() });
        }
    }
    missing.sort_by(|one, other| one.services.cmp(&other.services));
    UnpinnedImages { missing, notes }
}

/// Asks registries from this machine, and through a node if that does not suffice.
pub(crate) struct LocalResolver<'a> {
    client: &'a Client,
    registries: &'a Registries,
    /// Results of `docker login` by registry. Reading one can start a credential helper.
    logins: Mutex<BTreeMap<String, Option<Credentials>>>,
}

impl<'a> LocalResolver<'a> {
    pub(crate) fn new(client: &'a Client, registries: &'a Registries) -> Self {
        LocalResolver { client, registries, logins: Mutex::default() }
    }

    fn find_credentials(&self, host: &str) -> Option<Credentials> {
        let mut logins = self.logins.lock().unwrap_or_else(PoisonError::into_inner);
        logins.entry(host.to_owned()).or_insert_with(|| registry::docker_credentials(host)).clone()
    }
}

#[tonic::async_trait]
impl Resolver for LocalResolver<'_> {
    async fn resolve_tag(&self, image: &str) -> std::result::Result<Resolved, Unresolved> {
        let unanswered = |message| Unresolved::new(Reason::Unanswered, message);
        let name = image.parse::<ImageName>().map_err(|error| unanswered(error.to_string()))?;
        let credentials = self.find_credentials(name.registry());
        // The registry needs a login that only the cluster has. Only nodes get these credentials, so ask a
        // node.
        if credentials.is_none() && self.registries.has_login(name.registry()) {
            return node_requests::resolve_tag(self.client, &name).await;
        }
        let shared = registry::share_client(self.client);
        shared.update_settings(self.registries.settings());
        let describe = |error: RegistryError| format_error(&PullError::from(error));
        let ask_node_later = async {
            tokio::time::sleep(NODE_DELAY).await;
            node_requests::resolve_tag(self.client, &name).await
        };
        // Ask from this machine. If that is slow, ask a node too, and take its answer if it finds the digest
        // first.
        let resolved = tokio::select! {
            resolved = shared.resolve_tag(&name, credentials.as_ref()) => resolved,
            Ok(tag) = ask_node_later => return Ok(tag),
        };
        match resolved {
            Ok(tag) => {
                if tag.is_rate_limited {
                    let registry = name.registry().to_owned();
                    let limit = RegistryError::RateLimited { registry, detail: String::new() };
                    eprintln!("warning: {}", describe(limit));
                }
                Ok(Resolved { digest: tag.digest.to_string(), is_unconfirmed: tag.is_unconfirmed })
            }
            // Nodes may have other credentials than this client, trust other certificates, and reach other
            // networks.
            Err(
                error @ (RegistryError::Unauthorized { .. }
                | RegistryError::Tls { .. }
                | RegistryError::RateLimited { .. }
                | RegistryError::Unreachable { .. }),
            ) => {
                let resolved = node_requests::resolve_tag(self.client, &name).await;
                // A clear refusal to the node is the result. For other errors, the error of this machine is
                // reported.
                resolved.map_err(|cause| if cause.is_final() { cause } else { unanswered(describe(error)) })
            }
            Err(error) if error.denies_image() => Err(Unresolved::new(Reason::Missing, describe(error))),
            Err(error) => Err(unanswered(describe(error))),
        }
    }

    async fn has_image(&self, image: &str) -> std::result::Result<bool, Unresolved> {
        // An invalid name is left to the cluster, which rejects it.
        let Ok(name) = image.parse::<ImageName>() else { return Ok(false) };
        let credentials = self.find_credentials(name.registry());
        registry::has_image(self.client, self.registries, &name, credentials.as_ref()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::load_text;

    #[test]
    fn missing_images_are_rejected_with_a_hint_to_build_them() {
        let text = "name: a\nservices:\n  web: {build: ., image: web}\n  db: {image: db}\n";
        let project = load_text(text);
        let missing =
            |name: &str| MissingImage { services: vec![name.to_owned()], cause: format!("no {name}") };
        assert!(reject_missing(&[], &project).is_ok());
        let rejected = reject_missing(&[missing("db"), missing("web")], &project).unwrap_err();
        let expected =
            "service db: no db\nservice web: no web (use --build to build and push it)\nnothing was changed";
        assert_eq!(rejected.message, expected);
    }
}
