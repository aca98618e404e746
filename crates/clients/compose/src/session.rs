//! State while a Compose project is loaded: the source of files, the messages and the remaining budget.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use wharf_sops::EncryptedFile;
use wharf_units::read_text;

use crate::encrypted::{EncryptedVariables, create_file_error, reject_ciphertext};
use crate::env_file::{self, EnvFile, Format};
use crate::interpolate::Variables;
use crate::load::FileSource;
use crate::orphans::OrphanSettings;
use crate::paths::display_path;
use crate::report::{Pos, Report};
use crate::tree::{Budget, MAX_FILE_BYTES, Map, Value, parse_documents};
use crate::variable_uses::Lookup;

/// Largest total cost of all YAML trees in one load. It limits the memory that a small input can use. A value
/// costs one unit, and one more for every 32 bytes of text.
const TOTAL_BUDGET: usize = 400_000;

/// Cost of reading one file in addition to its content. It limits the number of included files.
const FILE_COST: usize = 400;

/// Number of bytes of a file that cost one unit, as far as that exceeds `FILE_COST`. It limits how often the
/// comments of a large file are read.
const FILE_BYTES_PER_UNIT: usize = 128;

/// Number of bytes of variables whose temporary copy costs one unit. Each env file and included project
/// starts with such a copy.
const SCOPE_BYTES_PER_UNIT: usize = 4096;
/// Number of bytes as which a variable counts in that copy, in addition to its name and value.
const VARIABLE_OVERHEAD: usize = 256;

/// Handling of a file that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingFile {
    /// An error is reported.
    Error,
    /// The file is optional.
    Ignore,
}

/// State while a Compose project is loaded.
pub(crate) struct Session<'a> {
    pub(crate) files: &'a dyn FileSource,
    /// Current directory. Messages show paths relative to it.
    pub(crate) working_dir: PathBuf,
    pub(crate) report: Report,
    pub(crate) budget: Budget,
    /// Env files that SOPS has encrypted, among those read so far.
    pub(crate) encrypted: EncryptedVariables,
    /// False if a secret or config from a variable that is not set counts as empty.
    pub(crate) needs_contents: bool,
    /// Settings from the variables of the project itself.
    pub(crate) orphans: OrphanSettings,
}

/// YAML document of a Compose file.
#[derive(Clone)]
pub(crate) struct ComposeDocument {
    pub(crate) path: PathBuf,
    pub(crate) root: Map,
}

impl<'a> Session<'a> {
    pub(crate) fn new(files: &'a dyn FileSource, working_dir: PathBuf) -> Self {
        Session {
            files,
            working_dir,
            report: Report::default(),
            budget: Budget::new(TOTAL_BUDGET),
            encrypted: EncryptedVariables::default(),
            needs_contents: true,
            orphans: OrphanSettings::default(),
        }
    }

    /// Charges the budget for a temporary copy of `variables`. Reports an error at `pos` if it is used up.
    fn spend_on_scope(&mut self, variables: &Variables, pos: Pos) -> bool {
        let bytes: usize =
            variables.iter().map(|(name, value)| VARIABLE_OVERHEAD + name.len() + value.len()).sum();
        let is_affordable = self.budget.spend(bytes / SCOPE_BYTES_PER_UNIT);
        if !is_affordable {
            self.report.error(pos, "the project is too large after replacing variables");
        }
        is_affordable
    }

    /// Reads a Compose file that is referred to at `pos`. Each YAML document in it is handled like a separate
    /// file.
    pub(crate) fn read_compose_file(&mut self, path: &Path, pos: Pos) -> Option<Vec<ComposeDocument>> {
        let text = self.read_text(path, pos, MissingFile::Error)?;
        let name = display_path(&self.working_dir, path);
        let file = self.report.add_file(name, &text);
        let mut documents = Vec::new();
        for root in parse_documents(&text, file, &mut self.report, &self.budget)? {
            match root.value {
                Value::Map(root) => documents.push(ComposeDocument { path: path.to_owned(), root }),
                Value::Null => {}
                Value::Scalar(_) | Value::List(_) => {
                    let found = root.describe();
                    self.report.error(root.pos, format!("expected a mapping with services, found {found}"));
                    return None;
                }
            }
        }
        if documents.is_empty() {
            self.report.error(Pos::whole_file(file), "the file is empty: expected a mapping with services");
            return None;
        }
        Some(documents)
    }

    /// Reads an env file that is referred to at `pos`. Its values can use the variables in `outer`. Returns
    /// `None` after an error, or if an optional file does not exist.
    pub(crate) fn read_env_file(
        &mut self,
        path: &Path,
        pos: Pos,
        missing: MissingFile,
        format: Format,
        outer: &Variables,
    ) -> Option<EnvFile> {
        let text = self.read_text(path, pos, missing)?;
        if !self.spend_on_scope(outer, pos) {
            return None;
        }
        let name = display_path(&self.working_dir, path);
        let file = self.report.add_file(name.clone(), &hide_values(&text));
        let line_pos = |line| Pos { file: Some(file), line, column: 1 };
        let parsed = match EncryptedFile::parse(&name, text.as_bytes()) {
            Ok(None) => env_file::parse(&text, format, outer),
            // SOPS has encrypted the file. Its values are replaced by marks such as `<encrypted:NAME>`.
            Ok(Some(encrypted)) => self.encrypted.add_file(name, encrypted, format, outer),
            Err(error) => Err(create_file_error(error)),
        };
        // Ciphertext that remains comes from a file that was not recognised as encrypted.
        match parsed.and_then(reject_ciphertext) {
            Ok(parsed) => {
                self.warn_about_unset_variables(&text, &parsed, line_pos);
                self.record_lookups(&text, &parsed, outer);
                for warning in &parsed.warnings {
                    self.report.warn_about(
                        line_pos(warning.line),
                        &warning.name,
                        warning.message,
                        Some(warning.hint.to_owned()),
                    );
                }
                // A variable costs as much as a scalar, as in `Node::weight`.
                let cost: usize = parsed.variables.iter().map(|variable| 1 + variable.value.len() / 32).sum();
                if !self.budget.spend(cost) {
                    self.report.error(pos, "the project is too large after replacing variables");
                    return None;
                }
                Some(parsed)
            }
            Err(error) => {
                match error.hint {
                    Some(hint) => self.report.error_hint(line_pos(error.line), error.message, hint),
                    None => self.report.error(line_pos(error.line), error.message),
                }
                None
            }
        }
    }

    /// Returns the variables of `.env` files. The variables of `outer` take precedence, and the files may
    /// refer to them.
    pub(crate) fn read_variables(
        &mut self,
        files: impl IntoIterator<Item = (PathBuf, Pos)>,
        missing: MissingFile,
        outer: &Variables,
    ) -> Variables {
        if !self.spend_on_scope(outer, Pos::UNKNOWN) {
            return Variables::new();
        }
        let parsed = files
            .into_iter()
            .filter_map(|(file, pos)| self.read_env_file(&file, pos, missing, Format::Dotenv, outer));
        parsed.flat_map(EnvFile::into_pairs).chain(outer.clone()).collect()
    }

    /// Records the variables to which the values in the `text` of an env file refer.
    fn record_lookups(&mut self, text: &str, parsed: &EnvFile, outer: &Variables) {
        let braced = list_braced_names(text);
        let own = parsed.variables.iter().map(|variable| (&variable.name, &variable.value));
        let used = own.chain(outer).filter(|(name, _)| braced.contains(name.as_str()));
        let set = used.filter_map(|(name, value)| Lookup::new(name, Some(value)));
        let unset = parsed.unset_variables.iter().map(|(_, name)| Lookup::Unset(name.clone()));
        self.report.variable_uses.add(Pos::UNKNOWN, set.chain(unset));
    }

    /// Warns about the unset variables in the `text` of an env file. A name without braces is not shown,
    /// because it is often the rest of a generated password.
    fn warn_about_unset_variables(&mut self, text: &str, parsed: &EnvFile, line_pos: impl Fn(usize) -> Pos) {
        let braced = list_braced_names(text);
        for (line, name) in &parsed.unset_variables {
            if braced.contains(name.as_str()) {
                self.report.warn_unset(line_pos(*line), name);
            } else {
                let message =
                    "the value has a $ before a name that is not set: an empty string is used for both";
                let hint = "to keep a dollar sign, put the value in single quotes".to_owned();
                self.report.warn(line_pos(*line), message, Some(hint));
            }
        }
    }

    /// Reads a file that is referred to at `pos`. Returns `None` after an error, or if an optional file does
    /// not exist.
    pub(crate) fn read_text(&mut self, path: &Path, pos: Pos, missing: MissingFile) -> Option<String> {
        let name = display_path(&self.working_dir, path);
        if !self.budget.spend(FILE_COST) {
            self.report.error(pos, format!("cannot read {name:?}: the project has too many files"));
            return None;
        }
        let bytes = match self.files.read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && missing == MissingFile::Ignore => {
                return None;
            }
            Err(error) => {
                self.report.error(pos, format!("cannot read {name:?}: {error}"));
                return None;
            }
        };
        if bytes.len() > MAX_FILE_BYTES {
            let limit = MAX_FILE_BYTES >> 20;
            self.report.error(pos, format!("{name:?} is larger than {limit} MiB"));
            return None;
        }
        if !self.budget.spend((bytes.len() / FILE_BYTES_PER_UNIT).saturating_sub(FILE_COST)) {
            self.report
                .error(pos, format!("cannot read {name:?}: the files of the project are too large together"));
            return None;
        }
        match read_text(bytes.as_slice(), MAX_FILE_BYTES) {
            Ok(text) => Some(text),
            Err(error) => {
                self.report.error(pos, format!("cannot read {name:?}: {error}"));
                None
            }
        }
    }
}

/// Returns the names that follow `${` in a text.
fn list_braced_names(text: &str) -> BTreeSet<&str> {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    text.split("${").skip(1).filter_map(|rest| rest.split(is_end).next()).collect()
}

/// Returns the lines of an env file as messages quote them: without the values, which may be passwords.
fn hide_values(text: &str) -> String {
    let hide = |line: &str| {
        let start = line.len() - line.trim_start().trim_start_matches("export ").trim_start().len();
        let rest = line[start..].trim_start_matches(|c: char| c.is_alphanumeric() || "_.-[]".contains(c));
        // Without a separator, the first word may be a wrapped value, or a further line of a key.
        let hidden = rest.trim_start().strip_prefix(['=', ':']).unwrap_or(line);
        format!("{}{}\n", &line[..line.len() - hidden.len()], if hidden.is_empty() { "" } else { "…" })
    };
    text.lines().map(hide).collect()
}
