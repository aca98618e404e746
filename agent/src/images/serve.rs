//! Handles requests of `wharf image` for the images of a node. Requests of the Docker Engine API are
//! interactions (`interact::images`).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::mpsc;
use wharf_build::exec::Builder;
use wharf_image::{ImageName, ImagesError, Platform, PushError, StoredImage};
use wharf_model::{MAX_IMAGE_VOLUMES, PullPolicy, versions::VersionRange};
use wharf_proto::v1::node_images_reply::Reply;
use wharf_proto::v1::node_images_request::What;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{
    CopyImage, DeclaredVolumes, ImageTags, ImageVariant, ImageVariants, NodeImage, NodeImageList,
    NodeImagesPruned, NodeImagesReply, NodeImagesRequest, ProbeImage, StreamData,
};
use wharf_replicated::named_versions::find_named_version;

use super::details::parse_creation_time;
use super::garbage_collection::CONTEXT_RETENTION;
use super::{ImageError, ImageSource, PullProgress};

/// Interval at which the progress of a pull is sent.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Handles a request and sends the replies.
pub(crate) async fn serve(
    images: &Arc<dyn ImageSource>,
    builder: Option<&Builder>,
    request: NodeImagesRequest,
    sender: &mpsc::Sender<StreamData>,
) {
    let mut unconfirmed = false;
    let result = match request.what {
        Some(What::List(_)) => list(images).await,
        Some(What::Prune(request)) => {
            prune(images, builder, request.all, Duration::from_secs(request.unused_for)).await
        }
        Some(What::Pull(request)) => pull(images, &request.name, sender).await,
        Some(What::Resolve(request)) => images.resolve(&request.name).await.map(|tag| {
            unconfirmed = tag.is_unconfirmed;
            Reply::Resolved(tag.digest.to_string())
        }),
        Some(What::Volumes(request)) => list_volumes(images, &request.name).await,
        Some(What::Probe(request)) => probe(images, &request).await,
        Some(What::Copy(request)) => return send(sender, copy(builder, request).await).await,
        Some(What::Refill(_)) | None => Ok(Reply::Error(
            "this version of the agent does not support the request: upgrade the node".into(),
        )),
    };
    // `missing`: the registry has no such image for this node. `denied`: the image may exist all the same,
    // because the registry has denied access to it.
    let missing = result.as_ref().is_err_and(ImageError::is_missing);
    let denied = result.as_ref().is_err_and(ImageError::is_denied);
    let reply = result.unwrap_or_else(|error| Reply::Error(error.to_string()));
    // The controller adds the name of the node.
    send(
        sender,
        NodeImagesReply { missing, denied, unconfirmed, reply: Some(reply), ..NodeImagesReply::default() },
    )
    .await;
}

async fn send_reply(sender: &mpsc::Sender<StreamData>, reply: Reply) {
    send(sender, NodeImagesReply { reply: Some(reply), ..NodeImagesReply::default() }).await;
}

async fn send(sender: &mpsc::Sender<StreamData>, reply: NodeImagesReply) {
    // The controller may have closed the stream.
    let _ = sender.send(StreamData { data: Some(Data::Images(reply)) }).await;
}

/// Asks the registry about an image, without a pull. Returns:
///
/// * if the request has `platforms`, the image for each of them;
/// * otherwise, if it has a range of `versions`, the tags in that range;
/// * otherwise, the digest.
async fn probe(images: &Arc<dyn ImageSource>, request: &ProbeImage) -> Result<Reply, ImageError> {
    if !request.platforms.is_empty() {
        let mut reply = ImageVariants::default();
        for text in &request.platforms {
            let Ok(platform) = text.parse() else { continue };
            if let Some(found) = images.probe_variant(&request.name, &platform).await? {
                let version = find_named_version(&request.name, &found.labels, &found.environment);
                let id = found.id.to_string();
                let variant = ImageVariant::new(id, found.is_native, found.created, &found.labels, version);
                reply.variants.insert(text.clone(), variant);
            }
        }
        return Ok(Reply::Variants(reply));
    }
    if request.versions.is_empty() {
        return Ok(Reply::Resolved(images.probe_digest(&request.name).await?.to_string()));
    }
    let range = match request.versions.parse::<VersionRange>() {
        Ok(range) => range,
        Err(error) => return Ok(Reply::Error(format!("{error}: upgrade the node"))),
    };
    let all = images.probe_tags(&request.name).await?;
    Ok(Reply::Tags(ImageTags::select(&range, &request.name, &all)))
}

/// Asks the registry for the paths that an image declares as volumes.
async fn list_volumes(images: &Arc<dyn ImageSource>, name: &str) -> Result<Reply, ImageError> {
    let mut variant = images.probe_variant(name, &Platform::host()).await?;
    // The image may be for other nodes. An empty answer would say that it declares no path.
    for architecture in ["amd64", "arm64"] {
        if variant.is_none() {
            variant = images.probe_variant(name, &Platform::linux(architecture)).await?;
        }
    }
    let version = variant
        .as_ref()
        .map(|found| find_named_version(name, &found.labels, &found.environment))
        .unwrap_or_default();
    let built = variant.as_ref().and_then(|variant| variant.created).map_or(0, |millis| millis / 1000);
    let paths = variant.into_iter().flat_map(|variant| variant.volumes).take(MAX_IMAGE_VOLUMES).collect();
    Ok(Reply::Volumes(DeclaredVolumes { paths, version, built }))
}

/// Pushes the stored image `name` to `target`, a name in the registry that replaces the image's original
/// registry. The reply's `missing` is set if this node does not have the image.
async fn copy(builder: Option<&Builder>, CopyImage { name, target }: CopyImage) -> NodeImagesReply {
    let fail = |message: String, missing: bool| NodeImagesReply {
        missing,
        reply: Some(Reply::Error(message)),
        ..NodeImagesReply::default()
    };
    let Some(builder) = builder else {
        return fail("this node has no image store".to_owned(), /* missing */ false);
    };
    let (source, destination) = match (name.parse::<ImageName>(), target.parse::<ImageName>()) {
        (Ok(source), Ok(destination)) => (source, destination),
        (Err(error), _) | (_, Err(error)) => return fail(error.to_string(), /* missing */ false),
    };
    match Box::pin(builder.images().refill(&source, &destination)).await {
        Ok(()) => NodeImagesReply { reply: Some(Reply::Copied(target)), ..NodeImagesReply::default() },
        Err(error) => {
            let missing = matches!(error, PushError::Local(ImagesError::NotFound(_)));
            fail(error.to_string(), missing)
        }
    }
}

async fn list(images: &Arc<dyn ImageSource>) -> Result<Reply, ImageError> {
    let images = images.list_images().await?.iter().map(describe).collect();
    Ok(Reply::Images(NodeImageList { images }))
}

fn describe(stored: &StoredImage) -> NodeImage {
    let image = &stored.image;
    NodeImage {
        name: image.name.to_string(),
        digest: image.target.to_string(),
        id: image.config_digest.to_string(),
        platform: image.platform.to_string(),
        size: image.size(),
        in_use: stored.in_use,
        used: stored.used_at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()),
        version: find_named_version(&image.name.to_string(), &image.config.labels, &image.config.env),
        built: u64::try_from(parse_creation_time(image.created.as_deref())).unwrap_or(0),
    }
}

async fn prune(
    images: &Arc<dyn ImageSource>,
    builder: Option<&Builder>,
    all: bool,
    unused_for: Duration,
) -> Result<Reply, ImageError> {
    let pruned = images.prune(all, unused_for).await?;
    let mut build_bytes = 0;
    // The last use of a cache mount is not recorded, so build caches are only deleted without an age limit.
    if let Some(builder) = builder
        && all
        && unused_for.is_zero()
    {
        match builder.delete_caches(CONTEXT_RETENTION).await {
            Ok(bytes) => build_bytes = bytes,
            Err(error) => return Ok(Reply::Error(format!("cannot delete the caches of builds: {error}"))),
        }
    }
    Ok(Reply::Pruned(NodeImagesPruned {
        images: pruned.images,
        bytes: pruned.collected.bytes,
        layers: pruned.collected.layers as u64,
        build_bytes,
    }))
}

/// Pulls an image, and sends the progress. Returns the description of the stored image.
async fn pull(
    images: &Arc<dyn ImageSource>,
    name: &str,
    sender: &mpsc::Sender<StreamData>,
) -> Result<Reply, ImageError> {
    let progress = Arc::new(PullProgress::default());
    let mut pulling = std::pin::pin!(images.pull(name, PullPolicy::Always, &progress));
    let image = loop {
        if let Ok(pulled) = tokio::time::timeout(PROGRESS_INTERVAL, &mut pulling).await {
            break pulled?;
        }
        if let Some(text) = progress.text() {
            send_reply(sender, Reply::Progress(text)).await;
        }
    };
    if let Some(warning) = progress.warning() {
        send_reply(sender, Reply::Progress(format!("warning: {warning}"))).await;
    }
    // Other nodes may download the image from this node, although it was not pulled for a task.
    let image = images.offer(image).await;
    let stored = images.list_images().await?.into_iter().find(|stored| stored.image.name == image.name);
    Ok(match stored {
        Some(stored) => Reply::Pulled(describe(&stored)),
        None => Reply::Error("the image was deleted right after the pull: try again".to_owned()),
    })
}
