//! Looks up images in registries, without pulling them, for users of the Docker Engine API.

use wharf_image::formats::config::ConfigFile;
use wharf_image::formats::manifest::Document;
use wharf_image::{Credentials, ImageName, Images, Platform};
use wharf_proto::v1::FoundImage;

use super::error::ImageResult;

/// Returns what a name refers to in its registry, or in a mirror of it.
pub(crate) async fn find_remote(
    images: &Images,
    name: &ImageName,
    credentials: Option<&Credentials>,
) -> ImageResult<FoundImage> {
    let registry = images.registry();
    let (found, source) = registry.find_manifest(name, credentials).await?;
    let platforms = match &found.document {
        Document::Index(index) => index.platforms(),
        Document::Manifest(manifest) => {
            let config = registry
                .fetch_small_blob(&source.name, &manifest.config, source.credentials.as_ref())
                .await?;
            // Other artifacts than images have no platform.
            let platform = ConfigFile::parse(&config).ok().and_then(|config| config.platform());
            Vec::from_iter(platform)
        }
    };
    Ok(FoundImage {
        media_type: found.descriptor.media_type,
        digest: found.descriptor.digest.to_string(),
        size: found.descriptor.size,
        platforms: platforms.iter().map(Platform::to_string).collect(),
    })
}
