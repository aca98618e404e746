//! Assigns versions to the files that a client offers for its mounts.
//!
//! A version is the id of a *listing* (a tree of files with their chunks). A new version replaces the
//! service's tasks, so files that differ only in owners and times keep their previous version. `Versions`
//! also collects the listings and chunks that the cluster lacks, and caches comparisons, because many
//! services can mount one source.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use prost::Message;
use tonic::Status;

use super::{contents::Contents, existing_data::is_within_data};
use wharf_cluster::{level::Level, model::ProjectContent};
use wharf_proto::v1::{ProjectEntry, ProjectListing, project_entry::Kind};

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
    /// Lines for the plan.
    pub(super) changes: Vec<String>,
    /// True if the previous version has a file that this one lacks.
    pub(super) has_removals: bool,
    /// True if such a file is only left out, because it counts as data now.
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
    /// Cached results of `add_files`, by source, number of entries, and previous version. The number is part
    /// of the key because a source can be offered with and without its placeholder files.
    compared: BTreeMap<(String, usize, Option<String>), Arc<Version>>,
}

impl<'a> Versions<'a> {
    pub(super) fn new(contents: &'a Contents<'a>, now: u64) -> Self {
        Versions {
            contents,
            now,
            new: NewContents::default(),
            stored: BTreeMap::new(),
            compared: BTreeMap::new(),
        }
    }

    /// Returns the version of a source's files. It is `previous` if they differ at most in their owners and
    /// times. `data` are the paths that `tree` leaves out.
    pub(super) fn add_files(
        &mut self,
        source: &str,
        tree: &ProjectListing,
        data: &[String],
        previous: Option<&str>,
    ) -> Result<Arc<Version>, Status> {
        let key = (source.to_owned(), tree.entries.len(), previous.map(str::to_owned));
        if let Some(known) = self.compared.get(&key) {
            return Ok(known.clone());
        }
        let before = previous.map(|version| self.read_stored(version)).transpose()?.unwrap_or_default();
        let version = match previous {
            Some(previous) if has_same_files(&before, tree) => Version {
                id: previous.to_owned(),
                changes: Vec::new(),
                has_removals: false,
                has_new_data: false,
            },
            _ => {
                // Below feature level 7, listings have no times. Older controllers would otherwise compute
                // another version for the same files.
                let listing = if self.contents.state.level() < Level::SEVENTH {
                    ProjectListing {
                        entries: tree.entries.iter().map(remove_details).collect(),
                        layout: None,
                    }
                } else {
                    add_times(&before, tree, self.now)
                };
                listing.check()?;
                let is_removed = |entry: &&ProjectEntry| {
                    entry.kind() != Kind::Directory && find_entry(tree, &entry.path).is_none()
                };
                let removed = || before.entries.iter().filter(is_removed);
                Version {
                    id: self.add_listing(&listing)?.to_string(),
                    changes: if previous.is_some() {
                        describe_changes(source, &before, tree, data)
                    } else {
                        Vec::new()
                    },
                    has_removals: removed().next().is_some(),
                    has_new_data: removed().any(|entry| is_within_data(&entry.path, data)),
                }
            }
        };
        Ok(self.compared.entry(key).or_insert(Arc::new(version)).clone())
    }

    /// Returns the version of a listing, and records what the cluster lacks of it.
    pub(super) fn add_listing(&mut self, listing: &ProjectListing) -> Result<Arc<str>, Status> {
        let contents = self.contents;
        let encoded = listing.encode_to_vec();
        let version = contents.name_listing(&encoded);
        if contents.state.project_content(contents.stack, &version).is_some() {
            return Ok(version);
        }
        let mut parts = Vec::new();
        for (digest, size) in listing.chunks() {
            let id = contents.name_chunk(digest);
            let size = size as u64;
            match contents.state.project_content(contents.stack, &id) {
                None => drop(self.new.chunks.insert(digest.to_owned(), (id.clone(), size))),
                // The sizes limit what nodes have to store.
                Some(known) if known.size != size => {
                    return Err(Status::invalid_argument("project: a file has another size than its chunks"));
                }
                Some(_) => {}
            }
            parts.push(id);
        }
        parts.sort();
        parts.dedup();
        self.new.listings.insert(version.clone(), contents.seal(&version, &encoded, parts)?);
        Ok(version)
    }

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

/// Returns `tree` with the time at which each file has got its content, so that all nodes give it the same.
fn add_times(before: &ProjectListing, tree: &ProjectListing, now: u64) -> ProjectListing {
    let entries = tree.entries.iter().map(|entry| {
        let old = find_entry(before, &entry.path);
        let modified = match old {
            _ if entry.kind() != Kind::File => 0,
            Some(old) if old.modified > 0 && has_same_content(old, entry) => old.modified,
            // Servers detect changes by whole seconds, so the new time must be at least a second later.
            _ => now.max(old.map_or(0, |old| old.modified.saturating_add(1))),
        };
        // A checkout has no owners.
        ProjectEntry { modified, owner: entry.owner.or(old.and_then(|old| old.owner)), ..entry.clone() }
    });
    ProjectListing { entries: entries.collect(), layout: None }
}

/// Returns a line for each entry below the root that differs.
fn describe_changes(
    source: &str,
    before: &ProjectListing,
    after: &ProjectListing,
    data: &[String],
) -> Vec<String> {
    let mut pairs: BTreeMap<&str, [Option<&ProjectEntry>; 2]> = BTreeMap::new();
    for (side, listing) in [before, after].into_iter().enumerate() {
        for entry in listing.entries.iter().skip(1).filter(|entry| !is_within_data(&entry.path, data)) {
            pairs.entry(&entry.path).or_default()[side] = Some(entry);
        }
    }
    let lines = pairs.into_iter().filter_map(|(path, pair)| match pair {
        [None, _] => Some(format!("{source}/{path}: added")),
        [_, None] => Some(format!("{source}/{path}: removed")),
        [Some(before), Some(after)] if is_same_file(before, after) => None,
        [Some(before), Some(after)] if has_same_content(before, after) => {
            Some(format!("{source}/{path}: mode {:o} -> {:o}", before.mode, after.mode))
        }
        [Some(_), Some(_)] => Some(format!("{source}/{path}: changed")),
    });
    let mut lines: Vec<String> = lines.collect();
    let more = lines.split_off(lines.len().min(MAX_NAMED_CHANGES)).len();
    if more > 0 {
        lines.push(format!("{source}: {more} more changed"));
    }
    lines
}
