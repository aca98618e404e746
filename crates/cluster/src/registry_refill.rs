//! Plans how a new registry is filled after the previous registry was lost with its data.
//!
//! Nodes still have the images of their services, and push them to the replacement. Several versions of a
//! service may have pinned the same tag to different digests (`web:latest@sha256:…`). Only one of them can
//! get the tag: the image of a current template, and among equals the newest. The others are pushed by
//! digest.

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

/// Claim of an image to a tag. The highest claim wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TagClaim<'a> {
    is_current: bool,
    created: Timestamp,
    name: &'a str,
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
    let mut tags = BTreeMap::<String, TagClaim<'_>>::new();
    for service in
        state.services().filter(|service| !service.spec.run.is_some_and(|run| run.created_by_node_user))
    {
        for (version, template) in &service.templates {
            let name = template.spec.container.image.as_str();
            let Some(host) = explicit_registry(name).filter(|host| is_lost(host)) else { continue };
            let ImageParts { repository, tag, digest } = ImageParts::split(name);
            let path = repository.strip_prefix(host).unwrap_or(repository);
            let is_current = *version == service.template_version;
            // Anybody can write any digest after a tag. So a pinned image only claims its tag if its author
            // could have pushed it.
            let may_move_tag = template.author.as_ref().is_none_or(|author| {
                let write = ImageWrite::Repository(path.trim_start_matches('/'));
                check_image_write(state, &author.to_rights(), write).is_ok()
            });
            let tagged = format!("{replacement}{path}:{tag}");
            let target =
                digest.map_or_else(|| tagged.clone(), |digest| format!("{replacement}{path}@{digest}"));
            if digest.is_none() || (may_move_tag && !name.starts_with(&format!("{repository}@"))) {
                let claim = TagClaim { is_current, created: template.created, name };
                let best = tags.entry(tagged).or_insert(claim);
                *best = claim.max(*best);
            }
            let image = RefilledImage { name: name.to_owned(), target, service: service.id, is_current };
            if images.get(name).is_none_or(|known| !known.is_current) {
                images.insert(name, image);
            }
        }
    }
    for (tagged, TagClaim { name, .. }) in tags {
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
