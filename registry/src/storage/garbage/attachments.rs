//! Finds the tags of attachments: signatures, bills of materials and others that belong to an image. They
//! live as long as the image.

use std::collections::BTreeMap;

use wharf_image::formats::digest::{Algorithm, Digest};

use super::contents::{Contents, TagEntry};

/// Endings of the tags of `cosign`: signatures, attestations and bills of materials.
const ENDINGS: [&str; 3] = ["sig", "att", "sbom"];
/// Maximum number of hexadecimal digits in the name of such a tag, from the distribution specification.
const MAX_DIGITS: usize = 64;

/// Tag that belongs to an image.
pub(super) struct Attachment<'a> {
    /// `None` if the repository has never had the image: signatures can be in a repository of their own.
    pub(super) image: Option<&'a Digest>,
}

/// Attachments by the name of their tag.
pub(super) type Attachments<'a> = BTreeMap<&'a str, Attachment<'a>>;

impl Contents {
    /// Returns the tags of attachments.
    pub(super) fn find_attachments(&self) -> Attachments<'_> {
        let tags = self.tags.iter();
        tags.filter_map(|(name, tag)| Some((name.as_str(), self.find_subject(name, tag)?))).collect()
    }

    /// Returns the image to which a tag belongs, or `None` if it is not an attachment.
    fn find_subject(&self, name: &str, tag: &TagEntry) -> Option<Attachment<'_>> {
        // The tag can refer to a manifest that names its image. An index that contains the image keeps it, so
        // the index is an image itself.
        let manifest = self.manifests.get(&tag.digest);
        let subject = manifest.and_then(|manifest| {
            let subject = manifest.subject.as_ref()?;
            self.find_image(subject).filter(|_| !manifest.dependencies.contains(subject))
        });
        if subject.is_some() {
            return Some(Attachment { image: subject });
        }
        let (digest, ending) = name.split_once('.').unwrap_or((name, ""));
        let (algorithm, digits) = digest.split_once('-')?;
        let is_hexadecimal = digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if digits.len() != MAX_DIGITS || !is_hexadecimal {
            return None;
        }
        let image =
            match algorithm {
                "sha256" => self.find_image(&format!("sha256:{digits}").parse().ok()?),
                // The name contains only the start of the digest.
                "sha512" => self.manifests.keys().chain(self.uses.keys()).find(|digest| {
                    digest.algorithm() == Algorithm::Sha512 && digest.hex().starts_with(digits)
                }),
                _ => return None,
            };
        if ENDINGS.contains(&ending) {
            return Some(Attachment { image });
        }
        // Without an ending, the tag can be a list of manifests that name the image, which clients keep for
        // registries that do not support this themselves. It can also be an ordinary image.
        let is_list = ending.is_empty()
            && manifest?.dependencies.iter().all(|dependency| {
                let subject = self.manifests.get(dependency).and_then(|listed| listed.subject.as_ref());
                subject.is_some_and(|subject| subject.hex().starts_with(digits))
            });
        is_list.then_some(Attachment { image })
    }

    /// Returns the digest if the repository has this image, or had it until recently.
    fn find_image(&self, digest: &Digest) -> Option<&Digest> {
        let found = self.manifests.get_key_value(digest).map(|(digest, _)| digest);
        found.or_else(|| self.uses.get_key_value(digest).map(|(digest, _)| digest))
    }
}
