//! Moves images between Docker's store and the node's, as archives that never touch the client.

use std::io::{self, Write};

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use reqwest::{Body, Method};
use tokio_stream::wrappers::ReceiverStream;
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::{chunk_reader, chunk_writer};
use wharf_image::{ImageName, Images, PushOptions, bundle};
use wharf_proto::v1::AdoptedImage;

use super::docker::{Docker, check_name, send};
use super::replies::Replies;
use crate::images::UserImages;

const CHUNK_SIZE: usize = 256 << 10;

/// Loads images from Docker, and pushes those for which that is requested.
pub(super) async fn take(images: &Images, wanted: &[AdoptedImage], replies: &Replies) -> Result<()> {
    let docker = Docker::connect().await?;
    for image in wanted {
        replies.note(format!("taking image {}", image.name));
        let taken = take_image(&docker, images, image).await;
        taken.with_context(|| format!("cannot take image {} from Docker", image.name))?;
    }
    Ok(())
}

async fn take_image(docker: &Docker, images: &Images, wanted: &AdoptedImage) -> Result<()> {
    check_name(&wanted.id)?;
    let name: ImageName = wanted.name.parse()?;
    let mut archive = send(docker.request(Method::GET, &format!("/images/{}/get", wanted.id))).await?;
    let (chunks, reader) = chunk_reader();
    // After an error, the sender is dropped without the mark of the end, so the load fails, too.
    let receiving = async move {
        loop {
            let chunk = archive.chunk().await?;
            let is_last = chunk.is_none();
            if chunks.send(chunk).await.is_err() || is_last {
                return Ok::<(), reqwest::Error>(());
            }
        }
    };
    let (received, loaded) = tokio::join!(receiving, Box::pin(images.load(reader)));
    received?;
    let (image, _) = loaded?.into_iter().next().context("Docker's archive has no image for this node")?;
    if wanted.is_for_pull {
        // The layers stay until a garbage collection, before which the pull comes.
        images.remove(&image.name).await?;
        return Ok(());
    }
    Box::pin(UserImages::new(images, "").add(&image, std::slice::from_ref(&name))).await?;
    if wanted.push {
        Box::pin(images.push(&name, &PushOptions::default())).await?;
    }
    Ok(())
}

/// Gives Docker an image back that it has lost, if the node has it. Returns its present id in Docker.
pub(super) async fn restore(docker: &Docker, images: &Images, id: &str) -> Result<String> {
    // With containerd's store, an id is the digest of a manifest or an index, instead of the configuration.
    // Only the manifest of this platform returns, so an image that had an index gets another id.
    let local = images.local_images().into_iter().find(|image| {
        let of_names = image.digests.iter().filter_map(ImageName::digest).map(ToString::to_string);
        let own = [image.record.manifest.digest.to_string(), image.record.target.to_string()];
        of_names.chain(own).any(|digest| digest == id)
    });
    let (own_id, new_id) = match local {
        Some(image) => (image.id().to_string(), image.record.manifest.digest.to_string()),
        None => (id.to_owned(), id.to_owned()),
    };

    if docker.inspect_image(&new_id).await?.is_some() {
        return Ok(new_id);
    }
    // Protects the downloaded blobs from garbage collection until the archive was sent.
    let pins = images.new_pins();
    let mut collected = Vec::new();
    let found = Box::pin(UserImages::new(images, "").collect(&own_id)).await?;
    for (name, image) in found {
        Box::pin(images.download_missing_blobs(&image, &pins)).await?;
        collected.push((name, image.manifest.clone()));
    }
    let (mut writer, chunks) = chunk_writer(CHUNK_SIZE);
    let content = images.content().clone();
    let saving = run_blocking(move || -> Result<_> {
        bundle::save(&content, &collected, &mut writer)?;
        Ok(writer.flush()?)
    });
    let body = Body::wrap_stream(ReceiverStream::new(chunks).map(Ok::<_, io::Error>));
    let request = docker.request(Method::POST, "/images/load?quiet=1").body(body);
    let (saved, response) = tokio::join!(saving, send(request));
    // Docker reports the errors of a load in the body.
    let answer = response?.text().await?;
    saved?;
    let is_loaded = docker.inspect_image(&new_id).await?.is_some();
    ensure!(is_loaded, "Docker answers: {}", answer.trim());
    Ok(new_id)
}
