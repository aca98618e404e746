//! Turns the writable relative bind mounts of a Compose project, such as `./data:/var/lib/db`, into volumes.
//!
//! The client *offers* each relative mount, with its *source* (`./data`) and the files that it has found
//! there. `add_mounts` replaces each offered bind mount in the stack's spec by one of:
//!
//! * a *directory*: a volume that is named after the stack and the source, and into which the node merges the
//!   project's files. Content that cannot be stored with the stack, such as a database, is *data*, and is
//!   uploaded once (`existing_data`) or used where it is (`in_place`).
//! * read-only files, or a path of the node (`mount_kinds`).
//!
//! Below feature level 7 there were no directories. A writable mount became a path of the node, or was
//! *guessed* to be read-only. Such mounts keep their meaning, so that an upgrade loses no data and restarts
//! no task.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use tonic::Status;

use super::{
    existing_data::{is_within_data, refuse_large_files},
    mount_kinds::{PreviousMounts, remove_dots},
    staging::{MountOutcome, OfferedBind, Staging, find_container, move_entries, name_files},
    versions::has_same_files,
};
use wharf_cluster::{
    directories::{Arrangement, PathUse, arrange, find_inner_path, list_outer_paths, name_volume},
    level::Level,
    model::{Binding, DirectoryMount, DirectorySpec, Mount, MountKind},
};
use wharf_proto::{
    project::join_paths,
    v1::{
        self, OfferedMount, ProjectEntry, ProjectLayout, ProjectListing, mount,
        offered_mount::{Content, Meaning},
        project_entry::Kind,
    },
};

/// Content of the project at a source.
#[derive(Clone)]
enum Offered<'a> {
    Files(Arc<ProjectListing>),
    Nothing,
    /// Content that cannot be stored with the stack, according to the offer of this source or of a parent.
    Data(&'a OfferedMount),
}

/// Directories of a request.
struct Directories<'a> {
    arrangement: Arrangement,
    /// Contents by source. Sources that no service mounts itself are added when they are needed.
    offered: BTreeMap<String, Offered<'a>>,
    /// True if the project comes from another place than the last time.
    has_moved: bool,
}

/// Returns whether a mount has `x-wharf-from`. `is_chosen` is also set for `:rw`, but then with a reason.
fn is_explicit(offer: &OfferedMount) -> bool {
    offer.is_chosen && offer.reason.is_empty()
}

pub(super) fn locate_project(layout: &ProjectLayout) -> PathBuf {
    Path::new(&layout.root).join(&layout.directory)
}

impl<'a> Staging<'a> {
    /// Decides the kind of each offered mount. Returns false if a mount may be read-only because of a guess.
    pub(super) fn add_mounts(
        &mut self,
        spec: &mut v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: Vec<OfferedBind<'a>>,
    ) -> Result<bool, Status> {
        let state = self.contents.state;
        let stack = self.contents.stack;
        let has_agents =
            state.nodes().next().is_none() || state.nodes().any(|node| node.description.has_directories);
        if state.level() < Level::SEVENTH
            || (!has_agents && state.list_directory_volumes(stack).next().is_none())
        {
            binds.iter().try_for_each(|bind| self.add_other_mount(spec, past, bind).map(drop))?;
            return Ok(false);
        }
        let stored =
            state.project_version(stack).map(|version| self.versions.read_stored(version)).transpose()?;
        let stored = stored.as_ref().and_then(|listing| listing.layout.as_ref());
        let (others, binds) = self.take_node_paths(spec, past, binds);
        for bind in &others {
            self.add_other_mount(spec, past, bind)?;
        }
        let uses = self.list_uses(spec, past, &binds, stored)?;
        let layout = self.project.listing.as_ref().and_then(|listing| listing.layout.as_ref());
        let mut arrangement = arrange(state, stack, &uses);
        self.declare_in_place(spec, &binds, &mut arrangement)?;
        let offered = self.list_offered(&binds, &arrangement);
        let mut directories = Directories {
            arrangement,
            offered,
            has_moved: stored.map(locate_project) != layout.map(locate_project),
        };
        self.declare_volumes(spec, &binds, &directories.arrangement);
        let mut has_guesses = false;
        for bind in &binds {
            if let Some(mount) = directories.arrangement.find_mount(&bind.offer.source) {
                check_declaration(spec, &mount)?;
                self.add_directory(spec, past, bind, &directories, mount)?;
            } else if self.add_read_only(spec, past, bind)? {
                has_guesses = true;
            }
        }
        for bind in &binds {
            self.add_inner_directories(spec, bind, &mut directories)?;
        }
        self.check_left_data(spec, past, &binds, &directories.arrangement, stored)?;
        Ok(!has_guesses)
    }

    /// Describes how each mount uses its source, for `arrange`. `stored` is the layout of the previous
    /// project.
    fn list_uses(
        &mut self,
        spec: &v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: &[OfferedBind<'a>],
        stored: Option<&ProjectLayout>,
    ) -> Result<Vec<PathUse<'a>>, Status> {
        let had_guesses = stored.is_some_and(|layout| !layout.has_directories);
        let mut uses = Vec::new();
        let mut comparisons = BTreeMap::new();
        for bind in binds {
            let offer = bind.offer;
            let is_global = spec.services.get(&offer.service).is_some_and(is_global);
            let needs_volume = if bind.is_writable {
                let stays_read_only = had_guesses && self.stays_uploaded(past, offer, &mut comparisons)?;
                // A client that does not report the content could not upload the data of a new directory.
                !stays_read_only && offer.content() != Content::Unknown
            } else {
                // Read-only files that are too large to be stored with the stack need a volume, too, except
                // for a global service, which needs them on each node.
                let is_too_large = (offer.meaning(), offer.content()) == (Meaning::Node, Content::Data);
                is_too_large && !self.project.is_relocated && !is_global
            };
            let root = self.find_tree(offer).and_then(|tree| tree.entries.first());
            let has_lost_files = offer.content() == Content::Missing
                && self.find_previous(&offer.service, &offer.source).is_some();
            uses.push(PathUse {
                service: &offer.service,
                source: &offer.source,
                is_writable: needs_volume,
                is_global,
                is_file: root.is_some_and(|root| root.kind() == Kind::File),
                has_sign: offer.meaning() != Meaning::Project && !has_lost_files,
            });
        }
        Ok(uses)
    }

    /// Adds the volumes of the directories to the spec, with their backup settings.
    fn declare_volumes(
        &mut self,
        spec: &mut v1::StackSpec,
        binds: &[OfferedBind<'a>],
        arrangement: &Arrangement,
    ) {
        for (name, directory) in arrangement.list_volumes() {
            let declared = spec.volumes.entry(name.to_owned()).or_default();
            // Only data that has a node can be backed up, or have a standby.
            let needs_node = (declared.backup.is_some() || declared.standby.is_some())
                && directory.binding == Binding::OnWrite;
            let binding = if needs_node { Binding::AtStart } else { directory.binding };
            declared.directory = Some((&DirectorySpec { binding, ..directory.clone() }).into());
        }
        for (inner, outer) in share_backups(spec, arrangement) {
            let user = binds.iter().find(|bind| find_inner_path(&bind.offer.source, &inner.source).is_some());
            let text =
                format!("the backups of volume {outer} lack {}, because it is used in place", inner.source);
            if let Some(bind) = user {
                self.staged.warn(&bind.offer.service, text);
            }
        }
    }

    /// Splits the mounts into those that cannot become directories, and the rest. The former have
    /// `x-wharf-from`, or are paths of nodes already. They keep that path even if their service is new, or
    /// the project has moved.
    fn take_node_paths(
        &self,
        spec: &v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: Vec<OfferedBind<'a>>,
    ) -> (Vec<OfferedBind<'a>>, Vec<OfferedBind<'a>>) {
        let state = self.contents.state;
        let stack = self.contents.stack;
        let mounts =
            state.services_of(stack).flat_map(|service| service.spec.template.container.directory_mounts());
        let mounted: BTreeSet<&str> = mounts.map(|mount| mount.source.as_str()).collect();
        let is_directory = |source: &str| {
            mounted.contains(source)
                || state
                    .volume(&name_volume(stack, source))
                    .is_some_and(|volume| volume.spec.directory.is_some())
        };
        // Paths on the nodes, by source: first those that are known or requested.
        let mut places: BTreeMap<&str, String> = BTreeMap::new();
        for OfferedBind { offer, path, propagates, .. } in &binds {
            let known = if is_directory(&offer.source) { None } else { past.find_known_path(offer, path) };
            let is_chosen = *propagates || (is_explicit(offer) && offer.meaning() == Meaning::Node);
            if let Some(place) = known.or(is_chosen.then_some(path.as_str())) {
                places.entry(offer.source.as_str()).or_insert_with(|| place.to_owned());
            }
        }
        let containers =
            spec.services.values().filter_map(|service| service.template.as_ref()?.container.as_ref());
        let named: BTreeSet<&str> = (containers.flat_map(|container| &container.mounts))
            .filter_map(|mount| {
                if let Some(mount::Kind::Bind(bind)) = &mount.kind {
                    Some(bind.source.as_str())
                } else {
                    None
                }
            })
            .collect();
        // Then the paths with data that the new spec no longer names, matched to a source by their last
        // components.
        for old in past.list_data_paths().into_iter().filter(|old| !named.contains(old)) {
            let is_match = |bind: &&OfferedBind<'a>| match remove_dots(&bind.offer.source).as_str() {
                "" => past.find_mount(bind.offer).and_then(Mount::data_directory) == Some(old),
                names => Path::new(old).ends_with(names),
            };
            let found = binds
                .iter()
                .filter(|bind| bind.is_writable)
                .filter(is_match)
                .max_by_key(|bind| bind.offer.source.len());
            let was_uploaded =
                |offer: &OfferedMount| self.find_previous(&offer.service, &offer.source).is_some();
            if let Some(bind) =
                found.filter(|bind| !is_directory(&bind.offer.source) && !was_uploaded(bind.offer))
            {
                places.entry(bind.offer.source.as_str()).or_insert_with(|| old.to_owned());
            }
        }
        let mut others = Vec::new();
        let mut rest = Vec::new();
        for bind in binds {
            let source = bind.offer.source.as_str();
            let find_outer = || {
                if !bind.is_writable || is_directory(source) {
                    return None;
                }
                let mut outer = places.iter().rev();
                outer.find_map(|(outer, place)| Some(join_paths(place, find_inner_path(outer, source)?)))
            };
            match places.get(source).cloned().or_else(find_outer) {
                _ if is_explicit(bind.offer) => others.push(bind),
                Some(path) => {
                    let path = past.find_known_path(bind.offer, &bind.path).map_or(path, str::to_owned);
                    others.push(OfferedBind { path, ..bind });
                }
                None => rest.push(bind),
            }
        }
        (others, rest)
    }

    /// Returns whether a mount that a guess has made read-only stays so. An upgrade must restart nothing, so
    /// it does until its files change. `comparisons` has the results so far, by source and version.
    fn stays_uploaded(
        &mut self,
        past: &PreviousMounts<'_>,
        offer: &'a OfferedMount,
        comparisons: &mut BTreeMap<(&'a str, String), bool>,
    ) -> Result<bool, Status> {
        let Some(MountKind::Project { source, version }) = past.find_mount(offer).map(|mount| &mount.kind)
        else {
            return Ok(false);
        };
        if offer.is_chosen || *source != offer.source {
            return Ok(false);
        }
        let Some(tree) = self.find_tree(offer) else { return Ok(true) };
        let before = self.versions.read_stored(version)?;
        Ok(*comparisons
            .entry((offer.source.as_str(), version.clone()))
            .or_insert_with(|| has_same_files(&before, tree)))
    }

    /// Returns the content that the project has at each source.
    fn list_offered(
        &self,
        binds: &[OfferedBind<'a>],
        arrangement: &Arrangement,
    ) -> BTreeMap<String, Offered<'a>> {
        let mut data: Vec<&OfferedBind<'a>> =
            binds.iter().filter(|bind| bind.offer.content() == Content::Data).collect();
        // The innermost comes first, and a writer before a reader, because it has the reason.
        data.sort_by_key(|bind| (std::cmp::Reverse(bind.offer.source.len()), !bind.is_writable));
        let mut offered = BTreeMap::new();
        for OfferedBind { offer, .. } in binds {
            offered.entry(offer.source.clone()).or_insert_with(|| {
                // A reader of a path within uploaded data must not merge this machine's files into it.
                let place = arrangement.find_mount(&offer.source).map(|mount| mount.volume);
                let is_around = |outer: &&OfferedMount| {
                    let is_data = |inner: &str| {
                        inner.is_empty()
                            || self
                                .find_partial_tree(outer)
                                .is_none_or(|(_, data)| is_within_data(inner, data))
                    };
                    find_inner_path(&outer.source, &offer.source).is_some_and(is_data)
                        && arrangement.find_mount(&outer.source).map(|mount| mount.volume) == place
                };
                match (data.iter().map(|bind| bind.offer).find(is_around), self.find_tree(offer)) {
                    (Some(outer), _) => Offered::Data(outer),
                    (None, Some(tree)) => Offered::Files(Arc::new(remove_placeholders(tree.clone()))),
                    (None, None) => Offered::Nothing,
                }
            });
        }
        add_inner_files(&mut offered, arrangement);
        offered
    }

    /// Adds a mount to which nothing can write, or that an older client offers. Returns true if a guess has
    /// made it read-only.
    fn add_read_only(
        &mut self,
        spec: &mut v1::StackSpec,
        past: &PreviousMounts<'_>,
        bind: &OfferedBind<'a>,
    ) -> Result<bool, Status> {
        let offer = bind.offer;
        if offer.content() == Content::Data && self.project.is_relocated {
            return Err(refuse_large_files(offer));
        }
        let outcome = self.add_other_mount(spec, past, bind)?;
        let is_guess = outcome == MountOutcome::ReadOnlyFiles && bind.is_writable;
        if is_guess {
            self.staged.remind(
                &offer.service,
                format!(
                    "{} stays read-only until its files change; if the service writes there, add :rw",
                    offer.source
                ),
            );
        }
        Ok(is_guess)
    }

    /// Replaces a bind mount by the mount of a directory, and adds notes for the plan.
    fn add_directory(
        &mut self,
        spec: &mut v1::StackSpec,
        past: &PreviousMounts<'_>,
        bind: &OfferedBind<'a>,
        directories: &Directories<'a>,
        mount: DirectoryMount,
    ) -> Result<(), Status> {
        let offer = bind.offer;
        let offered = directories.offered.get(&offer.source).cloned().unwrap_or(Offered::Nothing);
        let binding = directories.arrangement.find_binding(&offer.source);
        match &offered {
            _ if mount.is_in_place => self.describe_in_place(spec, offer, &mount),
            Offered::Data(data) if data.source == offer.source => {
                self.check_data(spec, bind, data, &mount, binding)?;
                if self.find_partial_tree(data).is_some() {
                    self.mounted.insert(data.path());
                }
            }
            Offered::Files(_) => _ = self.mounted.insert(offer.path()),
            Offered::Data(_) | Offered::Nothing => {}
        }
        let is_new = !matches!(past.find_mount(offer).map(|old| &old.kind), Some(MountKind::Directory(old)) if old.source == offer.source);
        if is_new {
            let name = if let Offered::Files(tree) = &offered {
                name_files(&offer.source, tree)
            } else {
                offer.source.clone()
            };
            let has_node =
                self.contents.state.volume(&mount.volume).is_some_and(|volume| !volume.nodes.is_empty());
            let place = match binding {
                Some(Binding::PerNode) => "Each node keeps what its containers write",
                Some(Binding::OnWrite) if !has_node => {
                    "It binds no task to a node until a container writes there"
                }
                _ => "All tasks that use it run on the node that has it",
            };
            self.staged.add_note(offer, format!("{name} is in volume {}. {place}", mount.volume));
            if let Some(old) = past.find_mount(offer).and_then(Mount::data_directory) {
                self.staged.add_note(
                    offer,
                    format!("the data in {old} stays on its node; to keep using it, mount {old}"),
                );
            }
        }
        let mount = self.add_files(offer, &offered, directories.has_moved, mount)?;
        let has_canary = spec.services.get(&offer.service).is_some_and(|service| service.canary.is_some());
        let old = past.find_mount(offer).map(|old| &old.kind);
        if has_canary && matches!(old, Some(MountKind::Directory(old)) if old.version != mount.version) {
            let text = format!(
                "all tasks on the canary's node get the new files of {} before the promotion, because they share it; to try \
                 files on the canary alone, mount them with :ro",
                offer.source
            );
            self.staged.warn(&offer.service, text);
        }
        let mounts =
            find_container(spec, &offer.service).into_iter().flat_map(|container| &mut container.mounts);
        for found in mounts.filter(|found| found.target == offer.target) {
            found.kind = Some(mount::Kind::Directory(mount.clone().into()));
        }
        Ok(())
    }

    /// Returns a mount with the version of its files. If the project has none there, the previous files stay.
    fn add_files(
        &mut self,
        offer: &OfferedMount,
        offered: &Offered<'_>,
        has_moved: bool,
        mount: DirectoryMount,
    ) -> Result<DirectoryMount, Status> {
        if mount.is_in_place {
            return Ok(mount);
        }
        let previous = self.find_previous(&offer.service, &mount.source);
        let files = match offered {
            Offered::Files(tree) => Some((&**tree, &[][..])),
            Offered::Data(data) if data.source == mount.source => self.find_partial_tree(data),
            Offered::Data(_) | Offered::Nothing => None,
        };
        let Some((tree, data)) = files else {
            let (version, lineage) = previous.unwrap_or_default();
            return Ok(DirectoryMount { version: version.to_owned(), lineage: lineage.to_owned(), ..mount });
        };
        let version =
            self.versions.add_files(&mount.source, tree, data, previous.map(|(version, _)| version))?;
        self.staged.add_differences(&offer.service, &version.changes);
        // A checkout, or the directory of another computer, lacks files that are data.
        let lacks_data = has_moved && version.has_removals;
        // A small database is uploaded like other files, but is left out once it has grown.
        let keeps_files = lacks_data || version.has_new_data;
        if lacks_data
            && self.contents.state.volume(&mount.volume).is_some_and(|volume| !volume.nodes.is_empty())
        {
            let text = format!(
                "the removed files of {} stay in its volume, because the project has come from another place before",
                mount.source
            );
            self.staged.add_note(offer, text);
        }
        if previous.is_none() && !tree.has_only_placeholders() {
            self.describe_first_files(offer, &mount, tree);
        }
        // A version removes only files of its own lineage, so a new lineage keeps the files that it lacks.
        let lineage = match previous {
            Some((_, lineage)) if !keeps_files => lineage.to_owned(),
            _ => version.id.clone(),
        };
        Ok(DirectoryMount { version: version.id.clone(), lineage, ..mount })
    }

    /// Adds mounts for the volumes within the source of a mount, so that its container sees what others write
    /// there.
    fn add_inner_directories(
        &mut self,
        spec: &mut v1::StackSpec,
        bind: &OfferedBind<'a>,
        directories: &mut Directories<'a>,
    ) -> Result<(), Status> {
        let offer = bind.offer;
        let Some(container) = find_container(spec, &offer.service) else { return Ok(()) };
        let own: Vec<String> = container.mounts.iter().map(|mount| mount.target.clone()).collect();
        let Some(outer) = container.mounts.iter().find(|mount| mount.target == offer.target) else {
            return Ok(());
        };
        if matches!(outer.kind, Some(mount::Kind::Bind(_))) {
            return Ok(());
        }
        let read_only = outer.read_only;
        for (target, mount) in directories.arrangement.list_inner_mounts(&offer.source, &offer.target, &own) {
            let offered = directories.offered.entry(mount.source.clone()).or_insert_with(|| {
                let path = find_inner_path(&offer.source, &mount.source);
                let inner =
                    self.find_tree(offer).zip(path).and_then(|(tree, path)| select_entries(tree, path));
                inner.map_or(Offered::Nothing, |tree| Offered::Files(Arc::new(remove_placeholders(tree))))
            });
            let mount = self.add_files(offer, offered, directories.has_moved, mount)?;
            container.mounts.push(v1::Mount {
                target,
                read_only,
                kind: Some(mount::Kind::Directory(mount.into())),
            });
        }
        Ok(())
    }
}

/// Completes the files of each source by the files of the sources within it that have the same volume. The
/// client leaves them out if they look like data, and the node would take that for their removal.
fn add_inner_files(offered: &mut BTreeMap<String, Offered<'_>>, arrangement: &Arrangement) {
    let find_volume = |source: &str| arrangement.find_mount(source).map(|mount| mount.volume);
    // Outer sources come first, so that an entry which exists has all files below it.
    for (source, inner) in &offered.clone() {
        let Offered::Files(inner) = inner else { continue };
        let volume = find_volume(source);
        for outer in
            list_outer_paths(source).skip(1).filter(|outer| volume.is_some() && find_volume(outer) == volume)
        {
            let (Some(Offered::Files(tree)), Some(path)) =
                (offered.get_mut(outer), find_inner_path(outer, source))
            else {
                continue;
            };
            if tree.entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).is_err() {
                let entries = tree.entries.iter().cloned().chain(move_entries(inner, path));
                *tree = Arc::new(ProjectListing::from_entries(entries));
            }
        }
    }
}

/// Fails if the stack has settings for a path that is only a part of another volume. Its backups would
/// silently never run.
fn check_declaration(spec: &v1::StackSpec, mount: &DirectoryMount) -> Result<(), Status> {
    let DirectoryMount { source, volume, subpath, .. } = mount;
    let name = name_volume(&spec.name, source);
    if subpath.is_empty() || !spec.volumes.contains_key(&name) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "volumes: the settings of {name} would have no effect, because {source} is a part of volume {volume}; give them to that \
         volume; nothing was changed"
    )))
}

/// Gives the volumes within a directory its backups, unless they have their own. Containers see all of them
/// as one directory. Returns the mounts that can have no backups, each with the volume around it.
fn share_backups(spec: &mut v1::StackSpec, arrangement: &Arrangement) -> Vec<(DirectoryMount, String)> {
    let mut omitted = Vec::new();
    // The nearest directory comes first.
    for (name, directory) in arrangement.list_volumes().rev() {
        let Some(backup) = spec.volumes.get(name).and_then(|volume| volume.backup.clone()) else { continue };
        for (_, inner) in arrangement.list_inner(&directory.path) {
            if inner.is_in_place {
                omitted.push((inner, name.to_owned()));
            } else {
                spec.volumes.entry(inner.volume).or_default().backup.get_or_insert_with(|| backup.clone());
            }
        }
    }
    omitted
}

fn is_global(service: &v1::ServiceSpec) -> bool {
    matches!(service.mode, Some(v1::service_spec::Mode::Global(_) | v1::service_spec::Mode::GlobalJob(_)))
}

/// Returns only the directories of a tree that has nothing but placeholders. PostgreSQL and others refuse a
/// new directory that contains a placeholder file.
fn remove_placeholders(mut tree: ProjectListing) -> ProjectListing {
    if tree.has_only_placeholders() {
        tree.entries.retain(|entry| entry.path.is_empty() || entry.kind() == Kind::Directory);
    }
    tree
}

/// Returns the listing of a file or directory within a tree.
fn select_entries(tree: &ProjectListing, path: &str) -> Option<ProjectListing> {
    let select = |entry: &ProjectEntry| {
        Some(ProjectEntry { path: find_inner_path(path, &entry.path)?.to_owned(), ..entry.clone() })
    };
    let entries: Vec<ProjectEntry> = tree.entries.iter().filter_map(select).collect();
    entries.first().filter(|root| root.kind() != Kind::Link)?;
    Some(ProjectListing { entries, layout: None })
}
