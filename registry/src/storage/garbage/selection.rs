//! Decides what garbage collection deletes from a repository, by mark and sweep. This module only computes;
//! it does not access the store.
//!
//! First, the tags to delete are chosen. The roots are then the remaining tags, the images that the cluster
//! uses, and the manifests that are still in their grace period. Every manifest that is reachable from a root
//! is kept, with its blobs and its *attachments* (signatures and the like, see `attachments`). The rest is
//! garbage, except for blobs in their grace period, which may belong to a push in progress.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, SystemTime};

use wharf_image::formats::digest::Digest;

use super::attachments::Attachments;
use super::contents::{Contents, TagEntry};
use crate::pattern::Pattern;
use crate::storage::{Keep, age};

/// Rules for what garbage collection keeps in one repository.
pub(super) struct Policy<'a> {
    /// Current time.
    pub(super) now: SystemTime,
    /// Time after its last use until a blob or an untagged manifest is deleted.
    pub(super) grace: Duration,
    /// Time when the store was upgraded from a version that never deleted untagged images. Grace periods
    /// start no earlier than this, so that operators have time to react.
    pub(super) upgraded: Option<SystemTime>,
    /// Retention rules of this repository. Without rules, all tags are kept.
    pub(super) keep: Vec<Keep>,
    /// Tags that are always kept.
    pub(super) immutable_tags: &'a [Pattern],
    /// Tags and digests of images in use.
    pub(super) in_use: HashSet<&'a str>,
    /// Tags of former previews (temporary stacks for Git branches). They are deleted regardless of `keep`,
    /// unless they are in use or immutable.
    pub(super) expired: HashSet<&'a str>,
}

impl Policy<'_> {
    fn is_immutable(&self, tag: &str) -> bool {
        self.immutable_tags.iter().any(|pattern| pattern.matches(tag))
    }
}

/// Parts of a repository that garbage collection deletes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Garbage {
    pub(super) tags: BTreeSet<String>,
    /// Digests of manifests, each with its OCI subject, from whose referrers list it has to be removed too.
    pub(super) manifests: Vec<(Digest, Option<Digest>)>,
    pub(super) blobs: BTreeSet<Digest>,
    /// Blobs and manifests that no longer exist. The records of their last use are deleted.
    pub(super) uses: Vec<Digest>,
}

impl Contents {
    /// Returns the manifests that are reachable from `roots`: the roots themselves, the manifests in their
    /// indexes, and their attachments.
    pub(in crate::storage) fn find_images(&self, roots: impl Iterator<Item = Digest>) -> HashSet<Digest> {
        // For each image, the manifests that belong to it: by their `subject`, or by the name of their tag.
        let mut attached: HashMap<&Digest, Vec<Digest>> = HashMap::new();
        for (digest, manifest) in &self.manifests {
            if let Some(subject) = &manifest.subject {
                attached.entry(subject).or_default().push(*digest);
            }
        }
        for (name, attachment) in self.find_attachments() {
            if let (Some(image), Some(tag)) = (attachment.image, self.tags.get(name)) {
                attached.entry(image).or_default().push(tag.digest);
            }
        }
        let mut reached = HashSet::new();
        let mut to_visit = roots.collect::<Vec<_>>();
        while let Some(digest) = to_visit.pop() {
            // Dependencies that are blobs, and missing manifests, are skipped.
            let Some(manifest) = self.manifests.get(&digest) else { continue };
            if reached.insert(digest) {
                to_visit.extend_from_slice(&manifest.dependencies);
                if let Some(attachments) = attached.get(&digest) {
                    to_visit.extend_from_slice(attachments);
                }
            }
        }
        reached
    }

    /// Returns what garbage collection deletes.
    pub(super) fn find_garbage(&self, policy: &Policy<'_>) -> Garbage {
        let attachments = self.find_attachments();
        let protected = self.find_protected_manifests(policy);

        // First choose the tags of images. The images that then remain determine which attachments are
        // deleted.
        let mut deleted_tags = self.find_unretained_tags(policy, &attachments);
        deleted_tags.extend(self.find_preview_tags(policy));
        deleted_tags.extend(self.find_dangling_tags(policy));
        let kept_images = self.find_reachable(&protected, |name| {
            !deleted_tags.contains(name) && !attachments.contains_key(name)
        });
        deleted_tags.extend(self.find_orphaned_attachments(policy, &attachments, &kept_images));

        // Everything that the remaining tags and the protected manifests do not reach is garbage.
        let kept = self.find_reachable(&protected, |name| !deleted_tags.contains(name));
        let manifests = self.manifests.iter().filter(|(digest, _)| !kept.contains(*digest));
        let manifests = manifests.map(|(digest, manifest)| (*digest, manifest.subject)).collect();
        let blobs = self.find_unused_blobs(policy, &kept);

        let uses = self.find_obsolete_uses(policy, &kept, &blobs);
        Garbage { tags: deleted_tags, manifests, blobs, uses }
    }

    /// Returns the digests whose record of the last use can be deleted: its grace period is over, and neither
    /// a manifest nor a blob with this digest remains.
    fn find_obsolete_uses(
        &self,
        policy: &Policy<'_>,
        kept_manifests: &HashSet<Digest>,
        deleted_blobs: &BTreeSet<Digest>,
    ) -> Vec<Digest> {
        let remains = |digest: &Digest| {
            let has_manifest = self.manifests.contains_key(digest) && kept_manifests.contains(digest);
            let has_blob = self.blobs.contains_key(digest) && !deleted_blobs.contains(digest);
            has_manifest || has_blob
        };
        let obsolete = self
            .uses
            .iter()
            .filter(|(digest, time)| self.is_past_grace(policy, digest, **time) && !remains(digest));
        obsolete.map(|(digest, _)| *digest).collect()
    }

    /// Returns whether the grace period of a blob or manifest is over. It starts when the object was written
    /// or last used, or when the store was upgraded, whichever was last.
    fn is_past_grace(&self, policy: &Policy<'_>, digest: &Digest, written: SystemTime) -> bool {
        let last_use = self.uses.get(digest).copied().unwrap_or(written);
        let upgraded = policy.upgraded.unwrap_or(written);
        let start = written.max(last_use).max(upgraded);
        age(start, policy.now) >= policy.grace
    }

    /// Returns the manifests that are kept even without a tag, because they are in use or in their grace
    /// period.
    fn find_protected_manifests(&self, policy: &Policy<'_>) -> Vec<Digest> {
        let in_use =
            self.manifests.keys().filter(|digest| policy.in_use.contains(digest.to_string().as_str()));
        let recent = self
            .manifests
            .iter()
            .filter(|(digest, manifest)| !self.is_past_grace(policy, digest, manifest.pushed));
        in_use.chain(recent.map(|(digest, _)| digest)).copied().collect()
    }

    /// Returns the manifests that are reachable from `protected`, or from the tags for which `is_root` is
    /// true.
    fn find_reachable(&self, protected: &[Digest], is_root: impl Fn(&str) -> bool) -> HashSet<Digest> {
        let tagged = self.tags.iter().filter(|(name, _)| is_root(name)).map(|(_, tag)| tag.digest);
        self.find_images(tagged.chain(protected.iter().copied()))
    }

    /// Returns the tags of former previews that can be deleted.
    fn find_preview_tags(&self, policy: &Policy<'_>) -> Vec<String> {
        let can_delete = |name: &str| {
            policy.expired.contains(name) && !policy.in_use.contains(name) && !policy.is_immutable(name)
        };
        self.tags.keys().filter(|name| can_delete(name)).cloned().collect()
    }

    /// Returns the tags whose manifest is missing and whose grace period is over. A push that was interrupted
    /// by a garbage collection can leave them.
    fn find_dangling_tags(&self, policy: &Policy<'_>) -> Vec<String> {
        let is_dangling = |tag: &TagEntry| {
            !self.manifests.contains_key(&tag.digest) && self.is_past_grace(policy, &tag.digest, tag.pushed)
        };
        self.tags.iter().filter(|(_, tag)| is_dangling(tag)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the tags of attachments whose image is not among `kept_images`, once the grace periods of both
    /// the image and the attachment are over.
    fn find_orphaned_attachments(
        &self,
        policy: &Policy<'_>,
        attachments: &Attachments<'_>,
        kept_images: &HashSet<Digest>,
    ) -> Vec<String> {
        let mut orphans = Vec::new();
        for (name, tag) in &self.tags {
            let Some(image) = attachments.get(name.as_str()).and_then(|attachment| attachment.image) else {
                continue;
            };
            // The image may be deleted already, so the time of its push is unknown. With `UNIX_EPOCH` in its
            // place, the grace period starts at the image's last use.
            let is_image_gone =
                !kept_images.contains(image) && self.is_past_grace(policy, image, SystemTime::UNIX_EPOCH);
            if is_image_gone
                && self.is_past_grace(policy, &tag.digest, tag.pushed)
                && !policy.is_immutable(name)
            {
                orphans.push(name.clone());
            }
        }
        orphans
    }

    /// Returns the blobs that none of `kept_manifests` refers to, and whose grace period is over.
    fn find_unused_blobs(&self, policy: &Policy<'_>, kept_manifests: &HashSet<Digest>) -> BTreeSet<Digest> {
        let kept = self.manifests.iter().filter(|(digest, _)| kept_manifests.contains(*digest));
        let needed: HashSet<_> = kept.flat_map(|(_, manifest)| &manifest.dependencies).collect();
        let unused = self
            .blobs
            .iter()
            .filter(|(digest, time)| !needed.contains(digest) && self.is_past_grace(policy, digest, **time));
        unused.map(|(digest, _)| *digest).collect()
    }

    /// Returns the tags that no retention rule keeps, except those that are in use or immutable. The rules do
    /// not apply to attachments.
    fn find_unretained_tags(&self, policy: &Policy<'_>, attachments: &Attachments<'_>) -> BTreeSet<String> {
        if policy.keep.is_empty() {
            return BTreeSet::new();
        }
        let mut tags: Vec<_> =
            self.tags.iter().filter(|(name, _)| !attachments.contains_key(name.as_str())).collect();
        // Newest first, so that `Keep::Last` keeps the first positions.
        tags.sort_by_key(|(_, tag)| Reverse(tag.pushed));
        let mut unretained = BTreeSet::new();
        for (position, (name, tag)) in tags.into_iter().enumerate() {
            let is_kept = policy.in_use.contains(name.as_str())
                || policy.in_use.contains(tag.digest.to_string().as_str())
                || policy.is_immutable(name)
                || policy.keep.iter().any(|keep| match keep {
                    Keep::Last(count) => position < *count,
                    Keep::For(time) => age(tag.pushed, policy.now) < *time,
                });
            if !is_kept {
                unretained.insert(name.clone());
            }
        }
        unretained
    }
}

impl Garbage {
    /// Returns whether there is nothing to delete.
    pub(super) fn is_empty(&self) -> bool {
        *self == Garbage::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::contents::ManifestEntry;
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn digest(name: &str) -> Digest {
        Digest::of(name.as_bytes())
    }

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + 1000 * HOUR
    }

    /// Repository whose tags, manifests and blobs were written some hours ago.
    #[derive(Default)]
    struct Repository(Contents);

    impl Repository {
        fn tag(mut self, name: &str, manifest: &str, hours: u32) -> Self {
            let tag = TagEntry { digest: digest(manifest), pushed: now() - hours * HOUR, version: None };
            self.0.tags.insert(name.to_owned(), tag);
            self
        }

        fn manifest(mut self, name: &str, hours: u32, dependencies: &[&str], subject: Option<&str>) -> Self {
            let manifest = ManifestEntry {
                size: 1,
                pushed: now() - hours * HOUR,
                dependencies: dependencies.iter().map(|name| digest(name)).collect(),
                subject: subject.map(digest),
                version: None,
            };
            self.0.manifests.insert(digest(name), manifest);
            self
        }

        fn blob(mut self, name: &str, hours: u32) -> Self {
            self.0.blobs.insert(digest(name), now() - hours * HOUR);
            self
        }

        fn used(mut self, name: &str, hours: u32) -> Self {
            self.0.uses.insert(digest(name), now() - hours * HOUR);
            self
        }

        /// Returns the names of the deleted tags, and of the deleted manifests and blobs among `names`.
        fn garbage(&self, keep: &[Keep], in_use: &[&str], names: &[&str]) -> Vec<String> {
            let immutable_tags = ["v*".parse().unwrap()];
            let policy = Policy {
                now: now(),
                grace: HOUR,
                upgraded: None,
                keep: keep.to_vec(),
                immutable_tags: &immutable_tags,
                in_use: in_use.iter().copied().collect(),
                expired: HashSet::new(),
            };
            let garbage = self.0.find_garbage(&policy);
            let is_garbage = |name: &&&str| {
                let digest = digest(name);
                garbage.blobs.contains(&digest) || garbage.manifests.iter().any(|(other, _)| *other == digest)
            };
            let found = names.iter().filter(is_garbage).map(|name| (*name).to_owned());
            garbage.tags.iter().cloned().chain(found).collect()
        }
    }

    #[test]
    fn untagged_images_and_unused_blobs_are_garbage_after_the_grace_period() {
        let repository = Repository::default()
            .tag("latest", "new", 5)
            .manifest("new", 5, &["shared", "layer"], None)
            .manifest("old", 9, &["shared", "old layer"], None)
            .manifest("recent", 0, &["recent layer"], None)
            .blob("shared", 9)
            .blob("layer", 5)
            .blob("old layer", 9)
            .blob("recent layer", 9)
            .blob("pushed", 0)
            .blob("unused", 2);
        let names =
            ["new", "old", "recent", "shared", "layer", "old layer", "recent layer", "pushed", "unused"];
        assert_eq!(repository.garbage(&[], &[], &names), ["old", "old layer", "unused"]);
        let in_use = digest("old").to_string();
        assert_eq!(repository.garbage(&[], &[&in_use], &names), ["unused"]);
        // The grace period starts again with each use.
        let repository = repository.used("old", 0).used("unused", 0);
        assert_eq!(repository.garbage(&[], &[], &names), [""; 0]);
    }

    #[test]
    fn platforms_and_signatures_belong_to_a_tagged_image() {
        let signature = |signed: &str| format!("{}.sig", digest(signed).to_string().replace(':', "-"));
        let repository = Repository::default()
            .tag("latest", "index", 5)
            .manifest("index", 5, &["amd64", "missing"], None)
            .manifest("amd64", 5, &["layer"], None)
            .manifest("signature", 5, &["config"], Some("amd64"))
            .manifest("other signature", 5, &["config"], Some("gone"))
            .tag(&signature("signature"), "second signature", 5)
            .manifest("second signature", 5, &["config"], None)
            .tag(&signature("second signature"), "third signature", 5)
            .manifest("third signature", 5, &["config"], None)
            .blob("layer", 5)
            .blob("config", 5);
        let names = ["index", "amd64", "signature", "other signature", "layer", "config"];
        assert_eq!(repository.garbage(&[], &[], &names), ["other signature"]);
    }

    #[test]
    fn attachments_live_as_long_as_their_image() {
        let tag =
            |image: &str, ending: &str| format!("{}{ending}", digest(image).to_string().replace(':', "-"));
        let attach = |repository: Repository, name: &str, image: &str, ending: &str| {
            repository.tag(&tag(image, ending), name, 4).manifest(name, 4, &["config"], None)
        };
        let images = ["new", "old", "elsewhere", "deleted", "missing"];
        let mut repository = Repository::default()
            .tag("t1", "new", 9)
            .manifest("new", 9, &["layer"], None)
            .tag("t2", "old", 10)
            .manifest("old", 10, &["layer"], None)
            .used("deleted", 3)
            .used("missing", 0);
        for (number, image) in images.iter().enumerate() {
            let ending = [".sig", ".att", ".sbom"][number % 3];
            repository = attach(repository, &format!("{image} signed"), image, ending);
        }
        // A list of referrers for registries that do not have one, and an artifact with a tag of its own.
        for image in ["new", "old"] {
            let list = format!("{image} list");
            let report = format!("{image} report");
            repository = repository
                .manifest(&report, 4, &["config"], Some(image))
                .tag(&report, &report, 4)
                .manifest(&list, 4, &[&report], None)
                .tag(&tag(image, ""), &list, 4);
        }
        let attached = ["new signed", "old signed", "elsewhere signed", "deleted signed", "missing signed"];
        let mut lost = [
            tag("old", ".att"),
            tag("old", ""),
            tag("deleted", ".sig"),
            "old report".to_owned(),
            "t2".to_owned(),
        ];
        lost.sort();
        let garbage = ["old signed", "deleted signed"].map(str::to_owned);
        // They do not count: the rule keeps the newest image.
        let expected = [&lost[..], &garbage].concat();
        assert_eq!(repository.garbage(&[Keep::Last(1)], &[], &attached), expected);
        assert_eq!(
            repository.garbage(&[], &[], &attached),
            [tag("deleted", ".sig"), "deleted signed".to_owned()]
        );
    }

    #[test]
    fn an_image_can_have_its_digest_as_tag() {
        let own = digest("x").to_string().replace(':', "-");
        let other = digest("y").to_string().replace(':', "-");
        let repository = Repository::default()
            .manifest("x", 9, &["layer"], None)
            .manifest("index", 9, &["x"], None)
            .tag(&own, "x", 9)
            .tag(&other, "index", 9);
        assert_eq!(repository.garbage(&[], &[], &["x", "index"]), [""; 0]);
        let expected = BTreeSet::from([own, other]);
        assert_eq!(repository.garbage(&[Keep::For(HOUR)], &[], &[]), Vec::from_iter(expected));
    }

    #[test]
    fn manifests_that_refer_to_each_other_are_examined_once() {
        let repository = Repository::default().tag("a", "x", 5).manifest("x", 5, &["y"], Some("y")).manifest(
            "y",
            5,
            &["x"],
            None,
        );
        assert_eq!(repository.garbage(&[], &[], &["x", "y"]), [""; 0]);
    }

    #[test]
    fn tags_are_kept_by_number_and_by_time() {
        let repository = (1..=6).fold(Repository::default(), |repository, hours| {
            let name = format!("t{hours}");
            repository.tag(&name, &name, hours).manifest(&name, hours, &[], None)
        });
        let expired = |keep: &[Keep], in_use: &[&str]| repository.garbage(keep, in_use, &[]);
        assert_eq!(expired(&[], &[]), [""; 0]);
        assert_eq!(expired(&[Keep::Last(4)], &[]), ["t5", "t6"]);
        assert_eq!(expired(&[Keep::For(3 * HOUR)], &[]), ["t3", "t4", "t5", "t6"]);
        assert_eq!(expired(&[Keep::Last(4), Keep::For(3 * HOUR)], &[]), ["t5", "t6"]);
        assert_eq!(expired(&[Keep::Last(4)], &["t6"]), ["t5"]);
        assert_eq!(expired(&[Keep::Last(4)], &[&digest("t5").to_string()]), ["t6"]);
        let repository = Repository::default().manifest("x", 9, &[], None);
        let repository =
            repository.tag("v1", "x", 9).tag("w1", "x", 9).tag("w2", "x", 1).tag("dangling", "y", 0);
        // The rule keeps the two newest tags, `dangling` and `w2`.
        assert_eq!(repository.garbage(&[Keep::Last(2)], &[], &[]), ["w1"], "immutable tags are kept");
    }
}
