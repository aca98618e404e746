//! Loads a project, and remembers the files and variables that it has used.

use super::{
    collect::{self, Origin},
    tree::{self, Directory, FileTree, TreeEntry, read_up_to},
};
use crate::{
    Result,
    apply::{ApplyError, Stack},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::{Path, PathBuf},
};
use wharf_compose::{Diagnostics, LoadInput, Loaded, Project, ProjectFiles, convert};
use wharf_model::{FileKind, StackSpec};
use wharf_units::read_text;

/// Number of bytes that are read from a file. The Compose parser rejects files of this size.
const MAX_FILE_BYTES: u64 = (4 << 20) + 1;

/// Reads a Compose project with the files to which it refers. All its functions block.
pub struct Loader<'a> {
    /// Tree of the project; `None` for all of this machine.
    tree: Option<&'a dyn FileTree>,
    /// Absolute path at which the tree is assumed to be.
    root: PathBuf,
    /// Files that were read. Each is read once, because pipes cannot be read again and files can change.
    contents: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
    /// Files that were asked for since the load began.
    used: RefCell<BTreeSet<PathBuf>>,
}

impl<'a> Loader<'a> {
    /// Returns a loader for this machine. The file `-` is standard input.
    pub fn local() -> Self {
        Loader { tree: None, root: "/".into(), contents: RefCell::default(), used: RefCell::default() }
    }

    /// Returns a loader for a tree that is treated as if it were at the absolute path `root`. Neither a path
    /// in a Compose file nor a link can make it read outside of the tree, or in `.git`.
    pub fn confined(tree: &'a dyn FileTree, root: &Path) -> Self {
        Loader { tree: Some(tree), root: root.to_owned(), ..Loader::local() }
    }

    /// Returns the path in the tree to which an absolute path leads. It contains no links.
    ///
    /// # Errors
    /// If it does not exist, or is outside of the tree.
    pub fn locate(&self, path: &Path) -> io::Result<PathBuf> {
        let machine = Directory("/".into());
        Ok(tree::resolve(self.tree.unwrap_or(&machine), &self.root, path)?.path)
    }

    /// Reads a file of the project by its absolute path. Of a larger file than Compose accepts, it returns
    /// only the start.
    ///
    /// # Errors
    /// If it cannot be read, or is outside of the tree.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let cached = self.contents.borrow().get(path).cloned();
        let content = match (cached, self.tree) {
            (Some(cached), _) => cached,
            (None, None) if path == Path::new("-") => read_up_to(io::stdin(), MAX_FILE_BYTES)?,
            (None, None) => read_up_to(File::open(path)?, MAX_FILE_BYTES)?,
            (None, Some(tree)) => {
                let found = self.locate(path)?;
                if !matches!(tree.describe(&found)?, TreeEntry::File { .. }) {
                    return Err(io::Error::other("it is no regular file"));
                }
                tree.read(&found, MAX_FILE_BYTES)?
            }
        };
        self.contents.borrow_mut().entry(path.to_owned()).or_insert_with(|| content.clone());
        self.used.borrow_mut().insert(path.to_owned());
        Ok(content)
    }

    /// Finds the Compose files if none are given, as [`wharf_compose::find_files`] does.
    pub fn find_files(&self, input: &LoadInput) -> Option<ProjectFiles> {
        wharf_compose::find_files(input, &|path: &Path| self.read(path))
    }

    /// Loads the Compose files.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn load_project(&self, input: &LoadInput) -> Result<Loaded, Diagnostics> {
        self.used.borrow_mut().clear();
        wharf_compose::load(input, &|path: &Path| self.read(path))
    }

    /// Loads the project for its names and services, as [`wharf_compose::load_outline`] does.
    ///
    /// # Errors
    /// As [`Loader::load_project`].
    pub fn load_outline(&self, input: &LoadInput) -> Result<Loaded, Diagnostics> {
        wharf_compose::load_outline(input, &|path: &Path| self.read(path))
    }

    /// Converts the last result of [`Loader::load_project`] to a stack, whose spec has the files of the
    /// project.
    ///
    /// # Errors
    /// If the cluster would reject the stack, or a file cannot be read.
    pub fn convert(&self, input: &LoadInput, mut loaded: Loaded) -> Result<Stack> {
        let relative_mounts = std::mem::take(&mut loaded.relative_mounts);
        let inactive_services = std::mem::take(&mut loaded.inactive_services);
        let mut used_variables = std::mem::take(&mut loaded.variables);
        // So far, only the Compose parser has read files. The next line also reads the files of secrets and
        // configs.
        let texts = self.used.borrow().clone();
        let mut stack = Stack::convert(loaded, &|path, kind| self.read_stored_file(path, kind))?;
        let mut files = self.contents.borrow().clone();
        files.retain(|path, _| self.used.borrow().contains(path));
        let variables = self.find_used_variables(input, &stack.project, &texts);
        // The console and `wharf download` lack the variables that are not stored, which must be no omission.
        let is_dropped =
            |name: &String| input.environment.contains_key(name) && !variables.contains_key(name);
        if used_variables.set.iter().any(is_dropped) {
            let project_name = Some(stack.project.name.clone());
            let stored = LoadInput { environment: variables.clone(), project_name, ..input.clone() };
            if let Ok(reloaded) = self.load_project(&stored) {
                used_variables.set = reloaded.variables.set;
            }
        }
        let machine = Directory("/".into());
        let origin = Origin {
            tree: self.tree.unwrap_or(&machine),
            root: &self.root,
            is_local: self.tree.is_none(),
            input,
            files: &files,
            texts: &texts,
            relative_mounts: &relative_mounts,
            used_variables: &used_variables,
        };
        let mut project = collect::collect_project(&origin, &stack.project, variables)?;
        project.inactive_services = inactive_services;
        stack.spec.project = Some(project);
        Ok(stack)
    }

    /// Loads the Compose files, and converts them to a stack.
    ///
    /// # Errors
    /// As [`Loader::load_project`] and [`Loader::convert`].
    pub fn load_stack(&self, input: &LoadInput) -> Result<Stack, ApplyError> {
        Ok(self.convert(input, self.load_project(input).map_err(ApplyError::InvalidFile)?)?)
    }

    /// Reads the file of a secret or a config, and checks the size limit of its kind.
    fn read_stored_file(&self, path: &Path, kind: FileKind) -> io::Result<Vec<u8>> {
        let content = self.read(path)?;
        if content.len() > kind.max_size() {
            let message = format!("a {kind} can have at most {} KiB", kind.max_size() >> 10);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        Ok(content)
    }

    /// Returns the environment variables that affect the stack. Other variables are not sent to the cluster,
    /// even if a file names them: the token of a build, for example.
    ///
    /// `text_paths` are the files that the Compose parser has read.
    fn find_used_variables(
        &self,
        input: &LoadInput,
        project: &Project,
        text_paths: &BTreeSet<PathBuf>,
    ) -> BTreeMap<String, String> {
        // Candidates are the variables whose names occur in the files, and Compose's own settings.
        let contents = text_paths.iter().filter_map(|path| self.read(path).ok());
        let texts: Vec<String> =
            contents.filter_map(|bytes| read_text(bytes.as_slice(), bytes.len()).ok()).collect();
        let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
        let mut words: BTreeSet<&str> = texts.iter().flat_map(|text| text.split(is_separator)).collect();
        // A `~` in a path stands for `$HOME`.
        if texts.iter().any(|text| text.contains('~')) {
            words.insert("HOME");
        }
        let mut trial = LoadInput { project_name: Some(project.name.clone()), ..input.clone() };
        trial.environment.retain(|name, _| {
            name.starts_with("COMPOSE_") || name.split(is_separator).all(|word| words.contains(word))
        });
        let candidates = trial.environment.clone();
        if candidates.is_empty() {
            return candidates;
        }
        // Each candidate is tested by loading the project again, so that as little as possible is sent.
        let original_spec = self.create_spec(project);
        let gives_same_spec = |trial: &LoadInput| {
            self.load_project(trial).is_ok_and(|loaded| self.create_spec(&loaded.project) == original_spec)
        };
        for (name, value) in candidates {
            // Is the variable needed at all?
            trial.environment.remove(&name);
            if gives_same_spec(&trial) {
                continue;
            }
            // It must be set. Its real value is kept only if an empty value does not suffice.
            trial.environment.insert(name.clone(), String::new());
            if !gives_same_spec(&trial) {
                trial.environment.insert(name, value);
            }
        }
        trial.environment
    }

    fn create_spec(&self, project: &Project) -> Option<StackSpec> {
        let mut spec = convert::to_stack_spec(project).ok()?;
        convert::add_file_contents(project, &mut spec, &|path, _| self.read(path)).ok()?;
        Some(spec)
    }
}
