//! Loads the Compose project from the checkout of a Git commit. It reads no file outside of the checkout, and
//! no environment variable of the controller. A *preview* is the stack of a branch.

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
use wharf_cluster::{
    model::{SourceSpec, StackSpec},
    sources::{adapt_for_preview, find_preview_label},
};
use wharf_proto::v1;

/// Beginning of the small files that Git LFS commits in place of large ones.
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
/// Largest size of such a file, in bytes.
pub(super) const MAX_POINTER_BYTES: u64 = 1024;
/// Prefix of the variables that previews get: `PREVIEW_URL` of the source becomes `URL` in its previews.
const PREVIEW_PREFIX: &str = "PREVIEW_";

/// Files of a commit, as the project of one stack.
pub(super) struct Checkout {
    tree: Directory,
    /// Made-up path under which the loader sees the files. It is the same for all commits and leaders,
    /// because a mount such as `./data` can become a path on the nodes.
    root: PathBuf,
}

/// Everything that decides the stack of a commit.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ProjectRequest {
    /// Directory of the checkout.
    pub(super) files: PathBuf,
    pub(super) source: String,
    pub(super) spec: SourceSpec,
    pub(super) stack: String,
    pub(super) commit: String,
    pub(super) variables: BTreeMap<String, String>,
}

/// Fails for the pointer of a file in Git LFS. Its content would be deployed in place of the file.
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

    /// Returns a text with the paths that people know from the repository.
    pub(super) fn shorten_paths(&self, text: &str) -> String {
        let shorten = |text: &str, root: &Path| text.replace(&format!("{}/", root.display()), "");
        shorten(&shorten(text, &self.root), &self.tree.0)
    }
}

impl ProjectRequest {
    /// Loads the stack, without a limit on memory or time.
    pub(super) fn load(self) -> Result<Stack, AttemptError> {
        let ProjectRequest { files, source, spec, stack: name, commit, mut variables } = self;
        let checkout = Checkout::new(files, &name);
        let loader = checkout.create_loader();
        let preview = find_preview_label(&source, &name);
        if preview.is_some() {
            // Whoever can push a branch can read a preview's variables, so it gets only those that are meant
            // for it.
            let rename = |(name, value): (String, String)| {
                Some((name.strip_prefix(PREVIEW_PREFIX)?.to_owned(), value))
            };
            variables =
                variables.into_iter().filter_map(rename).filter(|(name, _)| !name.is_empty()).collect();
        }
        variables.insert("WHARF_COMMIT".to_owned(), commit);
        variables.insert("WHARF_PREVIEW".to_owned(), preview.unwrap_or_default().to_owned());
        let mut input = LoadInput {
            files: spec.files.iter().map(PathBuf::from).collect(),
            project_name: Some(name.clone()),
            project_dir: None,
            working_dir: if spec.directory.is_empty() {
                checkout.root.clone()
            } else {
                checkout.root.join(&spec.directory)
            },
            environment: variables,
            env_files: (!spec.env_files.is_empty())
                .then(|| spec.env_files.iter().map(PathBuf::from).collect()),
            profiles: spec.profiles.clone(),
        };
        if input.files.is_empty() {
            // The file of a parent directory describes another stack, which would replace all services of
            // this one.
            let is_own = |file: &PathBuf| file.is_relative() || file.starts_with(&input.working_dir);
            let found = loader.find_files(&input).filter(|found| found.files.first().is_some_and(is_own));
            let found = found.ok_or_else(|| {
                AttemptError::Permanent(format!(
                    "the commit has no Compose file in /{}; to name one: wharf source set {source} --directory DIRECTORY --file FILE",
                    spec.directory
                ))
            })?;
            input.files = found.files;
            input.env_files = found.env_files;
        }
        let mut stack = loader.load_stack(&input).map_err(|error| {
            let cause =
                if matches!(error, ApplyError::InvalidFile(_)) { "Compose files are" } else { "stack is" };
            AttemptError::Permanent(format!(
                "the {cause} invalid\n{}",
                checkout.shorten_paths(&error.to_string())
            ))
        })?;
        if stack.spec.services.is_empty() {
            return Err(AttemptError::Permanent(format!(
                "the commit has no services; to remove the stack: wharf down {name}"
            )));
        }
        stack.spec.project.iter().try_for_each(check_pointers)?;
        if preview.is_some() {
            change_spec(&mut stack, |spec| adapt_for_preview(&source, spec))?
                .map_err(AttemptError::permanent)?;
        }
        Ok(stack)
    }
}

/// Changes the spec of a loaded stack with a function for the cluster's model.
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

/// Checks the files that a project reads or mounts.
fn check_pointers(project: &v1::Project) -> Result<(), AttemptError> {
    let listings = project.listing.iter().map(|listing| ("", listing));
    for (base, listing) in
        listings.chain(project.trees.iter().map(|(path, listing)| (path.as_str(), listing)))
    {
        for entry in listing.entries.iter().filter(|entry| entry.size <= MAX_POINTER_BYTES) {
            if let Some(content) = entry.chunks.first().and_then(|digest| project.chunks.get(digest)) {
                refuse_pointer(format!("{base}/{}", entry.path).trim_matches('/'), content)?;
            }
        }
    }
    Ok(())
}
