//! Collects the files of a loaded project that are uploaded to the cluster: the files that the loader has
//! read, and the files that services mount.
//!
//! The source of a mount such as `./conf:/etc/app` is on the user's machine, but the container runs on a
//! node. So each relative mount is described to the cluster in an [`OfferedMount`], with a proposed
//! [`Meaning`]:
//!
//! * `Project`: files of the project, which are uploaded with it
//! * `Copy`: the service probably writes there, and starts with a copy of the uploaded files
//! * `Node`: data of a node, or a source that cannot be uploaded, for example because it is too large
//!
//! A *tree* is the listing of one mount's source. A *partial tree* lists a source without the data in it,
//! such as a database. File contents are sent separately, in chunks that are named by their digests.

use super::{
    data::list_data,
    scan::{self, Chunks, UploadBlocker},
    tree::{self, FileTree, GIT_DIRECTORY, ResolvedEntry, TreeEntry},
    write_heuristics::{guess_meaning, has_database},
};
use crate::{Error, ErrorKind, Result};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};
use wharf_cluster::{docker_socket::is_docker_socket, expand::has_placeholder};
use wharf_compose::{LoadInput, Mount, MountFrom, MountKind};
use wharf_proto::{
    project::{MAX_MOUNT_ENTRIES, MAX_PROJECT_BYTES, MAX_PROJECT_ENTRIES},
    v1::{
        OfferedMount, PartialTree, Project, ProjectEntry, ProjectLayout, ProjectListing,
        offered_mount::{Content, Meaning},
    },
};

/// Mode of a Compose file that came from a pipe.
const PIPED_MODE: u32 = 0o644;

/// Place from which a project was loaded.
pub(super) struct Origin<'a> {
    pub(super) tree: &'a dyn FileTree,
    /// Absolute path of the tree.
    pub(super) root: &'a Path,
    /// True if the tree is a whole machine, of which the project is only a part.
    pub(super) is_local: bool,
    pub(super) input: &'a LoadInput,
    /// Files that were read, by absolute path.
    pub(super) files: &'a BTreeMap<PathBuf, Vec<u8>>,
    /// Files that were read, except secrets and configs.
    pub(super) texts: &'a BTreeSet<PathBuf>,
    /// See [`wharf_compose::Loaded::relative_mounts`].
    pub(super) relative_mounts: &'a BTreeMap<String, bool>,
}

impl Origin<'_> {
    fn resolve(&self, path: &Path) -> io::Result<ResolvedEntry> {
        tree::resolve(self.tree, self.root, path)
    }

    /// Returns the directories of the tree that belong to the project: its repository, and the directories
    /// with its Compose files.
    fn find_bounds(&self, directory: &Path) -> Vec<PathBuf> {
        if !self.is_local {
            return vec![PathBuf::new()];
        }
        let repository =
            directory.ancestors().find(|path| self.tree.describe(&path.join(GIT_DIRECTORY)).is_ok());
        let given: Vec<PathBuf> = self.input.files.iter().map(|file| self.input.resolve_path(file)).collect();
        let is_yaml = |path: &&PathBuf| {
            path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
        };
        let files =
            self.texts.iter().filter(is_yaml).chain(&given).filter_map(|path| self.resolve(path).ok());
        let parents = files.filter_map(|file| file.path.parent().map(Path::to_owned));
        parents.chain([repository.unwrap_or(directory).to_owned()]).collect()
    }
}

/// Files of a project while they are collected. Paths refer to the tree.
struct Collection<'a> {
    origin: &'a Origin<'a>,
    directory: PathBuf,
    /// Directories that belong to the project; see `Origin::find_bounds`.
    bounds: Vec<PathBuf>,
    /// Files that were read, and links on the way to files and mounts. Their entries have no paths yet.
    entries: BTreeMap<PathBuf, ProjectEntry>,
    trees: BTreeMap<PathBuf, ProjectListing>,
    partial_trees: BTreeMap<PathBuf, PartialTree>,
    /// Sources of mounts that are data of nodes. They are not uploaded as a part of another mount either.
    data: BTreeSet<PathBuf>,
    chunks: Chunks,
}

/// Mount whose source may be part of the project.
struct Candidate<'a> {
    service: &'a str,
    mount: &'a Mount,
    /// Absolute path.
    source: &'a str,
    found: io::Result<ResolvedEntry>,
}

/// Decision about the source of a mount.
struct Classification {
    meaning: Meaning,
    /// Explanation for users, if the meaning was guessed and is not `Meaning::Project`. Otherwise empty.
    reason: String,
    content: Content,
}

/// Returns the project for a stack's spec. `variables` are the environment variables that have to be kept.
pub(super) fn collect_project(
    origin: &Origin<'_>,
    project: &wharf_compose::Project,
    variables: BTreeMap<String, String>,
) -> Result<Project> {
    let input = origin.input;
    let directory = origin.resolve(&input.find_project_dir());
    let directory = directory
        .map_err(|error| Error::failed(format!("cannot read the project's directory: {error}")))?
        .path;
    let mut collection = Collection {
        origin,
        bounds: origin.find_bounds(&directory),
        directory,
        entries: BTreeMap::new(),
        trees: BTreeMap::new(),
        partial_trees: BTreeMap::new(),
        data: BTreeSet::new(),
        chunks: Chunks::new(),
    };
    for path in origin.files.keys() {
        collection.add_file(path);
    }
    let compose_files: Vec<PathBuf> =
        input.files.iter().map(|file| collection.add_compose_file(file)).collect();
    let env_files =
        input.env_files.iter().flatten().filter_map(|file| collection.add_file(&input.resolve_path(file)));
    let mut env_files: Vec<PathBuf> = env_files.collect();
    if env_files.len() < input.env_files.as_ref().map_or(0, Vec::len) {
        // A load without this file has to fail, because it would silently give the variables other values.
        env_files.push(collection.directory.join("env-file-outside-of-the-project"));
    }
    let offers = collection.add_mounts(project)?;

    // The uploaded project is rooted at `top`, the deepest directory that contains all of its files.
    let paths =
        collection.entries.keys().chain(collection.trees.keys()).chain(collection.partial_trees.keys());
    let top = paths.fold(collection.directory.as_path(), |top, path| find_common_ancestor(top, path));
    let name = |path: &Path| path.strip_prefix(top).unwrap_or(path).to_string_lossy().into_owned();
    let layout = ProjectLayout {
        root: origin.root.join(top).components().collect::<PathBuf>().to_string_lossy().into_owned(),
        directory: name(&collection.directory),
        compose_files: compose_files.iter().map(|path| name(path)).collect(),
        env_files: env_files.iter().map(|path| name(path)).collect(),
        profiles: input.profiles.clone(),
        variables,
        has_directories: false,
    };
    let entries =
        collection.entries.iter().map(|(path, entry)| ProjectEntry { path: name(path), ..entry.clone() });
    let mut listing = ProjectListing::from_entries(entries);
    listing.layout = Some(layout);
    let mounts = offers.into_iter().map(|(offer, path)| OfferedMount {
        path: path.filter(|path| path.starts_with(top)).map(|path| name(&path)),
        ..offer
    });
    let mounts = mounts.collect();
    let trees = collection.trees.iter().map(|(path, tree)| (name(path), tree.clone())).collect();
    let partial_trees =
        collection.partial_trees.iter().map(|(path, tree)| (name(path), tree.clone())).collect();
    Ok(Project {
        listing: Some(listing),
        mounts,
        trees,
        partial_trees,
        chunks: collection.chunks,
        is_relocated: !origin.is_local,
    })
}

impl Collection<'_> {
    fn is_inside(&self, path: &Path) -> bool {
        self.bounds.iter().any(|bound| path.starts_with(bound))
    }

    fn add_links(&mut self, found: &ResolvedEntry) {
        for (path, target) in &found.links {
            if self.is_inside(path)
                && let Some(link) = scan::create_link(String::new(), target)
            {
                self.entries.insert(path.clone(), link);
            }
        }
    }

    /// Adds a file that was read, unless it is outside of the project. Returns its path in the tree.
    fn add_file(&mut self, path: &Path) -> Option<PathBuf> {
        let origin = self.origin;
        let content = origin.files.get(path)?;
        let found = origin.resolve(path).ok()?;
        let TreeEntry::File { mode, .. } = origin.tree.describe(&found.path).ok()? else { return None };
        self.add_links(&found);
        if !self.is_inside(&found.path) {
            return None;
        }
        self.entries
            .insert(found.path.clone(), scan::create_file(String::new(), mode, content, &mut self.chunks));
        Some(found.path)
    }

    /// Adds a Compose file as the user has named it. One from a pipe gets a name in the project's directory.
    fn add_compose_file(&mut self, file: &Path) -> PathBuf {
        let origin = self.origin;
        let read_as = origin.input.resolve_path(file);
        if let Some(path) = self.add_file(&read_as) {
            return path;
        }
        let mut path = self.directory.join(wharf_compose::DEFAULT_FILE_NAMES[0]);
        let mut number = 1;
        while self.entries.contains_key(&path) {
            number += 1;
            path.set_file_name(format!("compose.{number}.yaml"));
        }
        let content = origin.files.get(&read_as).map_or(&[][..], Vec::as_slice);
        self.entries
            .insert(path.clone(), scan::create_file(String::new(), PIPED_MODE, content, &mut self.chunks));
        path
    }

    /// Adds the files of the services' mounts. Returns the mounts, each with the path of its source.
    fn add_mounts(
        &mut self,
        project: &wharf_compose::Project,
    ) -> Result<Vec<(OfferedMount, Option<PathBuf>)>> {
        let mut candidates = list_candidates(self.origin, project);
        // Inner directories come first, because the outer ones leave out their data.
        candidates.sort_by_key(|candidate| {
            Reverse(candidate.found.as_ref().map_or(0, |found| found.path.iter().count()))
        });
        let mut offers = Vec::new();
        for candidate in &candidates {
            let Classification { meaning, reason, content } = self.add_mount(candidate)?;
            let path = candidate.found.as_ref().ok().map(|found| found.path.clone());
            if meaning == Meaning::Node
                && content == Content::Data
                && let Some(path) = &path
            {
                self.add_partial_tree(candidate, path);
            }
            if meaning != Meaning::Project {
                self.data.extend(path.clone());
            }
            let offer = OfferedMount {
                service: candidate.service.to_owned(),
                target: candidate.mount.target.clone(),
                source: self.name_source(candidate),
                path: None,
                meaning: meaning.into(),
                is_chosen: candidate.mount.from.is_some() || self.says_writable(candidate),
                reason,
                content: content.into(),
                node: String::new(),
            };
            offers.push((offer, path));
        }
        follow_writers(&mut offers);
        self.add_owners(&candidates);
        Ok(offers)
    }

    /// Returns the source relative to the project's directory, such as `./conf` or `../shared`.
    fn name_source(&self, candidate: &Candidate<'_>) -> String {
        let directory = self.origin.input.find_project_dir();
        let source = Path::new(candidate.source);
        let shared = find_common_ancestor(&directory, source);
        let steps = directory.iter().count() - shared.iter().count();
        let start = if steps == 0 { "./".to_owned() } else { "../".repeat(steps) };
        let name = format!("{start}{}", source.strip_prefix(shared).unwrap_or(source).display());
        name.trim_end_matches('/').to_owned()
    }

    /// Returns whether the Compose file explicitly marks the mount with `:rw`.
    fn says_writable(&self, candidate: &Candidate<'_>) -> bool {
        !candidate.mount.read_only && self.origin.relative_mounts.get(candidate.source) == Some(&true)
    }

    /// Classifies a mount, and adds its files if the cluster may need them. A source that cannot be uploaded
    /// becomes a path of the node, unless the user has demanded the project's files.
    fn add_mount(&mut self, candidate: &Candidate<'_>) -> Result<Classification> {
        match (candidate.mount.from, self.try_add_mount(candidate)) {
            (_, Ok(guess)) => Ok(guess),
            (Some(MountFrom::Project), Err(reason)) => Err(Error::new(
                ErrorKind::Invalid,
                format!(
                    "services.{}: {} has x-wharf-from: project, but {reason}; nothing was changed",
                    candidate.service,
                    self.name_source(candidate)
                ),
            )),
            (_, Err(reason)) => Ok(Classification {
                meaning: Meaning::Node,
                reason: reason.to_string(),
                content: self.classify_remaining(candidate, &reason),
            }),
        }
    }

    /// Adds the files that a directory has beside its data, if these are few enough to be uploaded.
    fn add_partial_tree(&mut self, candidate: &Candidate<'_>, top: &Path) {
        let Origin { tree, root, is_local, .. } = *self.origin;
        // An earlier mount of the same source has done this.
        if !is_local || !self.is_inside(top) || self.data.contains(top) {
            return;
        }
        let data = list_data(tree, root, top, &self.data);
        if data.is_empty() || data.contains(top) || data.len() > MAX_MOUNT_ENTRIES {
            return;
        }
        // If the remaining files cannot be uploaded either, the plan says that no file is uploaded.
        let Ok(mut listing) = scan::list_entries(tree, top, &(&self.data | &data)) else { return };
        if listing.has_only_placeholders() || self.check_size_limits(&listing).is_err() {
            return;
        }
        let Ok(chunks) = scan::read_files(tree, top, &mut listing) else { return };
        self.chunks.extend(chunks);
        if let Ok(found) = &candidate.found {
            self.add_links(found);
        }
        let names = data.iter().filter_map(|path| Some(path.strip_prefix(top).ok()?.to_str()?.to_owned()));
        let data = Vec::from_iter(names.collect::<BTreeSet<String>>());
        self.partial_trees.insert(top.to_owned(), PartialTree { listing: Some(listing), data });
    }

    /// Classifies the content of a mount's source whose files cannot be uploaded.
    fn classify_remaining(&self, candidate: &Candidate<'_>, obstacle: &UploadBlocker) -> Content {
        let tree = self.origin.tree;
        match &candidate.found {
            // Nothing outside of a repository belongs to it.
            Err(error) if error.kind() == io::ErrorKind::NotFound || !self.origin.is_local => {
                Content::Missing
            }
            // A service that reads sockets, or files outside the project, wants the node's files.
            _ if self.origin.is_local
                && candidate.mount.read_only
                && !matches!(obstacle, UploadBlocker::Size { .. }) =>
            {
                Content::Unknown
            }
            Err(_) => Content::Data,
            Ok(found) => match tree.describe(&found.path) {
                Ok(TreeEntry::Other) => Content::Unknown,
                Ok(TreeEntry::Directory { .. })
                    if tree.list(&found.path).is_ok_and(|names| names.is_empty()) =>
                {
                    Content::Missing
                }
                _ => Content::Data,
            },
        }
    }

    fn try_add_mount(&mut self, candidate: &Candidate<'_>) -> Result<Classification, UploadBlocker> {
        let Candidate { mount, source, .. } = *candidate;
        if mount.from == Some(MountFrom::Node) {
            return Ok(Classification {
                meaning: Meaning::Node,
                reason: String::new(),
                content: Content::Unknown,
            });
        }
        let found = candidate.found.as_ref().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => UploadBlocker::new("it does not exist in the project"),
            _ => UploadBlocker::new(format!("it cannot be read: {error}")),
        })?;
        if mount.from.is_none() && !self.is_inside(&found.path) {
            return Err(UploadBlocker::new("it is outside of the project"));
        }
        // Several mounts can have the same source, which is scanned and read only once.
        let mut scanned = None;
        let listing = match self.trees.get(&found.path) {
            Some(known) => known,
            None => &*scanned.insert(scan::list_entries(self.origin.tree, &found.path, &self.data)?),
        };
        let (meaning, reason) = if mount.read_only || mount.from.is_some() {
            (Meaning::Project, String::new())
        } else {
            guess_meaning(listing, source, &mount.target, self.says_writable(candidate))
        };
        // Changes of this machine's database must never be merged into the database of the cluster.
        let content =
            if self.origin.is_local && has_database(listing) { Content::Data } else { Content::Files };
        if content == Content::Files || meaning != Meaning::Node {
            if let Some(mut listing) = scanned {
                self.check_size_limits(&listing)?;
                self.chunks.extend(scan::read_files(self.origin.tree, &found.path, &mut listing)?);
                self.trees.insert(found.path.clone(), listing);
            }
            self.add_links(found);
        }
        Ok(Classification { meaning, reason, content })
    }

    /// Records the file owners that a container may need: all non-root owners in mounts that it can write,
    /// and elsewhere only those who differ from the author, the owner of the project's directory.
    fn add_owners(&mut self, candidates: &[Candidate<'_>]) {
        let tree = self.origin.tree;
        let Some(author) = tree.find_owner(&self.directory) else { return };
        if !self.origin.is_local {
            return;
        }
        let writers = candidates
            .iter()
            .filter(|candidate| !candidate.mount.read_only && candidate.mount.from.is_none());
        let written: BTreeSet<&PathBuf> =
            writers.filter_map(|candidate| Some(&candidate.found.as_ref().ok()?.path)).collect();
        let partial =
            self.partial_trees.iter_mut().filter_map(|(path, tree)| Some((path, tree.listing.as_mut()?)));
        for (path, listing) in self.trees.iter_mut().chain(partial) {
            for entry in &mut listing.entries {
                let owner = tree.find_owner(&entry.locate(path));
                entry.owner = owner
                    .filter(|owner| owner.user != 0 && (owner.user != author.user || written.contains(path)));
            }
        }
    }

    fn check_size_limits(&self, added: &ProjectListing) -> Result<(), UploadBlocker> {
        let subject = "with it, the project would have";
        let partial = self.partial_trees.values().filter_map(|tree| tree.listing.as_ref());
        let trees = self.trees.values().chain(partial).chain([added]).flat_map(|tree| &tree.entries);
        let sizes: Vec<u64> = self.entries.values().chain(trees).map(|entry| entry.size).collect();
        if sizes.len() > MAX_PROJECT_ENTRIES {
            return Err(UploadBlocker::Size { subject, limit: format!("{MAX_PROJECT_ENTRIES} entries") });
        }
        if sizes.iter().sum::<u64>() > MAX_PROJECT_BYTES {
            return Err(UploadBlocker::Size { subject, limit: format!("{} MiB", MAX_PROJECT_BYTES >> 20) });
        }
        Ok(())
    }
}

/// Returns the bind mounts whose sources are relative, or that say where their files come from.
fn list_candidates<'a>(origin: &Origin<'_>, project: &'a wharf_compose::Project) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    for (name, service) in &project.services {
        for mount in &service.volumes {
            let MountKind::Bind { source, .. } = &mount.kind else { continue };
            let is_relative = origin.relative_mounts.contains_key(source) && !has_placeholder(source);
            if (is_relative || mount.from.is_some()) && !is_docker_socket(Path::new(source)) {
                candidates.push(Candidate {
                    service: name,
                    mount,
                    source,
                    found: origin.resolve(Path::new(source)),
                });
            }
        }
    }
    candidates
}

/// If one service writes to a source, gives the other mounts of that source the same meaning, so that their
/// services see what it writes. Mounts whose meaning the user has chosen stay as they are.
fn follow_writers(offers: &mut [(OfferedMount, Option<PathBuf>)]) {
    let writers = offers.iter().filter(|(offer, _)| offer.meaning() != Meaning::Project);
    let writers: BTreeMap<String, OfferedMount> =
        writers.map(|(offer, _)| (offer.source.clone(), offer.clone())).collect();
    for (offer, _) in offers {
        if offer.meaning() == Meaning::Project
            && !offer.is_chosen
            && let Some(writer) = writers.get(&offer.source)
        {
            offer.meaning = writer.meaning;
            offer.reason = format!("service {} uses this path", writer.service);
        }
    }
}

fn find_common_ancestor<'a>(first: &'a Path, second: &Path) -> &'a Path {
    first.ancestors().find(|ancestor| second.starts_with(ancestor)).unwrap_or(Path::new(""))
}
