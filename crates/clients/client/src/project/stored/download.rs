//! Sanitises a stored project before it is written to a user's disk. Its names and contents are untrusted,
//! because whoever applied the project has chosen them.

use super::{StoredProject, scan, tree};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};
use wharf_proto::v1::{ProjectEntry, project_entry::Kind};

/// Mode of the file with the variables, which can be secrets.
const VARIABLES_MODE: u32 = 0o600;

impl StoredProject {
    /// Changes the project so that its author cannot run code on the user's machine, neither through Git
    /// settings in its directory nor through the variables with which it is applied again. `environment` is
    /// the user's environment. Returns warnings.
    pub fn prepare_download(&mut self, environment: &BTreeMap<String, String>) -> Vec<String> {
        let mut warnings = self.disable_repositories();
        let outer_links = self.listing.entries.iter().filter(|entry| self.leads_outside(entry));
        warnings.extend(outer_links.map(|ProjectEntry { path, link, .. }| {
            format!("the link {path} leads to {link}, outside of the project; wharf apply may upload what is there")
        }));
        warnings.extend(self.move_variables_to_file(environment));
        warnings
    }

    /// Removes the file `HEAD` of each bare Git repository in the project, and returns a warning for each.
    ///
    /// Git takes any directory with `HEAD` and `objects` (or `commondir`) for a repository, whatever its
    /// name, and obeys its settings, which can run programs.
    fn disable_repositories(&mut self) -> Vec<String> {
        let entries = &mut self.listing.entries;
        // Paths are compared in lower case, because the user's file system may ignore case.
        let paths: BTreeSet<PathBuf> = entries.iter().map(|entry| entry.path.to_lowercase().into()).collect();
        let is_repository_head = |entry: &mut ProjectEntry| {
            let path = PathBuf::from(entry.path.to_lowercase());
            entry.kind() != Kind::Directory
                && path.ends_with("head")
                && ["objects", "commondir"].iter().any(|name| paths.contains(&path.with_file_name(name)))
        };
        let describe = |entry: ProjectEntry| {
            format!("{} is left out, because Git would take its directory for a repository", entry.path)
        };
        entries.extract_if(.., is_repository_head).map(describe).collect()
    }

    /// Returns whether an entry is a symbolic link whose target is outside of the project.
    fn leads_outside(&self, entry: &ProjectEntry) -> bool {
        // The download is not at the project's former place, so each absolute target is outside. A relative
        // target is resolved below an arbitrary root; `resolve` fails with `PermissionDenied` if it leaves
        // that root or enters `.git`.
        let root = Path::new("/download");
        entry.kind() == Kind::Link
            && (entry.link.starts_with('/')
                || tree::resolve(self, root, &root.join(&entry.path))
                    .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied))
    }

    /// Moves the project's variables to a new env file, so that the user need not export them: in the real
    /// environment, `LD_PRELOAD` or `PATH` could name a program of the project. Returns a warning for each
    /// variable that the user's environment overrides, or that another env file no longer sees.
    fn move_variables_to_file(&mut self, environment: &BTreeMap<String, String>) -> Vec<String> {
        if self.layout.variables.is_empty() {
            return Vec::new();
        }
        let mut env_files = self.list_env_files();
        let contents = env_files.iter().filter_map(|path| self.read_file(path).ok());
        let texts: String =
            contents.map(|content| String::from_utf8_lossy(&content).into_owned() + "\n").collect();
        let used_by_env_files = list_variable_references(&texts);
        let path = self.choose_variables_path();
        let mut content = String::new();
        let mut warnings = Vec::new();
        for (name, value) in std::mem::take(&mut self.layout.variables) {
            content += &format!("{name}={}\n", quote(&value));
            if environment.get(&name).is_some_and(|own| *own != value) {
                warnings
                    .push(format!("your environment has another {name}, which takes precedence over {path}"));
            } else if used_by_env_files.contains(name.as_str()) && !environment.contains_key(&name) {
                warnings.push(format!(
                    "another env file uses {name}, and does not see {path}; copy its line to that file"
                ));
            }
        }
        let (Ok(index) | Err(index)) = self.find_position(&path);
        let entry = scan::create_file(path.clone(), VARIABLES_MODE, content.as_bytes(), &mut self.chunks);
        self.listing.entries.insert(index, entry);
        env_files.push(path);
        self.layout.env_files = env_files;
        warnings
    }

    /// Returns an unused name for the env file with the project's variables.
    fn choose_variables_path(&self) -> String {
        let mut path = "variables.env".to_owned();
        let mut number = 1;
        while self.listing.entries.iter().any(|entry| entry.path.eq_ignore_ascii_case(&path)) {
            number += 1;
            path = format!("variables.{number}.env");
        }
        path
    }

    /// Returns the env files from which the Compose files get variables: the named ones, or else `.env` if it
    /// exists.
    fn list_env_files(&self) -> Vec<String> {
        // The name of the stack does not matter here.
        let input = self.input("");
        let relative_to_root = |path: &Path| {
            let path = input.resolve_path(path);
            path.strip_prefix(self.root()).unwrap_or(&path).to_string_lossy().into_owned()
        };
        match input.named_env_files() {
            Some(files) => files.iter().map(|path| relative_to_root(path)).collect(),
            None => {
                let default_file = relative_to_root(Path::new(".env"));
                if self.read_file(&default_file).is_ok() { vec![default_file] } else { Vec::new() }
            }
        }
    }
}

/// Returns the names to which a text refers as `$NAME` or `${NAME}`.
fn list_variable_references(text: &str) -> BTreeSet<String> {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let text = text.replace("${", "$");
    let after_dollar_signs = text.split('$').skip(1);
    after_dollar_signs.filter_map(|rest| rest.split(|c| !is_name(c)).next()).map(str::to_owned).collect()
}

/// Quotes and escapes a value for an env file.
fn quote(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
    format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
}
