//! Compares the project of a request with that of the stack's last apply: which files and variables it
//! leaves out, and whether it comes from the same place.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use super::directories::locate_project;
use wharf_proto::v1::{ProjectLayout, ProjectListing, UnsetVariable};

/// Files that are loaded without `-f`.
const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// Differences between a project and that of the last apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastApply {
    /// Compose files and env files that are no longer read, relative to the project's directory.
    pub(crate) left_out_files: Vec<String>,
    /// True if that is only the first Compose file, and another one is named in its place.
    pub(crate) has_other_main_file: bool,
    /// Variables that had a value, and that the files still use although they are not set.
    pub(crate) unset_variables: Vec<String>,
    /// Further such variables, which only services use that stay as they are.
    idle_variables: BTreeSet<String>,
    pub(crate) origin: Origin,
    /// True if the two directories differ only in names that a program seems to have generated.
    pub(crate) is_like_pipeline: bool,
    /// Name of the directory of the request's project; empty if no client has that directory.
    pub(crate) directory_name: String,
}

/// What is known about the place from which the last apply came.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It had the same directory, the same place in the same repository, or the same Compose files.
    #[default]
    Same,
    /// It came from this other directory, as each run of a pipeline may.
    Directory(String),
    /// It came from this repository, which has another name.
    Repository(String),
}

/// Listing of a whole project.
#[derive(Clone, Copy)]
struct Files<'a> {
    listing: &'a ProjectListing,
    layout: &'a ProjectLayout,
}

impl Files<'_> {
    /// Returns the digests of a file's content.
    fn find_content(&self, path: &str) -> Option<&[String]> {
        self.listing.entries.iter().find(|entry| entry.path == path).map(|entry| entry.chunks.as_slice())
    }

    fn find_main_file(self) -> Option<PathBuf> {
        self.layout.compose_files.first().map(|path| self.to_relative(path))
    }

    /// Returns the path of an entry as seen from the project's directory. The root of a listing changes with
    /// its mounts.
    fn to_relative(self, path: &str) -> PathBuf {
        let outer = Path::new(&self.layout.directory).ancestors().enumerate();
        let mut paths = outer.filter_map(|(depth, outer)| {
            Some(PathBuf::from("../".repeat(depth)).join(Path::new(path).strip_prefix(outer).ok()?))
        });
        paths.next().unwrap_or_else(|| path.into())
    }
}

impl LastApply {
    /// Compares the stored listing of the last apply, if there is one, with the files that a client has read.
    /// The `inactive` services stay as they are.
    pub(super) fn compare(last: Option<&ProjectListing>, new: &ProjectListing, inactive: &[String]) -> Self {
        let Some(new_layout) = &new.layout else { return LastApply::default() };
        let directory = locate_project(new_layout);
        let directory_name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let Some((last, last_layout)) = last.and_then(|last| Some((last, last.layout.as_ref()?))) else {
            return LastApply { directory_name, ..LastApply::default() };
        };
        let (last, new) =
            (Files { listing: last, layout: last_layout }, Files { listing: new, layout: new_layout });
        let left_out_files = list_left_out(last, new);
        let has_other_main_file = left_out_files.len() == 1
            && left_out_files.first().map(PathBuf::from) == last.find_main_file()
            && last_layout.compose_files.len() <= new_layout.compose_files.len()
            && new.find_main_file().is_some_and(|main| !is_default_file(&main));
        let inactive = BTreeSet::from_iter(inactive);
        let (idle, unset): (Vec<&UnsetVariable>, Vec<&UnsetVariable>) =
            list_unset_variables(last_layout, new_layout).into_iter().partition(|variable| {
                !variable.services.is_empty() && variable.services.iter().all(|name| inactive.contains(&name))
            });
        LastApply {
            left_out_files,
            has_other_main_file,
            unset_variables: unset.iter().map(|variable| variable.name.clone()).collect(),
            idle_variables: idle.iter().map(|variable| variable.name.clone()).collect(),
            origin: find_origin(last, new),
            is_like_pipeline: differ_in_generated_names(&locate_project(last_layout), &directory),
            directory_name,
        }
    }

    /// Lets the new layout remember the variables whose values the inactive services still have.
    pub(super) fn keep_idle_variables(&self, layout: &mut ProjectLayout) {
        layout.unset_variables.retain(|variable| !self.idle_variables.contains(&variable.name));
        layout.set_variables.extend(self.idle_variables.iter().cloned());
    }
}

/// Returns the part of a whole project's listing that [`LastApply::compare`] needs. It has no values of
/// variables.
pub(super) fn create_outline(listing: &ProjectListing) -> Option<ProjectListing> {
    let mut layout = listing.layout.clone()?;
    layout.variables.clear();
    layout.set_variables.clear();
    layout.unset_variables.clear();
    layout.uploaded_digests.clear();
    let names = BTreeSet::from_iter(layout.compose_files.iter().chain(&layout.env_files));
    let entries = listing.entries.iter().filter(|entry| names.contains(&entry.path)).cloned().collect();
    Some(ProjectListing { entries, layout: Some(layout) })
}

/// Returns the options with which `wharf apply` reads the same files again in the project's directory. Those
/// that only name the defaults are left out.
pub(super) fn list_apply_options(listing: &ProjectListing) -> Vec<String> {
    let Some(layout) = &listing.layout else { return Vec::new() };
    let files = Files { listing, layout };
    let mut options = Vec::new();
    let mut add = |option: &str, value: &Path| {
        options.extend([option.to_owned(), value.to_string_lossy().into_owned()]);
    };
    let compose_files = Vec::from_iter(layout.compose_files.iter().map(|path| files.to_relative(path)));
    if !matches!(&compose_files[..], [only] if is_default_file(only)) {
        for path in &compose_files {
            add("-f", path);
        }
    }
    for path in &layout.env_files {
        // A file outside of the project was not uploaded, and its name is unknown.
        let name = if files.find_content(path).is_some() { files.to_relative(path) } else { "FILE".into() };
        if layout.env_files.len() > 1 || name != Path::new(".env") {
            add("--env-file", &name);
        }
    }
    for profile in &layout.profiles {
        add("--profile", Path::new(profile));
    }
    options
}

fn list_unset_variables<'a>(last: &ProjectLayout, new: &'a ProjectLayout) -> Vec<&'a UnsetVariable> {
    let mut had_value: BTreeSet<&str> = last.set_variables.iter().map(String::as_str).collect();
    // Only an included project has set these.
    for variable in &last.unset_variables {
        had_value.remove(variable.name.as_str());
    }
    new.unset_variables.iter().filter(|variable| had_value.contains(variable.name.as_str())).collect()
}

fn is_default_file(path: &Path) -> bool {
    DEFAULT_FILES.iter().any(|name| path == Path::new(name))
}

/// Returns whether two paths differ only in names with digits or capitals, as those of numbered runs and of
/// temporary files have.
fn differ_in_generated_names(first: &Path, second: &Path) -> bool {
    let is_generated = |name: &OsStr| {
        name.as_encoded_bytes().iter().any(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase())
    };
    first.iter().count() == second.iter().count()
        && first
            .iter()
            .zip(second)
            .all(|(first, second)| first == second || is_generated(first) || is_generated(second))
}

fn list_left_out(last: Files<'_>, new: Files<'_>) -> Vec<String> {
    // A file may also be read by `include`, or under another name.
    let is_read = |path: &String| {
        let (name, content) = (last.to_relative(path), last.find_content(path));
        new.listing.entries.iter().any(|entry| {
            new.to_relative(&entry.path) == name
                || (!entry.chunks.is_empty() && content == Some(entry.chunks.as_slice()))
        })
    };
    let new_main = new.find_main_file().unwrap_or_default();
    let mut left_out = Vec::new();
    for (index, path) in last.layout.compose_files.iter().enumerate().filter(|(_, path)| !is_read(path)) {
        let name = last.to_relative(path);
        // A generated file has a new name each time. Further files of that kind are outside of the project.
        let is_renamed = match index {
            0 if is_default_file(&new_main) => is_default_file(&name),
            0 => differ_in_generated_names(&name, &new_main),
            _ => name.starts_with(".."),
        };
        if !is_renamed || new.layout.compose_files.len() < last.layout.compose_files.len() {
            left_out.push(name);
        }
    }
    if new.layout.env_files.len() < last.layout.env_files.len() {
        let stored =
            last.layout.env_files.iter().filter(|path| last.find_content(path).is_some() && !is_read(path));
        left_out.extend(stored.map(|path| last.to_relative(path)));
    }
    let missing = BTreeSet::from_iter(new.layout.missing_env_files.iter().map(Path::new));
    if !missing.is_empty() {
        let names = last.listing.entries.iter().map(|entry| last.to_relative(&entry.path));
        left_out.extend(names.filter(|name| missing.contains(name.as_path())));
    }
    left_out.iter().map(|name| name.to_string_lossy().into_owned()).collect()
}

fn find_origin(last: Files<'_>, new: Files<'_>) -> Origin {
    let (old, now) = (last.layout, new.layout);
    let old_main = old.compose_files.first().and_then(|path| last.find_content(path));
    if old_main.is_some() && old_main == now.compose_files.first().and_then(|path| new.find_content(path)) {
        return Origin::Same;
    }
    if !old.repository.is_empty() && !now.repository.is_empty() {
        if old.repository == now.repository && old.repository_directory == now.repository_directory {
            return Origin::Same;
        }
        // A fork or a mirror keeps the last name.
        if old.repository.rsplit('/').next() != now.repository.rsplit('/').next() {
            return Origin::Repository(old.repository.clone());
        }
    }
    let directory = locate_project(old).components().collect::<PathBuf>();
    if directory == locate_project(now) {
        Origin::Same
    } else {
        Origin::Directory(directory.to_string_lossy().into_owned())
    }
}
