//! Archives that clients of the Docker Engine API send or receive: images (`docker load` and `save`), and
//! root file systems (`docker import`).

use std::io::Write;

use jiff::Timestamp;
use wharf_build::change_config;
use wharf_image::formats::manifest::Descriptor;
use wharf_image::rootfs::file_copy::chunk_writer;
use wharf_image::{BundleError, ImageConfig, ImageName, ImportSource, ImportSpec, bundle};
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::{ImageDetails, ImportImage, TagImage};

use super::super::frames::ClientFrames;
use super::{Action, parse_platform};
use crate::images::{ImageResult, UserImageError, create_temporary_name};

impl Action<'_> {
    /// Loads the images of an archive.
    pub(super) async fn load(&self, client: &mut ClientFrames) -> ImageResult {
        let images = self.builder.images();
        let loaded = client.receive_input(|archive| images.load(archive)).await??;
        for (image, mut names) in loaded {
            let id = image.config_digest.to_string();
            if self.limits.is_limited() {
                // The user is not an admin, and no controller has authorized the names in the archive. So the
                // image is stored without names, and `Reply::Untagged` asks the client to request each name
                // as a tag. Names with a digest are dropped, because they cannot be tags.
                names.retain(|name| name.digest().is_none());
                self.images.add(&image, &[]).await?;
                for name in &names {
                    self.reply(Reply::Untagged(TagImage { source: id.clone(), name: name.familiar() })).await;
                }
            } else {
                self.images.add(&image, &names).await?;
                for name in &names {
                    self.reply(Reply::Loaded(name.familiar())).await;
                }
            }
            if names.is_empty() {
                self.reply(Reply::Loaded(id)).await;
            }
        }
        Ok(())
    }

    /// Sends an archive of images.
    pub(super) async fn save(&self, texts: &[String]) -> ImageResult {
        let images = self.builder.images();
        // Protects the downloaded blobs from garbage collection until the archive was sent.
        let pins = images.new_pins();
        let mut collected = Vec::new();
        for text in texts {
            for (name, image) in self.images.collect(text).await? {
                images.download_missing_blobs(&image, &pins).await?;
                collected.push((name, image.manifest.clone()));
            }
        }
        self.send_archive(collected).await
    }

    /// Sends an archive of images, whose content is on this node.
    pub(super) async fn send_archive(&self, images: Vec<(ImageName, Descriptor)>) -> ImageResult {
        let (mut writer, chunks) = chunk_writer(FRAME_DATA_SIZE);
        let content = self.builder.images().content().clone();
        let saving = tokio::task::spawn_blocking(move || {
            bundle::save(&content, &images, &mut writer)?;
            writer.flush().map_err(|error| BundleError::Write(error.to_string()))
        });
        let (saved, ()) = tokio::join!(saving, self.sender.send_output(chunks));
        Ok(saved.map_err(UserImageError::internal)??)
    }

    /// Creates an image from an archive of a root file system.
    pub(super) async fn import(
        &self,
        request: ImportImage,
        client: &mut ClientFrames,
    ) -> ImageResult<ImageDetails> {
        let names: Vec<ImageName> = match request.name.as_str() {
            "" => Vec::new(),
            name => vec![name.parse()?],
        };
        let config =
            change_config(ImageConfig::default(), &request.changes).map_err(UserImageError::invalid)?;
        let spec = ImportSpec {
            config,
            platform: parse_platform(&request.platform)?,
            created: Some(Timestamp::now().to_string()),
            comment: Some(request.message).filter(|message| !message.is_empty()),
        };
        let images = self.builder.images();
        // The import needs a name. The names for users are added below.
        let name = create_temporary_name();
        let import = |archive| images.import(ImportSource::TarStream(archive), spec, &name);
        let image = client.receive_input(import).await??;
        self.images.add(&image, &names).await?;
        self.images.find(&image.config_digest.to_string()).await
    }
}
