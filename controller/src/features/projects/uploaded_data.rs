//! Refuses changes of a source that was uploaded once, such as a large site in `./www:/www`.
//!
//! The user means to deploy these changes, but the volume gets no second upload. The stored project has a
//! digest of the data, which tells a changed source from an unchanged one. Clients send none of a database.

use std::collections::BTreeMap;

use tonic::Status;

use super::staging::Staging;
use wharf_proto::v1::{self, OfferedMount};
use wharf_replicated::directories::find_inner_path;
use wharf_units::CommandLine;

/// Result of comparing the data of a source with its earlier digest.
#[derive(PartialEq, Eq)]
pub(super) enum Comparison {
    Unchanged,
    /// One of the two digests is missing, or does not count.
    Unknown,
}

impl Staging<'_> {
    /// Compares the data of a source with its stored digest. `volume` has its data already. `left_out` names
    /// the data if it is only a part of the source.
    pub(super) fn compare_uploaded_data(
        &mut self,
        spec: &v1::StackSpec,
        data: &OfferedMount,
        volume: &str,
        cause: &str,
        left_out: Option<&str>,
    ) -> Result<Comparison, Status> {
        let OfferedMount { service, source, digest, .. } = data;
        // The other files of such a source arrive, and its data is what programs write.
        if left_out.is_some() && !self.is_read_only(spec, source) {
            return Ok(Comparison::Unknown);
        }
        if digest.is_empty() {
            self.staged.undigested_sources.insert(source.clone());
            return Ok(Comparison::Unknown);
        }
        let changed =
            left_out.map_or_else(|| source.clone(), |paths| format!("a part of {source} ({paths})"));
        match self.read_stored_digests()?.get(source) {
            None => Ok(Comparison::Unknown),
            Some(stored) if stored == digest => Ok(Comparison::Unchanged),
            Some(_) => Err(Status::failed_precondition(format!(
                "services.{service}: {changed} has changed, but was uploaded only once, because {cause}; nothing was \
                 changed. To deploy its changes, put its files into an image. To upload it once more, remove the \
                 stack, and run: {command}. To go on with the files that the volume has, move it out of the project",
                command = CommandLine::wharf(["volume", "rm", volume])
            ))),
        }
    }

    /// Returns the digests for the new version of the project. A source keeps its digest if the request has
    /// none, as those of the console.
    pub(super) fn collect_digests(&mut self) -> Result<BTreeMap<String, String>, Status> {
        let mut stored = self.read_stored_digests()?;
        let mut digests = BTreeMap::new();
        for OfferedMount { source, digest, .. } in &self.project.mounts {
            let earlier = stored.remove(source);
            if let Some(digest) = if digest.is_empty() { earlier } else { Some(digest.clone()) } {
                digests.insert(source.clone(), digest);
            }
        }
        Ok(digests)
    }

    fn read_stored_digests(&mut self) -> Result<BTreeMap<String, String>, Status> {
        let contents = self.contents;
        let Some(version) = contents.state.project_version(contents.stack) else {
            return Ok(BTreeMap::new());
        };
        let listing = self.versions.read_stored(version)?;
        Ok(listing.layout.as_ref().map(|layout| layout.uploaded_digests.clone()).unwrap_or_default())
    }

    /// Returns whether no service can write to a source or to a path within it.
    fn is_read_only(&self, spec: &v1::StackSpec, source: &str) -> bool {
        let mut offers =
            self.project.mounts.iter().filter(|offer| find_inner_path(source, &offer.source).is_some());
        offers.all(|offer| {
            let container = spec
                .services
                .get(&offer.service)
                .and_then(|service| service.template.as_ref()?.container.as_ref());
            let mut mounts = container.into_iter().flat_map(|container| &container.mounts);
            mounts.all(|mount| mount.target != offer.target || mount.read_only)
        })
    }
}
