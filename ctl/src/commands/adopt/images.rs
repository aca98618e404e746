//! Finds a place in a registry for each image that Docker runs, so that the stacks run exactly these images,
//! and a later `wharf apply` chooses them too.

use super::records::{Adoption, TakenImage};
use crate::{
    cli::ResolveImage,
    client::{Client, list_request},
    failure::{Failure, Result, UNREACHABLE},
    output::{service_image, strip_digest},
    registries::Registries,
    steps::{
        adoptions,
        images::{full_names::FullNames, node_requests, nodes::has_image},
        stacks::{image_names::resolve_image_names, pin},
    },
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_adopt::{Image, Plan};
use wharf_client::images::{CurrentImages, Reason, Unresolved, list_images};
use wharf_compose::Project;
use wharf_image::ImageName;
use wharf_model::{DOCKER_HUB, ImageParts, explicit_registry};
use wharf_proto::v1::{AdoptedImage, AdoptedImages, Kind, Service, StackSpec, adoption_request::Step};
use wharf_units::text::escape_value;

/// Number of digits of Docker's id in a generated tag.
const ID_DIGITS: usize = 12;

/// Place from which Wharf gets an image of Docker.
pub(super) struct Source {
    pub(super) image: Image,
    /// Full name in a registry, without a digest.
    pub(super) name: String,
    /// `None` if the image has yet to be pushed there.
    pub(super) digest: Option<String>,
    /// Name that the Compose file needs, if the present one leads to another image.
    pub(super) new_name: Option<String>,
}

/// Chooses the sources of images.
pub(super) struct Finder<'a> {
    client: &'a Client,
    registries: &'a Registries,
    /// Images of the cluster's services.
    used: Vec<String>,
    /// Docker's ids of all images of the plan, by their names.
    ids: BTreeMap<String, BTreeSet<String>>,
    /// Images of earlier adoptions.
    taken: Vec<TakenImage>,
    /// Docker's ids of the images whose pull has failed.
    withheld: &'a BTreeSet<String>,
    /// False if the names come from an untrusted node, which must not replace a tag in the registry.
    pub(super) is_trusted: bool,
}

impl<'a> Finder<'a> {
    pub(super) async fn new(
        client: &'a Client,
        registries: &'a Registries,
        plan: &Plan,
        adoptions: &[Adoption],
        withheld: &'a BTreeSet<String>,
    ) -> Result<Self> {
        let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
        let mut ids: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let stacks = plan.groups.iter().flat_map(|group| &group.stacks);
        for image in stacks.flat_map(|stack| stack.images.values()) {
            ids.entry(format_with_tag(&image.name)).or_default().insert(image.id.clone());
        }
        let taken = adoptions.iter().flat_map(|adoption| adoption.intent.images.clone()).collect();
        Ok(Finder {
            client,
            registries,
            used: services.iter().map(service_image).collect(),
            ids,
            taken,
            withheld,
            is_trusted: true,
        })
    }

    /// Prefers the registry from which Docker has pulled the image, so that the service can follow its tag.
    pub(super) async fn find(&self, image: &Image) -> Result<Source> {
        let is_withheld = self.withheld.contains(&image.id);
        let mut is_only_in_docker = !is_withheld;
        let given_digest = ImageParts::split(&image.name).digest;
        if let Some(digest) = image.digest.as_deref().or(given_digest).filter(|_| !is_withheld) {
            let full_name = self.registries.resolve_image(self.client, &image.name).await?;
            let name = strip_digest(&full_name).to_owned();
            match resolve(self.client, &format!("{name}@{digest}")).await {
                Ok(_) => {
                    let is_current = resolve(self.client, &full_name).await.is_ok_and(|now| now == digest);
                    let new_name = (!is_current).then(|| format!("{}@{digest}", strip_digest(&image.name)));
                    return Ok(Source {
                        image: image.clone(),
                        name,
                        digest: Some(digest.to_owned()),
                        new_name,
                    });
                }
                Err(cause) => is_only_in_docker = cause.is_final(),
            }
        }
        let registry = self.client.registry.as_deref().unwrap_or(self.registries.default_registry());
        if registry == DOCKER_HUB {
            return Err(Failure::failed(format!(
                "no registry delivers its image {}; name one for it: wharf context set NAME --registry HOST:PORT",
                image.name
            )));
        }
        // The name in the file stays, unless it would hide or replace an image that others expect there.
        let name = format_in_registry(&image.name, registry);
        let leads_there = is_only_in_docker
            && given_digest.is_none()
            && explicit_registry(&image.name).is_none_or(|host| host == registry);
        if leads_there
            && let Ok(digest) = resolve(self.client, &name).await
            && self.is_same_image(image, &digest).await
        {
            return Ok(Source { image: image.clone(), name, digest: Some(digest), new_name: None });
        }
        let keeps_name = leads_there
            && self.is_trusted
            && self.ids.get(&format_with_tag(&image.name)).is_none_or(|ids| ids.len() == 1)
            && !self.used.iter().any(|used| format_with_tag(used) == name);
        if keeps_name {
            return Ok(Source { image: image.clone(), name, digest: None, new_name: None });
        }
        let name = format_adopted_name(&name, image);
        Ok(Source { image: image.clone(), new_name: Some(name.clone()), name, digest: None })
    }

    /// Returns whether `digest` is that of Docker's `image`. An adoption's records end with it, while its
    /// image stays in the registry and on the node.
    async fn is_same_image(&self, image: &Image, digest: &str) -> bool {
        image.id == digest
            || self.taken.iter().any(|known| known.id == image.id && known.digest == digest)
            || has_image(self.client, &image.node, digest, &image.id).await
    }
}

/// Returns a name with its tag, and without a digest.
fn format_with_tag(image: &str) -> String {
    let ImageParts { repository, tag, .. } = ImageParts::split(image);
    format!("{repository}:{tag}")
}

/// Returns a name with `registry` in the place of its own.
fn format_in_registry(image: &str, registry: &str) -> String {
    let path = explicit_registry(image).and_then(|host| image.get(host.len() + 1..)).unwrap_or(image);
    format!("{registry}/{}", format_with_tag(path))
}

/// Asks a node for the digest of an image, because the nodes must be able to pull it.
async fn resolve(client: &Client, image: &str) -> std::result::Result<String, Unresolved> {
    let name = image.parse::<ImageName>();
    let name = name.map_err(|error| Unresolved::new(Reason::Missing, error.to_string()))?;
    node_requests::resolve_digest(client, &name).await
}

/// Takes an image from Docker, pushes it if no registry has it, and returns its digest.
async fn provide(client: &Client, source: &Source) -> Result<String> {
    if let Some(digest) = &source.digest {
        reuse_layers(client, source).await?;
        return Ok(digest.clone());
    }
    let (id, name) = (source.image.id.clone(), source.name.clone());
    let taken = take(client, source, AdoptedImage { id, name, push: true, is_for_pull: false }).await;
    taken.map_err(|mut failure| {
        // Some versions of Docker save a pulled image without the layers that it shares with others.
        if source.image.digest.is_some() && failure.exit_code != UNREACHABLE {
            let advice = "if a private registry has the image, let the nodes pull it: wharf login REGISTRY";
            failure.message = format!("{}; {advice}", failure.message);
        }
        failure
    })?;
    resolve(client, &source.name).await.map_err(Failure::failed)
}

async fn take(client: &Client, source: &Source, image: AdoptedImage) -> Result<()> {
    let request = Step::TakeImages(AdoptedImages { images: vec![image] });
    adoptions::run(client, &source.image.node, request).await.map(drop)
}

/// Gives a node the layers of Docker's copy of an image, so that its pull downloads only the manifest.
async fn reuse_layers(client: &Client, source: &Source) -> Result<()> {
    // The request needs a name, although the node keeps only the layers.
    let name = format_adopted_name(&source.name, &source.image);
    let image = AdoptedImage { id: source.image.id.clone(), name, push: false, is_for_pull: true };
    match take(client, source, image).await {
        Err(failure) if failure.exit_code != UNREACHABLE => {
            eprintln!("warning: {}; downloading it instead", escape_value(&failure.message));
            Ok(())
        }
        result => result,
    }
}

/// Returns a name in the repository of `name` that only this image has.
fn format_adopted_name(name: &str, image: &Image) -> String {
    let id: String = image.id.trim_start_matches("sha256:").chars().take(ID_DIGITS).collect();
    format!("{}:adopted-{id}", ImageParts::split(name).repository)
}

/// Pins the services of a stack to the images that run, under the names that `wharf apply` gives them.
/// `sources` has these images by service.
pub(super) async fn pin_stack(
    client: &Client,
    registries: &Registries,
    spec: &mut StackSpec,
    project: &Project,
    sources: &BTreeMap<String, Source>,
) -> Result<()> {
    let mut digests: BTreeMap<&str, String> = BTreeMap::new();
    let mut provided: BTreeMap<(&str, &str), String> = BTreeMap::new();
    for (service, source) in sources {
        let key = (source.name.as_str(), source.image.id.as_str());
        let digest = match provided.get(&key) {
            Some(digest) => digest.clone(),
            None => provide(client, source).await?,
        };
        provided.insert(key, digest.clone());
        digests.insert(service, digest);
    }
    let current = CurrentImages::fetch(client, &spec.name).await?;
    // The stack is new, so no image moves from one registry to another.
    resolve_image_names(client, registries, &current, spec, project, /* builds_now */ false).await?;
    for image in list_images(spec) {
        let (Some(source), Some(digest)) = (sources.get(image.service), digests.get(image.service)) else {
            continue;
        };
        let name = image.container.image.clone();
        // The tag may have moved. Then the files have the digest, or an apply keeps the image anyway.
        let usual = format!("{}@{digest}", strip_digest(&name));
        image.container.image = if resolve(client, &usual).await.is_ok() {
            usual
        } else {
            let pinned = format!("{}@{digest}", source.name);
            let warning =
                format!("{name} is not the image that runs; before an apply, change it to {pinned}");
            eprintln!("warning: service {}: {warning}", image.service);
            pinned
        };
    }
    let unpinned = pin::pin_images(client, registries, &current, spec, ResolveImage::Always).await;
    pin::reject_missing(&unpinned.missing, project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pushed_image_keeps_its_path_and_tag() {
        let format = |image: &str| format_in_registry(image, "10.0.0.1:5000");
        assert_eq!(format("shop-web"), "10.0.0.1:5000/shop-web:latest");
        assert_eq!(format("ghcr.io/team/app:2@sha256:ab"), "10.0.0.1:5000/team/app:2");
        assert_eq!(format("localhost:5000/app"), "10.0.0.1:5000/app:latest");
    }
}
