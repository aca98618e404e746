//! Checks and creates the sources of bind mounts on the node.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::OFlags;
use wharf_image::open_in_root;

use super::mounts::MountError;

/// Extensions of names that usually belong to files. They matter only if the image does not show whether the
/// target of a mount is a file or a directory. If both the source and the target then have such a name, a
/// missing source is not created, because an empty directory in place of the file would be of no use.
const FILE_EXTENSIONS: [&str; 27] = [
    "cfg",
    "cnf",
    "conf",
    "config",
    "crt",
    "env",
    "htpasswd",
    "ini",
    "js",
    "json",
    "key",
    "lua",
    "pem",
    "php",
    "properties",
    "py",
    "rules",
    "sh",
    "sock",
    "socket",
    "sql",
    "template",
    "toml",
    "txt",
    "xml",
    "yaml",
    "yml",
];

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
    pub(in crate::worker) read_only: bool,
    /// Allows creating a missing directory.
    pub(in crate::worker) create: bool,
    /// The root filesystem, unless another mount covers its content at the target.
    pub(in crate::worker) rootfs: Option<&'a Path>,
    /// Name of the node, for messages.
    pub(in crate::worker) node: &'a str,
}

impl BindMount<'_> {
    /// Checks the source. A missing source is created as an empty directory if `create` is set, the mount is
    /// writable, and the source is not expected to be a file. Any other missing source is an error.
    ///
    /// Docker creates a directory for every missing source. But a node of a cluster lacks the files beside
    /// the Compose file, and an empty directory in their place would be noticed late.
    pub(in crate::worker) fn prepare(&self) -> Result<(), MountError> {
        let covered = self.find_covered();
        match fs::metadata(self.path) {
            Ok(metadata) => self.check(metadata.is_dir(), covered),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !self.create || self.read_only || self.expects_file(covered) {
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
        let has_file_name = |path: &Path| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
            FILE_EXTENSIONS.contains(&extension.to_ascii_lowercase().as_str())
        };
        match covered {
            CoveredContent::File => true,
            CoveredContent::Directory => false,
            CoveredContent::Nothing => has_file_name(self.path) && has_file_name(self.target),
        }
    }

    /// Returns an error that a retry would not solve, so the task becomes `rejected`.
    fn reject(&self, reason: String) -> MountError {
        MountError::Rejected { reason, node: self.node.to_owned(), is_permanent: true }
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
    fn missing_directories_are_created_for_services_that_write_and_files_never() {
        let dir = tempfile::tempdir().unwrap();
        let rootfs = dir.path().join("rootfs");
        fs::create_dir_all(rootfs.join("etc/conf.d")).unwrap();
        fs::write(rootfs.join("etc/passwd"), "").unwrap();
        let bind = |source: &str, target: &str, read_only, create| {
            let path = dir.path().join(source);
            let target = Path::new(target);
            let rootfs = Some(rootfs.as_path());
            let made = BindMount { path: &path, target, read_only, create, rootfs, node: "a1" }.prepare();
            assert_eq!(path.exists(), made.is_ok(), "{source}");
            made.map_err(|error| {
                assert!(error.is_permanent());
                error.to_string()
            })
        };
        // Source, target, whether the mount is read-only, and whether the spec allows creating a missing
        // directory.
        bind("data", "/data", false, true).unwrap();
        // `com` is no extension of files.
        bind("site.com", "/var/www/site.com", false, true).unwrap();
        bind("conf.d", "/etc/conf.d", false, true).unwrap();
        // The image has a directory at the target, so the source should be one, too.
        bind("app.conf", "/etc/conf.d", false, true).unwrap();
        let missing = bind("users", "/etc/passwd", false, true).unwrap_err();
        let path = dir.path().join("users");
        let expected =
            format!("node a1: {} does not exist, and cannot be mounted at /etc/passwd.", path.display());
        assert!(missing.starts_with(&expected) && missing.contains("configs"), "{missing}");
        // Both names are the names of files, the mount is read-only, or the spec does not allow it.
        bind("app.yml", "/app/app.yml", false, true).unwrap_err();
        bind("site", "/usr/share/site", true, true).unwrap_err();
        bind("other", "/data", false, false).unwrap_err();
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
            BindMount { path, target, read_only: true, create: true, rootfs, node: "a1" }.prepare()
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
