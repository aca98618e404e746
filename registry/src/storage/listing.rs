//! Lists tags, repositories and untagged manifests. Lists are sorted in byte order, so that a client can
//! request them in pages: each page starts after the last name of the previous page.

use std::collections::BTreeSet;
use std::time::SystemTime;

use object_store::path::Path;
use wharf_image::formats::digest::{Algorithm, Digest};

use super::garbage::Contents;
use super::{Storage, StorageError, layout};
use crate::name::RepoName;

/// Page of a sorted list of names.
pub struct Page {
    /// Names in the page.
    pub names: Vec<String>,
    /// Set if there are names after this page.
    pub more: bool,
}

/// Manifest that no tag leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UntaggedManifest {
    /// Digest of the manifest.
    pub digest: Digest,
    /// Size of the manifest in bytes, without the blobs that it refers to.
    pub size: u64,
    /// Time when the manifest was pushed.
    pub pushed: SystemTime,
}

impl Storage {
    /// Lists at most `n` of a repository's tags after `last`.
    pub async fn tags(&self, repo: &RepoName, last: Option<&str>, n: usize) -> Result<Page, StorageError> {
        self.check_exists(repo).await?;
        self.objects.list_names(&layout::tags(repo), last, n).await
    }

    /// Lists at most `n` of the repositories that contain a manifest, after `last`, except those for which
    /// `is_hidden` returns `true`.
    pub async fn catalog(
        &self,
        last: Option<&str>,
        n: usize,
        is_hidden: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Page, StorageError> {
        let mut names = Vec::new();
        let mut walk = RepoWalk::new(last);
        while let Some(repo) = walk.next(self).await? {
            if is_hidden(repo.as_str()) || self.objects.is_empty(&layout::manifests(&repo)).await? {
                continue;
            }
            if names.len() == n {
                return Ok(Page { names, more: true });
            }
            names.push(repo.as_str().to_owned());
        }
        Ok(Page { names, more: false })
    }

    /// Lists the manifests of a repository that neither have a tag nor belong to a tagged image, sorted by
    /// digest.
    pub async fn untagged(&self, repo: &RepoName) -> Result<Vec<UntaggedManifest>, StorageError> {
        self.check_exists(repo).await?;
        let contents = self.read_contents(repo, &Contents::default()).await?;
        let tagged = contents.find_images(contents.tags.values().map(|tag| tag.digest));
        let untagged = contents.manifests.iter().filter(|(digest, _)| !tagged.contains(*digest));
        let untagged = untagged.map(|(digest, manifest)| UntaggedManifest {
            digest: *digest,
            size: manifest.size,
            pushed: manifest.pushed,
        });
        Ok(untagged.collect())
    }

    /// Lists at most `limit` digests after `last` from objects named `directory/ALGORITHM/HEX`, and returns
    /// whether there are more. All SHA-256 digests come before all SHA-512 digests.
    pub(super) async fn list_digests(
        &self,
        directory: &Path,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<(Vec<Digest>, bool), StorageError> {
        let mut digests = Vec::new();
        let mut more = false;
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let after = match last {
                // Earlier pages have listed all digests of this algorithm.
                Some(last) if last.algorithm() > algorithm => continue,
                Some(last) if last.algorithm() == algorithm => Some(last.hex()),
                _ => None,
            };
            let directory = directory.clone().join(algorithm.as_str());
            // If the page is full already, this only finds out whether there are more.
            let page = self.objects.list_names(&directory, after.as_deref(), limit - digests.len()).await?;
            // Names that are not digests are skipped.
            digests.extend(
                page.names.iter().filter_map(|hex| format!("{algorithm}:{hex}").parse::<Digest>().ok()),
            );
            more |= page.more;
        }
        Ok((digests, more))
    }

    async fn check_exists(&self, repo: &RepoName) -> Result<(), StorageError> {
        if self.objects.is_empty(&layout::manifests(repo)).await? {
            return Err(StorageError::NameUnknown(repo.clone()));
        }
        Ok(())
    }
}

/// Iterates over all repositories in byte order, including those without a manifest. Reads only the
/// directories that can contain the next repository.
pub(super) struct RepoWalk<'a> {
    /// Name after which the repositories start.
    after: Option<&'a str>,
    /// Directories below `repos` that have not been read, such as `shop` or `shop/web`. The root is the empty
    /// name.
    unread: BTreeSet<String>,
}

impl<'a> RepoWalk<'a> {
    pub(super) fn new(after: Option<&'a str>) -> Self {
        RepoWalk { after, unread: BTreeSet::from([String::new()]) }
    }

    /// Returns the next repository. A directory sorts before all that is below it, so always reading the
    /// smallest unread directory yields the repositories in order.
    pub(super) async fn next(&mut self, storage: &Storage) -> Result<Option<RepoName>, StorageError> {
        while let Some(name) = self.unread.pop_first() {
            let mut is_repo = false;
            for directory in storage.objects.list_directories(&layout::repos(&name)).await? {
                let Some(part) = directory.parts().next_back() else { continue };
                // A reserved subdirectory, such as `_tags`, shows that `name` is a repository. It may still
                // have other repositories below it.
                if layout::is_reserved(&part) {
                    is_repo = true;
                    continue;
                }
                let separator = if name.is_empty() { "" } else { "/" };
                let child = format!("{name}{separator}{}", part.as_ref());
                if self.can_contain_next(&child) {
                    self.unread.insert(child);
                }
            }
            if is_repo
                && self.after.is_none_or(|after| name.as_str() > after)
                && let Ok(repo) = name.parse()
            {
                return Ok(Some(repo));
            }
        }
        Ok(None)
    }

    /// Returns whether the directory `name`, or a directory below it, can sort after `self.after`.
    fn can_contain_next(&self, name: &str) -> bool {
        let Some(after) = self.after else { return true };
        // If `after` begins with `name`, the names below `name/` can still follow it: `shop/web` follows both
        // `shop-x` and `shop/api`, but not `shop2`. So the rest of `after` must sort before `0`, which
        // follows `/` in ASCII.
        name > after || after.strip_prefix(name).is_some_and(|rest| rest < "0")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_directories_before_a_page() {
        let walk = RepoWalk::new(Some("shop/web"));
        for name in ["shop", "shop/web", "shop/web2", "shop/x", "z"] {
            assert!(walk.can_contain_next(name), "{name}");
        }
        for name in ["a", "shop/a", "shoo", "sho"] {
            assert!(!walk.can_contain_next(name), "{name}");
        }
        // `a/b` comes after `a-b`.
        assert!(RepoWalk::new(Some("a-b")).can_contain_next("a"));
    }
}
