//! Determines which files of a Compose project are merged into the volume of each relative mount.
//!
//! The client sends an *offer* for each mount, with its *source* (such as `./data`) and a *listing* of the
//! files there. *Data* is content that cannot be stored with the stack, such as a database. Sources can be
//! nested, so the content of one source also depends on the offers around and within it. The `Arrangement`
//! tells which volume contains each source.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use super::{
    existing_data::is_within_data,
    staging::{OfferedBind, Staging, move_entries},
};
use wharf_proto::v1::{
    OfferedMount, ProjectEntry, ProjectListing, offered_mount::Content, project_entry::Kind,
};
use wharf_replicated::directories::{Arrangement, find_inner_path, list_outer_paths};

/// Content of the project at a source.
#[derive(Clone)]
pub(super) enum SourceContent<'a> {
    Files(Arc<ProjectListing>),
    Nothing,
    /// Data, according to this offer. It is the offer of the source itself or of a parent.
    Data(&'a OfferedMount),
}

impl<'a> Staging<'a> {
    /// Returns the content of the project for the source of each mount.
    pub(super) fn list_source_contents(
        &self,
        binds: &[OfferedBind<'a>],
        arrangement: &Arrangement,
    ) -> BTreeMap<String, SourceContent<'a>> {
        let mut data_binds: Vec<&OfferedBind<'a>> =
            binds.iter().filter(|bind| bind.offer.content() == Content::Data).collect();
        // The search below takes the first match. So the innermost source comes first, and a writable mount
        // comes before a read-only one, because its offer tells users why the content is data.
        data_binds.sort_by_key(|bind| (Reverse(bind.offer.source.len()), !bind.is_writable));
        let mut contents = BTreeMap::new();
        for bind in binds {
            let offer = bind.offer;
            if contents.contains_key(&offer.source) {
                continue;
            }
            // A mount of a path within data counts as data too. Otherwise, the node would merge the client's
            // files into the data that was uploaded once.
            let volume = find_volume(arrangement, &offer.source);
            let data_offer = data_binds.iter().map(|data| data.offer).find(|data| {
                self.is_part_of_data(&offer.source, data) && find_volume(arrangement, &data.source) == volume
            });
            let content = match (data_offer, self.find_tree(offer)) {
                (Some(data), _) => SourceContent::Data(data),
                (None, Some(tree)) => SourceContent::Files(Arc::new(remove_placeholders(tree.clone()))),
                (None, None) => SourceContent::Nothing,
            };
            contents.insert(offer.source.clone(), content);
        }
        add_inner_files(&mut contents, arrangement);
        contents
    }

    /// Returns the content of a source that no mount names itself, from the offer of a mount around it.
    pub(super) fn find_inner_content(&self, outer: &OfferedMount, source: &str) -> SourceContent<'a> {
        if let Some(tree) = self.find_tree(outer)
            && let Some(path) = find_inner_path(&outer.source, source)
            && let Some(inner_tree) = select_entries(tree, path)
        {
            return SourceContent::Files(Arc::new(remove_placeholders(inner_tree)));
        }
        SourceContent::Nothing
    }

    /// Returns whether a source is the source of `data_offer`, or lies within its data.
    fn is_part_of_data(&self, source: &str, data_offer: &OfferedMount) -> bool {
        let Some(inner_path) = find_inner_path(&data_offer.source, source) else { return false };
        if inner_path.is_empty() {
            return true;
        }
        match self.find_partial_tree(data_offer) {
            Some(partial) => is_within_data(inner_path, partial.data_paths),
            // The whole source of the offer is data.
            None => true,
        }
    }
}

/// Returns the name of the volume that contains a source.
fn find_volume(arrangement: &Arrangement, source: &str) -> Option<String> {
    arrangement.find_mount(source).map(|mount| mount.volume)
}

/// Adds the files of each source to the listings of its parents in the same volume, for example the files of
/// `./app/uploads` to the listing of `./app`. The client leaves them out of the parent's listing if they look
/// like data, and the node would then delete them as removed files.
fn add_inner_files(contents: &mut BTreeMap<String, SourceContent<'_>>, arrangement: &Arrangement) {
    // Outer sources come first. So if a listing has the entry of a source, it has all files below that entry.
    for (source, content) in &contents.clone() {
        let SourceContent::Files(inner_tree) = content else { continue };
        let Some(volume) = find_volume(arrangement, source) else { continue };
        // The first of the outer paths is the source itself.
        for parent in list_outer_paths(source).skip(1) {
            if find_volume(arrangement, parent).as_ref() != Some(&volume) {
                continue;
            }
            let Some(SourceContent::Files(tree)) = contents.get_mut(parent) else { continue };
            let Some(path) = find_inner_path(parent, source) else { continue };
            let has_entry = tree.entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).is_ok();
            if !has_entry {
                let entries = tree.entries.iter().cloned().chain(move_entries(inner_tree, path));
                *tree = Arc::new(ProjectListing::from_entries(entries));
            }
        }
    }
}

/// Removes the files of a tree if all of them only make Git keep a directory, such as `.gitkeep`. PostgreSQL
/// and others refuse a new data directory that contains such a file.
fn remove_placeholders(mut tree: ProjectListing) -> ProjectListing {
    if tree.has_only_placeholders() {
        tree.entries.retain(|entry| entry.path.is_empty() || entry.kind() == Kind::Directory);
    }
    tree
}

/// Returns the listing of a file or directory within a tree. Returns `None` if the path is missing or a link.
fn select_entries(tree: &ProjectListing, path: &str) -> Option<ProjectListing> {
    let select = |entry: &ProjectEntry| {
        Some(ProjectEntry { path: find_inner_path(path, &entry.path)?.to_owned(), ..entry.clone() })
    };
    let entries: Vec<ProjectEntry> = tree.entries.iter().filter_map(select).collect();
    if entries.first()?.kind() == Kind::Link {
        return None;
    }
    Some(ProjectListing { entries, layout: None })
}
