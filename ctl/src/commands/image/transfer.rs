//! `wharf image push` and `wharf image pull`: transfer images between registries and the local store.
//! `client` is `None` if the user has no cluster.
//!
//! The registry of a name without one depends on its use: `resolve_source` is for images to read from a
//! registry, `resolve_target` for images to write there, and `resolve_local` for images in the local store.

use super::{progress::ProgressDisplay, resolve_local, resolve_source, resolve_target};
use crate::{
    cli::RegistryArgs,
    client::Client,
    failure::Result,
    output::print_line,
    steps::images::{names::parse_platform, registry},
};
use wharf_image::{
    Credentials, ImageName, Images, PullOptions, PullPolicy, PushOptions, registry::EarlyUpload,
};

/// Pulls an image into the local store.
///
/// # Errors
/// If the registry rejects the request, or has no image for the platform.
pub(crate) async fn pull(
    client: Option<&Client>,
    name: &str,
    platform: Option<&str>,
    args: &RegistryArgs,
) -> Result<()> {
    let name = resolve_source(client, name).await?;
    let images =
        registry::open_store(client, &[&name], args.plain_http, registry::local_store_path()?).await?;
    let progress = ProgressDisplay::new(&format!("pulling {}", name.familiar()));
    let options = PullOptions {
        policy: PullPolicy::Always,
        credentials: registry::credentials(args, name.registry())?,
        progress: Some(progress.clone()),
        // Only nodes fetch layers from each other.
        neighbours: None,
    };
    let pulled = images.pull(&name, &parse_platform(platform)?, &options).await;
    progress.finish();
    print_line(&format!("{name} {}", pulled?.target))
}

/// Pushes an image from the local store, under the name `target` if it is given.
///
/// # Errors
/// If the image does not exist, or the registry rejects it.
pub(crate) async fn push_from_local_store(
    client: Option<&Client>,
    name: &str,
    target: Option<&str>,
    args: &RegistryArgs,
) -> Result<()> {
    let target = resolve_target(client, target.unwrap_or(name)).await?;
    let images =
        registry::open_store(client, &[&target], args.plain_http, registry::local_store_path()?).await?;
    let name = resolve_local(client, &images, name)?;
    if target != name {
        images.tag(&name, &target).await?;
    }
    push(&images, &target, registry::credentials(args, target.registry())?, /* early */ None).await
}

/// Pushes an image from a store. `early` is the upload that its import has begun.
///
/// # Errors
/// If the image does not exist, or the registry rejects it.
pub(crate) async fn push(
    images: &Images,
    name: &ImageName,
    credentials: Option<Credentials>,
    early: Option<EarlyUpload>,
) -> Result<()> {
    let progress = ProgressDisplay::new(&format!("pushing {}", name.familiar()));
    let options = PushOptions { credentials, progress: Some(progress.clone()), ..PushOptions::default() };
    let pushed = images.continue_push(name, &options, early).await;
    progress.finish();
    print_line(&format!("{name} {}", pushed?))
}
