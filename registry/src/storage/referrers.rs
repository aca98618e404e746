//! Stores and lists *referrers*: manifests, such as signatures, attestations and bills of materials, that
//! name another manifest as their `subject`. Each referrer has a small object in the list of its subject.

use wharf_image::formats::digest::Digest;

use super::{Storage, StorageError, layout};
use crate::manifest::{MAX_MANIFEST_BYTES, Manifest, Referrer};
use crate::name::RepoName;

/// Maximum number of referrers in one response.
const MAX_PAGE: usize = 1000;

/// Page of a referrers list.
pub struct ReferrersPage {
    /// Entries in the page.
    pub referrers: Vec<Referrer>,
    /// Digest after which the next page starts; `None` if this is the last page.
    pub next: Option<Digest>,
}

impl Storage {
    /// Adds a manifest to the referrers list of `subject`.
    pub(super) async fn put_referrer(
        &self,
        repo: &RepoName,
        subject: &Digest,
        manifest: &Manifest,
        digest: &Digest,
        size: u64,
    ) -> Result<(), StorageError> {
        let entry = Referrer {
            media_type: manifest.media_type.clone(),
            digest: digest.to_string(),
            size,
            artifact_type: manifest.artifact_type.clone(),
            annotations: manifest.annotations.clone(),
        };
        let path = layout::referrer(repo, subject, digest);
        let json = serde_json::to_vec(&entry).map_err(|error| StorageError::Io {
            what: format!("cannot encode {path}"),
            cause: error.into(),
        })?;
        self.objects.put(&path, json).await
    }

    /// Lists the referrers of `subject` after `last`, sorted by digest, optionally only the referrers of one
    /// type. A page is about as large as the largest manifest, and at most twice that size.
    pub async fn referrers(
        &self,
        repo: &RepoName,
        subject: &Digest,
        artifact_type: Option<&str>,
        last: Option<&Digest>,
    ) -> Result<ReferrersPage, StorageError> {
        let (digests, more) = self.list_digests(&layout::referrers(repo, subject), last, MAX_PAGE).await?;
        let mut page = ReferrersPage { referrers: Vec::new(), next: None };
        let mut bytes = 0;
        let count = digests.len();
        for (i, digest) in digests.into_iter().enumerate() {
            let path = layout::referrer(repo, subject, &digest);
            // The entry may have been deleted in the meantime.
            if let Some(json) = self.objects.get(&path).await? {
                let entry: Referrer =
                    serde_json::from_slice(&json).map_err(|_| StorageError::Damaged(path.to_string()))?;
                if artifact_type.is_none_or(|wanted| entry.artifact_type.as_deref() == Some(wanted)) {
                    page.referrers.push(entry);
                    bytes += json.len();
                }
            }
            // Another page follows if the listing was cut off at `MAX_PAGE`, or if this page gets too large
            // before the listing's end.
            let is_last = i + 1 == count;
            let needs_next_page = if is_last { more } else { bytes > MAX_MANIFEST_BYTES };
            if needs_next_page {
                page.next = Some(digest);
                break;
            }
        }
        Ok(page)
    }
}
