//! Applies the steps of restore points to the data of a job. All methods block.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use wharf_files::if_exists;
use wharf_model::DataId;
use wharf_proto::v1::{EstimatePoint, PointEstimate, PointReturn, StoredPoint, VolumeReply};

use super::{JobFiles, can_clone, no_copy_error};
use crate::volumes::points::{self, Draft, Keeping, Live, Return, Store, WHOLE_VOLUME};
use crate::volumes::quota::{self, QuotaError};
use crate::volumes::removed::list_mounts_below;
use crate::volumes::standby::find_unit;

impl JobFiles {
    pub(in crate::worker) fn points(&self) -> Store {
        Store::of(self.worker.volumes_dir(), &DataId::parse(&self.name))
    }

    /// Returns the source of a bind mount, if the job is about one.
    fn find_bind_source(&self) -> Option<&Path> {
        Some(Path::new(&self.name)).filter(|path| path.is_absolute())
    }

    /// Returns the path of the node that has the data, if it overlaps the volumes. Its point would contain
    /// itself, and a return would delete its own source.
    fn find_overlap(&self) -> Option<&Path> {
        let source = self.find_bind_source();
        let path = source.or_else(|| self.node_path.as_ref().map(|node_path| Path::new(&node_path.path)))?;
        let (resolved, volumes) = (path.canonicalize().ok()?, self.worker.volumes_dir().canonicalize().ok()?);
        (volumes.starts_with(&resolved) || (source.is_some() && resolved.starts_with(&volumes)))
            .then_some(path)
    }

    /// Opens the data. Fails if it is not there, or is in the middle of a return.
    pub(super) fn open_complete_data(&self) -> io::Result<Live> {
        if let Some(reason) = self.worker.describe_unfinished_return(&DataId::parse(&self.name)) {
            return Err(io::Error::other(reason));
        }
        match self.find_bind_source() {
            Some(path) => self.worker.check_bind_source(path)?,
            None => drop(self.find_data_to_save()?),
        }
        self.open_live()
    }

    pub(super) fn open_live(&self) -> io::Result<Live> {
        let volumes = self.worker.volumes_dir();
        fs::create_dir_all(volumes)?;
        if let Some(path) = self.find_overlap() {
            return Err(describe_overlap(path));
        }
        let open = |path: &Path| Live::open(path, volumes, self.cancelled.clone());
        let mut live = if let Some(path) = self.find_bind_source() {
            let resolved = resolve_bind_source(path, volumes)?;
            let mut live = open(&resolved)?;
            let mut places = list_mounts_below(&resolved)?;
            places.push(resolved);
            places.sort();
            places.dedup();
            live.location = Vec::from_iter(places.iter().map(|place| place.to_string_lossy())).join(", ");
            live
        } else {
            let data = self.find_data()?.canonicalize()?;
            // Neither renames nor reflinks cross the mount at `_data`, but the path itself may allow them.
            let identify = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
            let path = self.node_path.as_ref().map(|node_path| Path::new(&node_path.path));
            let direct = path.filter(|path| list_mounts_below(path).is_ok_and(|mounts| mounts.is_empty()));
            let mut live = match direct.and_then(|path| open(path).ok()) {
                Some(live) if identify(&live.root()) == identify(&data) && !live.is_single_file() => live,
                _ => open(&data)?,
            };
            live.location = describe_volume(&data, &list_mounts_below(&data)?);
            live
        };
        live.can_clone = can_clone(&live.root(), volumes);
        // No file can be renamed across the border of a quota.
        live.can_move &= !self.has_limit;
        live.keeps_deleted = self.find_bind_source().is_none() && find_unit(volumes, &self.name).is_some();
        live.is_in_place = self.is_in_place();
        live.owner.clone_from(&self.owner);
        Ok(live)
    }

    pub(in crate::worker) fn estimate_point(&self, request: &EstimatePoint) -> io::Result<PointEstimate> {
        fs::create_dir_all(self.worker.volumes_dir())?;
        match self.open_complete_data() {
            Ok(live) => points::estimate(&self.points(), &live, request),
            // Tools for backups and file managers mount paths around the volumes, and NFS may refuse root. An
            // error would stop each of their updates.
            Err(error)
                if request.size_limit > 0
                    && (error.kind() == io::ErrorKind::PermissionDenied || self.find_overlap().is_some()) =>
            {
                Ok(PointEstimate { omission: error.to_string(), ..PointEstimate::default() })
            }
            Err(error) => Err(error),
        }
    }

    /// Finds out whether a volume could stand in for the source of a bind mount, within `limits`.
    pub(in crate::worker) fn measure_path(&self, limits: &EstimatePoint) -> io::Result<PointEstimate> {
        let path = self.find_bind_source().ok_or_else(|| io::Error::other("it is no path of the node"))?;
        let resolved = path.canonicalize()?;
        let omission = if resolved != path {
            "its path has a symbolic link"
        } else if !resolved.is_dir() {
            "it is no directory"
        } else if list_mounts_below(&resolved)?.iter().any(|mount| *mount != resolved) {
            "a file system is mounted within it"
        } else {
            return self.estimate_point(limits);
        };
        Ok(PointEstimate { omission: omission.to_owned(), ..PointEstimate::default() })
    }

    pub(in crate::worker) fn run_point_round(
        &mut self,
        keeping: Keeping,
        is_last: bool,
    ) -> io::Result<VolumeReply> {
        let mut draft = match self.draft.take() {
            Some(draft) => draft,
            None => Draft::begin(self.points(), self.open_complete_data()?, keeping)?,
        };
        let bytes = draft.run_round(is_last)?;
        self.draft = Some(draft);
        Ok(VolumeReply { bytes, ..VolumeReply::default() })
    }

    pub(in crate::worker) fn keep_point(&mut self, name: &str) -> io::Result<StoredPoint> {
        // The volume may have been moved or removed meanwhile.
        self.open_live()?;
        // The draft stays until the job ends, because its cleanup would add to the outage.
        self.draft.as_mut().ok_or_else(no_copy_error)?.keep(name)
    }

    /// Runs a step of the return to `point`.
    pub(in crate::worker) fn use_return<T>(
        &self,
        point: &str,
        work: impl FnOnce(&Return<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let store = self.points();
        let live = if store.find_unfinished_return().is_some() {
            self.open_live()?
        } else {
            self.open_complete_data()?
        };
        work(&Return { store: &store, live: &live, point })
    }

    /// Runs a step of a return that changes the data.
    pub(in crate::worker) fn rewrite_data(
        &self,
        PointReturn { point, previous }: &PointReturn,
        work: fn(&Return<'_>, &str) -> io::Result<()>,
    ) -> io::Result<()> {
        self.change_data(|| self.use_return(point, |returning| work(returning, previous)))
    }

    /// Runs work that replaces files of the data.
    pub(super) fn change_data(&self, rewrite: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.find_bind_source().is_some() {
            rewrite()?;
        } else {
            // The work is too long for this lock. The leader and the mark of the return keep new tasks away.
            self.worker.volume_users.run_if_unused(&self.name, || Ok(()))?;
            // If the limit stays, the rewrite may still fit.
            let _ = self.lift_limit();
            self.worker.standbys.run_rewrite(&self.name, rewrite)?;
        }
        match &self.node_path {
            Some(node_path) if Path::new(&node_path.path).exists() => {
                self.worker.remember_restore(Path::new(&node_path.path))
            }
            _ => Ok(()),
        }
    }

    /// Lifts the size limit until the next task sets it. An undo could not bring back data that exceeds it.
    pub(super) fn lift_limit(&self) -> Result<(), QuotaError> {
        let is_plain = self.node_path.is_none() && find_unit(self.worker.volumes_dir(), &self.name).is_none();
        if self.has_limit && is_plain && self.data_dir().is_dir() {
            quota::apply_limit(&self.data_dir(), /* bytes */ 1 << 60)?;
        }
        Ok(())
    }

    /// Returns the relative path at which a backup has the files of a point.
    pub(in crate::worker) fn locate_in_backup(&self) -> PathBuf {
        self.locate_files(PathBuf::from("_data"))
    }
}

/// Follows the links in the source of a bind mount, as the runtime does. A single file may be missing in the
/// middle of a return.
fn resolve_bind_source(path: &Path, volumes: &Path) -> io::Result<PathBuf> {
    let resolved = match if_exists(path.canonicalize())? {
        Some(resolved) => resolved,
        None => wharf_files::parent(path).canonicalize()?.join(path.file_name().unwrap_or_default()),
    };
    // A link may have changed since `find_overlap`.
    let volumes = volumes.canonicalize()?;
    if volumes.starts_with(&resolved) || resolved.starts_with(&volumes) {
        return Err(describe_overlap(path));
    }
    Ok(resolved)
}

/// Returns the location of a volume. It has only the mounts within `data`, by their relative paths, because
/// a standby or a size limit changes where the volume itself is. Points store this text, so it never changes.
fn describe_volume(data: &Path, mounts: &[PathBuf]) -> String {
    let inner = mounts.iter().filter_map(|mount| mount.strip_prefix(data).ok());
    let inner = BTreeSet::from_iter(inner.filter(|path| !path.as_os_str().is_empty()));
    let mounts = inner.iter().map(|path| format!("a mount at {}", path.display()));
    Vec::from_iter([WHOLE_VOLUME.to_owned()].into_iter().chain(mounts)).join(", ")
}

fn describe_overlap(path: &Path) -> io::Error {
    io::Error::other(format!("{} overlaps the volumes of the node: mount another directory", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_of_a_volume_has_only_the_mounts_within_it() {
        let describe = |mounts: &[&str]| {
            describe_volume(Path::new("/v/_data"), &Vec::from_iter(mounts.iter().map(PathBuf::from)))
        };
        assert_eq!(describe(&["/v/_data"]), describe(&[]));
        assert_eq!(describe(&["/v/_data/nas", "/v/_data", "/v/_data/nas"]), "the volume, a mount at nas");
    }
}
