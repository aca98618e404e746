//! Finds the tags of *attachments*: signatures, attestations and bills of materials that belong to an image.
//! Garbage collection keeps an attachment as long as its image, and an attachment does not keep its image.
//!
//! A tag is an attachment in three cases, where `sha256:HEX` is the digest of the image:
//!
//! * Its manifest names the image in the OCI field `subject`.
//! * It is named as by `cosign`: `sha256-HEX.sig`, `sha256-HEX.att` or `sha256-HEX.sbom`.
//! * It is named `sha256-HEX`, and is an index of manifests whose subject is the image. Clients maintain such
//!   a list for registries without the referrers API.

use std::collections::BTreeMap;

use wharf_image::formats::digest::{Algorithm, Digest};

use super::contents::{Contents, TagEntry};

/// Endings of the tags of `cosign`: signatures, attestations and bills of materials.
const ENDINGS: [&str; 3] = ["sig", "att", "sbom"];
/// Maximum number of hexadecimal digits in the name of such a tag, from the distribution specification.
const MAX_DIGITS: usize = 64;

/// Tag that belongs to an image.
pub(super) struct Attachment<'a> {
    /// Digest of the image. `None` if the repository does not know the image: signatures can be in a
    /// repository of their own.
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
        let manifest = self.manifests.get(&tag.digest);
        // An index that also contains its subject keeps that image alive, so it is treated as an image
        // itself.
        if let Some(manifest) = manifest
            && let Some(subject) = &manifest.subject
            && let Some(image) = self.find_image(subject)
            && !manifest.dependencies.contains(subject)
        {
            return Some(Attachment { image: Some(image) });
        }
        // Otherwise the name must have the form `ALGORITHM-DIGITS[.ENDING]`.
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
        // Without an ending, the tag is either a list of referrers or an ordinary image with such a name.
        let is_list = ending.is_empty()
            && manifest?.dependencies.iter().all(|dependency| {
                let subject = self.manifests.get(dependency).and_then(|listed| listed.subject.as_ref());
                subject.is_some_and(|subject| subject.hex().starts_with(digits))
            });
        is_list.then_some(Attachment { image })
    }

    /// Returns the repository's own copy of `digest` if it has this manifest, or still has a record of its
    /// last use, which outlives a deleted manifest.
    fn find_image(&self, digest: &Digest) -> Option<&Digest> {
        let found = self.manifests.get_key_value(digest).map(|(digest, _)| digest);
        found.or_else(|| self.uses.get_key_value(digest).map(|(digest, _)| digest))
    }
}
