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

use super::contents::{Contents, ManifestEntry, TagEntry};

/// Endings of the tags of `cosign`: signatures, attestations and bills of materials.
const ENDINGS: [&str; 3] = ["sig", "att", "sbom"];
/// Number of hexadecimal digits in the name of such a tag. The distribution specification truncates longer
/// digests to this length.
const NAME_DIGITS: usize = 64;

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
        self.find_subject_by_name(name, manifest)
    }

    /// Returns the image to which a tag with a name such as `sha256-HEX.sig` or `sha256-HEX` belongs.
    /// `manifest` is the tag's manifest, if it exists.
    fn find_subject_by_name(&self, name: &str, manifest: Option<&ManifestEntry>) -> Option<Attachment<'_>> {
        let (digest, ending) = name.split_once('.').unwrap_or((name, ""));
        let (algorithm, digits) = digest.split_once('-')?;
        let is_hexadecimal = digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if digits.len() != NAME_DIGITS || !is_hexadecimal {
            return None;
        }
        let image = match algorithm {
            "sha256" => self.find_image(&format!("sha256:{digits}").parse().ok()?),
            "sha512" => self.find_sha512_image(digits),
            _ => return None,
        };
        let is_attachment = if ending.is_empty() {
            // The tag is either a list of referrers or an ordinary image with such a name.
            manifest.is_some_and(|manifest| self.lists_only_referrers(manifest, digits))
        } else {
            ENDINGS.contains(&ending)
        };
        is_attachment.then_some(Attachment { image })
    }

    /// Returns whether each entry of an index is a manifest whose subject's digest begins with `digits`.
    fn lists_only_referrers(&self, index: &ManifestEntry, digits: &str) -> bool {
        index.dependencies.iter().all(|dependency| {
            let subject = self.manifests.get(dependency).and_then(|listed| listed.subject.as_ref());
            subject.is_some_and(|subject| subject.hex().starts_with(digits))
        })
    }

    /// Like `find_image`, but for a SHA-512 digest of which a tag's name has only the first `digits`.
    fn find_sha512_image(&self, digits: &str) -> Option<&Digest> {
        let mut known = self.manifests.keys().chain(self.uses.keys());
        known.find(|digest| digest.algorithm() == Algorithm::Sha512 && digest.hex().starts_with(digits))
    }

    /// Returns `digest`, borrowed from `self`, if the repository knows this image: it has the manifest, or
    /// still has a record of its last use, which outlives a deleted manifest.
    fn find_image(&self, digest: &Digest) -> Option<&Digest> {
        let found = self.manifests.get_key_value(digest).map(|(digest, _)| digest);
        found.or_else(|| self.uses.get_key_value(digest).map(|(digest, _)| digest))
    }
}
