//! Limits the files that nodes keep in memory for a project. Clients know these limits, too, but a user can
//! write another client.
//!
//! The limits of the state are not enough: they count each chunk once, and a small listing can repeat a chunk
//! many times.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use prost::Message;
use tonic::Status;

use super::contents::Contents;
use crate::{access::Call, core::propose::WriteError};
use wharf_cluster::{
    access::Action,
    model::{ServiceName, ServiceSpec, StackSpec},
    state::{State, reject_missing_files},
};
use wharf_proto::{
    convert::check_text,
    project::{MAX_MOUNT_BYTES, MAX_MOUNT_ENTRIES, MAX_PROJECT_BYTES, MAX_PROJECT_ENTRIES},
    v1::{Project, ProjectListing},
};

/// Largest size of the files of one container with their listings. The mounts of a whole project fit.
const MAX_CONTAINER_BYTES: u64 = 24 << 20;
/// Largest number of entries in all mounts of one container, which may mount a directory several times.
const MAX_CONTAINER_ENTRIES: usize = 4 * MAX_PROJECT_ENTRIES;

fn measure_files(listing: &ProjectListing) -> u64 {
    listing.entries.iter().map(|entry| entry.size).fold(0, u64::saturating_add)
}

/// Compares a size with a limit. Both are pairs of bytes and number of entries.
fn check_size(subject: &str, size: (u64, usize), limit: (u64, usize)) -> Result<(), Status> {
    if size.0 <= limit.0 && size.1 <= limit.1 {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{subject} more than {} MiB or {} entries; put large files into an image or a volume",
        limit.0 >> 20,
        limit.1
    )))
}

/// Checks the files that a request offers for its mounts.
pub(super) fn check_trees(project: &Project) -> Result<(), Status> {
    let mut bytes = 0;
    let mut entries = 0;
    for (path, partial) in &project.partial_trees {
        check_size(
            &format!("project: the data of {path:.200?} has"),
            (0, partial.data.len()),
            (MAX_MOUNT_BYTES, MAX_MOUNT_ENTRIES),
        )?;
        partial.data.iter().try_for_each(|path| check_text("project.partial_trees", path))?;
    }
    let partial =
        project.partial_trees.iter().filter_map(|(path, tree)| Some((path, tree.listing.as_ref()?)));
    for (path, tree) in project.trees.iter().chain(partial) {
        tree.check()?;
        let size = (measure_files(tree), tree.entries.len());
        check_size(&format!("project: {path:.200?} has"), size, (MAX_MOUNT_BYTES, MAX_MOUNT_ENTRIES))?;
        bytes += size.0;
        entries += size.1;
    }
    check_size("project: its mounts have", (bytes, entries), (MAX_PROJECT_BYTES, MAX_PROJECT_ENTRIES))
}

/// Checks the files of all services of a stack. `state` must have their listings.
pub(crate) fn check_stack_files(call: &Call, state: &State, spec: &StackSpec) -> Result<(), Status> {
    // Many services may mount one version.
    let mut sizes = Sizes::new();
    spec.services.iter().try_for_each(|(name, service)| {
        check_files(call, state, &ServiceName::new(&spec.name, name), service, &mut sizes)
    })
}

/// Checks the files of a service, whose spec may name any stored versions of its stack.
pub(crate) fn check_service_files(
    call: &Call,
    state: &State,
    name: &ServiceName,
    spec: &ServiceSpec,
) -> Result<(), Status> {
    check_files(call, state, name, spec, &mut Sizes::new())
}

/// Cache of the size of each version: its bytes, and its number of files, directories and links.
type Sizes = BTreeMap<String, (u64, usize)>;

fn check_files(
    call: &Call,
    state: &State,
    name: &ServiceName,
    spec: &ServiceSpec,
    sizes: &mut Sizes,
) -> Result<(), Status> {
    let container = &spec.template.container;
    let is_unchanged =
        |known: &ServiceSpec| known.template.container.project_versions().eq(container.project_versions());
    // Callers who may not deploy are refused later. They must not learn from an error here which files exist.
    if !container.uses_project_files()
        || !call.rights().allows(Action::Deploy, &name.stack)
        || state.service_named(name).is_some_and(|known| is_unchanged(&known.spec))
    {
        return Ok(());
    }
    // The state machine checks that, too. But a version could arrive in between, and would not be measured.
    if container.project_versions().any(|version| state.project_content(&name.stack, version).is_none()) {
        return Err(WriteError::Rejected(reject_missing_files(&name.stack)).into());
    }
    let contents = Contents::new(call.vault.key_for_stored_data(state)?, state, &name.stack);
    let mut bytes = 0_u64;
    let mut entries = 0;
    let mut counted = BTreeSet::new();
    for version in container.project_versions() {
        let size = match sizes.entry(version.to_owned()) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(free) => {
                let listing = contents.read_listing(version)?;
                *free.insert((
                    measure_files(&listing).saturating_add(listing.encoded_len() as u64),
                    listing.entries.len(),
                ))
            }
        };
        // Mounts of one version share its files, and each mount has its own directories and links.
        if counted.insert(version) {
            bytes = bytes.saturating_add(size.0);
        }
        entries += size.1;
        let limit = (MAX_CONTAINER_BYTES, MAX_CONTAINER_ENTRIES);
        check_size(&format!("services.{}: its mounts have", name.service), (bytes, entries), limit)?;
    }
    Ok(())
}
