//! Plans how a new registry is filled after the previous registry was lost with its data.
//!
//! Nodes still have the images of their services, and push them to the replacement. Several versions of a
//! service may have pinned the same tag to different digests (`web:latest@sha256:…`). Only one of them can
//! get the tag: the image of a current template, and among equals the newest. The others are pushed by
//! digest.

use std::collections::BTreeMap;
use wharf_replicated::access::Rights;

use wharf_model::{
    DOCKER_HUB, ImageParts, explicit_registry,
    ids::{ServiceId, Timestamp},
};
use wharf_replicated::{
    access::{ImageWrite, check_image_write},
    state::State,
};

/// Image that nodes have to push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefilledImage {
    /// Name of the image in the specs of services.
    pub name: String,
    /// Name in the new registry: with the tag if this image wins the tag or has no digest, otherwise with the
    /// digest.
    pub target: String,
    /// A service with this image.
    pub service: ServiceId,
    /// False if the image is only needed for rollbacks.
    pub is_current: bool,
}

/// Claim of an image to a tag. Claims are compared field by field, and the highest claim wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TagClaim<'a> {
    is_current: bool,
    created: Timestamp,
    name: &'a str,
}

/// Returns the images that came from the registry `lost`, for all templates of all services. The images of
/// current templates come first.
///
/// If `lost` had itself replaced an earlier registry, it is recorded as a mirror of that registry. The images
/// that name the earlier registry were then stored in `lost`, so they are included.
#[must_use]
pub fn plan_refill(state: &State, lost: &str, replacement: &str) -> Vec<RefilledImage> {
    let is_lost = |host: &str| {
        let has_mirror =
            || state.registry(host).is_some_and(|found| found.mirrors.iter().any(|mirror| mirror == lost));
        host == lost || (host != DOCKER_HUB && has_mirror())
    };
    let mut images = BTreeMap::<&str, RefilledImage>::new();
    // The best claim to each tag. The key is the name in the new registry, such as
    // `new:5000/shop/web:latest`.
    let mut tags = BTreeMap::<String, TagClaim<'_>>::new();
    // Containers that a user has created directly on a node are left out.
    for service in
        state.services().filter(|service| !service.spec.run.is_some_and(|run| run.created_by_node_user))
    {
        for (version, template) in &service.templates {
            let name = template.spec.container.image.as_str();
            let Some(host) = explicit_registry(name).filter(|host| is_lost(host)) else { continue };
            let ImageParts { repository, tag, digest } = ImageParts::split(name);
            // `old:5000/shop/web` has the path `/shop/web`.
            let path = repository.strip_prefix(host).unwrap_or(repository);
            let is_current = *version == service.template_version;
            // Anybody can write any digest after a tag. So a pinned image only claims its tag if its author
            // could have pushed it.
            let write = ImageWrite::Repository(path.trim_start_matches('/'));
            let may_move_tag = check_image_write(state, &Rights::of_author(&template.author), write).is_ok();
            let tagged = format!("{replacement}{path}:{tag}");
            let target =
                digest.map_or_else(|| tagged.clone(), |digest| format!("{replacement}{path}@{digest}"));
            // A name of the form `repository@digest` has no tag to claim.
            let has_only_digest = name.starts_with(&format!("{repository}@"));
            if digest.is_none() || (may_move_tag && !has_only_digest) {
                let claim = TagClaim { is_current, created: template.created, name };
                let best = tags.entry(tagged).or_insert(claim);
                *best = claim.max(*best);
            }
            let image = RefilledImage { name: name.to_owned(), target, service: service.id, is_current };
            // If several templates have the image, the entry of a current template is kept.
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
    // Current images come first, and within each group the pinned images. An image without a digest always
    // has its tag as the target, so it must not come before a pinned image that has the better claim to that
    // tag.
    images.sort_by_key(|image| (!image.is_current, !image.name.contains('@')));
    images
}
