//! Checks and creates the sources of bind mounts on the node.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::OFlags;
use wharf_image::open_in_root;
use wharf_proto::project::has_file_names;

use super::mounts::MountError;
use crate::spec::{MountRequest, MountSource};

/// Content of the image that a bind mount covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CoveredContent {
    File,
    Directory,
    /// No content, or unknown because another mount covers it.
    Nothing,
}

/// A bind mount whose source is checked.
pub(super) struct BindMount<'a> {
    /// Source of the mount on the node.
    pub(in crate::worker) path: &'a Path,
    /// Path in the container.
    pub(in crate::worker) target: &'a Path,
    /// Allows creating a missing directory.
    pub(in crate::worker) create: bool,
    /// The root filesystem, unless another mount covers its content at the target.
    pub(in crate::worker) rootfs: Option<&'a Path>,
    /// Name of the node, for messages.
    pub(in crate::worker) node: &'a str,
}

impl BindMount<'_> {
    /// Checks the source. A missing source is created as an empty directory if `create` is set, and the
    /// source is not expected to be a file. Any other missing source is an error.
    ///
    /// Docker creates a directory for every missing source. But a node of a cluster lacks the files beside
    /// the Compose file, and an empty directory in place of a file would be noticed late.
    pub(in crate::worker) fn prepare(&self) -> Result<(), MountError> {
        let covered = self.find_covered();
        match fs::metadata(self.path) {
            Ok(metadata) => self.check(metadata.is_dir(), covered),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !self.create || self.expects_file(covered) {
                    return Err(self.reject(format!(
                        "{} does not exist, and cannot be mounted at {}. Bind mounts use the node's own disk, not that of the machine \
                         with the Compose file: create it on the node, use configs, or mount a file of the project by its relative path",
                        self.path.display(),
                        self.target.display()
                    )));
                }
                fs::create_dir_all(self.path).map_err(MountError::io("create", self.path))
            }
            Err(error) => Err(MountError::io("access", self.path)(error)),
        }
    }

    /// Returns whether the source should be a file, so that an empty directory in its place would be of no
    /// use.
    pub(super) fn needs_file(&self) -> bool {
        self.expects_file(self.find_covered())
    }

    /// Checks that a source, which is a directory or else a file, fits the image's content at the target.
    pub(super) fn check_kind(&self, is_dir: bool) -> Result<(), MountError> {
        self.check(is_dir, self.find_covered())
    }

    fn find_covered(&self) -> CoveredContent {
        self.rootfs.map_or(CoveredContent::Nothing, |rootfs| find_covered_content(rootfs, self.target))
    }

    /// Rejects a directory over a file and a file over a directory, which no runtime can mount.
    fn check(&self, is_dir: bool, covered: CoveredContent) -> Result<(), MountError> {
        let path = self.path.display();
        let target = self.target.display();
        match covered {
            CoveredContent::File if is_dir => {
                let is_empty = fs::read_dir(self.path).is_ok_and(|mut entries| entries.next().is_none());
                let hint = if is_empty {
                    ". It is empty: remove it if it was created in place of a missing file"
                } else {
                    ""
                };
                Err(self.reject(format!("{path} is a directory, but {target} in the image is a file{hint}")))
            }
            CoveredContent::Directory if !is_dir => {
                Err(self.reject(format!("{path} is a file, but {target} in the image is a directory")))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a missing source should be a file, by the image's content or by the names.
    fn expects_file(&self, covered: CoveredContent) -> bool {
        match covered {
            CoveredContent::File => true,
            CoveredContent::Directory => false,
            CoveredContent::Nothing => has_file_names(self.path, self.target),
        }
    }

    /// Returns an error that a retry would not solve, so the task becomes `rejected`.
    fn reject(&self, reason: String) -> MountError {
        MountError::Rejected { reason, node: self.node.to_owned(), is_permanent: true }
    }
}

/// Checks the sources of a container's bind mounts and whole volumes, and creates missing sources of bind
/// mounts. Blocks.
pub(in crate::worker) fn prepare_sources(
    requests: &[MountRequest],
    rootfs: &Path,
    node: &str,
) -> Result<(), MountError> {
    for request in requests {
        let target = request.target.as_path();
        let rootfs = (!is_covered(target, requests)).then_some(rootfs);
        match &request.source {
            MountSource::Bind { path, create, .. } => {
                BindMount { path, target, create: *create, rootfs, node }.prepare()?;
            }
            // The runtime would notice this only at the start, when the previous task has stopped.
            MountSource::Volume { directory, subpath: None, .. } => {
                let volume = BindMount { path: directory, target, create: false, rootfs, node };
                if volume.find_covered() == CoveredContent::File {
                    let target = target.display();
                    return Err(volume.reject(format!(
                        "{target} needs a file, as in the image, but its source is a directory: correct the mount"
                    )));
                }
            }
            MountSource::Volume { .. } | MountSource::Tmpfs { .. } => {}
        }
    }
    Ok(())
}

/// Returns whether another mount contains `target`, so that the image's content there is not visible.
pub(super) fn is_covered(target: &Path, requests: &[MountRequest]) -> bool {
    requests.iter().any(|other| other.target != target && target.starts_with(&other.target))
}

/// Keeps the node from creating the missing sources of read-only mounts.
pub(in crate::worker) fn require_read_only_sources(requests: &mut [MountRequest]) {
    for request in requests.iter_mut().filter(|request| request.read_only) {
        if let MountSource::Bind { create, .. } = &mut request.source {
            *create = false;
        }
    }
}

fn find_covered_content(rootfs: &Path, target: &Path) -> CoveredContent {
    let found = File::open(rootfs).and_then(|root| {
        let found = File::from(open_in_root(&root, target, OFlags::PATH)?);
        found.metadata()
    });
    match found {
        Ok(found) if found.is_dir() => CoveredContent::Directory,
        Ok(_) => CoveredContent::File,
        Err(_) => CoveredContent::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directories_are_created_and_files_never() {
        let dir = tempfile::tempdir().unwrap();
        let rootfs = dir.path().join("rootfs");
        fs::create_dir_all(rootfs.join("etc/conf.d")).unwrap();
        fs::write(rootfs.join("etc/passwd"), "").unwrap();
        let bind = |source: &str, target: &str, create| {
            let path = dir.path().join(source);
            let target = Path::new(target);
            let rootfs = Some(rootfs.as_path());
            let made = BindMount { path: &path, target, create, rootfs, node: "a1" }.prepare();
            assert_eq!(path.exists(), made.is_ok(), "{source}");
            made.map_err(|error| {
                assert!(error.is_permanent());
                error.to_string()
            })
        };
        // Source, target, and whether a missing directory may be created.
        bind("data", "/data", true).unwrap();
        // `com` is no extension of files.
        bind("site.com", "/var/www/site.com", true).unwrap();
        bind("conf.d", "/etc/conf.d", true).unwrap();
        // The image has a directory at the target, so the source should be one, too.
        bind("app.conf", "/etc/conf.d", true).unwrap();
        let missing = bind("users", "/etc/passwd", true).unwrap_err();
        let path = dir.path().join("users");
        let expected =
            format!("node a1: {} does not exist, and cannot be mounted at /etc/passwd.", path.display());
        assert!(missing.starts_with(&expected) && missing.contains("configs"), "{missing}");
        // Both names are the names of files, or the spec does not allow it.
        bind("app.yml", "/app/app.yml", true).unwrap_err();
        bind("other", "/data", false).unwrap_err();
    }

    #[test]
    fn a_directory_over_a_file_is_rejected_before_the_container_starts() {
        let dir = tempfile::tempdir().unwrap();
        let rootfs = dir.path().join("rootfs");
        let empty = dir.path().join("empty");
        fs::create_dir_all(rootfs.join("folder")).unwrap();
        fs::write(rootfs.join("file"), "").unwrap();
        fs::create_dir(&empty).unwrap();
        let bind = |path: &Path, target: &str, rootfs| {
            let target = Path::new(target);
            BindMount { path, target, create: true, rootfs, node: "a1" }.prepare()
        };
        let rejected = |path, target| bind(path, target, Some(rootfs.as_path())).unwrap_err().to_string();
        assert!(rejected(&empty, "/file").contains("/file in the image is a file. It is empty"));
        assert!(rejected(&rootfs, "/file").ends_with("/file in the image is a file"));
        assert!(rejected(&rootfs.join("file"), "/folder").contains("/folder in the image is a directory"));
        bind(&empty, "/folder", Some(rootfs.as_path())).unwrap();
        bind(&rootfs.join("file"), "/file", Some(rootfs.as_path())).unwrap();
        // Another mount covers the image's content.
        bind(&empty, "/file", None).unwrap();
    }
}
