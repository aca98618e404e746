//! Limits the files of a Compose project that nodes keep in memory. Clients check these limits too, but a
//! user can write another client.
//!
//! Files are stored as *chunks*. A *listing* is a tree of files with their chunks, and its id is the
//! *version* of these files. The limits of the replicated state are not enough: they count each chunk once,
//! and a small listing can repeat a chunk many times.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use prost::Message;
use tonic::Status;

use super::contents::Contents;
use crate::{access::Requester, core::propose::WriteError};
use wharf_model::{ServiceName, ServiceSpec, StackSpec};
use wharf_proto::{
    convert::check_text,
    project::{MAX_MOUNT_BYTES, MAX_MOUNT_ENTRIES, MAX_PROJECT_BYTES, MAX_PROJECT_ENTRIES},
    v1::{Project, ProjectListing},
};
use wharf_replicated::{
    access::Action,
    state::{State, reject_missing_files},
};

const MOUNT_LIMIT: Size = Size { bytes: MAX_MOUNT_BYTES, entries: MAX_MOUNT_ENTRIES };
const PROJECT_LIMIT: Size = Size { bytes: MAX_PROJECT_BYTES, entries: MAX_PROJECT_ENTRIES };
/// Limit for all mounts of one container, with their listings. The mounts of a whole project fit, and a
/// container may mount a directory several times.
const CONTAINER_LIMIT: Size = Size { bytes: 24 << 20, entries: 4 * MAX_PROJECT_ENTRIES };

/// Size of a set of files, or a limit for it.
#[derive(Clone, Copy, Default)]
struct Size {
    bytes: u64,
    /// Number of files, directories and links.
    entries: usize,
}

fn measure_files(listing: &ProjectListing) -> u64 {
    listing.entries.iter().map(|entry| entry.size).fold(0, u64::saturating_add)
}

/// Fails if a size exceeds a limit. `subject` is the beginning of the error message.
fn check_size(subject: &str, size: Size, limit: Size) -> Result<(), Status> {
    if size.bytes <= limit.bytes && size.entries <= limit.entries {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{subject} more than {} MiB or {} entries; put large files into an image or a volume",
        limit.bytes >> 20,
        limit.entries
    )))
}

/// Checks the files that a request offers for its mounts.
pub(super) fn check_trees(project: &Project) -> Result<(), Status> {
    // A partial tree has a listing, and the paths that this listing leaves out (`data`). These paths have no
    // content in the request, so only their number is limited.
    for (path, partial) in &project.partial_trees {
        let size = Size { bytes: 0, entries: partial.data.len() };
        check_size(&format!("project: the data of {path:.200?} has"), size, MOUNT_LIMIT)?;
        partial.data.iter().try_for_each(|path| check_text("project.partial_trees", path))?;
    }
    let partial =
        project.partial_trees.iter().filter_map(|(path, tree)| Some((path, tree.listing.as_ref()?)));
    let mut total = Size::default();
    for (path, tree) in project.trees.iter().chain(partial) {
        tree.check()?;
        let size = Size { bytes: measure_files(tree), entries: tree.entries.len() };
        check_size(&format!("project: {path:.200?} has"), size, MOUNT_LIMIT)?;
        total.bytes += size.bytes;
        total.entries += size.entries;
    }
    check_size("project: its mounts have", total, PROJECT_LIMIT)
}

/// Checks the files of all services of a stack. `state` must have their listings.
pub(crate) fn check_stack_files(
    requester: &Requester<'_>,
    state: &State,
    spec: &StackSpec,
) -> Result<(), Status> {
    // Many services may mount one version.
    let mut sizes = Sizes::new();
    spec.services.iter().try_for_each(|(name, service)| {
        check_files(requester, state, &ServiceName::new(&spec.name, name), service, &mut sizes)
    })
}

/// Cache of the size of each version.
type Sizes = BTreeMap<String, Size>;

/// Checks the files that the container of a service mounts, unless the service has the same versions already.
fn check_files(
    requester: &Requester<'_>,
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
        || !requester.rights.allows(Action::Deploy, &name.stack)
        || state.service_named(name).is_some_and(|known| is_unchanged(&known.spec))
    {
        return Ok(());
    }
    // The state machine rejects missing versions too. But a version could be uploaded between this check and
    // the command, and would then be accepted without being measured.
    if container.project_versions().any(|version| state.project_content(&name.stack, version).is_none()) {
        return Err(WriteError::Rejected(reject_missing_files(&name.stack)).into());
    }
    let contents = Contents::new(requester.vault.key_for_stored_data(state)?, state, &name.stack);
    let mut total = Size::default();
    let mut counted = BTreeSet::new();
    for version in container.project_versions() {
        let size = match sizes.entry(version.to_owned()) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(free) => {
                let listing = contents.read_listing(version)?;
                *free.insert(Size {
                    bytes: measure_files(&listing).saturating_add(listing.encoded_len() as u64),
                    entries: listing.entries.len(),
                })
            }
        };
        // Mounts of one version share its files, so the bytes count once. Each mount has its own directories
        // and links, so the entries count each time.
        if counted.insert(version) {
            total.bytes = total.bytes.saturating_add(size.bytes);
        }
        total.entries += size.entries;
        check_size(&format!("services.{}: its mounts have", name.service), total, CONTAINER_LIMIT)?;
    }
    Ok(())
}
