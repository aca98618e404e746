//! Resolves paths without access to the file system.

use std::path::{Component, Path, PathBuf};

/// Returns the absolute form of `path`, without `.` and `..`. Relative paths start at `base`.
pub(crate) fn resolve_path(base: &Path, path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in base.join(path).components() {
        match component {
            Component::CurDir => {}
            // The parent of the root is the root.
            Component::ParentDir => {
                result.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => result.push(component),
        }
    }
    result
}

/// Resolves a path that a Compose file names outside of containers. `~` is the home directory, and other
/// relative paths start at `base`. Returns the reason if the path cannot be resolved.
pub(crate) fn resolve_host_path(base: &Path, text: &str, home: Option<&str>) -> Result<String, &'static str> {
    let path = match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let home = home.ok_or("cannot expand ~, because the variable HOME is not set")?;
            PathBuf::from(home).join(rest.trim_start_matches('/'))
        }
        Some(_) => return Err("cannot expand the home directory of another user: write an absolute path"),
        None => PathBuf::from(text),
    };
    let path = resolve_path(base, &path);
    path.into_os_string().into_string().map_err(|_path| "the path is not valid UTF-8")
}

/// Returns the path for messages: relative if it is below the current directory.
pub(crate) fn display_path(working_dir: &Path, path: &Path) -> String {
    path.strip_prefix(working_dir).unwrap_or(path).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_resolved() {
        let base = Path::new("/srv/app");
        for (path, expected) in [
            ("a/b", "/srv/app/a/b"),
            ("./a", "/srv/app/a"),
            ("../../../x", "/x"),
            ("/y/./z/..", "/y"),
            (".", "/srv/app"),
        ] {
            assert_eq!(resolve_path(base, Path::new(path)), Path::new(expected), "{path}");
        }
    }

    #[test]
    fn home_directory_is_expanded() {
        let base = Path::new("/srv");
        assert_eq!(resolve_host_path(base, "~/x", Some("/home/a")).unwrap(), "/home/a/x");
        assert_eq!(resolve_host_path(base, "~", Some("/home/a")).unwrap(), "/home/a");
        assert!(resolve_host_path(base, "~/x", None).is_err());
        assert!(resolve_host_path(base, "~bob/x", Some("/home/a")).is_err());
    }
}
