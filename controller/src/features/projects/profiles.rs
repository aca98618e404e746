//! Finds the services of inactive profiles for the clients of feature level 8, which do not name them.

use std::collections::BTreeMap;

use super::Contents;
use crate::access::Requester;
use wharf_client::project::StoredProject;
use wharf_cluster::state::State;
use wharf_proto::v1;

/// Key without which no file has such services.
const KEY: &[u8] = b"profiles";

/// Returns the services that a requested spec lacks only because their profiles are not active. If the
/// request names none and would remove a service, its files tell. The cluster has changed files only after
/// their upload, so a plan may announce a removal that the apply then leaves out.
pub(crate) fn list_inactive_services(
    requester: &Requester<'_>,
    state: &State,
    spec: Option<&v1::StackSpec>,
) -> Vec<String> {
    let Some((spec, project)) = spec.and_then(|spec| Some((spec, spec.project.as_ref()?))) else {
        return Vec::new();
    };
    let mut services = state.services_of(&spec.name).filter(|service| !service.is_run());
    let removes = services.any(|service| !spec.services.contains_key(&*service.name.service));
    if !project.inactive_services.is_empty()
        || !removes
        || requester.rights.check_creation(&spec.name).is_err()
    {
        return project.inactive_services.clone();
    }
    // The request is checked later, and fails there if it is damaged.
    read_from_files(requester, state, &spec.name, project).unwrap_or_default()
}

fn read_from_files(
    requester: &Requester<'_>,
    state: &State,
    stack: &str,
    project: &v1::Project,
) -> Option<Vec<String>> {
    let contents = Contents::new(requester.vault.key_for_stored_data(state).ok()?, state, stack);
    let listing = project.listing.clone().filter(|listing| listing.check().is_ok())?;
    let mut chunks = BTreeMap::new();
    let mut has_key = false;
    for (digest, _) in listing.chunks() {
        let chunk = contents.read(&contents.compute_chunk_id(digest)).ok()?;
        has_key |= chunk.windows(KEY.len()).any(|window| window == KEY);
        chunks.insert(digest.to_owned(), chunk.into());
    }
    if !has_key {
        return None;
    }
    let stored =
        StoredProject::try_from(v1::Project { listing: Some(listing), chunks, ..v1::Project::default() })
            .ok()?;
    let loaded = stored.loader().load_project(&stored.input(stack)).ok()?;
    Some(loaded.inactive_services)
}
