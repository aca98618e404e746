//! Stores the result of a build on the node, or sends it to the client.

use wharf_build::exec::BuiltImage;
use wharf_image::rootfs::file_copy::chunk_writer;
use wharf_image::{ImageName, build_placeholder_name};
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::{BuildOutput, ImageDetails};

use super::super::Action;
use crate::images::{ImageResult, UserImageError};

impl Action<'_> {
    /// Stores or sends a built image, as the client has requested with `output`. `epoch` is the latest
    /// timestamp of exported files, in seconds since 1970.
    pub(super) async fn deliver(
        &self,
        built: &BuiltImage,
        names: &[ImageName],
        output: BuildOutput,
        epoch: Option<i64>,
    ) -> ImageResult {
        let id = built.image.config_digest.to_string();
        match output {
            BuildOutput::Store => {
                self.images.add(&built.image, names).await?;
                self.reply(Reply::Details(self.images.find(&id).await?)).await;
                return Ok(());
            }
            BuildOutput::Files => {
                let (writer, chunks) = chunk_writer(FRAME_DATA_SIZE);
                let exporting = self.builder.export(built, epoch, writer);
                let (exported, ()) = tokio::join!(exporting, self.sender.send_output(chunks));
                exported.map_err(UserImageError::internal)?;
            }
            BuildOutput::Archive => {
                self.send_built(built, names).await?;
                let manifest = built.target.digest.to_string();
                self.reply(Reply::Details(ImageDetails { id, manifest, ..ImageDetails::default() })).await;
            }
            // The result only stays in the build cache.
            BuildOutput::Cache => {}
        }
        // The image was not stored for the user, and has only a temporary name.
        self.builder.images().remove(&built.image.name).await?;
        Ok(())
    }

    async fn send_built(&self, built: &BuiltImage, names: &[ImageName]) -> ImageResult {
        // The archive needs the compressed layers of base images too, which the node may not have stored.
        self.builder.fetch_missing_blobs(built).await.map_err(UserImageError::internal)?;
        let target = &built.target;
        let own_name = [build_placeholder_name(target.digest)];
        let names = if names.is_empty() { own_name.as_slice() } else { names };
        let images: Vec<_> = names.iter().map(|name| (name.clone(), target.clone())).collect();
        self.send_archive(images).await
    }
}
