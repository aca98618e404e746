//! Assigns versions to the files that a client offers for the relative mounts of a Compose project.
//!
//! A *listing* is a sorted tree of files, each with the digests of its *chunks* (the pieces of its content).
//! A *version* is the id of a listing. A *source* is the relative path of a mount, such as `./conf`. *Data*
//! are paths within a source that the client leaves out of the listing, such as a database.
//!
//! A new version replaces the service's tasks, so files that differ only in owners and modification times
//! keep their previous version. `Versions` also collects the listings and chunks that the cluster lacks, and
//! caches comparisons, because many services can mount one source.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use prost::Message;
use tonic::Status;

use super::{contents::Contents, existing_data::is_within_data};
use wharf_model::ProjectContent;
use wharf_proto::v1::{ProjectEntry, ProjectListing, project_entry::Kind};
use wharf_replicated::diff::{Difference, DifferenceKind};

/// Largest number of changed files of a mount that a plan names.
const MAX_NAMED_CHANGES: usize = 20;

/// Contents that the cluster lacks.
#[derive(Default)]
pub(super) struct NewContents {
    /// Listings, by version.
    pub(super) listings: BTreeMap<Arc<str>, Arc<ProjectContent>>,
    /// Chunks, by digest: their ids and sizes.
    pub(super) chunks: BTreeMap<String, (Arc<str>, u64)>,
}

/// Version of offered files, compared with the previous one.
pub(super) struct Version {
    pub(super) id: String,
    /// Differences for the plan, such as `./conf/a.yml: changed`.
    pub(super) changes: Vec<Difference>,
    /// True if the previous version has a file that this one lacks.
    pub(super) has_removals: bool,
    /// True if one of these missing files was not deleted, but is left out because it counts as data now.
    pub(super) has_new_data: bool,
}

/// Versions of one request.
pub(super) struct Versions<'a> {
    contents: &'a Contents<'a>,
    /// Seconds since the Unix epoch.
    now: u64,
    pub(super) new: NewContents,
    /// Listings of the cluster that were decrypted, by version.
    stored: BTreeMap<String, Arc<ProjectListing>>,
    /// Cached results of `add_files`.
    compared: BTreeMap<ComparisonKey, Arc<Version>>,
    /// Ids of chunks, by digest. The listing of the whole project repeats the chunks of its mounts.
    chunk_ids: BTreeMap<String, Arc<str>>,
}

/// Identifies the arguments of `add_files` within one request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ComparisonKey {
    source: String,
    /// A source can be offered with and without files such as `.gitkeep`. The number tells these listings
    /// apart.
    entry_count: usize,
    previous_version: Option<String>,
}

impl<'a> Versions<'a> {
    pub(super) fn new(contents: &'a Contents<'a>, now: u64) -> Self {
        Versions {
            contents,
            now,
            new: NewContents::default(),
            stored: BTreeMap::new(),
            compared: BTreeMap::new(),
            chunk_ids: BTreeMap::new(),
        }
    }

    /// Returns the version of a source's files (`tree`). If they differ from the version `previous` at most
    /// in their owners and times, that version is kept.
    pub(super) fn add_files(
        &mut self,
        source: &str,
        tree: &ProjectListing,
        data_paths: &[String],
        previous: Option<&str>,
    ) -> Result<Arc<Version>, Status> {
        let key = ComparisonKey {
            source: source.to_owned(),
            entry_count: tree.entries.len(),
            previous_version: previous.map(str::to_owned),
        };
        if let Some(known) = self.compared.get(&key) {
            return Ok(known.clone());
        }
        let version = self.choose_version(source, tree, data_paths, previous)?;
        Ok(self.compared.entry(key).or_insert(Arc::new(version)).clone())
    }

    /// Does the work of `add_files`, without the cache.
    fn choose_version(
        &mut self,
        source: &str,
        tree: &ProjectListing,
        data_paths: &[String],
        previous: Option<&str>,
    ) -> Result<Version, Status> {
        let without_changes =
            |id| Version { id, changes: Vec::new(), has_removals: false, has_new_data: false };
        let Some(previous) = previous else {
            // The first version has nothing to be compared with.
            return Ok(without_changes(self.add_new_version(&ProjectListing::default(), tree)?));
        };
        let before = self.read_stored(previous)?;
        if has_same_files(&before, tree) {
            return Ok(without_changes(previous.to_owned()));
        }
        let is_removed = |entry: &&ProjectEntry| {
            entry.kind() != Kind::Directory && find_entry(tree, &entry.path).is_none()
        };
        let removed_files = || before.entries.iter().filter(is_removed);
        Ok(Version {
            id: self.add_new_version(&before, tree)?,
            changes: describe_changes(source, &before, tree, data_paths),
            has_removals: removed_files().next().is_some(),
            has_new_data: removed_files().any(|entry| is_within_data(&entry.path, data_paths)),
        })
    }

    /// Builds the listing that is stored for the files `tree`, which replace the files `before`. Returns its
    /// version.
    fn add_new_version(&mut self, before: &ProjectListing, tree: &ProjectListing) -> Result<String, Status> {
        let entries = add_times(before, tree, self.now);
        // Only the listing of a whole project has a layout, which tells how the project was loaded.
        let listing = ProjectListing { entries, layout: None };
        listing.check()?;
        Ok(self.add_listing(&listing)?.to_string())
    }

    /// Returns the version of a listing. If the cluster lacks that version, records the encrypted listing and
    /// its missing chunks in `new`.
    pub(super) fn add_listing(&mut self, listing: &ProjectListing) -> Result<Arc<str>, Status> {
        let contents = self.contents;
        let encoded = listing.encode_to_vec();
        let version = contents.compute_listing_id(&encoded);
        if contents.state.has_project_files(contents.stack, &version) {
            return Ok(version);
        }
        let mut chunk_ids = Vec::new();
        for (digest, size) in listing.chunks() {
            let cached = self.chunk_ids.entry(digest.to_owned());
            let id = cached.or_insert_with(|| contents.compute_chunk_id(digest)).clone();
            let size = size as u64;
            match contents.state.project_content(contents.stack, &id) {
                None => {
                    self.new.chunks.insert(digest.to_owned(), (id.clone(), size));
                }
                // The size limits are checked against the sizes in the listing, so a client must not
                // understate them.
                Some(known) if known.size != size => {
                    return Err(Status::invalid_argument("project: a file has another size than its chunks"));
                }
                Some(_) => {}
            }
            chunk_ids.push(id);
        }
        chunk_ids.sort();
        chunk_ids.dedup();
        let mut encrypted = contents.seal(&version, &encoded, chunk_ids)?;
        if let Some(outline) = super::last_apply::create_outline(listing) {
            let content = Arc::make_mut(&mut encrypted);
            content.outline = contents.seal_outline(&outline)?;
        }
        self.new.listings.insert(version.clone(), encrypted);
        Ok(version)
    }

    /// Returns the decrypted listing of a version that the cluster has.
    pub(super) fn read_stored(&mut self, version: &str) -> Result<Arc<ProjectListing>, Status> {
        Ok(match self.stored.entry(version.to_owned()) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(free) => free.insert(Arc::new(self.contents.read_listing(version)?)).clone(),
        })
    }
}

/// Returns an entry without its owner and its time.
pub(super) fn remove_details(entry: &ProjectEntry) -> ProjectEntry {
    ProjectEntry { owner: None, modified: 0, ..entry.clone() }
}

fn find_entry<'a>(listing: &'a ProjectListing, path: &str) -> Option<&'a ProjectEntry> {
    let index = listing.entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).ok()?;
    listing.entries.get(index)
}

fn has_same_content(first: &ProjectEntry, second: &ProjectEntry) -> bool {
    (first.kind, &first.chunks, &first.link) == (second.kind, &second.chunks, &second.link)
}

fn is_same_file(first: &ProjectEntry, second: &ProjectEntry) -> bool {
    first.path == second.path && first.mode == second.mode && has_same_content(first, second)
}

/// Returns whether two listings differ at most in owners and times, which depend on the machine that has the
/// project.
pub(super) fn has_same_files(first: &ProjectListing, second: &ProjectListing) -> bool {
    first.entries.len() == second.entries.len()
        && first.entries.iter().zip(&second.entries).all(|(a, b)| is_same_file(a, b))
}

/// Returns the entries of `tree` with modification times. The controller chooses these times, so that a file
/// has the same time on all nodes.
fn add_times(before: &ProjectListing, tree: &ProjectListing, now: u64) -> Vec<ProjectEntry> {
    let entries = tree.entries.iter().map(|entry| {
        let old = find_entry(before, &entry.path);
        let modified = choose_time(entry, old, now);
        // Files from a Git checkout have no owners, so they keep their previous owners.
        let owner = entry.owner.or(old.and_then(|old| old.owner));
        ProjectEntry { modified, owner, ..entry.clone() }
    });
    entries.collect()
}

/// Returns the time at which the cluster has first received the content of a file. 0 means that an entry has
/// no time.
fn choose_time(entry: &ProjectEntry, old: Option<&ProjectEntry>, now: u64) -> u64 {
    if entry.kind() != Kind::File {
        return 0;
    }
    match old {
        Some(old) if old.modified > 0 && has_same_content(old, entry) => old.modified,
        // Servers compare times in whole seconds to detect a change, so the new time must be at least a
        // second later.
        Some(old) => now.max(old.modified.saturating_add(1)),
        None => now,
    }
}

/// Entries of one path in two listings.
#[derive(Default)]
struct EntryPair<'a> {
    before: Option<&'a ProjectEntry>,
    after: Option<&'a ProjectEntry>,
}

/// Returns a difference for each entry that differs, up to `MAX_NAMED_CHANGES`. Data is ignored.
fn describe_changes(
    source: &str,
    before: &ProjectListing,
    after: &ProjectListing,
    data_paths: &[String],
) -> Vec<Difference> {
    let is_compared = |entry: &&ProjectEntry| !is_within_data(&entry.path, data_paths);
    let mut pairs: BTreeMap<&str, EntryPair<'_>> = BTreeMap::new();
    // The first entry of a listing is the source itself, and is skipped.
    for entry in before.entries.iter().skip(1).filter(is_compared) {
        pairs.entry(&entry.path).or_default().before = Some(entry);
    }
    for entry in after.entries.iter().skip(1).filter(is_compared) {
        pairs.entry(&entry.path).or_default().after = Some(entry);
    }
    let differences = pairs.into_iter().filter_map(|(path, pair)| {
        let name = format!("{source}/{path}");
        let format_mode = |entry: &ProjectEntry| Some(format!("mode {:o}", entry.mode));
        match (pair.before, pair.after) {
            (None, _) => Some(Difference::new(name, DifferenceKind::Added)),
            (_, None) => Some(Difference::new(name, DifferenceKind::Removed)),
            (Some(before), Some(after)) if is_same_file(before, after) => None,
            (Some(before), Some(after)) if has_same_content(before, after) => {
                Some(Difference::between(name, format_mode(before), format_mode(after)))
            }
            (Some(_), Some(_)) => Some(Difference::new(name, DifferenceKind::Changed)),
        }
    });
    let mut differences: Vec<Difference> = differences.collect();
    let more = differences.len().saturating_sub(MAX_NAMED_CHANGES);
    differences.truncate(MAX_NAMED_CHANGES);
    if more > 0 {
        differences.push(Difference::new(format!("{more} more in {source}"), DifferenceKind::Changed));
    }
    differences
}
