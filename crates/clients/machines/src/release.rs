//! Chooses the package of Wharf that fits a machine, and copies it there. A release is a directory or URL
//! with the packages and their checksums, as the script `deploy/package` writes them. `Shell::call` runs a
//! function of `install.sh` or `actions.sh` on the machine.

use crate::{
    failure::{Failure, Result},
    members::Members,
    options::PUBLISHED_RELEASE,
    shell::Shell,
};
use semver::Version;
use std::{
    cmp::Ordering,
    path::{Path, PathBuf},
};
use tokio::fs::File;
use wharf_units::text::{clean_output_line, escape_value};

pub(super) enum Release {
    /// Directory on this computer. Packages are sent through SSH.
    Directory(PathBuf),
    /// Each machine downloads its package.
    Url(String),
}

/// File of a release for one machine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Package {
    checksum: String,
    pub(super) name: String,
    pub(super) version: String,
}

pub(super) fn is_url(release: &str) -> bool {
    release.starts_with("https://") || release.starts_with("http://")
}

/// Fails if a new machine would get this client's own release, which is the default, in a cluster of another
/// version. Nobody has then chosen to mix versions.
pub(super) fn check_default_release(release: &str, members: &Members) -> Result<()> {
    if PUBLISHED_RELEASE != Some(release) {
        return Ok(());
    }
    check_version(release, members.controllers.iter().map(|controller| controller.version.as_str()))
}

/// Fails if no controller has the version of a published release, whose URL ends with `/vVERSION`.
fn check_version<'a>(release: &str, controllers: impl IntoIterator<Item = &'a str>) -> Result<()> {
    // An unreachable controller may have no version.
    let running: Vec<&str> = controllers.into_iter().filter(|version| !version.is_empty()).collect();
    match (release.rsplit_once("/v"), running.first()) {
        (Some((_, version)), Some(other)) if !running.contains(&version) => {
            let upgrade =
                if compare_versions(version, other).is_gt() { ", or run wharf upgrade first" } else { "" };
            Err(Failure::failed(format!(
                "the cluster runs version {}, but this client installs {version}; name the packages of the cluster's version with --from{upgrade}",
                escape_value(other)
            )))
        }
        _ => Ok(()),
    }
}

impl Release {
    pub(super) fn new(text: &str) -> Self {
        if is_url(text) { Release::Url(text.to_owned()) } else { Release::Directory(text.into()) }
    }

    /// Lets a machine choose the package for its processor and its distribution.
    pub(super) async fn find_package(&self, shell: &Shell) -> Result<Package> {
        let line = match self {
            Release::Directory(directory) => {
                shell.call_with_input(&["select_package"], open(directory, "SHA256SUMS").await?).await?
            }
            Release::Url(url) => shell.call(&["find_package", url]).await?,
        };
        Package::parse(&line).ok_or_else(|| {
            Failure::failed(format!(
                "{}: \"{}\" names no package of deploy/package",
                shell.name,
                clean_output_line(&line)
            ))
        })
    }

    /// Stores a package on a machine, and verifies it there.
    pub(super) async fn store(&self, shell: &Shell, package: &Package) -> Result<()> {
        let Package { checksum, name, .. } = package;
        let is_stored = !shell.call(&["print_package_state", checksum, name]).await?.is_empty();
        if is_stored {
            return Ok(());
        }
        match self {
            Release::Directory(directory) => {
                shell.call_with_input(&["store_package", checksum, name], open(directory, name).await?).await
            }
            Release::Url(url) => shell.call(&["store_package", checksum, name, url]).await,
        }
        .map(drop)
    }
}

async fn open(directory: &Path, name: &str) -> Result<File> {
    let path = directory.join(name);
    File::open(&path).await.map_err(|error| {
        Failure::failed(format!(
            "cannot read {}: {error}; --from needs a directory that deploy/package has written",
            path.display()
        ))
    })
}

impl Package {
    /// Parses a machine's answer, `CHECKSUM NAME`. The name has one of these forms:
    ///
    /// ```text
    /// wharf_VERSION_arm64.deb
    /// wharf-VERSION-1.aarch64.rpm
    /// wharf-VERSION-x86_64.tar.gz
    /// ```
    fn parse(line: &str) -> Option<Self> {
        let (checksum, name) = line.trim().split_once(' ')?;
        let debian = || name.strip_prefix("wharf_")?.strip_suffix(".deb")?.rsplit_once('_');
        let archive = || name.strip_prefix("wharf-")?.strip_suffix(".tar.gz")?.rsplit_once('-');
        let rpm = || name.strip_prefix("wharf-")?.strip_suffix(".rpm")?.rsplit_once('-');
        let (version, _) = debian().or_else(rpm).or_else(archive)?;
        // `store` sends the file with this name to the machine. So the name must have no slash, or the
        // machine could ask for any file of this computer.
        name.chars().all(|c| c.is_ascii_alphanumeric() || "._+~-".contains(c)).then(|| Package {
            checksum: checksum.to_owned(),
            name: name.to_owned(),
            version: version.to_owned(),
        })
    }
}

/// Compares the versions that `deploy/package` writes, such as `0.1.0-rc1`, `0.1.0` and `0.1.0+1234`. An
/// unknown version is the lowest.
pub(super) fn compare_versions(first: &str, second: &str) -> Ordering {
    Version::parse(first).ok().cmp(&Version::parse(second).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_packages_have_versions_and_no_paths() {
        let read_version =
            |name: &str| Package::parse(&format!("00 {name}\n")).map(|package| package.version);
        assert_eq!(read_version("wharf_0.1.0+99_arm64.deb").unwrap(), "0.1.0+99");
        assert_eq!(read_version("wharf-0.2.0-x86_64.tar.gz").unwrap(), "0.2.0");
        assert_eq!(read_version("wharf-0.3.0+7-1.aarch64.rpm").unwrap(), "0.3.0+7");
        for bad in ["", "install.sh", "wharf_/../../1_x.deb", "wharf_.deb"] {
            assert_eq!(read_version(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_published_release_needs_a_controller_of_its_version() {
        let check = |controllers: &[&str]| {
            let result = check_version(
                "http://127.0.0.1/vera/wharf/releases/download/v0.3.0",
                controllers.iter().copied(),
            );
            result.map_err(|failure| failure.message)
        };
        assert_eq!(check(&["0.2.0", "0.3.0"]), Ok(()));
        assert_eq!(check(&[""]), Ok(()));
        assert!(check(&["", "0.2.0"]).unwrap_err().ends_with("or run wharf upgrade first"));
        assert!(check(&["0.4.0"]).unwrap_err().ends_with("with --from"));
    }

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        let versions = ["", "0.1.0", "0.1.0+99", "0.1.0+1000", "0.2.0-rc1", "0.2.0", "0.10.0"];
        assert!(versions.is_sorted_by(|first, second| compare_versions(first, second).is_lt()));
    }
}
