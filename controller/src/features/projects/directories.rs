//! Turns the writable relative bind mounts of a Compose project, such as `./data:/var/lib/db`, into volumes.
//!
//! The client *offers* each relative mount, with its *source* (`./data`) and the files that it has found
//! there. `add_mounts` replaces each offered bind mount in the stack's spec by one of:
//!
//! * a *directory*: a volume that is named after the stack and the source, and into which the node merges the
//!   project's files. Content that cannot be stored with the stack, such as a database, is *data*, and is
//!   uploaded once (`existing_data`). On a node's own machine, the volume is the source itself (`in_place`).
//! * read-only files, or a path of the node (`mount_kinds`).
//!
//! The `Arrangement` tells which volume contains each source. The `Binding` of a volume tells when it is tied
//! to a node: at the start of its first task, at the first write, or never (each node has its own copy). The
//! *layout* of a project tells from where and how the client has loaded it.
//!
//! Below feature level 7 there were no directories. A writable mount became a path of the node, or was
//! *guessed* to be read-only. Such mounts keep their meaning, so that an upgrade loses no data and restarts
//! no task.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use tonic::Status;

use super::{
    existing_data::refuse_large_files,
    last_apply::LastApply,
    mount_kinds::PreviousMounts,
    node_paths::SeparatedBinds,
    source_contents::SourceContent,
    staging::{MountOutcome, OfferedBind, PartialFiles, Staging, describe_source_files, find_container},
    versions::has_same_files,
};
use wharf_model::{Binding, DirectoryMount, DirectorySpec, MountKind, Order, keywords::Keyword};
use wharf_proto::project::has_file_names;
use wharf_proto::v1::{
    self, OfferedMount, ProjectLayout, mount,
    offered_mount::{Content, Meaning},
    project_entry::Kind,
};
use wharf_replicated::directories::{Arrangement, PathUse, arrange, find_inner_path, format_volume_name};

/// Directories of a request.
struct Directories<'a> {
    arrangement: Arrangement,
    /// Contents by source. Sources that no service mounts itself are added when they are needed.
    contents: BTreeMap<String, SourceContent<'a>>,
    /// True if the project was loaded from another directory or repository than the last time.
    has_moved: bool,
}

/// Returns the absolute path at which the relative paths of a project begin.
pub(super) fn locate_project(layout: &ProjectLayout) -> PathBuf {
    Path::new(&layout.root).join(&layout.directory)
}

impl<'a> Staging<'a> {
    /// Decides the kind of each offered mount, and updates the spec.
    ///
    /// Returns the value for `ProjectLayout::has_directories`, which is stored with the project. It is false
    /// if a writable mount may have been made read-only by a guess, so that `list_uses` looks for such mounts
    /// the next time.
    pub(super) fn add_mounts(
        &mut self,
        spec: &mut v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: Vec<OfferedBind<'a>>,
    ) -> Result<bool, Status> {
        if !self.can_use_directories() {
            for bind in &binds {
                self.add_other_mount(spec, past, bind)?;
            }
            return Ok(false);
        }
        let state = self.contents.state;
        let stack = self.contents.stack;
        let previous_project =
            state.project_version(stack).map(|version| self.versions.read_stored(version)).transpose()?;
        let last_project =
            state.find_last_listing(stack).map(|version| self.versions.read_stored(version)).transpose()?;
        let outline = self.contents.read_left_outline();
        if let Some(new) = &self.project.listing {
            let last = last_project.as_deref().or(outline.as_ref());
            self.staged.last_apply = LastApply::compare(last, new, &self.project.inactive_services);
            // A user has named the stack of a Git source, whatever its checkout is called.
            if self.project.is_relocated {
                self.staged.last_apply.directory_name.clear();
            }
        }
        let previous_layout = previous_project.as_ref().and_then(|listing| listing.layout.as_ref());
        let SeparatedBinds { excluded, candidates: binds } = self.separate_node_paths(spec, past, binds);
        for bind in &excluded {
            self.add_other_mount(spec, past, bind)?;
        }

        // Decide which volumes the other mounts need, and declare these volumes in the spec.
        let uses = self.list_uses(spec, past, &binds, previous_layout)?;
        let layout = self.project.listing.as_ref().and_then(|listing| listing.layout.as_ref());
        let arrangement = arrange(state, stack, &uses);
        self.declare_in_place(spec, &binds, &arrangement)?;
        let contents = self.list_source_contents(&binds, &arrangement);
        let mut directories = Directories {
            arrangement,
            contents,
            has_moved: previous_layout.map(locate_project) != layout.map(locate_project),
        };
        Self::declare_volumes(spec, &directories.arrangement);

        // Replace the mounts. A source that is in no volume is one to which nothing can write.
        let mut has_guesses = false;
        for bind in &binds {
            if let Some(mount) = directories.arrangement.find_mount(&bind.offer.source) {
                check_declaration(spec, &mount)?;
                self.add_directory(spec, past, bind, &directories, mount)?;
            } else {
                let is_guess = self.add_read_only(spec, past, bind)?;
                has_guesses |= is_guess;
            }
        }
        for bind in &binds {
            self.add_inner_directories(spec, bind, &mut directories)?;
        }
        self.check_moved_file(spec, &binds, &directories.arrangement, previous_layout)?;
        Ok(!has_guesses)
    }

    /// Returns whether the agents support directories. One such agent is enough. No agent is needed if
    /// the cluster has no nodes yet, or if the stack has directories already.
    fn can_use_directories(&self) -> bool {
        let state = self.contents.state;
        let has_agent_support =
            state.nodes().next().is_none() || state.nodes().any(|node| node.description.has_directories);
        has_agent_support || state.list_directory_volumes(self.contents.stack).next().is_some()
    }

    /// Describes how each mount uses its source. `arrange` puts each use that has `is_writable` into a
    /// volume.
    fn list_uses(
        &mut self,
        spec: &v1::StackSpec,
        past: &PreviousMounts<'_>,
        binds: &[OfferedBind<'a>],
        previous_layout: Option<&ProjectLayout>,
    ) -> Result<Vec<PathUse<'a>>, Status> {
        let had_guesses = previous_layout.is_some_and(|layout| !layout.has_directories);
        let mut uses = Vec::new();
        let mut comparisons = BTreeMap::new();
        // A writable mount allows only one task for each slot. That would end the updates without a gap, and
        // leave a single replica without a canary. So these mounts stay read-only even if their files change.
        let must_stay = |bind: &&OfferedBind<'a>| {
            bind.is_writable
                && find_guessed_version(past, bind.offer).is_some()
                && spec.services.get(&bind.offer.service).is_some_and(overlaps_tasks)
        };
        let kept = Vec::from_iter(binds.iter().filter(must_stay).map(|bind| bind.offer.source.as_str()));
        for bind in binds {
            let offer = bind.offer;
            let is_global = spec.services.get(&offer.service).is_some_and(is_global);
            let needs_volume = if bind.is_writable {
                let stays_read_only =
                    had_guesses && self.stays_uploaded(past, offer, &kept, &mut comparisons)?;
                // A client that does not report the content cannot upload existing data, so it gets no new
                // volume. It keeps those that the stack has.
                !stays_read_only && (offer.content() != Content::Unknown || self.is_directory(&offer.source))
            } else {
                // Read-only files need a volume too, if they are too large to be stored with the stack. Two
                // cases are excluded: a relocated project (read from a repository or from the cluster) has no
                // client that could upload them, and a global service needs them on each node.
                let is_too_large = (offer.meaning(), offer.content()) == (Meaning::Node, Content::Data);
                is_too_large && !self.project.is_relocated && !is_global
            };
            let root = self.find_tree(offer).and_then(|tree| tree.entries.first());
            // If the client suggests a path of the node, the service will probably write to the source. That
            // hint is ignored for a source that is missing now but had files before.
            let has_lost_files = offer.content() == Content::Missing
                && self.find_previous(&offer.service, &offer.source).is_some();
            let is_write_likely = offer.meaning() != Meaning::Project && !has_lost_files;
            uses.push(PathUse {
                service: &offer.service,
                source: &offer.source,
                is_writable: needs_volume,
                is_global,
                is_file: root.is_some_and(|root| root.kind() == Kind::File),
                has_sign: is_write_likely,
                origin: self.find_origin(spec, offer)?,
            });
        }
        Ok(uses)
    }

    /// Returns whether a service of the stack mounts this source as a directory now.
    fn is_directory(&self, source: &str) -> bool {
        self.contents.state.services_of(self.contents.stack).any(|service| {
            service.spec.template.container.directory_mounts().any(|mount| mount.source == source)
        })
    }

    /// Adds the volumes of the directories to the spec, with their backup settings.
    fn declare_volumes(spec: &mut v1::StackSpec, arrangement: &Arrangement) {
        for (name, directory) in arrangement.list_volumes() {
            let declared = spec.volumes.entry(name.to_owned()).or_default();
            // Only a volume that has a node can be backed up or have a standby, so such a volume does not
            // wait for the first write.
            let needs_node = (declared.backup.as_ref().is_some_and(|policy| !policy.is_off)
                || declared.standby.is_some())
                && directory.binding == Binding::OnWrite;
            let binding = if needs_node { Binding::AtStart } else { directory.binding };
            declared.directory = Some((&DirectorySpec { binding, ..directory.clone() }).into());
        }
        share_backups(spec, arrangement);
    }

    /// Returns whether a mount that a guess has made read-only remains read-only. An upgrade must not restart
    /// tasks, so the mount remains read-only until its files or its definition change. `kept` are the
    /// sources that must not get into a volume even then. `comparisons` caches whether the files are the
    /// same, by source and previous version.
    fn stays_uploaded(
        &mut self,
        past: &PreviousMounts<'_>,
        offer: &'a OfferedMount,
        kept: &[&str],
        comparisons: &mut BTreeMap<(&'a str, String), bool>,
    ) -> Result<bool, Status> {
        let Some(version) = find_guessed_version(past, offer) else { return Ok(false) };
        if kept.iter().any(|source| find_inner_path(&offer.source, source).is_some()) {
            return Ok(true);
        }
        let Some(tree) = self.find_tree(offer) else { return Ok(true) };
        let before = self.versions.read_stored(version)?;
        Ok(*comparisons
            .entry((offer.source.as_str(), version.to_owned()))
            .or_insert_with(|| has_same_files(&before, tree)))
    }

    /// Adds a mount whose source is in no volume. Returns true if the mount is writable in the Compose file,
    /// and a guess has made it read-only.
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
                format!("{} stays read-only for now; if the service writes there, add :rw", offer.source),
                /* explanation */ "",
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
        let content = directories.contents.get(&offer.source).cloned().unwrap_or(SourceContent::Nothing);
        let binding = directories.arrangement.find_binding(&offer.source);
        // Files that the mount gets from the project are recorded in `mounted`, so that they are stored with
        // the stack.
        match &content {
            _ if mount.is_in_place => self.add_in_place(spec, bind, &mount)?,
            SourceContent::Data(data) if data.source == offer.source => {
                self.check_data(spec, bind, data, &mount, binding)?;
                if self.find_partial_tree(data).is_some() {
                    self.mounted.insert(data.path());
                }
            }
            SourceContent::Files(_) => _ = self.mounted.insert(offer.path()),
            // The data belongs to a parent of this source, and is checked with the mount of that parent.
            SourceContent::Data(_) => {}
            SourceContent::Nothing => self.warn_about_old_client(offer),
        }
        self.offer_in_place(spec, bind, &mount);
        let previous_mount = past.find_mount(offer);
        let previous_directory = match previous_mount.map(|previous| &previous.kind) {
            Some(MountKind::Directory(directory)) => Some(directory),
            _ => None,
        };
        if previous_directory.is_none_or(|previous| previous.source != offer.source) {
            self.describe_new_directory(offer, &content, &mount);
            if binding == Some(Binding::PerNode) && self.contents.state.volume(&mount.volume).is_none() {
                // The state has no records of the paths of a global service that was removed.
                let text = format!(
                    "data that a node has in {} is not used; to use it, set x-wharf-from: node",
                    bind.path
                );
                self.staged.add_note(offer, text);
            }
        }
        let mount = self.add_files(offer, &content, directories.has_moved, mount)?;
        let has_canary = spec.services.get(&offer.service).is_some_and(|service| service.canary.is_some());
        if has_canary && previous_directory.is_some_and(|previous| previous.version != mount.version) {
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

    /// Warns if a directory has had files, and a client that does not report the content has sent none. Such
    /// a client cannot tell the files of a large directory from its data.
    fn warn_about_old_client(&mut self, offer: &OfferedMount) {
        let OfferedMount { service, source, .. } = offer;
        if offer.content() == Content::Unknown && self.find_previous(service, source).is_some() {
            let text =
                format!("{source} keeps its previous files, because this client sends none; upgrade it");
            self.staged.warn(service, text);
        }
    }

    /// Adds a note to the plan that names the volume of a source.
    fn describe_new_directory(
        &mut self,
        offer: &OfferedMount,
        content: &SourceContent<'_>,
        mount: &DirectoryMount,
    ) {
        let name = if let SourceContent::Files(tree) = content {
            describe_source_files(&offer.source, tree)
        } else {
            offer.source.clone()
        };
        let mut text = format!("{name} is in volume {}", mount.volume);
        if !mount.is_in_place && !self.project.is_relocated {
            text.push_str(" as a copy");
        }
        let is_missing = if mount.is_in_place {
            offer.content() == Content::Missing
        } else {
            matches!(content, SourceContent::Nothing)
        };
        // Only the node knows whether the image has a file at the target. Here, the names give a hint.
        let is_found = self.contents.state.nodes_with_volume_data(&mount.volume).next().is_some();
        if is_missing && !self.has_node(&mount.volume) && !is_found {
            let OfferedMount { source, target, .. } = offer;
            if has_file_names(Path::new(source), Path::new(target)) {
                let warning = format!(
                    "{source} does not exist in the project, and {target} seems to need a file: add it, or new tasks are rejected"
                );
                self.staged.warn(&offer.service, warning);
            } else {
                text.push_str(", and begins as an empty directory");
            }
        }
        self.staged.add_note(offer, text);
    }

    /// Returns whether a volume exists and is placed on a node.
    fn has_node(&self, volume: &str) -> bool {
        self.contents.state.volume(volume).is_some_and(|volume| volume.data.has_home())
    }

    /// Returns `mount` with the version and the lineage of the files that the node merges into its volume. If
    /// the project has no files for the source, the previous version stays.
    ///
    /// The node deletes a file that a new version lacks only if a version of the same *lineage* has brought
    /// the file. So starting a new lineage keeps all files in the volume.
    fn add_files(
        &mut self,
        offer: &OfferedMount,
        content: &SourceContent<'_>,
        has_moved: bool,
        mount: DirectoryMount,
    ) -> Result<DirectoryMount, Status> {
        if mount.is_in_place {
            return Ok(mount);
        }
        let previous = self.find_previous(&offer.service, &mount.source);
        let files = match content {
            SourceContent::Files(tree) => Some(PartialFiles { listing: tree, data_paths: &[] }),
            SourceContent::Data(data) if data.source == mount.source => self.find_partial_tree(data),
            SourceContent::Data(_) | SourceContent::Nothing => None,
        };
        let Some(PartialFiles { listing: tree, data_paths }) = files else {
            let kept = previous.unwrap_or_default();
            return Ok(DirectoryMount {
                version: kept.version.to_owned(),
                lineage: kept.lineage.to_owned(),
                ..mount
            });
        };
        let version = self.versions.add_files(
            &mount.source,
            tree,
            data_paths,
            previous.map(|previous| previous.version),
        )?;
        self.staged.add_differences(&offer.service, &version.changes);
        self.add_delivery(&mount, tree, previous.is_none_or(|previous| previous.version != version.id));
        // In two cases, the files that the new version lacks may be data, and must stay in the volume:
        // * The project has moved. A Git checkout, or a copy on another computer, does not contain the data.
        // * Files count as data now. A small database is uploaded like other files, but is left out once it
        //   has grown.
        let lacks_data = has_moved && version.has_removals;
        let keeps_files = lacks_data || version.has_new_data;
        if lacks_data && self.has_node(&mount.volume) {
            let text = format!(
                "the removed files of {} stay in its volume, because the project has come from another place before",
                mount.source
            );
            self.staged.add_note(offer, text);
        }
        if previous.is_none() && !tree.has_only_placeholders() {
            self.describe_first_files(offer, &mount, tree);
        }
        // A new lineage is named after its first version.
        let lineage = match previous {
            Some(previous) if !keeps_files => previous.lineage.to_owned(),
            _ => version.id.clone(),
        };
        Ok(DirectoryMount { version: version.id.clone(), lineage, ..mount })
    }

    /// Adds mounts for the volumes within the source of a mount. For example, if one service mounts `./app`
    /// and another writes to `./app/uploads`, the first service also needs the volume of `./app/uploads` to
    /// see these writes.
    fn add_inner_directories(
        &mut self,
        spec: &mut v1::StackSpec,
        bind: &OfferedBind<'a>,
        directories: &mut Directories<'a>,
    ) -> Result<(), Status> {
        let offer = bind.offer;
        let Some(container) = find_container(spec, &offer.service) else { return Ok(()) };
        let targets: Vec<String> = container.mounts.iter().map(|mount| mount.target.clone()).collect();
        let Some(outer) = container.mounts.iter().find(|mount| mount.target == offer.target) else {
            return Ok(());
        };
        // A path of the node gets no volumes mounted into it.
        if matches!(outer.kind, Some(mount::Kind::Bind(_))) {
            return Ok(());
        }
        let read_only = outer.read_only;
        for (target, mount) in
            directories.arrangement.list_inner_mounts(&offer.source, &offer.target, &targets)
        {
            let content = directories
                .contents
                .entry(mount.source.clone())
                .or_insert_with(|| self.find_inner_content(offer, &mount.source));
            let mount = self.add_files(offer, content, directories.has_moved, mount)?;
            container.mounts.push(v1::Mount {
                target,
                read_only,
                kind: Some(mount::Kind::Directory(mount.into())),
            });
        }
        Ok(())
    }
}

/// Fails if the stack has settings for a path that is only a part of another volume. Its backups would
/// silently never run.
fn check_declaration(spec: &v1::StackSpec, mount: &DirectoryMount) -> Result<(), Status> {
    let DirectoryMount { source, volume, subpath, .. } = mount;
    let name = format_volume_name(&spec.name, source);
    if subpath.is_empty() || !spec.volumes.contains_key(&name) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "volumes: the settings of {name} would have no effect, because {source} is a part of volume {volume}; give them to that \
         volume; nothing was changed"
    )))
}

/// Copies the backup settings of each directory to the volumes within it, unless these have their own,
/// because containers see all of them as one directory.
fn share_backups(spec: &mut v1::StackSpec, arrangement: &Arrangement) {
    // In reverse order, inner directories come first, so a volume gets the settings of its nearest parent.
    for (name, directory) in arrangement.list_volumes().rev() {
        let Some(backup) = spec.volumes.get(name).and_then(|volume| volume.backup.clone()) else { continue };
        for (_, inner) in arrangement.list_inner(&directory.path) {
            spec.volumes.entry(inner.volume).or_default().backup.get_or_insert_with(|| backup.clone());
        }
    }
}

/// Returns the version of the read-only files that a mount has now, unless the Compose file chooses its
/// meaning or has changed its source.
fn find_guessed_version<'a>(past: &PreviousMounts<'a>, offer: &OfferedMount) -> Option<&'a str> {
    let MountKind::Project { source, version } = &past.find_mount(offer)?.kind else { return None };
    (!offer.is_chosen && *source == offer.source).then_some(version.as_str())
}

/// Returns whether the updates of a service run a new task beside the old task of its slot.
fn overlaps_tasks(service: &v1::ServiceSpec) -> bool {
    service.canary.is_some()
        || service.update.as_ref().is_some_and(|update| update.order == Order::StartFirst.keyword())
}

pub(super) fn is_global(service: &v1::ServiceSpec) -> bool {
    matches!(service.mode, Some(v1::service_spec::Mode::Global(_) | v1::service_spec::Mode::GlobalJob(_)))
}
