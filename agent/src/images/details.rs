//! Describes images of this node in the form that the Docker Engine API needs.

use jiff::Timestamp;
use tonic::codegen::Bytes;
use wharf_image::formats::manifest::MAX_DOCUMENT_SIZE;
use wharf_image::{ImageName, Images, LocalImage};
use wharf_proto::v1::ImageDetails;

use super::error::{ImageResult, UserImageError};

/// Describes an image of the node, with its configuration if `with_config` is set.
pub(super) async fn describe_local(
    images: &Images,
    image: &LocalImage,
    with_config: bool,
) -> ImageResult<ImageDetails> {
    let record = &image.record;
    let config = if with_config {
        let content = images.content().clone();
        let digest = image.id();
        let read = tokio::task::spawn_blocking(move || content.read(&digest, MAX_DOCUMENT_SIZE));
        read.await.map_err(UserImageError::internal)?.map_err(UserImageError::internal)?.into()
    } else {
        Bytes::new()
    };
    // The layers of an image that is being deleted may be gone already.
    let layer_sizes = images.layer_sizes(&record.chain_ids).await.unwrap_or_default();
    let name = image.tags().next().unwrap_or(&record.name);
    Ok(ImageDetails {
        id: image.id().to_string(),
        names: image.tags().map(ImageName::familiar).collect(),
        digests: image.digests.iter().map(ImageName::familiar).collect(),
        // If the sizes of the unpacked layers are unknown, the size in the image's record is used.
        size: if layer_sizes.is_empty() { record.size() } else { layer_sizes.iter().sum() },
        created: parse_creation_time(record.created.as_deref()),
        config,
        labels: record.config.labels.clone(),
        platform: record.platform.to_string(),
        manifest: record.manifest.digest.to_string(),
        layer_sizes,
        layers: record.chain_ids.iter().map(ToString::to_string).collect(),
        reference: name.with_digest(record.manifest.digest).to_string(),
        // Only the result of a pull sets this field.
        unchanged: false,
        tagged: i64::try_from(image.named_at).unwrap_or_default(),
    })
}

/// Returns the time in an image's configuration in seconds since 1970, or 0 if it is unknown.
pub(super) fn parse_creation_time(text: Option<&str>) -> i64 {
    text.and_then(|text| text.parse::<Timestamp>().ok()).map_or(0, Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::parse_creation_time;

    #[test]
    fn creation_times_are_parsed() {
        assert_eq!(parse_creation_time(Some("2023-11-14T22:13:20.123456789Z")), 1_700_000_000);
        assert_eq!(parse_creation_time(Some("yesterday")), 0);
        assert_eq!(parse_creation_time(None), 0);
    }
}
