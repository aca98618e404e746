//! Images that the cluster's services use. Garbage collection keeps them.

use std::collections::HashSet;

use wharf_identity::Dialer;
use wharf_image::ImageName;

use crate::cache::local_repository;
use crate::cluster::{ControllerError, fetch_image_names};
use crate::storage::{ExpiredTag, ImageInUse};

/// Images that a cluster needs, and tags that it no longer needs.
#[derive(Debug, Default)]
pub struct ClusterImages {
    /// Images that services and single containers use, or would use after a rollback.
    pub in_use: HashSet<ImageInUse>,
    /// Tags of former previews. A preview is a temporary stack for a Git branch, and its images have the
    /// stack's name as their tag.
    pub expired: Vec<ExpiredTag>,
}

/// Asks the cluster's controllers which images it needs.
pub async fn fetch_images_in_use(dialer: &Dialer) -> Result<ClusterImages, ControllerError> {
    let response = fetch_image_names(dialer).await?;
    let previews = response.expired_previews.into_iter();
    Ok(ClusterImages {
        in_use: response.images.iter().flat_map(|name| find_references(name)).collect(),
        expired: previews.map(|preview| ExpiredTag { owner: preview.source, tag: preview.stack }).collect(),
    })
}

/// Returns each combination of a repository and a tag or digest under which this registry may store an image.
/// For `r.lan/app:1`, there are two repositories:
///
/// * `app`, if the image was pushed here. The host is ignored, because this registry can have several names.
/// * `r.lan/app`, if the image is a cached copy from another registry.
fn find_references(name: &str) -> Vec<ImageInUse> {
    // No registry contains an image with an invalid name.
    let Ok(image) = name.parse::<ImageName>() else { return Vec::new() };
    let cached = local_repository(&image).map(|repository| repository.to_string());
    let repositories = [Some(image.repository().to_owned()), cached];
    let references = [image.tag().map(str::to_owned), image.digest().map(ToString::to_string)];
    let mut images = Vec::new();
    for repository in repositories.iter().flatten() {
        for reference in references.iter().flatten() {
            images.push(ImageInUse { repository: repository.clone(), reference: reference.clone() });
        }
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_kept_by_tag_and_digest_in_its_repository_and_in_the_cache() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        let found = |name: &str| -> Vec<String> {
            let found = find_references(name).into_iter();
            found.map(|image| format!("{} {}", image.repository, image.reference)).collect()
        };
        assert_eq!(
            found(&format!("r.lan:5000/shop/web:1@{digest}")),
            [
                "shop/web 1".to_owned(),
                format!("shop/web {digest}"),
                "r.lan_5000/shop/web 1".to_owned(),
                format!("r.lan_5000/shop/web {digest}"),
            ]
        );
        assert_eq!(found("busybox"), ["library/busybox latest", "docker.io/library/busybox latest"]);
        assert_eq!(found("not an image"), [""; 0]);
    }
}
