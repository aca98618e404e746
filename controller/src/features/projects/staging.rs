//! Prepares the Compose project of a request to plan or apply a stack.
//!
//! The client sends a *listing* (a tree of files with the digests of their chunks) and an *offer* for each
//! relative bind mount. `StagedProject::take` then:
//!
//! 1. replaces each offered mount in the spec by a volume, by read-only files, or by a path of the node,
//! 2. gives the files of each mount, and the whole project, a *version*: the id of their listing,
//! 3. collects the listings and chunks that the cluster lacks, and notes for the plan.
//!
//! *Data* is content that cannot be stored with the stack, such as a database. A *source* is the relative
//! path of a mount, such as `./data`. A *directory* is the volume of a writable source.
//!
//! Nothing is stored yet. The client uploads the missing chunks, and the listings are stored when the stack
//! is applied. `Staging` holds the working data of these steps; other modules add methods to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tonic::Status;

use super::{
    contents::Contents,
    last_apply::LastApply,
    mount_kinds::{Decision, Initial, PreviousMounts},
    versions::{NewContents, Versions, remove_details},
};
use crate::{
    access::{Requester, refuse},
    core::propose::WriteError,
    features::volume_jobs::Delivery,
};
use wharf_model::{MountKind, ProjectContent, ServiceName, StackSpec, ids::Timestamp};
use wharf_proto::{
    convert::{check_name, check_text},
    project::join_paths,
    remarks::NoteKind,
    v1::{
        self, OfferedMount, PlanStackResponse, PlannedNote, PlannedUpload, ProjectEntry, ProjectListing,
        ProjectMount, mount, offered_mount::Content, project_entry::Kind,
    },
};
use wharf_replicated::{
    command::{Command, Envelope},
    diff::Difference,
    state::State,
};

/// Largest number of mounts in a project.
const MAX_MOUNTS: usize = 1024;
/// Largest number of files of a new mount that a plan names.
const MAX_NAMED_FILES: usize = 8;

/// What an offered mount has become, if it is not a directory of the stack.
#[derive(PartialEq, Eq)]
pub(super) enum MountOutcome {
    /// The files are uploaded with the stack.
    ReadOnlyFiles,
    /// The mount remains a bind mount of a path on the node.
    NodePath,
    /// The stack's spec has no such mount.
    NotInSpec,
}

/// Project of a request.
#[derive(Default)]
pub struct StagedProject {
    stack: String,
    /// Version of the whole project; `None` if the request has none, or the cluster cannot store it.
    version: Option<Arc<str>>,
    /// Listings and chunks that the cluster lacks.
    new: NewContents,
    /// Notes that the plan shows only if their service changes.
    notes: Vec<PlannedNote>,
    /// Notes and warnings that the plan shows even if their service stays as it is.
    reminders: Vec<PlannedNote>,
    /// Existing data that no node has yet, by source. Each has the full name of a service that mounts it.
    pub(super) uploads: BTreeMap<String, (String, PlannedUpload)>,
    /// Other directories that get a new volume, by source. Each can stay in place, or says why not.
    pub(super) copied_directories: BTreeMap<String, PlannedUpload>,
    /// Sources that are used in place at another path than theirs, by source.
    pub(super) moved_directories: BTreeMap<String, PlannedUpload>,
    /// Paths that are used in place, and that the client has to create.
    pub(super) missing_directories: BTreeSet<String>,
    /// Sources with data in a volume, whose offers lack a digest.
    pub(super) undigested_sources: BTreeSet<String>,
    /// Files that may conflict with what containers have written, by source.
    pub(super) deliveries: BTreeMap<String, Delivery>,
    /// Changed files, by the full name of their service.
    differences: BTreeMap<String, Vec<v1::Difference>>,
    /// Differences from the project of the stack's last apply.
    pub(crate) last_apply: LastApply,
}

impl StagedProject {
    /// Takes the project out of a requested spec, and replaces the relative bind mounts.
    pub(crate) fn take(
        requester: &Requester<'_>,
        state: &State,
        spec: Option<&mut v1::StackSpec>,
    ) -> Result<Self, Status> {
        let Some(spec) = spec else { return Ok(StagedProject::default()) };
        let Some(project) = spec.project.take() else { return Ok(StagedProject::default()) };
        // Check the permission first, because the errors below could reveal what the stack contains.
        requester.rights.check_creation(&spec.name).map_err(refuse)?;
        check_name("name", &spec.name)?;
        check_project(&project)?;
        let stack = spec.name.clone();
        let staged = StagedProject { stack: stack.clone(), ..StagedProject::default() };
        let key = match requester.vault.key_for_new_data(state) {
            Ok(key) => key,
            // A cluster that has lost its encryption key can still apply stacks without relative mounts, but
            // does not store their project. A new cluster (with an empty vault) gets the error instead,
            // because it will have its key in a moment.
            Err(_)
                if project.mounts.is_empty()
                    && state.cluster().is_some_and(|info| !info.vault.is_empty()) =>
            {
                return Ok(staged);
            }
            Err(status) => return Err(status),
        };
        StagedProject::create(&Contents::new(key, state, &stack), &project, spec, requester.now)
    }

    /// Replaces the bind mounts of `spec` that a checked project offers. It uses neither a clock nor the
    /// network.
    ///
    /// # Errors
    /// If a service would lack files or data.
    pub fn create(
        contents: &Contents<'_>,
        project: &v1::Project,
        spec: &mut v1::StackSpec,
        now: Timestamp,
    ) -> Result<Self, Status> {
        let staged = StagedProject { stack: contents.stack.to_owned(), ..StagedProject::default() };
        let now_seconds = now.0 / 1000;
        let mut staging = Staging::new(staged, contents, project, now_seconds);
        staging.add_project(spec)?;
        Ok(StagedProject { new: staging.versions.new, ..staging.staged })
    }

    /// Writes the version of this project into the spec that will be proposed.
    pub fn set_version(&self, spec: &mut StackSpec) {
        if let Some(version) = &self.version {
            spec.project = version.to_string();
        }
    }

    /// Returns the files that the nodes have to check for conflicts before the stack is applied.
    pub(crate) fn take_deliveries(&mut self) -> Vec<Delivery> {
        std::mem::take(&mut self.deliveries).into_values().collect()
    }

    /// Returns the digests of the chunks that the client has to upload.
    pub(crate) fn list_missing(&self) -> Vec<String> {
        self.new.chunks.keys().cloned().collect()
    }

    /// Returns a command for a dry run of the upload: it stores the new listings, and empty chunks of the
    /// right size.
    pub fn create_dry_upload(&self) -> Option<Command> {
        if self.new.listings.is_empty() {
            return None;
        }
        let mut contents = self.new.listings.clone();
        for (id, size) in self.new.chunks.values() {
            contents
                .insert(id.clone(), Arc::new(ProjectContent { size: *size, ..ProjectContent::default() }));
        }
        Some(Command::StoreProjectContents { stack: self.stack.clone(), contents })
    }

    /// Returns the state as it will be after the upload, except for the bytes of the chunks. Fails if the
    /// upload would.
    pub(crate) fn simulate_upload(&self, requester: &Requester<'_>, state: &State) -> Result<State, Status> {
        let mut state = state.clone();
        let Some(command) = self.create_dry_upload() else { return Ok(state) };
        requester.check(&state, &command)?;
        let envelope = Envelope { at: state.now(), request: None, command, audit: None };
        state.execute(&envelope).0.map_err(WriteError::Rejected)?;
        Ok(state)
    }

    /// Returns the commands that store the listings, once the cluster has all chunks.
    pub(crate) fn into_store_commands(self) -> Vec<Command> {
        let sizes = self.new.listings.into_iter().map(|(id, listing)| {
            let size = usize::try_from(listing.measure()).unwrap_or(usize::MAX);
            ((id, listing), size)
        });
        let batches = wharf_proto::project::split_into_batches(sizes).into_iter();
        let commands = batches.map(|batch| Command::StoreProjectContents {
            stack: self.stack.clone(),
            contents: batch.into_iter().collect(),
        });
        commands.collect()
    }

    /// Adds the changed files and the meaning of the mounts to the services that a plan changes.
    pub(crate) fn add_to_plan(mut self, state: &State, plan: &mut PlanStackResponse) {
        let mut changed = BTreeSet::new();
        for change in
            plan.changes.iter_mut().filter(|change| matches!(change.action.as_str(), "create" | "update"))
        {
            change.settings.extend(self.differences.remove(&change.service).unwrap_or_default());
            changed.insert(change.service.clone());
        }
        plan.notes.extend(self.notes.into_iter().filter(|note| changed.contains(&note.service)));
        plan.notes.extend(self.reminders);
        plan.copied_directories.extend(self.copied_directories.into_values());
        plan.moved_directories.extend(self.moved_directories.into_values());
        plan.missing_directories.extend(self.missing_directories);
        plan.undigested_sources.extend(self.undigested_sources);
        for (service, upload) in self.uploads.into_values() {
            let node = choose_upload_node(state, plan, &service, &upload.volume);
            plan.uploads.push(PlannedUpload { node: node.unwrap_or_default(), ..upload });
        }
    }

    /// Fails if the stack would start without the existing data of a mount.
    pub(crate) fn check_uploads(&self) -> Result<(), Status> {
        let Some((source, (service, _))) = self.uploads.first_key_value() else { return Ok(()) };
        Err(Status::failed_precondition(format!(
            "{service}: {source} has data that no node has yet; to upload it, run wharf apply on the machine with it"
        )))
    }

    pub(super) fn format_service_name(&self, service: &str) -> String {
        ServiceName::new(&self.stack, service).to_string()
    }

    pub(super) fn add_note(&mut self, offer: &OfferedMount, text: String) {
        self.add_explained_note(offer, text, /* explanation */ "");
    }

    /// Adds a note with an explanation that the notes about other mounts may share.
    pub(super) fn add_explained_note(&mut self, offer: &OfferedMount, fact: String, explanation: &str) {
        let service = self.format_service_name(&offer.service);
        self.notes.push(PlannedNote::note(NoteKind::Files, service, fact).explain(explanation));
    }

    /// Adds a note that the plan shows even if the service stays as it is.
    pub(super) fn remind(&mut self, service: &str, fact: String, explanation: &str) {
        let service = self.format_service_name(service);
        self.reminders.push(PlannedNote::note(NoteKind::Files, service, fact).explain(explanation));
    }

    pub(super) fn warn(&mut self, service: &str, text: String) {
        self.reminders.push(PlannedNote::warning(NoteKind::Files, self.format_service_name(service), text));
    }

    pub(super) fn add_differences(&mut self, service: &str, differences: &[Difference]) {
        let service = self.format_service_name(service);
        self.differences.entry(service).or_default().extend(differences.iter().cloned().map(Into::into));
    }
}

/// Returns the name of the node to which the client uploads the existing data of a volume.
fn choose_upload_node(
    state: &State,
    plan: &PlanStackResponse,
    service: &str,
    volume: &str,
) -> Option<String> {
    if let Some(volume) = state.volume(volume)
        && let Some(node) = volume.data.list_homes().find_map(|node| state.node(node))
    {
        return Some(node.name.clone());
    }
    if let Some(task) = plan.placements.iter().find(|task| task.service == service) {
        return Some(task.node.clone());
    }
    // No node fits the service's tasks. Tasks that only wait for another service do not count.
    if plan.unplaced.iter().any(|failure| failure.service == service && !failure.awaits_dependency) {
        return None;
    }
    // The service has no task to place yet, like a job with a schedule, so any node will do.
    let node = state.nodes().find(|node| node.is_schedulable() && node.description.has_directories)?;
    Some(node.name.clone())
}

fn check_project(project: &v1::Project) -> Result<(), Status> {
    if project.mounts.len() > MAX_MOUNTS {
        return Err(Status::invalid_argument(format!(
            "the project has more than {MAX_MOUNTS} relative mounts"
        )));
    }
    for offer in &project.mounts {
        let texts = [offer.source.as_str(), offer.path(), offer.reason.as_str()];
        texts.into_iter().try_for_each(|text| check_text("project.mounts", text))?;
    }
    super::limits::check_trees(project)?;
    match &project.listing {
        Some(listing) if listing.layout.is_some() => Ok(listing.check()?),
        _ => Err(Status::invalid_argument("project.listing: is missing, or has no layout")),
    }
}

/// Bind mount of a request that its project offers.
pub(super) struct OfferedBind<'a> {
    pub(super) offer: &'a OfferedMount,
    /// Absolute path on the client's machine. It is made up if the project was read from a repository or from
    /// the cluster.
    pub(super) path: String,
    pub(super) is_writable: bool,
    /// True if mounts propagate, which only makes sense for a path of the node.
    pub(super) propagates: bool,
}

/// Files that a service has now for a source.
#[derive(Clone, Copy, Default)]
pub(super) struct PreviousFiles<'a> {
    /// Empty if the source has no files.
    pub(super) version: &'a str,
    /// Id that is shared by the versions that replace each other in a directory.
    pub(super) lineage: &'a str,
}

/// Offered files of a source, without its data.
pub(super) struct PartialFiles<'a> {
    pub(super) listing: &'a ProjectListing,
    /// Sorted paths that the listing leaves out, because they are data.
    pub(super) data_paths: &'a [String],
}

/// Project while its mounts are decided.
pub(super) struct Staging<'a> {
    pub(super) staged: StagedProject,
    pub(super) contents: &'a Contents<'a>,
    pub(super) project: &'a v1::Project,
    pub(super) versions: Versions<'a>,
    /// Volumes as the request declares them. The spec also gets the settings that follow from these.
    pub(super) declared_volumes: BTreeMap<String, v1::VolumeSpec>,
    /// Paths of the offered files that mounts use. These files become part of the stored project.
    pub(super) mounted: BTreeSet<&'a str>,
    /// Versions of the initial files that services have already, by path. These are the files with which a
    /// path of a node begins if it is missing. They stay part of the stored project.
    kept: BTreeMap<&'a str, String>,
    /// Files that the stack's services have now, by source and service.
    previous: BTreeMap<&'a str, BTreeMap<&'a str, PreviousFiles<'a>>>,
}

/// Returns the container of a service in a request.
pub(super) fn find_container<'a>(
    spec: &'a mut v1::StackSpec,
    service: &str,
) -> Option<&'a mut v1::ContainerSpec> {
    spec.services.get_mut(service)?.template.as_mut()?.container.as_mut()
}

impl<'a> Staging<'a> {
    fn new(staged: StagedProject, contents: &'a Contents<'a>, project: &'a v1::Project, now: u64) -> Self {
        let mut previous: BTreeMap<&str, BTreeMap<&str, PreviousFiles<'_>>> = BTreeMap::new();
        for service in contents.state.services_of(contents.stack) {
            for mount in &service.spec.template.container.mounts {
                let (source, files) = match &mount.kind {
                    // Read-only files have no lineage yet, so it begins with their version.
                    MountKind::Project { source, version } => {
                        (source, PreviousFiles { version, lineage: version })
                    }
                    MountKind::Directory(mount) => {
                        (&mount.source, PreviousFiles { version: &mount.version, lineage: &mount.lineage })
                    }
                    MountKind::Bind { .. } | MountKind::Volume { .. } | MountKind::Tmpfs { .. } => continue,
                };
                previous.entry(source.as_str()).or_default().insert(&service.name.service, files);
            }
        }
        let versions = Versions::new(contents, now);
        Staging {
            staged,
            contents,
            project,
            versions,
            declared_volumes: BTreeMap::new(),
            mounted: BTreeSet::new(),
            kept: BTreeMap::new(),
            previous,
        }
    }

    /// Replaces the offered mounts in the spec, and gives the whole project a version.
    fn add_project(&mut self, spec: &mut v1::StackSpec) -> Result<(), Status> {
        let project = self.project;
        let contents = self.contents;
        self.declared_volumes.clone_from(&spec.volumes);
        let mut client_listing = project.listing.clone().unwrap_or_default();
        // A relocated project was read from a repository or from the cluster, and has a made-up root.
        let relocated_root = if project.is_relocated {
            client_listing.layout.as_ref().map(|layout| layout.root.clone())
        } else {
            None
        };
        let past = PreviousMounts::new(contents.state, contents.stack, relocated_root.as_deref());
        let binds = project.mounts.iter().filter_map(|offer| {
            let mounts = &find_container(spec, &offer.service)?.mounts;
            let mount = mounts.iter().find(|mount| mount.target == offer.target)?;
            let Some(mount::Kind::Bind(bind)) = &mount.kind else { return None };
            let propagates = !matches!(bind.propagation(), "" | "private" | "rprivate");
            Some(OfferedBind { offer, path: bind.source.clone(), is_writable: !mount.read_only, propagates })
        });
        let binds: Vec<OfferedBind<'a>> = binds.collect();
        let has_directories = self.add_mounts(spec, &past, binds)?;
        if let Some(layout) = &mut client_listing.layout {
            layout.has_directories = has_directories;
            self.staged.last_apply.keep_idle_variables(layout);
            layout.uploaded_digests = self.collect_digests()?;
        }
        let whole = self.build_project_listing(client_listing)?;
        self.staged.version = Some(self.versions.add_listing(&whole)?);
        Ok(())
    }

    /// Returns the listing of the whole project: the files that the client has read to load it
    /// (`client_listing`), and the files of its mounts.
    fn build_project_listing(&mut self, client_listing: ProjectListing) -> Result<ProjectListing, Status> {
        let project = self.project;
        // Of several entries with the same path, `from_entries` keeps the first. The client's directories are
        // split off and appended last, because only the listing of a mount has the real mode of its
        // directory.
        let mut entries: Vec<ProjectEntry> = client_listing.entries.iter().map(remove_details).collect();
        entries.sort_by_key(|entry| entry.kind() == Kind::Directory);
        let directories = entries.split_off(entries.partition_point(|entry| entry.kind() != Kind::Directory));
        for path in &self.mounted {
            let partial = || project.partial_trees.get(*path)?.listing.as_ref();
            let tree = project.trees.get(*path).or_else(partial);
            if let Some(tree) = tree {
                entries.extend(move_entries(tree, path));
            }
        }
        for (path, version) in std::mem::take(&mut self.kept) {
            entries.extend(move_entries(&*self.versions.read_stored(&version)?, path));
        }
        let whole = ProjectListing {
            layout: client_listing.layout,
            ..ProjectListing::from_entries(entries.into_iter().chain(directories))
        };
        whole.check()?;
        Ok(whole)
    }

    /// Makes a mount that is not a directory of the stack a path of the node, or read-only files.
    pub(super) fn add_other_mount(
        &mut self,
        spec: &mut v1::StackSpec,
        past: &PreviousMounts<'_>,
        bind: &OfferedBind<'a>,
    ) -> Result<MountOutcome, Status> {
        let offer = bind.offer;
        let Some(container) = find_container(spec, &offer.service) else {
            return Ok(MountOutcome::NotInSpec);
        };
        let Some(mount) = container.mounts.iter_mut().find(|mount| mount.target == offer.target) else {
            return Ok(MountOutcome::NotInSpec);
        };
        match past.decide(offer, &bind.path) {
            Decision::Upload { previous } => {
                let tree = self.use_tree(offer)?;
                // A new service builds on the version of another service with this source, so that their
                // files have the same modification times.
                let base =
                    previous.or_else(|| Some(self.find_previous(&offer.service, &offer.source)?.version));
                let version = self.versions.add_files(&offer.source, tree, &[], base)?;
                if previous.is_some() {
                    self.staged.add_differences(&offer.service, &version.changes);
                } else {
                    let hint = if mount.read_only { "" } else { ", and is mounted read-only" };
                    let text = format!(
                        "{} is uploaded with the stack{hint}",
                        describe_source_files(&offer.source, tree)
                    );
                    self.staged.add_note(offer, text);
                }
                mount.kind = Some(mount::Kind::Project(ProjectMount {
                    source: offer.source.clone(),
                    version: version.id.clone(),
                }));
                mount.read_only = true;
                Ok(MountOutcome::ReadOnlyFiles)
            }
            Decision::KeepOnNode { path, initial, note } => {
                if let Some(mount::Kind::Bind(bind)) = &mut mount.kind {
                    path.clone_into(&mut bind.source);
                    // A read-only path that the project lacks is probably mistyped or forgotten. If a node
                    // created it, it would remain an empty path of the node after the files are added. A
                    // mount that the service has already keeps its setting, so that its tasks stay.
                    let was_created = matches!(
                        past.find_mount(offer).map(|previous| &previous.kind),
                        Some(MountKind::Bind { source, create_host_path: true, .. }) if source == path
                    );
                    if mount.read_only && offer.content() == Content::Missing && !was_created {
                        bind.create_host_path = false;
                    }
                }
                // A node that lacks the path creates it with these initial files.
                let version = match initial {
                    Initial::Nothing => None,
                    Initial::Offered => {
                        let tree = self.use_tree(offer)?;
                        Some(
                            self.versions
                                .add_files(&offer.source, tree, &[], /* previous */ None)?
                                .id
                                .clone(),
                        )
                    }
                    Initial::Kept(version) => {
                        if let Some(path) = offer.path.as_deref() {
                            self.kept.insert(path, version.to_owned());
                        }
                        Some(version.to_owned())
                    }
                };
                if let Some(version) = version {
                    container.initial_files.insert(offer.target.clone(), version);
                }
                if let Some((fact, explanation)) = note {
                    self.staged.add_explained_note(offer, fact, explanation);
                }
                Ok(MountOutcome::NodePath)
            }
        }
    }

    /// Returns the files that a service has now for a source. If it has none, returns the files of another
    /// service of the stack.
    pub(super) fn find_previous(&self, service: &str, source: &str) -> Option<PreviousFiles<'a>> {
        let services = self.previous.get(source)?;
        let mut candidates = services.get(service).into_iter().chain(services.values());
        candidates.find(|files| !files.version.is_empty()).copied()
    }

    /// Returns whether a service of the stack has this source now, with or without files.
    pub(super) fn is_mounted(&self, source: &str) -> bool {
        self.previous.contains_key(source)
    }

    /// Returns the offered files of a mount.
    pub(super) fn find_tree(&self, offer: &OfferedMount) -> Option<&'a ProjectListing> {
        self.project.trees.get(offer.path.as_deref()?)
    }

    /// Returns the other files of a mount, if only parts of its source are data.
    pub(super) fn find_partial_tree(&self, offer: &OfferedMount) -> Option<PartialFiles<'a>> {
        let partial = self.project.partial_trees.get(offer.path.as_deref()?)?;
        Some(PartialFiles { listing: partial.listing.as_ref()?, data_paths: &partial.data })
    }

    /// Returns the offered files of a mount that needs them, and adds them to the stored project.
    fn use_tree(&mut self, offer: &'a OfferedMount) -> Result<&'a ProjectListing, Status> {
        let tree = self.find_tree(offer).ok_or_else(|| refuse_lost_files(offer))?;
        self.mounted.insert(offer.path());
        Ok(tree)
    }
}

/// Returns the error for a mount whose files can no longer be stored with the stack, so that their changes
/// would not arrive.
pub(super) fn refuse_lost_files(offer: &OfferedMount) -> Status {
    let OfferedMount { service, source, reason, .. } = offer;
    Status::failed_precondition(format!(
        "services.{service}: {source} was uploaded with the stack so far, but now {reason}. Change that, or set \
         x-wharf-from: node to use a path of the node; nothing was changed"
    ))
}

/// Returns the entries of a listing with the paths that they have if its root is at `path`.
pub(super) fn move_entries(listing: &ProjectListing, path: &str) -> Vec<ProjectEntry> {
    let entries = listing.entries.iter();
    entries
        .map(|entry| ProjectEntry { path: join_paths(path, &entry.path), ..remove_details(entry) })
        .collect()
}

/// Returns a source with the names of its first files, such as `./conf (a.yml, b.yml)`.
pub(super) fn describe_source_files(source: &str, tree: &ProjectListing) -> String {
    // The first entry is the source itself.
    let files = tree.entries.iter().skip(1).filter(|entry| entry.kind() != Kind::Directory);
    match format_first_paths(files.map(|entry| &entry.path)) {
        names if names.is_empty() => source.to_owned(),
        names => format!("{source} ({names})"),
    }
}

/// Returns the first paths of a list, and the number of the others.
pub(super) fn format_first_paths<'a>(mut paths: impl Iterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(paths.by_ref().take(MAX_NAMED_FILES).map(String::as_str)).join(", ");
    match paths.count() {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
