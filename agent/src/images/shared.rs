//! Cluster-wide images: the images that `docker images`, `tag` and `rmi` see through the cluster's endpoint
//! of Docker's API, as opposed to a node's own socket.
//!
//! They are stored in the cluster's registry, so that every node can run them. There, each image has
//!
//! * one tag for its id, in a repository that all images share (`build_shared_name_from_id`), and
//! * one tag for each name that users gave it (`build_shared_name`).
//!
//! A name belongs to an image if both tags refer to the same manifest. In this file, `name` is a name as
//! users see it, `stored` is the corresponding name in the registry, and `text` is a name or an id as a user
//! typed it.

use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use tonic::Code;
use wharf_image::registry::RegistryError;
use wharf_image::storage::content::ContentStore;
use wharf_image::{
    Credentials, Digest, FindImageError, ImageName, ImageRecord, Images, Platform, Progress, PushOptions,
    RegistryImage, TempDirectory, Transfer, build_shared_name, build_shared_name_from_id, parse_shared_name,
};
use wharf_proto::v1::{ImageDetails, RemovedImages};

use super::details::parse_creation_time;
use super::error::{ImageResult, UserImageError};

/// Maximum number of parallel requests to the registry.
const MAX_PARALLEL_REQUESTS: usize = 8;

/// Images in a registry.
pub(super) struct SharedImages<'a> {
    images: &'a Images,
    /// `HOST` or `HOST:PORT`.
    registry: &'a str,
    /// If set, adding an image whose id already exists in the registry does not overwrite the stored image.
    /// Two images with the same id can have different layers, and other stacks may rely on the stored ones.
    pub(super) keeps_ids: bool,
}

/// Name that a user gave an image, with the digest of the image's manifest.
type NamedManifest = (ImageName, String);

impl<'a> SharedImages<'a> {
    pub(super) fn new(images: &'a Images, registry: &'a str) -> Self {
        SharedImages { images, registry, keeps_ids: false }
    }

    /// Returns the stored credentials for the registry, if there are any.
    async fn credentials(&self) -> Option<Credentials> {
        self.images.registry().stored_credentials(self.registry).await
    }

    /// Returns the image with this name or id (a prefix is enough). For a name, the result contains only this
    /// name.
    pub(super) async fn find(&self, text: &str) -> ImageResult<ImageDetails> {
        let (mut details, name) = self.find_without_names(text).await?;
        if let Some(name) = name {
            add_name(&mut details, &name);
        } else {
            add_names(&mut details, &self.list_names().await?);
        }
        Ok(details)
    }

    /// Returns the image that `text` refers to, and the parsed name if it was found by that name. The names
    /// in the image's details are left empty.
    ///
    /// `text` is tried as a full id, then as a name, and then as the prefix of an id.
    async fn find_without_names(&self, text: &str) -> ImageResult<(ImageDetails, Option<ImageName>)> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        if let Ok(id) = format!("sha256:{digits}").parse::<Digest>() {
            return Ok((self.find_by_id(&id, text).await?, None));
        }
        if let Ok(name) = text.parse::<ImageName>()
            && let Some(details) = self.describe(&build_shared_name(self.registry, &name)?).await?
        {
            return Ok((details, Some(name)));
        }
        let not_found = || FindImageError::NotFound(text.to_owned());
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(not_found().into());
        }
        let ids = self.list_ids().await?;
        let mut matching = ids.iter().filter(|id| id.hex().starts_with(digits));
        match (matching.next(), matching.next()) {
            (Some(_), Some(_)) => Err(FindImageError::Ambiguous(text.to_owned()).into()),
            (Some(id), None) => Ok((self.find_by_id(id, text).await?, None)),
            (None, _) => Err(not_found().into()),
        }
    }

    /// Returns the image with this id, without its names. `text` is the id as the user wrote it, for the
    /// error.
    async fn find_by_id(&self, id: &Digest, text: &str) -> ImageResult<ImageDetails> {
        let found = self.describe(&build_shared_name_from_id(self.registry, id)?).await?;
        // Nodes push these tags themselves, so the tag of an id could refer to another image. Such an image
        // counts as not found.
        let found = found.filter(|details| details.id == id.to_string());
        Ok(found.ok_or_else(|| FindImageError::NotFound(text.to_owned()))?)
    }

    /// Lists all images with all their names.
    pub(super) async fn list(&self) -> ImageResult<Vec<ImageDetails>> {
        let (ids, names) = futures::try_join!(self.list_ids(), self.list_names())?;
        let descriptions = ids.into_iter().map(|id| async move {
            let mut details = self.describe(&build_shared_name_from_id(self.registry, &id)?).await?;
            if let Some(details) = &mut details {
                // Configurations may be large, and lists do not show them.
                details.config.clear();
            }
            Ok::<_, UserImageError>(details)
        });
        let found: Vec<Option<ImageDetails>> = futures::stream::iter(descriptions.collect::<Vec<_>>())
            .buffered(MAX_PARALLEL_REQUESTS)
            .try_collect()
            .await?;
        let mut found: Vec<ImageDetails> = found.into_iter().flatten().collect();
        for details in &mut found {
            add_names(details, &names);
        }
        Ok(found)
    }

    /// Lists the ids of all images.
    async fn list_ids(&self) -> ImageResult<Vec<Digest>> {
        // Only the repository of this name is used, so any digest will do.
        let repository = build_shared_name_from_id(self.registry, &Digest::of(b""))?;
        let tags = self.images.registry().list_tags(&repository, self.credentials().await.as_ref()).await?;
        Ok(tags.iter().filter_map(|tag| format!("sha256:{tag}").parse().ok()).collect())
    }

    /// Lists the names of all images, with the digests of the manifests that they refer to.
    async fn list_names(&self) -> ImageResult<Vec<NamedManifest>> {
        let registry = self.images.registry();
        let credentials = self.credentials().await;
        let credentials = credentials.as_ref();
        // First, find the repositories that hold names of users. The check needs a tag, and any tag will do.
        let repositories = registry.list_repositories(self.registry, credentials).await?;
        let repositories =
            repositories.into_iter().filter(|path| parse_shared_name(path, "latest").is_some());
        // Second, list their tags, each as a pair of the user's name and the stored name.
        let lists = repositories.map(|path| async move {
            let repository = format!("{}/{path}", self.registry).parse::<ImageName>()?;
            let tags = registry.list_tags(&repository, credentials).await?;
            let names = tags
                .into_iter()
                .filter_map(|tag| Some((parse_shared_name(&path, &tag)?, repository.with_tag(&tag).ok()?)));
            Ok::<_, UserImageError>(names.collect::<Vec<_>>())
        });
        let names: Vec<Vec<(ImageName, ImageName)>> = futures::stream::iter(lists.collect::<Vec<_>>())
            .buffered(MAX_PARALLEL_REQUESTS)
            .try_collect()
            .await?;
        // Third, resolve each stored name to its manifest.
        let digests = names.into_iter().flatten().map(|(name, stored)| async move {
            match registry.resolve_without_mirrors(&stored, credentials).await {
                Ok(digest) => Ok(Some((name, digest.to_string()))),
                // The name was removed in the meantime.
                Err(RegistryError::NotFound { .. }) => Ok(None),
                Err(error) => Err(UserImageError::from(error)),
            }
        });
        let found: Vec<Option<NamedManifest>> = futures::stream::iter(digests.collect::<Vec<_>>())
            .buffered(MAX_PARALLEL_REQUESTS)
            .try_collect()
            .await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Describes the image that the registry stores under a name, or returns `None` if there is none.
    async fn describe(&self, stored: &ImageName) -> ImageResult<Option<ImageDetails>> {
        let credentials = self.credentials().await;
        // Each image has a single platform, so any preference finds it.
        let platform = Platform::host();
        let found = match self.images.registry().inspect(stored, &platform, credentials.as_ref()).await {
            Ok(found) => found,
            Err(RegistryError::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let layer_sizes: Vec<u64> = found.manifest.layers.iter().map(|layer| layer.size).collect();
        Ok(Some(ImageDetails {
            id: found.manifest.config.digest.to_string(),
            names: Vec::new(),
            digests: Vec::new(),
            size: layer_sizes.iter().sum(),
            created: parse_creation_time(found.config.created.as_deref()),
            labels: found.config.config.labels.clone(),
            platform: found.config.platform().unwrap_or(platform).to_string(),
            manifest: found.descriptor.digest.to_string(),
            layer_sizes,
            layers: found.config.chain_ids().iter().map(ToString::to_string).collect(),
            reference: stored.with_digest(found.descriptor.digest).to_string(),
            config: serde_json::to_vec(&found.config).map_err(UserImageError::internal)?.into(),
            ..ImageDetails::default()
        }))
    }

    /// Stores an image of this node in the registry, under its id and these names.
    pub(super) async fn add(&self, image: &Arc<ImageRecord>, names: &[ImageName]) -> ImageResult {
        let stored = build_shared_name_from_id(self.registry, &image.config_digest)?;
        if !self.keeps_ids || self.describe(&stored).await?.is_none() {
            // The pins protect the downloaded blobs from garbage collection until they are pushed.
            let pins = self.images.new_pins();
            // A pull does not download compressed layers that are unpacked already, but the push needs them.
            self.images.download_missing_blobs(image, &pins).await?;
            self.images.tag(&image.name, &stored).await?;
            self.images.push(&stored, &PushOptions::default()).await?;
        }
        for name in names {
            self.copy(&stored, &build_shared_name(self.registry, name)?).await?;
        }
        Ok(())
    }

    /// Gives an image of the registry another name.
    pub(super) async fn tag(&self, image: &ImageDetails, name: &ImageName) -> ImageResult {
        let id: Digest = image.id.parse().map_err(UserImageError::internal)?;
        self.copy(&build_shared_name_from_id(self.registry, &id)?, &build_shared_name(self.registry, name)?)
            .await
    }

    /// Copies an image within the registry. This transfers no layers, so there is no progress to report.
    async fn copy(&self, from: &ImageName, to: &ImageName) -> ImageResult {
        let credentials = self.credentials().await;
        self.transfer(from, to, credentials.as_ref(), /* progress */ None).await.map(drop)
    }

    /// Copies an image of the registry to any registry. `credentials` are for the destination. Returns the
    /// digest of the manifest.
    pub(super) async fn transfer(
        &self,
        from: &ImageName,
        to: &ImageName,
        credentials: Option<&Credentials>,
        progress: Option<Arc<dyn Progress>>,
    ) -> ImageResult<Digest> {
        let images = self.images.clone();
        let opened = tokio::task::spawn_blocking(move || {
            let directory = images.create_temporary_directory()?;
            let path: PathBuf = directory.path().to_owned();
            Ok::<_, UserImageError>((ContentStore::open(&path).map_err(UserImageError::internal)?, directory))
        });
        // The transfer keeps its blobs in a temporary content store, not in the node's own store.
        let (content, directory): (ContentStore, TempDirectory) =
            opened.await.map_err(UserImageError::internal)??;
        let transfer = Transfer::new(self.images.registry().clone(), content, progress);
        let source_credentials = self.credentials().await;
        let from = RegistryImage { name: from, credentials: source_credentials.as_ref() };
        let copied = transfer.copy(from, RegistryImage { name: to, credentials }).await;
        // Removing the directory blocks. The result does not matter, because a leftover is removed at the
        // next start.
        let _ = tokio::task::spawn_blocking(move || drop(directory)).await;
        Ok(copied?)
    }

    /// Removes names or images, as `docker rmi` does. For each text:
    ///
    /// * If it is one of several tags of an image, only this tag is removed.
    /// * Otherwise, it is an id, a name with a digest, or the last tag. The image is removed with all its
    ///   names.
    ///
    /// The registry keeps the content as long as containers use it.
    pub(super) async fn remove(&self, texts: &[String]) -> ImageResult<RemovedImages> {
        let mut names = self.list_names().await?;
        let mut removed = RemovedImages::default();
        for text in texts {
            let (image, typed_name) = self.find_without_names(text).await?;
            // A pull also adds a name with a digest. Such a name alone does not keep an image, so only tags
            // count.
            let tags: Vec<&ImageName> = names
                .iter()
                .filter(|(name, manifest)| *manifest == image.manifest && name.tag().is_some())
                .map(|(name, _)| name)
                .collect();
            if let Some(tag) = typed_name
                && tags.len() > 1
                && tags.contains(&&tag)
            {
                let removed_names = take_names_if(&mut names, &image.manifest, |name| *name == tag);
                self.delete(removed_names, /* image */ None, &mut removed).await?;
            } else {
                let removed_names = take_names_if(&mut names, &image.manifest, |_| true);
                self.delete(removed_names, Some(&image), &mut removed).await?;
            }
        }
        Ok(removed)
    }

    /// Removes names for a non-admin user. Keeps the image's names in other repositories, because they may
    /// belong to other stacks. An image is removed if it has no name left.
    pub(super) async fn remove_only_names(&self, texts: &[String]) -> ImageResult<RemovedImages> {
        let mut names = self.list_names().await?;
        let mut removed = RemovedImages::default();
        for text in texts {
            let (image, Some(name)) = self.find_without_names(text).await? else {
                let message =
                    format!("{text} is the id of an image, which only admins remove: give its name instead");
                return Err(UserImageError::new(Code::PermissionDenied, message));
            };
            let removed_names = take_name(&mut names, &name, &image.manifest);
            let is_unnamed = names.iter().all(|(_, manifest)| *manifest != image.manifest);
            self.delete(removed_names, is_unnamed.then_some(&image), &mut removed).await?;
        }
        Ok(removed)
    }

    /// Deletes the registry's tags for `names`, and the tag for the id of `image` if it is given. Records
    /// them in `removed`.
    async fn delete(
        &self,
        names: Vec<ImageName>,
        image: Option<&ImageDetails>,
        removed: &mut RemovedImages,
    ) -> ImageResult {
        let registry = self.images.registry();
        let credentials = self.credentials().await;
        for name in names {
            let stored = build_shared_name(self.registry, &name)?;
            ignore_missing(registry.delete(&stored, credentials.as_ref()).await)?;
            removed.untagged.push(name.familiar());
        }
        if let Some(image) = image {
            let id: Digest = image.id.parse().map_err(UserImageError::internal)?;
            let stored = build_shared_name_from_id(self.registry, &id)?;
            ignore_missing(registry.delete(&stored, credentials.as_ref()).await)?;
            removed.deleted.push(image.id.clone());
        }
        Ok(())
    }

    /// Finds the images for `docker save`. Returns the stored name of each, and the name that it gets in the
    /// archive, which is `None` if it was not requested by a tag. A name without a tag means all tags of the
    /// repository.
    pub(super) async fn find_for_archive(
        &self,
        text: &str,
    ) -> ImageResult<Vec<(ImageName, Option<ImageName>)>> {
        if let Ok(name) = text.parse::<ImageName>()
            && !has_reference(text)
        {
            let names = self.list_names().await?.into_iter().map(|(name, _)| name);
            let tags = names.filter(|other| other.is_same_repository(&name) && other.tag().is_some());
            let found: Vec<_> = tags
                .map(|name| Ok((build_shared_name(self.registry, &name)?, Some(name))))
                .collect::<ImageResult<_>>()?;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        let image = self.find(text).await?;
        let name = text.parse::<ImageName>().ok().filter(|name| image.names.contains(&name.familiar()));
        Ok(vec![(image.reference.parse()?, name)])
    }
}

/// Removes `name` of the image with this manifest from `names`, and returns the removed names. If it was the
/// image's last tag in its repository, also removes the `REPOSITORY@DIGEST` names that pulls have added.
fn take_name(names: &mut Vec<NamedManifest>, name: &ImageName, manifest: &str) -> Vec<ImageName> {
    let has_other_tag = names.iter().any(|(other, other_manifest)| {
        other_manifest == manifest && other.is_same_repository(name) && other != name && other.tag().is_some()
    });
    if has_other_tag {
        take_names_if(names, manifest, |other| other == name)
    } else {
        take_names_if(names, manifest, |other| other.is_same_repository(name))
    }
}

/// Removes the names that refer to `manifest` and satisfy `is_taken` from `names`, and returns them.
fn take_names_if(
    names: &mut Vec<NamedManifest>,
    manifest: &str,
    is_taken: impl Fn(&ImageName) -> bool,
) -> Vec<ImageName> {
    let taken =
        names.extract_if(.., |(name, its_manifest)| its_manifest.as_str() == manifest && is_taken(name));
    taken.map(|(name, _)| name).collect()
}

/// Returns whether an image name contains a tag or a digest. The colon of a port, as in `host:5000/web`, does
/// not count.
pub(super) fn has_reference(name: &str) -> bool {
    name.contains('@') || name.rsplit('/').next().is_some_and(|last| last.contains(':'))
}

/// Adds the `names` that refer to the manifest of `details`.
fn add_names(details: &mut ImageDetails, names: &[NamedManifest]) {
    let manifest = details.manifest.clone();
    for (name, _) in names.iter().filter(|(_, other)| *other == manifest) {
        add_name(details, name);
    }
}

fn add_name(details: &mut ImageDetails, name: &ImageName) {
    let names = if name.digest().is_some() { &mut details.digests } else { &mut details.names };
    names.push(name.familiar());
}

/// Treats the deletion of a tag that does not exist as a success.
fn ignore_missing(result: Result<(), RegistryError>) -> Result<(), RegistryError> {
    match result {
        Err(RegistryError::NotFound { .. }) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_takes_nothing_of_other_repositories_with_it() {
        let digest = Digest::of(b"image");
        let texts = ["shop-web:1", "shop-web:2", &format!("shop-web@{digest}"), &format!("base@{digest}")];
        let mut names: Vec<NamedManifest> =
            texts.iter().map(|text| (text.parse().unwrap(), "m".to_owned())).collect();
        let mut take = |text: &str| -> Vec<String> {
            take_name(&mut names, &text.parse().unwrap(), "m").iter().map(ImageName::familiar).collect()
        };
        assert_eq!(take("shop-web:1"), texts[..1]);
        assert_eq!(take("shop-web:2"), texts[1..3]);
        assert_eq!(names.len(), 1);
    }
}
