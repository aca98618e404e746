//! Decides which images a registry needs that replaces a lost one, and which of them get their tags.

use std::collections::BTreeMap;

use crate::{
    access::{ImageWrite, check_image_write},
    ids::{ServiceId, Timestamp},
    model::{DOCKER_HUB, ImageParts, explicit_registry},
    state::State,
};

/// Image that nodes have to push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefilledImage {
    /// Name in the services.
    pub name: String,
    /// Name in the new registry. It has a tag only if this image is to get it.
    pub target: String,
    /// A service with this image.
    pub service: ServiceId,
    /// False if the image is only needed for rollbacks.
    pub is_current: bool,
}

/// Returns the images of all versions of all services that came from `lost`, those in use first. They include
/// the images of a registry that `lost` has replaced earlier, and of which it is therefore a mirror.
#[must_use]
pub fn plan_refill(state: &State, lost: &str, replacement: &str) -> Vec<RefilledImage> {
    let is_lost = |host: &str| {
        let has_mirror =
            || state.registry(host).is_some_and(|found| found.mirrors.iter().any(|mirror| mirror == lost));
        host == lost || (host != DOCKER_HUB && has_mirror())
    };
    let mut images = BTreeMap::<&str, RefilledImage>::new();
    // By the name with the tag in the new registry.
    let mut tags = BTreeMap::<String, (bool, Timestamp, &str)>::new();
    for service in
        state.services().filter(|service| !service.spec.run.is_some_and(|run| run.created_by_node_user))
    {
        for (version, template) in &service.templates {
            let name = template.spec.container.image.as_str();
            let Some(host) = explicit_registry(name).filter(|host| is_lost(host)) else { continue };
            let ImageParts { repository, tag, digest } = ImageParts::split(name);
            let path = repository.strip_prefix(host).unwrap_or(repository);
            let is_current = *version == service.template_version;
            // Anybody can write any digest after a tag. So a tag counts only if its writer could have moved
            // it.
            let may_move_tag = template.author.as_ref().is_none_or(|author| {
                let write = ImageWrite::Repository(path.trim_start_matches('/'));
                check_image_write(state, &author.to_rights(), write).is_ok()
            });
            let tagged = format!("{replacement}{path}:{tag}");
            let target =
                digest.map_or_else(|| tagged.clone(), |digest| format!("{replacement}{path}@{digest}"));
            if digest.is_none() || (may_move_tag && !name.starts_with(&format!("{repository}@"))) {
                let claim = (is_current, template.created, name);
                let best = tags.entry(tagged).or_insert(claim);
                *best = claim.max(*best);
            }
            let image = RefilledImage { name: name.to_owned(), target, service: service.id, is_current };
            if images.get(name).is_none_or(|known| !known.is_current) {
                images.insert(name, image);
            }
        }
    }
    for (tagged, (_, _, name)) in tags {
        if let Some(image) = images.get_mut(name) {
            image.target = tagged;
        }
    }
    let mut images: Vec<RefilledImage> = images.into_values().collect();
    // A name without a digest always asks for its tag, so it must not come before a pinned image that has the
    // better claim.
    images.sort_by_key(|image| (!image.is_current, !image.name.contains('@')));
    images
}
