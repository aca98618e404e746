//! Local images as users of Docker see them: an image has an id, which is the digest of its configuration,
//! and any number of names.
//!
//! The store only has one record for each name, so this module groups the records by id. An image without any
//! name still needs a record, or garbage collection would delete it. It gets a generated *placeholder name*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thiserror::Error;

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError, SharedStores};
use crate::storage::store::{ImageRecord, StoreError};

/// Registry and repository in the placeholder names of images that have no name. Users never see these names.
const PLACEHOLDER: (&str, &str) = ("localhost", "unnamed");

/// Local image with all its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalImage {
    /// Record of the image under one of its names.
    pub record: Arc<ImageRecord>,
    /// Names of all records, sorted. An image without a name has a placeholder.
    pub names: Vec<ImageName>,
    /// Repositories of the image, each with the digest that the image has there, like Docker's `RepoDigests`.
    pub digests: BTreeSet<ImageName>,
    /// Time when the image got its last name, in seconds since 1970.
    pub named_at: u64,
}

/// Reason why a name or id refers to no image.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FindImageError {
    /// There is no such image.
    #[error("No such image: {0}")]
    NotFound(String),
    /// Several ids start with the given digits.
    #[error("multiple IDs found with provided prefix: {0}")]
    Ambiguous(String),
}

impl LocalImage {
    fn new(record: Arc<ImageRecord>) -> Self {
        LocalImage { record, names: Vec::new(), digests: BTreeSet::new(), named_at: 0 }
    }

    fn add_record(&mut self, record: &ImageRecord) {
        self.names.push(record.name.clone());
        self.named_at = self.named_at.max(record.stored_at);
        if !is_unnamed(&record.name) {
            // `target` is the digest that the name resolves to: an index, or the manifest.
            self.digests.insert(record.name.with_digest(record.target).without_tag());
        }
    }

    /// Returns the image's id.
    #[must_use]
    pub fn id(&self) -> Digest {
        self.record.config_digest
    }

    /// Returns the names that users gave the image: the names with a tag, and without a digest.
    pub fn tags(&self) -> impl Iterator<Item = &ImageName> {
        self.names.iter().filter(|name| name.digest().is_none() && !is_unnamed(name))
    }

    /// Returns whether a name refers to the image. As in Docker, the tag of a name that also has a digest is
    /// ignored.
    #[must_use]
    pub fn has_name(&self, name: &ImageName) -> bool {
        match name.digest() {
            None => self.names.contains(name),
            // Both the digest of the manifest and the digest of the index that contains it refer to the
            // image.
            Some(digest) => {
                let is_manifest = self.record.manifest.digest == *digest;
                self.digests.iter().any(|known| {
                    known.is_same_repository(name) && (is_manifest || known.digest() == Some(digest))
                })
            }
        }
    }
}

/// Returns the placeholder name of an image that has no name. It contains the digest of the manifest, so it
/// stays the same.
#[must_use]
pub fn build_placeholder_name(manifest: Digest) -> ImageName {
    create_temporary_name().with_digest(manifest).without_tag()
}

/// Returns a placeholder name that no other image has, for an image that gets its names later.
#[must_use]
pub fn create_temporary_name() -> ImageName {
    let (registry, repository) = PLACEHOLDER;
    let name = format!("{registry}/{repository}:{:016x}", fastrand::u64(..));
    name.parse().expect("the name is valid")
}

/// Returns whether a name is the placeholder of an image that has none.
pub(crate) fn is_unnamed(name: &ImageName) -> bool {
    (name.registry(), name.repository()) == PLACEHOLDER
}

/// Finds the image that `text` means, in Docker's order: by its complete id, its name, or the first digits of
/// its id. `id` returns the id of an image, and `has_name` returns whether a given name refers to it.
///
/// # Errors
/// If there is none, or more than one id starts with these digits.
pub fn find_image<'a, T>(
    images: &'a [T],
    text: &str,
    id: impl Fn(&T) -> Digest,
    has_name: impl Fn(&T, &ImageName) -> bool,
) -> Result<&'a T, FindImageError> {
    let not_found = || FindImageError::NotFound(text.to_owned());
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    let by_id = images.iter().find(|image| id(image).hex() == digits);
    let by_name = || {
        let name = text.parse::<ImageName>().ok()?;
        images.iter().find(|image| has_name(image, &name))
    };
    if let Some(found) = by_id.or_else(by_name) {
        return Ok(found);
    }
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(not_found());
    }
    let mut matching = images.iter().filter(|image| id(image).hex().starts_with(digits));
    match (matching.next(), matching.next()) {
        (Some(_), Some(_)) => Err(FindImageError::Ambiguous(text.to_owned())),
        (found, _) => found.ok_or_else(not_found),
    }
}

impl Images {
    /// Lists all images with their names. Reads only memory.
    pub fn local_images(&self) -> Vec<LocalImage> {
        let mut images: BTreeMap<Digest, LocalImage> = BTreeMap::new();
        for record in self.list() {
            let image = images.entry(record.config_digest).or_insert_with(|| LocalImage::new(record.clone()));
            image.add_record(&record);
        }
        images.into_values().collect()
    }

    /// Returns the image with this name or id (a prefix is enough). Reads only memory.
    ///
    /// # Errors
    /// If there is none, or more than one id starts with these digits.
    pub fn find_local(&self, text: &str) -> Result<LocalImage, FindImageError> {
        find_image(&self.local_images(), text, LocalImage::id, LocalImage::has_name).cloned()
    }

    /// Stores a local image under an additional name. An image that had this name before is lost if it has no
    /// other name.
    pub async fn tag(&self, name: &ImageName, new_name: &ImageName) -> Result<Arc<ImageRecord>, ImagesError> {
        let name = name.clone();
        let new_name = new_name.clone();
        self.with_stores(move |inner| {
            let record = inner.records.get(&name).ok_or_else(|| ImagesError::NotFound(name.familiar()))?;
            Ok(inner.records.insert(record.with_name(new_name))?)
        })
        .await
    }

    /// Gives an image a name, as `docker tag` does. Unlike with [`Images::tag`], another image that had this
    /// name is not lost: if that was its only name, it is kept under a placeholder name.
    pub async fn add_name(
        &self,
        image: &ImageRecord,
        name: &ImageName,
    ) -> Result<Arc<ImageRecord>, ImagesError> {
        let record = image.with_name(name.clone());
        self.with_stores(move |inner| {
            if let Some(previous) = inner.records.get(&record.name)
                && previous.config_digest != record.config_digest
            {
                inner.keep_unnamed(&previous)?;
            }
            Ok(inner.records.insert(record)?)
        })
        .await
    }

    /// Stores an image under a placeholder name, unless it is stored under another name than `image.name`.
    /// The caller must protect its content from garbage collection.
    pub async fn keep_unnamed(&self, image: &Arc<ImageRecord>) -> Result<(), ImagesError> {
        let image = image.clone();
        self.with_stores(move |inner| Ok(inner.keep_unnamed(&image)?)).await
    }
}

impl SharedStores {
    /// Stores an image under a placeholder, unless it has another name than `image.name`.
    fn keep_unnamed(&self, image: &ImageRecord) -> Result<(), StoreError> {
        let has_other_name = self
            .records
            .list()
            .iter()
            .any(|other| other.config_digest == image.config_digest && other.name != image.name);
        if !has_other_name {
            let name = build_placeholder_name(image.manifest.digest);
            // Other nodes request images by their names, so an unnamed image is not offered to them.
            self.records.insert(ImageRecord { name, is_offered: false, ..image.clone() })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(images: &[(Digest, &str)], text: &str) -> Result<String, FindImageError> {
        let has_name =
            |image: &(Digest, &str), name: &ImageName| image.1.parse::<ImageName>().as_ref() == Ok(name);
        find_image(images, text, |image| image.0, has_name).map(|(_, name)| (*name).to_owned())
    }

    #[test]
    fn images_are_found_like_in_docker() {
        let digests: Vec<Digest> = (0..40u8).map(|n| Digest::of(&[n])).collect();
        let first = digests[0].hex();
        let names: Vec<String> = digests.iter().map(|digest| format!("app:{}", digest.short())).collect();
        let mut images: Vec<(Digest, &str)> =
            digests.iter().zip(&names).map(|(digest, name)| (*digest, name.as_str())).collect();
        for text in [digests[0].to_string(), first.clone(), first[..12].to_owned(), names[0].clone()] {
            assert_eq!(find(&images, &text).as_ref(), Ok(&names[0]), "{text}");
        }
        // There are 40 ids, but only 16 digits, so some ids start with the same digit.
        let mut results = (0..16).map(|digit| find(&images, &format!("{digit:x}")));
        assert!(results.any(|result| matches!(result, Err(FindImageError::Ambiguous(_)))));
        drop(results);
        for missing in ["", "nginx", "sha256:", "app", "No such"] {
            assert_eq!(find(&images, missing), Err(FindImageError::NotFound(missing.to_owned())));
        }
        // A name takes precedence over the first digits of an id.
        images[1].1 = &first[..4];
        assert_eq!(find(&images, &first[..4]).unwrap(), first[..4]);
    }

    #[test]
    fn unnamed_images_have_different_names() {
        assert_ne!(create_temporary_name(), create_temporary_name());
        let name = build_placeholder_name(Digest::of(b"x"));
        assert!(is_unnamed(&name) && name.tag().is_none() && name.digest().is_some());
    }
}
