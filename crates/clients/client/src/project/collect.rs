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
//! The files are read from a [`FileTree`]: this machine's file system, a repository, or a stored project.
//!
//! The result has three kinds of listings: one of the files that the loader has read, `trees` with the
//! listing of each mount's source, and `partial_trees` for sources that also contain *data*. Data is what
//! must not be uploaded with the project, such as a database; a partial tree lists the other files. File
//! contents are sent separately, in chunks that are named by their digests.

use super::{
    checkout::{Checkout, find_checkout},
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
use wharf_compose::{LoadInput, Mount, MountFrom, MountKind, UsedVariables};
use wharf_model::{docker_socket::is_docker_socket, expand::has_placeholder};
use wharf_proto::{
    project::{MAX_MOUNT_ENTRIES, MAX_PROJECT_BYTES, MAX_PROJECT_ENTRIES},
    v1::{
        OfferedMount, PartialTree, Project, ProjectEntry, ProjectLayout, ProjectListing, UnsetVariable,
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
    /// Subset of `files` that the Compose parser has read, such as Compose files and env files. It excludes
    /// secrets and configs.
    pub(super) texts: &'a BTreeSet<PathBuf>,
    /// Absolute sources of the bind mounts that have a relative path in the Compose files. The value is true
    /// if a mount of the source has `:rw`.
    pub(super) relative_mounts: &'a BTreeMap<String, bool>,
    pub(super) used_variables: &'a UsedVariables,
}

impl Origin<'_> {
    fn resolve(&self, path: &Path) -> io::Result<ResolvedEntry> {
        tree::resolve(self.tree, self.root, path)
    }

    /// Returns the directories of the tree that belong to the project whose directory is `directory`.
    ///
    /// On a local machine, these are the project's Git repository (or else `directory`), and the directories
    /// with its Compose files. Any other tree belongs to the project as a whole.
    fn find_bounds(&self, directory: &Path) -> Vec<PathBuf> {
        if !self.is_local {
            return vec![PathBuf::new()];
        }
        let repository =
            directory.ancestors().find(|path| self.tree.describe(&path.join(GIT_DIRECTORY)).is_ok());
        let given: Vec<PathBuf> = self.input.files.iter().map(|file| self.input.resolve_path(file)).collect();
        // Compose files are those that the user has given, and YAML files that were read because of them.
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
    /// Directory of the project, at which the relative paths of its Compose files begin.
    directory: PathBuf,
    /// Directories that belong to the project; see `Origin::find_bounds`.
    bounds: Vec<PathBuf>,
    /// Files that were read, and links on the way to files and mounts. The `path` of each entry stays empty
    /// until `into_project` knows the root of the uploaded project.
    entries: BTreeMap<PathBuf, ProjectEntry>,
    trees: BTreeMap<PathBuf, ProjectListing>,
    partial_trees: BTreeMap<PathBuf, PartialTree>,
    /// Sources of mounts that hold data, because their meaning is `Copy` or `Node`. They are left out of the
    /// listings of the directories that contain them.
    data: BTreeSet<PathBuf>,
    chunks: Chunks,
}

/// Mount whose source may be part of the project.
struct Candidate<'a> {
    service: &'a str,
    mount: &'a Mount,
    /// Absolute path.
    source: &'a str,
    /// Entry of the tree to which `source` leads.
    found: io::Result<ResolvedEntry>,
}

/// Description of a mount for the cluster, before the root of the uploaded project is known.
struct Offer {
    /// Description, whose `path` is not set yet.
    mount: OfferedMount,
    /// Path of the source in the tree; `None` if the source was not found.
    source_path: Option<PathBuf>,
}

/// Decision about the source of a mount.
struct Classification {
    meaning: Meaning,
    /// Explanation for users, if the meaning was guessed and is not `Meaning::Project`. Otherwise empty.
    reason: String,
    /// What the source contains: uploaded `Files`, `Data` that cannot be uploaded, nothing (`Missing`), or
    /// something that only a node can have (`Unknown`).
    content: Content,
}

/// Returns the project for a stack's spec. `variables` are the environment variables that affect the stack,
/// and are stored with the project.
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
    let env_files = collection.add_env_files();
    let offers = collection.add_mounts(project)?;
    Ok(collection.into_project(&compose_files, &env_files, offers, variables))
}

impl Collection<'_> {
    /// Converts the collected files to the project that is uploaded. Its root is the deepest directory that
    /// contains all files, and its paths are relative to this root.
    fn into_project(
        self,
        compose_files: &[PathBuf],
        env_files: &[PathBuf],
        offers: Vec<Offer>,
        variables: BTreeMap<String, String>,
    ) -> Project {
        let origin = self.origin;
        let paths = self.entries.keys().chain(self.trees.keys()).chain(self.partial_trees.keys());
        let top = paths.fold(self.directory.as_path(), |top, path| find_common_ancestor(top, path));
        let to_relative = |path: &Path| path.strip_prefix(top).unwrap_or(path).to_string_lossy().into_owned();
        let checkout = if origin.is_local { find_checkout(&origin.root.join(&self.directory)) } else { None };
        let Checkout { repository, directory: repository_directory } = checkout.unwrap_or_default();
        let UsedVariables { set, unset, missing_files } = origin.used_variables;
        let unset = unset.iter().map(|(name, services)| UnsetVariable {
            name: name.clone(),
            services: services.iter().cloned().collect(),
        });
        let project_dir = origin.input.find_project_dir();
        let missing_files = missing_files.iter().filter_map(|path| path.strip_prefix(&project_dir).ok());
        let layout = ProjectLayout {
            // Collecting the components removes the trailing slash that an empty `top` leaves.
            root: origin.root.join(top).components().collect::<PathBuf>().to_string_lossy().into_owned(),
            directory: to_relative(&self.directory),
            compose_files: compose_files.iter().map(|path| to_relative(path)).collect(),
            env_files: env_files.iter().map(|path| to_relative(path)).collect(),
            profiles: origin.input.profiles.clone(),
            variables,
            repository,
            repository_directory,
            set_variables: set.iter().cloned().collect(),
            unset_variables: unset.collect(),
            missing_env_files: missing_files.map(|path| path.to_string_lossy().into_owned()).collect(),
            // The controllers set these fields.
            has_directories: false,
            uploaded_digests: BTreeMap::new(),
        };
        let entries = self
            .entries
            .iter()
            .map(|(path, entry)| ProjectEntry { path: to_relative(path), ..entry.clone() });
        let mut listing = ProjectListing::from_entries(entries);
        listing.layout = Some(layout);
        let mounts = offers.into_iter().map(|Offer { mount, source_path }| OfferedMount {
            path: source_path.filter(|path| path.starts_with(top)).map(|path| to_relative(&path)),
            ..mount
        });
        let mounts = mounts.collect();
        let trees = self.trees.iter().map(|(path, tree)| (to_relative(path), tree.clone())).collect();
        let partial_trees =
            self.partial_trees.iter().map(|(path, tree)| (to_relative(path), tree.clone())).collect();
        Project {
            listing: Some(listing),
            mounts,
            trees,
            partial_trees,
            chunks: self.chunks,
            is_relocated: !origin.is_local,
            inactive_services: Vec::new(),
        }
    }

    /// Returns whether a path of the tree belongs to the project.
    fn is_inside(&self, path: &Path) -> bool {
        self.bounds.iter().any(|bound| path.starts_with(bound))
    }

    /// Adds the symbolic links of the project that were followed on the way to `found`.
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

    /// Adds a Compose file that the user has given, and returns its path in the tree. A file that is not part
    /// of the project, such as one from a pipe, is stored under an unused name in the project's directory.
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

    /// Adds the env files that the user has given, and returns their paths in the tree.
    fn add_env_files(&mut self) -> Vec<PathBuf> {
        let input = self.origin.input;
        let Some(given) = &input.env_files else { return Vec::new() };
        let mut added: Vec<PathBuf> =
            given.iter().filter_map(|file| self.add_file(&input.resolve_path(file))).collect();
        if added.len() < given.len() {
            // An env file outside of the project is not uploaded. Loading the stored project without that
            // file would silently give the variables other values, so a path that does not exist makes the
            // load fail.
            added.push(self.directory.join("env-file-outside-of-the-project"));
        }
        added
    }

    /// Classifies the services' mounts, and adds their files. Returns their descriptions for the cluster.
    fn add_mounts(&mut self, project: &wharf_compose::Project) -> Result<Vec<Offer>> {
        let mut candidates = list_candidates(self.origin, project);
        // The deepest sources come first, so that `self.data` knows the data in a directory before that
        // directory is listed.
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
            if meaning != Meaning::Project
                && let Some(path) = &path
            {
                self.data.insert(path.clone());
            }
            let offer = OfferedMount {
                service: candidate.service.to_owned(),
                target: candidate.mount.target.clone(),
                source: self.format_relative_source(candidate),
                path: None,
                meaning: meaning.into(),
                // The user chooses the meaning with `x-wharf-from` or with `:rw`.
                is_chosen: candidate.mount.from.is_some() || self.says_writable(candidate),
                reason,
                content: content.into(),
                node: String::new(),
                digest: String::new(),
            };
            offers.push(Offer { mount: offer, source_path: path });
        }
        follow_writers(&mut offers);
        self.add_owners(&candidates);
        Ok(offers)
    }

    /// Returns the source relative to the project's directory, such as `./conf` or `../shared`.
    fn format_relative_source(&self, candidate: &Candidate<'_>) -> String {
        let directory = self.origin.input.find_project_dir();
        let source = Path::new(candidate.source);
        let shared = find_common_ancestor(&directory, source);
        let levels_up = directory.iter().count() - shared.iter().count();
        let start = if levels_up == 0 { "./".to_owned() } else { "../".repeat(levels_up) };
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
                    self.format_relative_source(candidate)
                ),
            )),
            (_, Err(reason)) => Ok(Classification {
                meaning: Meaning::Node,
                reason: reason.to_string(),
                content: self.classify_remaining(candidate, &reason),
            }),
        }
    }

    /// Adds a partial tree for the directory `top`, the source of a mount that cannot be uploaded as a whole.
    /// The partial tree has the files beside the data. Adds nothing if there are no such files, or they
    /// cannot be uploaded either.
    fn add_partial_tree(&mut self, candidate: &Candidate<'_>, top: &Path) {
        let Origin { tree, root, is_local, .. } = *self.origin;
        let is_handled_by_earlier_mount = self.data.contains(top);
        if !is_local || !self.is_inside(top) || is_handled_by_earlier_mount {
            return;
        }
        let data_paths = list_data(tree, root, top, &self.data);
        let is_only_data = data_paths.contains(top);
        if data_paths.is_empty() || is_only_data || data_paths.len() > MAX_MOUNT_ENTRIES {
            return;
        }
        let excluded: BTreeSet<PathBuf> = self.data.union(&data_paths).cloned().collect();
        // Failures are not reported here: without a partial tree, the plan says that no file is uploaded.
        let Ok(mut listing) = scan::list_entries(tree, top, &excluded) else { return };
        // Placeholders are files such as `.gitkeep`, which are not worth an upload.
        if listing.has_only_placeholders() || self.check_size_limits(&listing).is_err() {
            return;
        }
        let Ok(chunks) = scan::read_files(tree, top, &mut listing) else { return };
        self.chunks.extend(chunks);
        if let Ok(found) = &candidate.found {
            self.add_links(found);
        }
        let names =
            data_paths.iter().filter_map(|path| Some(path.strip_prefix(top).ok()?.to_str()?.to_owned()));
        let data = Vec::from_iter(names.collect::<BTreeSet<String>>());
        self.partial_trees.insert(top.to_owned(), PartialTree { listing: Some(listing), data });
    }

    /// Classifies the content of a mount's source that `blocker` keeps from being uploaded.
    fn classify_remaining(&self, candidate: &Candidate<'_>, blocker: &UploadBlocker) -> Content {
        let tree = self.origin.tree;
        match &candidate.found {
            // If the tree is a repository or a stored project, a path outside of it counts as missing, too.
            Err(error) if error.kind() == io::ErrorKind::NotFound || !self.origin.is_local => {
                Content::Missing
            }
            // A read-only mount that is blocked by something other than its size, such as a socket or a path
            // outside of the project, refers to files of the node.
            _ if self.origin.is_local
                && candidate.mount.read_only
                && !matches!(blocker, UploadBlocker::Size { .. }) =>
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

    /// Classifies a mount by the files in its source, and adds these files, unless they are a database that
    /// belongs on a node. Fails if the source cannot be uploaded.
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
        // Several mounts can have the same source, which is scanned and read only once. `new_listing` stays
        // `None` if an earlier mount has done that.
        let mut new_listing = None;
        let listing = match self.trees.get(&found.path) {
            Some(known) => known,
            None => &*new_listing.insert(scan::list_entries(self.origin.tree, &found.path, &self.data)?),
        };
        // `x-wharf-from: node` was handled above, so `from` can only demand the project's files.
        let (meaning, reason) = if mount.read_only || mount.from.is_some() {
            (Meaning::Project, String::new())
        } else {
            guess_meaning(listing, source, &mount.target, self.says_writable(candidate))
        };
        // A local database counts as data instead of files, so that its later changes are never merged into
        // the database of the cluster.
        let content =
            if self.origin.is_local && has_database(listing) { Content::Data } else { Content::Files };
        let is_data_of_node = content == Content::Data && meaning == Meaning::Node;
        if !is_data_of_node {
            if let Some(mut listing) = new_listing {
                self.check_size_limits(&listing)?;
                self.chunks.extend(scan::read_files(self.origin.tree, &found.path, &mut listing)?);
                self.trees.insert(found.path.clone(), listing);
            }
            self.add_links(found);
        }
        Ok(Classification { meaning, reason, content })
    }

    /// Records the owners of local files that a container may need. A file without a recorded owner belongs
    /// to the user of the container.
    ///
    /// The owner root is never recorded. The author, who owns the project's directory, is recorded only in
    /// mounts that a container can write. Other owners are always recorded.
    fn add_owners(&mut self, candidates: &[Candidate<'_>]) {
        let tree = self.origin.tree;
        let Some(author) = tree.find_owner(&self.directory) else { return };
        if !self.origin.is_local {
            return;
        }
        let writers = candidates
            .iter()
            .filter(|candidate| !candidate.mount.read_only && candidate.mount.from.is_none());
        let writable_sources: BTreeSet<&PathBuf> =
            writers.filter_map(|candidate| Some(&candidate.found.as_ref().ok()?.path)).collect();
        let partial =
            self.partial_trees.iter_mut().filter_map(|(path, tree)| Some((path, tree.listing.as_mut()?)));
        for (path, listing) in self.trees.iter_mut().chain(partial) {
            for entry in &mut listing.entries {
                let owner = tree.find_owner(&entry.locate(path));
                entry.owner = owner.filter(|owner| {
                    owner.user != 0 && (owner.user != author.user || writable_sources.contains(path))
                });
            }
        }
    }

    /// Fails if the project would have too many entries or bytes together with the listing `added`.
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

/// Returns the bind mounts whose sources are relative, or that have `x-wharf-from`. Leaves out Docker's
/// socket. A source with a placeholder differs between tasks, so it does not count as relative.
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
fn follow_writers(offers: &mut [Offer]) {
    let writers = offers.iter().map(|offer| &offer.mount).filter(|mount| mount.meaning() != Meaning::Project);
    let writers_by_source: BTreeMap<String, OfferedMount> =
        writers.map(|mount| (mount.source.clone(), mount.clone())).collect();
    for Offer { mount, .. } in offers {
        if mount.meaning() == Meaning::Project
            && !mount.is_chosen
            && let Some(writer) = writers_by_source.get(&mount.source)
        {
            mount.meaning = writer.meaning;
            mount.reason = format!("service {} uses this path", writer.service);
        }
    }
}

fn find_common_ancestor<'a>(first: &'a Path, second: &Path) -> &'a Path {
    first.ancestors().find(|ancestor| second.starts_with(ancestor)).unwrap_or(Path::new(""))
}
