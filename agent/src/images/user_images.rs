//! Image commands of the Docker Engine API: find, list, tag, remove, pull, push and save.
//!
//! Docker's API has two kinds of endpoints. A node's own socket manages the images in the node's store. The
//! cluster's endpoint manages cluster-wide images, which are stored in the cluster's registry (`shared`).
//! [`UserImages`] offers the same operations for both. A parameter `text` is a name or an id as a user typed
//! it. The node's store keeps an untagged image under a name that is made from its digest
//! (`build_placeholder_name`). *Pins* protect blobs from garbage collection until they are dropped.

use std::sync::Arc;

use tonic::Code;
use wharf_image::{
    Credentials, Digest, ImageName, ImageRecord, Images, Platform, Progress, PullOptions, PullPolicy,
    PushOptions, build_placeholder_name,
};
use wharf_proto::v1::{FoundImage, ImageDetails, RemovedImages};

use super::details::describe_local;
use super::error::{ImageResult, UserImageError};
use super::remote::find_remote;
use super::shared::{SharedImages, has_reference};

/// Images of an endpoint of the Docker Engine API.
pub(crate) struct UserImages<'a> {
    images: &'a Images,
    /// Images of the cluster's endpoint; `None` for the images of the node.
    shared: Option<SharedImages<'a>>,
}

/// Transfer of an image from or to a registry.
pub(crate) struct TransferOptions {
    /// Credentials for this transfer alone; the stored ones if absent.
    pub(crate) credentials: Option<Credentials>,
    /// Receiver of progress events.
    pub(crate) progress: Arc<dyn Progress>,
}

/// Whether a pull at the cluster's endpoint may create the name, or point it to a different image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExistingImage {
    /// The name refers to the pulled image afterwards.
    Replace,
    /// The pull fails, unless the name already refers to the pulled image.
    Keep,
}

impl<'a> UserImages<'a> {
    /// Returns the images of the endpoint that stores them in the registry `store`, or the node's images if
    /// `store` is empty.
    pub(crate) fn new(images: &'a Images, store: &'a str) -> Self {
        UserImages { images, shared: (!store.is_empty()).then(|| SharedImages::new(images, store)) }
    }

    /// Keeps a new image from changing an image with the same id at the cluster's endpoint.
    pub(crate) fn keep_ids(&mut self) {
        if let Some(shared) = &mut self.shared {
            shared.keeps_ids = true;
        }
    }

    /// Returns the image with this name or id (a prefix is enough), and with its configuration.
    pub(crate) async fn find(&self, text: &str) -> ImageResult<ImageDetails> {
        match &self.shared {
            Some(shared) => shared.find(text).await,
            None => describe_local(self.images, &self.images.find_local(text)?, /* with_config */ true).await,
        }
    }

    /// Lists all images, without their configurations.
    pub(crate) async fn list(&self) -> ImageResult<Vec<ImageDetails>> {
        if let Some(shared) = &self.shared {
            return shared.list().await;
        }
        let mut all = Vec::new();
        for image in self.images.local_images() {
            all.push(describe_local(self.images, &image, /* with_config */ false).await?);
        }
        Ok(all)
    }

    /// Gives a new image its names. They replace `image.name`, under which this node has stored it so far.
    /// Without names, users find the image only by its id.
    pub(crate) async fn add(&self, image: &Arc<ImageRecord>, names: &[ImageName]) -> ImageResult {
        if let Some(shared) = &self.shared {
            shared.add(image, names).await?;
            // The image is in the cluster's registry now, so this node does not keep it.
            self.images.remove(&image.name).await?;
            return Ok(());
        }
        let placeholder = [build_placeholder_name(image.manifest.digest)];
        let names = if names.is_empty() { placeholder.as_slice() } else { names };
        for name in names {
            self.images.add_name(image, name).await?;
        }
        if !names.contains(&image.name) {
            self.images.remove(&image.name).await?;
        }
        Ok(())
    }

    /// Gives an image another name.
    pub(crate) async fn tag(&self, source: &str, name: &str) -> ImageResult<ImageDetails> {
        let name: ImageName = name.parse()?;
        if name.digest().is_some() {
            return Err(UserImageError::invalid("refusing to create a tag with a digest reference"));
        }
        match &self.shared {
            Some(shared) => shared.tag(&shared.find(source).await?, &name).await?,
            None => drop(self.images.add_name(&self.images.find_local(source)?.record, &name).await?),
        }
        self.find(&name.to_string()).await
    }

    /// Removes names or images, as `docker rmi` does. On a node, each text has one of three outcomes:
    ///
    /// * It is one of several tags of an image: only this tag is removed.
    /// * Otherwise, if a container's root filesystem uses the image: the image loses all its tags, but stays.
    /// * Otherwise, the image is deleted.
    pub(crate) async fn remove(&self, texts: &[String]) -> ImageResult<RemovedImages> {
        if let Some(shared) = &self.shared {
            return shared.remove(texts).await;
        }
        let layers_in_use: Vec<Vec<Digest>> =
            self.images.snapshots().await?.into_iter().map(|snapshot| snapshot.layers).collect();
        let mut removed = RemovedImages::default();
        for text in texts {
            let image = self.images.find_local(text)?;
            let tags: Vec<ImageName> = image.tags().cloned().collect();
            let single_name =
                text.parse::<ImageName>().ok().filter(|name| tags.len() > 1 && tags.contains(name));
            if let Some(name) = single_name {
                self.images.remove(&name).await?;
                removed.untagged.push(name.familiar());
                continue;
            }
            removed.untagged.extend(tags.iter().map(ImageName::familiar));
            if layers_in_use.contains(&image.record.chain_ids) {
                // The containers refer to the image by its digest, and need it when they start again. So it
                // is kept as an untagged image.
                self.images
                    .add_name(&image.record, &build_placeholder_name(image.record.manifest.digest))
                    .await?;
                self.remove_names(&tags).await?;
            } else {
                self.remove_names(&image.names).await?;
                removed.untagged.extend(image.digests.iter().map(ImageName::familiar));
                removed.deleted.push(image.id().to_string());
            }
        }
        if !removed.deleted.is_empty() {
            // `gc` takes a list of manifests to keep although they have no name. There are none here.
            removed.freed = self.images.gc(Vec::new()).await?.bytes;
        }
        Ok(removed)
    }

    /// Removes names at the cluster's endpoint, and keeps the other names of the same images. This is the
    /// removal for non-admin users.
    pub(crate) async fn remove_only_names(&self, texts: &[String]) -> ImageResult<RemovedImages> {
        let shared = self.shared.as_ref();
        let shared =
            shared.ok_or_else(|| UserImageError::invalid("only admins remove the images of a node"))?;
        shared.remove_only_names(texts).await
    }

    async fn remove_names(&self, names: &[ImageName]) -> ImageResult {
        for name in names {
            self.images.remove(name).await?;
        }
        Ok(())
    }

    /// Pulls an image from the registry in its name.
    pub(crate) async fn pull(
        &self,
        name: &ImageName,
        platform: &Platform,
        existing: ExistingImage,
        options: TransferOptions,
    ) -> ImageResult<ImageDetails> {
        let TransferOptions { credentials, progress } = options;
        let options = PullOptions {
            policy: PullPolicy::Always,
            credentials,
            progress: Some(progress),
            neighbours: None,
        };
        let previous_id = self.find(&name.to_string()).await.ok().map(|previous| previous.id);
        match &self.shared {
            None => self.pull_to_node(name, platform, &options).await?,
            Some(shared) => {
                self.pull_to_cluster(shared, name, platform, &options, previous_id.as_deref(), existing)
                    .await?;
            }
        }
        let pulled = self.find(&name.to_string()).await?;
        Ok(ImageDetails { unchanged: previous_id.as_ref() == Some(&pulled.id), ..pulled })
    }

    /// Pulls an image to this node. An image that loses its name to the new one stays, without a name.
    async fn pull_to_node(
        &self,
        name: &ImageName,
        platform: &Platform,
        options: &PullOptions,
    ) -> ImageResult {
        let previous = self.images.get(name);
        // The pull takes the name from the previous image, so its content is pinned until `keep_unnamed` has
        // stored it as an untagged image.
        let pins = self.images.new_pins();
        pins.add(previous.iter().flat_map(|image| image.blobs().chain(image.chain_ids.iter().copied())));
        let pulled = self.images.pull(name, platform, options).await?;
        if let Some(previous) = previous.filter(|previous| previous.config_digest != pulled.config_digest) {
            self.images.keep_unnamed(&previous).await?;
        }
        Ok(())
    }

    /// Pulls an image to the cluster's registry, through this node. `previous_id` is the id of the image that
    /// has the name now.
    async fn pull_to_cluster(
        &self,
        shared: &SharedImages<'_>,
        name: &ImageName,
        platform: &Platform,
        options: &PullOptions,
        previous_id: Option<&str>,
        existing: ExistingImage,
    ) -> ImageResult {
        // The pull must not change names of the node's own images, so it uses the digest.
        let digest = self.images.registry().resolve_digest(name, options.credentials.as_ref()).await?;
        let exact = name.with_digest(digest).without_tag();
        let was_present = self.images.get(&exact).is_some();
        let pulled = self.images.pull(&exact, platform, options).await?;
        // If the id is the same, the cluster already has the image under this name.
        let is_new = previous_id != Some(pulled.config_digest.to_string().as_str());
        let is_refused = is_new && existing == ExistingImage::Keep;
        if is_new && !is_refused {
            let names = if name.digest().is_some() { vec![exact] } else { vec![name.clone(), exact] };
            shared.add(&pulled, &names).await?;
        }
        // This node keeps the image only if it had the image before.
        if !was_present {
            self.images.remove(&pulled.name).await?;
        }
        if is_refused {
            let message = format!(
                "you may not add or replace the cluster's image {}: its name belongs to another stack, or the new image is for another \
                 platform; ask an admin to pull it",
                name.familiar()
            );
            return Err(UserImageError::new(Code::PermissionDenied, message));
        }
        Ok(())
    }

    /// Pushes an image to the registry in its name.
    pub(crate) async fn push(&self, name: &ImageName, options: TransferOptions) -> ImageResult<FoundImage> {
        let TransferOptions { credentials, progress } = options;
        let client = self.images.push_client();
        let credentials = client.credentials_or_stored(credentials.as_ref(), name).await;
        let image = self.find(&name.to_string()).await.map_err(|error| {
            let message = format!("An image does not exist locally with the tag: {}", name.familiar());
            if error.code == Code::NotFound { UserImageError::new(error.code, message) } else { error }
        })?;
        if let Some(shared) = &self.shared {
            shared.transfer(&image.reference.parse()?, name, credentials.as_ref(), Some(progress)).await?;
        } else {
            // A pull does not download compressed layers that are unpacked already, but a push needs them.
            let pins = self.images.new_pins();
            self.images.download_missing_blobs(&self.images.find_local(&image.id)?.record, &pins).await?;
            let options = PushOptions {
                credentials: credentials.clone(),
                progress: Some(progress),
                ..PushOptions::default()
            };
            self.images.push(name, &options).await?;
        }
        find_remote(self.images, name, credentials.as_ref()).await
    }

    /// Returns the images for `docker save`, each with its name in the archive. Cluster-wide images are
    /// pulled to this node first. A name without a tag means all tags of the repository. An image that was
    /// requested by its id counts as untagged.
    pub(crate) async fn collect(&self, text: &str) -> ImageResult<Vec<(ImageName, Arc<ImageRecord>)>> {
        let Some(shared) = &self.shared else { return self.collect_local(text) };
        let mut found = Vec::new();
        for (stored, name) in shared.find_for_archive(text).await? {
            let options = PullOptions { policy: PullPolicy::Always, ..PullOptions::default() };
            let image = self.images.pull(&stored, &Platform::host(), &options).await?;
            found.push((name.unwrap_or_else(|| build_placeholder_name(image.manifest.digest)), image));
        }
        Ok(found)
    }

    /// Returns images of this node for an archive, as [`Self::collect`] describes.
    fn collect_local(&self, text: &str) -> ImageResult<Vec<(ImageName, Arc<ImageRecord>)>> {
        let name = text.parse::<ImageName>().ok();
        if let Some(name) = &name
            && !has_reference(text)
        {
            let images = self.images.local_images();
            let tags = images.iter().flat_map(|image| image.tags().map(move |tag| (tag, image)));
            let found: Vec<_> = tags
                .filter(|(tag, _)| tag.is_same_repository(name))
                .map(|(tag, image)| (tag.clone(), image.record.clone()))
                .collect();
            if !found.is_empty() {
                return Ok(found);
            }
        }
        let image = self.images.find_local(text)?;
        let name = name.filter(|name| image.tags().any(|tag| tag == name));
        Ok(vec![(name.unwrap_or_else(|| build_placeholder_name(image.record.manifest.digest)), image.record)])
    }
}
