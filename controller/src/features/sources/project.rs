//! Loads the Compose project from the checkout of a Git commit. It reads no file outside of the checkout, and
//! no environment variable of the controller.
//!
//! A *source* is a Git repository from which a stack is deployed, with its settings and variables. The
//! source's main stack has the source's name. A *preview* is an additional stack for one branch.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::AttemptError;
use wharf_client::{
    LoadInput,
    apply::{ApplyError, Stack},
    project::{Directory, Loader, default_root},
};
use wharf_leader::sources::{adapt_for_preview, find_preview_label};
use wharf_model::{SourceSpec, StackSpec};
use wharf_proto::v1;

/// Beginning of an LFS pointer: the small file that Git LFS commits in place of a large file.
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
/// Largest size of such a file, in bytes.
pub(super) const MAX_POINTER_BYTES: u64 = 1024;
/// Prefix of the variables that previews get: `PREVIEW_URL` of the source becomes `URL` in its previews.
const PREVIEW_PREFIX: &str = "PREVIEW_";

/// Files of a commit, as the project of one stack.
pub(super) struct Checkout {
    /// Real directory of the checkout on the leader's disk.
    tree: Directory,
    /// Made-up path under which the loader sees the files. A relative mount such as `./data` is resolved
    /// against it, and can become a path on the nodes. So it must be the same for all commits and leaders,
    /// unlike the real directory.
    root: PathBuf,
}

/// Everything that decides the stack of a commit.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ProjectRequest {
    /// Directory of the checkout.
    pub(super) files: PathBuf,
    /// Name of the source.
    pub(super) source: String,
    /// Settings of the source.
    pub(super) spec: SourceSpec,
    /// Name of the main stack or of a preview.
    pub(super) stack: String,
    /// Id of the commit.
    pub(super) commit: String,
    /// Variables of the source, for interpolation in the Compose files.
    pub(super) variables: BTreeMap<String, String>,
}

/// Fails if a file is an LFS pointer. Otherwise, the pointer would be deployed in place of the real content.
pub(super) fn refuse_pointer(path: &str, content: &[u8]) -> Result<(), AttemptError> {
    if !content.starts_with(LFS_POINTER) {
        return Ok(());
    }
    Err(AttemptError::Permanent(format!(
        "{path} is stored in Git LFS, which sources do not download; commit the file itself, or do not mount or build with it"
    )))
}

impl Checkout {
    pub(super) fn new(files: PathBuf, stack: &str) -> Self {
        Checkout { tree: Directory(files), root: default_root(stack) }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.tree.0
    }

    pub(super) fn create_loader(&self) -> Loader<'_> {
        Loader::confined(&self.tree, &self.root)
    }

    /// Returns where a path of the project is on the disk. Fails if it leads out of the checkout, also by a
    /// link.
    pub(super) fn locate(&self, path: &Path) -> std::io::Result<PathBuf> {
        Ok(self.tree.0.join(self.create_loader().locate(path)?))
    }

    /// Removes the made-up root and the real directory from the paths in a message, so that they are relative
    /// to the repository.
    pub(super) fn shorten_paths(&self, text: &str) -> String {
        let shorten = |text: &str, root: &Path| text.replace(&format!("{}/", root.display()), "");
        shorten(&shorten(text, &self.root), &self.tree.0)
    }
}

impl ProjectRequest {
    /// Loads the stack. It has no limit on memory or time, so `parser::load_project` first tries it in a
    /// child process.
    pub(super) fn load(self) -> Result<Stack, AttemptError> {
        let ProjectRequest { files, source, spec, stack: name, commit, variables } = self;
        let checkout = Checkout::new(files, &name);
        let loader = checkout.create_loader();
        // The part of a preview's name that stands for its branch; `None` for the main stack.
        let branch_label = find_preview_label(&source, &name);
        let working_dir = if spec.directory.is_empty() {
            checkout.root.clone()
        } else {
            checkout.root.join(&spec.directory)
        };
        let mut input = LoadInput {
            files: spec.files.iter().map(PathBuf::from).collect(),
            project_name: Some(name.clone()),
            project_dir: None,
            working_dir,
            environment: create_environment(variables, commit, branch_label),
            // `None` selects the default, such as `.env`.
            env_files: (!spec.env_files.is_empty())
                .then(|| spec.env_files.iter().map(PathBuf::from).collect()),
            profiles: spec.profiles.clone(),
        };
        if input.files.is_empty() && !add_default_files(&loader, &mut input) {
            return Err(AttemptError::Permanent(format!(
                "the commit has no Compose file in /{}; to name one: wharf source set {source} --directory DIRECTORY --file FILE",
                spec.directory
            )));
        }
        let mut stack = loader.load_stack(&input).map_err(|error| {
            let cause =
                if matches!(error, ApplyError::InvalidFile(_)) { "Compose files are" } else { "stack is" };
            AttemptError::invalid(format!("the {cause} invalid"), checkout.shorten_paths(&error.to_string()))
        })?;
        if stack.spec.services.is_empty() {
            return Err(AttemptError::Permanent(format!(
                "the commit has no active services; to activate a profile: wharf source set {source} --profile \
                 PROFILE; to remove the stack: wharf down {name}"
            )));
        }
        if let Some(project) = &stack.spec.project {
            check_pointers(project)?;
        }
        if branch_label.is_some() {
            // A preview gets its own host names and ports. This fails if it would share data or requests with
            // other stacks.
            let adapted = change_spec(&mut stack, |stack_spec| adapt_for_preview(&source, stack_spec))?;
            adapted.map_err(AttemptError::permanent)?;
        }
        Ok(stack)
    }
}

/// Returns the variables for the interpolation of the Compose files. `branch_label` is set for a preview.
fn create_environment(
    source_variables: BTreeMap<String, String>,
    commit: String,
    branch_label: Option<&str>,
) -> BTreeMap<String, String> {
    let mut environment =
        if branch_label.is_some() { select_preview_variables(source_variables) } else { source_variables };
    environment.insert("WHARF_COMMIT".to_owned(), commit);
    environment.insert("WHARF_PREVIEW".to_owned(), branch_label.unwrap_or_default().to_owned());
    environment
}

/// Returns the variables that begin with `PREVIEW_PREFIX`, without that prefix. A preview gets no others,
/// because whoever can push a branch can read them.
fn select_preview_variables(source_variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut selected = BTreeMap::new();
    for (full_name, value) in source_variables {
        if let Some(name) = full_name.strip_prefix(PREVIEW_PREFIX)
            && !name.is_empty()
        {
            selected.insert(name.to_owned(), value);
        }
    }
    selected
}

/// Searches for the Compose files as Docker does, and adds them to `input`. Returns false if there are none.
fn add_default_files(loader: &Loader<'_>, input: &mut LoadInput) -> bool {
    let Some(found) = loader.find_files(input) else { return false };
    let Some(first_file) = found.files.first() else { return false };
    // The search continues in parent directories. But a file there describes another stack, and would replace
    // all services of this one. Relative paths come from the variable `COMPOSE_FILE`, and are accepted.
    if first_file.is_absolute() && !first_file.starts_with(&input.working_dir) {
        return false;
    }
    input.files = found.files;
    input.env_files = found.env_files;
    true
}

/// Converts the Protobuf spec of a stack to the cluster's model, lets `change` modify it, and converts it
/// back. Returns the result of `change`. The project's files are set aside meanwhile, because the model
/// cannot hold them.
pub(super) fn change_spec<T>(
    stack: &mut Stack,
    change: impl FnOnce(&mut StackSpec) -> T,
) -> Result<T, AttemptError> {
    let project = stack.spec.project.take();
    let mut spec = StackSpec::try_from(std::mem::take(&mut stack.spec)).map_err(AttemptError::permanent)?;
    let result = change(&mut spec);
    stack.spec = v1::StackSpec { project, ..v1::StackSpec::from(&spec) };
    Ok(result)
}

/// Fails if a file that the project reads or mounts is an LFS pointer.
fn check_pointers(project: &v1::Project) -> Result<(), AttemptError> {
    // `listing` has the files that were read to load the project. `trees` has the files of each mount, by its
    // path.
    if let Some(listing) = &project.listing {
        check_listing(project, "", listing)?;
    }
    for (path, listing) in &project.trees {
        check_listing(project, path, listing)?;
    }
    Ok(())
}

/// Fails if a listing has an LFS pointer. `base` is the path of the listing within the project.
fn check_listing(
    project: &v1::Project,
    base: &str,
    listing: &v1::ProjectListing,
) -> Result<(), AttemptError> {
    for entry in listing.entries.iter().filter(|entry| entry.size <= MAX_POINTER_BYTES) {
        // The content of a file is split into chunks. A file of this size has at most one.
        if let Some(content) = entry.chunks.first().and_then(|digest| project.chunks.get(digest)) {
            refuse_pointer(format!("{base}/{}", entry.path).trim_matches('/'), content)?;
        }
    }
    Ok(())
}
