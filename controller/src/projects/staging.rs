//! Prepares the project of a request: gives its mounts their meaning, and finds the contents that the cluster lacks.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use prost::Message;
use tonic::Status;

use super::{
    contents::Contents,
    meaning::{Decision, Initial, Past},
};
use crate::{
    control_api::{Call, refuse},
    propose::WriteError,
};
use wharf_cluster::{
    command::{Command, Envelope},
    level::Level,
    model::{ProjectContent, ServiceName, StackSpec},
    state::State,
};
use wharf_proto::{
    convert::{check_name, check_text},
    project::join_paths,
    v1::{
        self, OfferedMount, PlanStackResponse, PlannedNote, ProjectEntry, ProjectListing, ProjectMount,
        mount, offered_mount::Meaning, project_entry::Kind,
    },
};

/// Largest number of mounts in a project.
const MAX_MOUNTS: usize = 1024;
/// Largest number of changed files of a mount that a plan names.
const MAX_NAMED_CHANGES: usize = 20;
/// Largest number of files of a new mount that a plan names.
const MAX_NAMED_FILES: usize = 8;

/// Project of a request.
#[derive(Default)]
pub(crate) struct StagedProject {
    stack: String,
    /// Version of the whole project; `None` if the request has none, or the cluster cannot store it.
    version: Option<Arc<str>>,
    /// Listings that the cluster lacks, by version.
    listings: BTreeMap<Arc<str>, Arc<ProjectContent>>,
    /// Chunks that the cluster lacks, by digest: their ids and sizes.
    missing: BTreeMap<String, (Arc<str>, u64)>,
    notes: Vec<PlannedNote>,
    /// Changed files, by the full name of their service.
    differences: BTreeMap<String, Vec<String>>,
}

impl StagedProject {
    /// Takes the project out of a requested spec, and replaces the bind mounts whose files travel.
    pub(crate) fn take(call: &Call, state: &State, spec: Option<&mut v1::StackSpec>) -> Result<Self, Status> {
        let Some(spec) = spec else { return Ok(StagedProject::default()) };
        let Some(project) = spec.project.take() else { return Ok(StagedProject::default()) };
        // Later errors could tell what the stack contains.
        call.rights().check_creation(&spec.name).map_err(refuse)?;
        check_name("name", &spec.name)?;
        check_project(&project)?;
        let stack = spec.name.clone();
        let mut staged = StagedProject { stack: stack.clone(), ..StagedProject::default() };
        if state.level() < Level::SIXTH {
            staged.leave_mounts(state, &project)?;
            return Ok(staged);
        }
        let key = match call.vault.key_for_new_data(state) {
            Ok(key) => key,
            // A new cluster has its key in a moment. One that has lost it can still apply stacks without files.
            Err(_)
                if project.mounts.is_empty()
                    && state.cluster().is_some_and(|info| !info.vault.is_empty()) =>
            {
                return Ok(staged);
            }
            Err(status) => return Err(status),
        };
        let contents = Contents::new(key, state, &stack);
        let mut staging = Staging {
            staged,
            contents: &contents,
            project: &project,
            mounted: BTreeMap::new(),
            stored: BTreeMap::new(),
        };
        staging.add_project(spec)?;
        Ok(staging.staged)
    }

    /// Leaves all mounts as they are, because the cluster has controllers that cannot store files.
    fn leave_mounts(&mut self, state: &State, project: &v1::Project) -> Result<(), Status> {
        for offer in project.mounts.iter().filter(|offer| offer.meaning() == Meaning::Project) {
            if offer.is_chosen {
                return Err(WriteError::Level { needed: Level::SIXTH, cluster: state.level() }.into());
            }
            let text = format!(
                "{} is a path of the node, because files only travel once every controller is upgraded",
                offer.source
            );
            self.add_note(offer, text);
        }
        Ok(())
    }

    /// Makes a converted spec name this project.
    pub(crate) fn set_version(&self, spec: &mut StackSpec) {
        if let Some(version) = &self.version {
            spec.project = version.to_string();
        }
    }

    /// Returns the digests of the chunks that the client has to upload.
    pub(crate) fn list_missing(&self) -> Vec<String> {
        self.missing.keys().cloned().collect()
    }

    /// Returns the state as it will be after the upload, except for the bytes of the chunks. Fails if the upload would.
    pub(crate) fn simulate_upload(&self, call: &Call, state: &State) -> Result<State, Status> {
        let mut state = state.clone();
        if self.listings.is_empty() {
            return Ok(state);
        }
        let mut contents = self.listings.clone();
        for (id, size) in self.missing.values() {
            contents
                .insert(id.clone(), Arc::new(ProjectContent { size: *size, ..ProjectContent::default() }));
        }
        let command = Command::StoreProjectContents { stack: self.stack.clone(), contents };
        call.check(&state, &command)?;
        let envelope = Envelope { at: state.now(), request: None, command, audit: None };
        state.execute(&envelope).0.map_err(WriteError::Rejected)?;
        Ok(state)
    }

    /// Stores the listings, once the cluster has all chunks.
    pub(crate) async fn store_listings(self, call: &Call) -> Result<(), Status> {
        let sizes = self.listings.into_iter().map(|(id, listing)| {
            let size = usize::try_from(listing.measure()).unwrap_or(usize::MAX);
            ((id, listing), size)
        });
        let batches = wharf_proto::project::split_into_batches(sizes);
        for batch in batches {
            let contents = batch.into_iter().collect();
            super::store(call, Command::StoreProjectContents { stack: self.stack.clone(), contents }).await?;
        }
        Ok(())
    }

    /// Adds the changed files and the meaning of the mounts to the services that a plan changes.
    pub(crate) fn add_to_plan(mut self, plan: &mut PlanStackResponse) {
        for change in
            plan.changes.iter_mut().filter(|change| matches!(change.action.as_str(), "create" | "update"))
        {
            change.differences.extend(self.differences.remove(&change.service).unwrap_or_default());
            plan.notes.extend(self.notes.iter().filter(|note| note.service == change.service).cloned());
        }
    }

    fn name_service(&self, offer: &OfferedMount) -> String {
        ServiceName::new(&self.stack, &offer.service).to_string()
    }

    fn add_note(&mut self, offer: &OfferedMount, text: String) {
        self.notes.push(PlannedNote { service: self.name_service(offer), text, is_warning: false });
    }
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
    project.trees.values().try_for_each(ProjectListing::check)?;
    super::limits::check_trees(&project.trees)?;
    match &project.listing {
        Some(listing) if listing.layout.is_some() => Ok(listing.check()?),
        _ => Err(Status::invalid_argument("project.listing: is missing, or has no layout")),
    }
}

/// Project while its mounts are decided.
struct Staging<'a> {
    staged: StagedProject,
    contents: &'a Contents<'a>,
    project: &'a v1::Project,
    /// Versions of the offered files that mounts use, by path.
    mounted: BTreeMap<&'a str, Arc<str>>,
    /// Listings of the cluster that were decrypted, by version.
    stored: BTreeMap<String, ProjectListing>,
}

impl<'a> Staging<'a> {
    fn add_project(&mut self, spec: &mut v1::StackSpec) -> Result<(), Status> {
        let (project, contents) = (self.project, self.contents);
        let given = project.listing.clone().unwrap_or_default();
        let root = given.layout.as_ref().map(|layout| layout.root.clone()).filter(|_| project.is_relocated);
        let past = Past::new(contents.state, contents.stack, root.as_deref());
        // Initial files that services have already, by path. They stay part of the stored project.
        let mut kept: BTreeMap<&str, String> = BTreeMap::new();
        for offer in &project.mounts {
            let template =
                spec.services.get_mut(&offer.service).and_then(|service| service.template.as_mut());
            let Some(container) = template.and_then(|template| template.container.as_mut()) else { continue };
            let Some(mount) = container.mounts.iter_mut().find(|mount| mount.target == offer.target) else {
                continue;
            };
            let Some(mount::Kind::Bind(bind)) = &mut mount.kind else { continue };
            let source = bind.source.clone();
            match past.decide(offer, &source) {
                Decision::Travel { previous } => {
                    let version = self.add_mount(offer, previous, mount.read_only)?;
                    mount.kind =
                        Some(mount::Kind::Project(ProjectMount { source: offer.source.clone(), version }));
                    mount.read_only = true;
                }
                Decision::Stay { path, initial, note } => {
                    path.clone_into(&mut bind.source);
                    let version = match initial {
                        Initial::Nothing => None,
                        Initial::Offered => Some(self.add_tree(offer)?.0),
                        Initial::Kept(version) => {
                            kept.extend(offer.path.as_deref().map(|path| (path, version.to_owned())));
                            Some(version.to_owned())
                        }
                    };
                    container.initial_files.extend(version.map(|version| (offer.target.clone(), version)));
                    if let Some(note) = note {
                        self.staged.add_note(offer, note);
                    }
                }
            }
        }
        let mut entries = given.entries;
        // The files of a mount have the real mode of its directory. The first entry with a path counts.
        entries.sort_by_key(|entry| entry.kind() == Kind::Directory);
        let directories = entries.split_off(entries.partition_point(|entry| entry.kind() != Kind::Directory));
        for path in self.mounted.keys() {
            entries.extend(project.trees.get(*path).into_iter().flat_map(|tree| move_entries(tree, path)));
        }
        for (path, version) in kept {
            entries.extend(move_entries(self.read_stored(&version)?, path));
        }
        let whole = ProjectListing {
            layout: given.layout,
            ..ProjectListing::from_entries(entries.into_iter().chain(directories))
        };
        whole.check()?;
        self.staged.version = Some(self.add_listing(&whole)?);
        Ok(())
    }

    /// Adds the files of a mount that travels, and tells the user about them. Returns their version.
    fn add_mount(
        &mut self,
        offer: &'a OfferedMount,
        previous: Option<&str>,
        is_read_only: bool,
    ) -> Result<String, Status> {
        let (version, tree) = self.add_tree(offer)?;
        match previous {
            None => self.staged.add_note(offer, describe_new_mount(&offer.source, tree, is_read_only)),
            Some(previous) if previous != version => {
                let changes = describe_changes(&offer.source, self.read_stored(previous)?, tree);
                let service = self.staged.name_service(offer);
                self.staged.differences.entry(service).or_default().extend(changes);
            }
            Some(_) => {}
        }
        Ok(version)
    }

    /// Adds the offered files of a mount. Returns their version and their listing.
    fn add_tree(&mut self, offer: &'a OfferedMount) -> Result<(String, &'a ProjectListing), Status> {
        let project = self.project;
        let Some((path, tree)) =
            offer.path.as_deref().and_then(|path| Some((path, project.trees.get(path)?)))
        else {
            let OfferedMount { service, source, reason, .. } = offer;
            return Err(Status::failed_precondition(format!(
                "services.{service}: {source} has travelled with the stack so far, but now {reason}. Change that, or set \
                 x-wharf-from: node to use a path of the node; nothing was changed"
            )));
        };
        let version = match self.mounted.get(path) {
            Some(version) => version.clone(),
            None => self.add_listing(tree)?,
        };
        self.mounted.insert(path, version.clone());
        Ok((version.to_string(), tree))
    }

    /// Returns the version of a listing, and records what the cluster lacks of it.
    fn add_listing(&mut self, listing: &ProjectListing) -> Result<Arc<str>, Status> {
        let (contents, encoded) = (self.contents, listing.encode_to_vec());
        let version = contents.name_listing(&encoded);
        if contents.state.project_content(contents.stack, &version).is_some() {
            return Ok(version);
        }
        let mut parts = Vec::new();
        for (digest, size) in listing.chunks() {
            let (id, size) = (contents.name_chunk(digest), size as u64);
            match contents.state.project_content(contents.stack, &id) {
                None => drop(self.staged.missing.insert(digest.to_owned(), (id.clone(), size))),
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
        self.staged.listings.insert(version.clone(), contents.seal(&version, &encoded, parts)?);
        Ok(version)
    }

    fn read_stored(&mut self, version: &str) -> Result<&ProjectListing, Status> {
        Ok(match self.stored.entry(version.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(self.contents.read_listing(version)?),
        })
    }
}

/// Returns the entries of a listing with the paths that they have if its root is at `path`.
fn move_entries(listing: &ProjectListing, path: &str) -> Vec<ProjectEntry> {
    let entries = listing.entries.iter();
    entries.map(|entry| ProjectEntry { path: join_paths(path, &entry.path), ..entry.clone() }).collect()
}

fn describe_new_mount(source: &str, tree: &ProjectListing, is_read_only: bool) -> String {
    let files = tree.entries.iter().skip(1).filter(|entry| entry.kind() != Kind::Directory);
    let mut names: Vec<&str> = files.map(|entry| entry.path.as_str()).collect();
    let more = names.split_off(names.len().min(MAX_NAMED_FILES)).len();
    let files = match (names.join(", "), more) {
        (names, _) if names.is_empty() => names,
        (names, 0) => format!(" ({names})"),
        (names, more) => format!(" ({names} and {more} more)"),
    };
    let hint =
        if is_read_only { "" } else { ", and is mounted read-only; if the service writes there, add :rw" };
    format!("{source}{files} travels with the stack{hint}")
}

/// Returns a line for each entry below the root that differs.
fn describe_changes(source: &str, before: &ProjectListing, after: &ProjectListing) -> Vec<String> {
    let mut pairs: BTreeMap<&str, [Option<&ProjectEntry>; 2]> = BTreeMap::new();
    for (side, listing) in [before, after].into_iter().enumerate() {
        for entry in listing.entries.iter().skip(1) {
            pairs.entry(&entry.path).or_default()[side] = Some(entry);
        }
    }
    let changed = pairs.into_iter().filter(|(_, [before, after])| before != after);
    let mut lines: Vec<String> = changed
        .map(|(path, pair)| match pair {
            [None, _] => format!("{source}/{path}: added"),
            [_, None] => format!("{source}/{path}: removed"),
            [Some(before), Some(after)]
                if before.chunks == after.chunks
                    && before.kind == after.kind
                    && before.link == after.link =>
            {
                format!("{source}/{path}: mode {:o} -> {:o}", before.mode, after.mode)
            }
            [Some(_), Some(_)] => format!("{source}/{path}: changed"),
        })
        .collect();
    let more = lines.split_off(lines.len().min(MAX_NAMED_CHANGES)).len();
    lines.extend((more > 0).then(|| format!("{source}: {more} more changed")));
    lines
}
