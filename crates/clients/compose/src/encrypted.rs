//! Handles env files that SOPS has encrypted, without having their keys at load time.
//!
//! 1. `add_file` replaces each encrypted value by a mark, a text such as `<encrypted:PASSWORD>`. Marks pass
//!    through interpolation like any value, so no loaded project, message or spec contains a plain value.
//! 2. `reject_visible_marks` reports marks outside `environment` and the `content` of secrets, because the
//!    cluster can keep values secret only there.
//! 3. At deployment, `decrypt` returns the plain value of each mark. `convert::encrypted` stores the values
//!    in secrets.
//!
//! The `reject_ciphertext` functions catch SOPS ciphertext in files that were not recognized as encrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, anyhow, ensure};
use wharf_model::{format_mark, insert_marked_values, replace_marks};
use wharf_sops::{DataKey, EncryptedFile, is_encrypted_value};

use crate::env_file::{self, EnvFile, Format, LineError, Variable};
use crate::interpolate::Variables;
use crate::report::{Pos, Report};
use crate::tree::{Map, Node, Scalar, Style, Value};

/// Limit of the memory that the encrypted files of one project may cause, in bytes. It applies separately to
/// the variables that are kept for these files, and to the decrypted values that are inserted into texts.
pub(crate) const MAX_TOTAL_BYTES: usize = 16 << 20;

/// Approximate size of an entry of a map, without its texts.
const MAP_ENTRY_BYTES: usize = 64;

const CIPHERTEXT: &str = "the value is encrypted by SOPS, and cannot be decrypted here";
const CIPHERTEXT_HINT: &str = "use the whole file as sops has written it, without added quotes or other line breaks; change it only with: sops edit FILE";

/// Encrypted env files of a project, in the order in which they were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncryptedVariables {
    files: Vec<MarkedFile>,
    names: MarkNames,
}

/// Names the marks. A mark has its variable's name, with a number from the second occurrence on: `PASSWORD`,
/// `PASSWORD#2`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MarkNames {
    counts: BTreeMap<String, usize>,
    names: BTreeSet<String>,
}

impl MarkNames {
    pub(crate) fn add(&mut self, variable: &str) -> String {
        let count = self.counts.entry(variable.to_owned()).or_default();
        *count += 1;
        let name = if *count == 1 { variable.to_owned() } else { format!("{variable}#{count}") };
        self.names.insert(name.clone());
        name
    }
}

/// Returns the variable in the name of a mark.
pub(crate) fn extract_variable_name(mark: &str) -> &str {
    mark.split('#').next().unwrap_or(mark)
}

#[derive(Clone)]
struct MarkedFile {
    name: String,
    file: EncryptedFile,
    format: Format,
    /// Variables from outside the file, to which its values can refer.
    outer: Variables,
    /// For each variable of `file`, in order: the name of its mark, or `None` if the variable is not
    /// encrypted.
    marks: Vec<Option<String>>,
}

/// Ignores the outer variables. They include the whole environment of the program, which is not part of a
/// project.
impl PartialEq for MarkedFile {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.file, self.format) == (&other.name, &other.file, other.format)
    }
}

impl Eq for MarkedFile {}

impl fmt::Debug for MarkedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns an error about a whole env file.
pub(crate) fn create_file_error(cause: impl fmt::Display) -> LineError {
    LineError { line: 0, message: format!("cannot use this file of SOPS: {cause}"), hint: None }
}

/// Fails if a variable of an env file is still encrypted, because a container would take this text for its
/// password.
pub(crate) fn reject_ciphertext(file: EnvFile) -> Result<EnvFile, LineError> {
    match file.variables.iter().find(|variable| is_encrypted_value(&variable.value)) {
        Some(Variable { name, line, .. }) => Err(LineError {
            line: *line,
            message: format!("{name}: {CIPHERTEXT}"),
            hint: Some(CIPHERTEXT_HINT),
        }),
        None => Ok(file),
    }
}

/// Reports the values of a service's environment that are still encrypted.
pub(crate) fn reject_ciphertext_in_services(root: &Map, report: &mut Report) {
    let services = root.get("services").and_then(|entry| entry.value.as_map());
    for (service, entry) in services.into_iter().flatten() {
        let environment = entry.value.as_map().and_then(|keys| keys.get("environment")?.value.as_map());
        for (name, entry) in environment.into_iter().flatten() {
            if matches!(&entry.value.value, Value::Scalar(scalar) if is_encrypted_value(&scalar.text)) {
                let message = format!("services.{service}.environment.{name}: {CIPHERTEXT}");
                report.error_hint(entry.value.pos, message, CIPHERTEXT_HINT);
            }
        }
    }
}

impl EncryptedVariables {
    /// Returns the files with their names.
    #[must_use]
    pub fn files(&self) -> Vec<(&str, &EncryptedFile)> {
        self.files.iter().map(|marked| (marked.name.as_str(), &marked.file)).collect()
    }

    /// Returns whether a mark has this name.
    pub(crate) fn has_mark(&self, name: &str) -> bool {
        self.names.names.contains(name)
    }

    /// Returns the first encrypted variable that a text contains.
    #[must_use]
    pub fn find_variable(&self, text: &str) -> Option<String> {
        let mut found = None;
        replace_marks(text, |name| {
            if found.is_none() && self.has_mark(name) {
                found = Some(extract_variable_name(name).to_owned());
            }
            None
        });
        found
    }

    /// Returns whether a text has a mark without a value, as in the output of `wharf config`.
    pub(crate) fn has_unknown_mark(&self, text: &str) -> bool {
        let mut is_found = false;
        replace_marks(text, |name| {
            is_found |= !self.has_mark(name);
            None
        });
        is_found
    }

    /// Records a file, and returns its variables with marks for the encrypted values.
    pub(crate) fn add_file(
        &mut self,
        name: String,
        file: EncryptedFile,
        format: Format,
        outer: &Variables,
    ) -> Result<EnvFile, LineError> {
        let variables = file.list_variables().map_err(create_file_error)?;
        let mut new = MarkedFile { name, file, format, outer: outer.clone(), marks: Vec::new() };
        // A file that is read again with the same outer variables keeps its marks.
        if let Some(known) = self.files.iter().find(|known| **known == new && known.outer == new.outer) {
            return known.parse_with_marks(variables);
        }
        // Each file keeps a copy of the outer variables until it is decrypted. Limit the memory for these
        // copies.
        let kept_variables = self.files.iter().chain([&new]).flat_map(|marked| &marked.outer);
        let kept_bytes: usize =
            kept_variables.map(|(name, value)| name.len() + value.len() + MAP_ENTRY_BYTES).sum();
        if kept_bytes > MAX_TOTAL_BYTES {
            return Err(create_file_error("the project has too many encrypted files and variables"));
        }
        for variable in &variables {
            // SOPS keeps a prefix such as `export` in the name, so `export DB.PASSWORD` gets the mark
            // `DB_PASSWORD`.
            let name = variable.name.split_whitespace().last().unwrap_or_default();
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            let is_encrypted = variable.value.is_none();
            let mark = if is_encrypted { Some(self.names.add(&name)) } else { None };
            new.marks.push(mark);
        }
        let parsed = new.parse_with_marks(variables);
        self.files.push(new);
        parsed
    }

    /// Returns the values by the names of their marks, and adds warnings. `keys` belong to
    /// [`EncryptedVariables::files`].
    pub(crate) fn decrypt(&self, keys: &[DataKey], warnings: &mut Vec<String>) -> anyhow::Result<Variables> {
        let mut values = Variables::new();
        let mut budget = MAX_TOTAL_BYTES;
        for (marked, key) in self.files.iter().zip(keys) {
            let decrypted = marked.decrypt(key, &values, &mut budget, warnings);
            values.extend(decrypted.with_context(|| format!("cannot decrypt {}", marked.name))?);
        }
        Ok(values)
    }

    /// Reports and removes the marks in a document that would not stay secret.
    pub(crate) fn reject_visible_marks(&self, root: &mut Map, report: &mut Report) {
        if !self.files.is_empty() {
            self.check_map(root, &[], report);
        }
    }

    fn check_map(&self, map: &mut Map, parents: &[&str], report: &mut Report) {
        for (key, entry) in map {
            self.reject_mark(key, entry.key_pos, &parents.join("."), report);
            self.check_node(&mut entry.value, &[parents, &[key.as_str()]].concat(), report);
        }
    }

    fn check_node(&self, node: &mut Node, path: &[&str], report: &mut Report) {
        let stays_secret = matches!(path, ["services", _, "environment", ..] | ["secrets", _, "content"]);
        match &mut node.value {
            Value::Map(map) => self.check_map(map, path, report),
            Value::List(items) => {
                for item in items {
                    self.check_node(item, path, report);
                }
            }
            Value::Scalar(scalar) if !stays_secret => {
                if self.reject_mark(&scalar.text, node.pos, &path.join("."), report) {
                    // The value is made invalid, and further errors about it are suppressed.
                    report.suppress(node.pos);
                    *scalar = Scalar { text: String::new(), style: Style::Invalid };
                }
            }
            Value::Scalar(_) | Value::Null => {}
        }
    }

    /// Reports a mark in a text that others can read. Returns whether the text has a mark.
    pub(crate) fn reject_mark(&self, text: &str, pos: Pos, place: &str, report: &mut Report) -> bool {
        let Some(variable) = self.find_variable(text) else { return false };
        report.error_hint(
            pos,
            format!("{place}: the variable {variable} is encrypted, and would not stay secret here"),
            format!(
                "use it in environment or as a secret; a shell in the container reads it as $${variable}. If it is no secret, \
                 exclude it with unencrypted_regex in .sops.yaml"
            ),
        );
        true
    }
}

impl MarkedFile {
    /// Parses the file with marks in place of the encrypted values. Fails unless each mark ends up as the
    /// whole value of the variable in its line.
    fn parse_with_marks(&self, mut variables: Vec<wharf_sops::Variable>) -> Result<EnvFile, LineError> {
        let mut missing_marks = BTreeSet::new();
        for (variable, name) in variables.iter_mut().zip(&self.marks) {
            if let Some(name) = name {
                variable.value = Some(format_mark(name));
                missing_marks.insert((variable.line, format_mark(name)));
            }
        }
        let parsed = self.parse(&variables, &self.outer)?;
        for variable in &parsed.variables {
            missing_marks.remove(&(variable.line, variable.value.clone()));
        }
        // A mark is missing if its line has become part of another value, for example after an open quote.
        match missing_marks.first() {
            Some((line, _)) => {
                Err(LineError { line: *line, message: "expected NAME=VALUE".to_owned(), hint: None })
            }
            None => Ok(parsed),
        }
    }

    /// Reads the variables as Compose would read the output of `sops decrypt`. Values in YAML and JSON are
    /// literal.
    fn parse(&self, variables: &[wharf_sops::Variable], outer: &Variables) -> Result<EnvFile, LineError> {
        let convert = |variable: &wharf_sops::Variable| Variable {
            name: variable.name.clone(),
            value: variable.value.clone().unwrap_or_default(),
            line: variable.line,
        };
        if self.file.format() != wharf_sops::Format::Dotenv {
            return Ok(EnvFile { variables: variables.iter().map(convert).collect(), ..EnvFile::default() });
        }
        // Rebuild the text with each variable in its original line, so that errors have the right line
        // numbers.
        let mut text = String::new();
        let mut last_line = 1;
        for Variable { name, value, line } in variables.iter().map(convert) {
            text += &format!("{}{name}={}", "\n".repeat(line - last_line), value.replace('\n', "\\n"));
            last_line = line;
        }
        text.push('\n');
        env_file::parse(&text, self.format, outer)
    }

    /// Returns the plain values by the names of this file's marks. `known` has the values of earlier files.
    /// `budget` is the number of bytes that all values may still have.
    fn decrypt(
        &self,
        key: &DataKey,
        known: &Variables,
        budget: &mut usize,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Variables> {
        const TOO_LARGE: &str = "the project is too large after replacing variables";
        // The outer variables may contain marks of earlier files, whose values are known now.
        let mut outer = self.outer.clone();
        for value in outer.values_mut() {
            *value = insert_marked_values(value, known, budget).context(TOO_LARGE)?;
        }
        let variables = self.file.decrypt_variables(key)?;
        // The parser's own messages are not used, because they can quote parts of a secret value.
        let malformed = |line: usize| {
            anyhow!("the value in line {line} has an open quote or a wrong $; put it in single quotes")
        };
        let parsed = self.parse(&variables, &outer).map_err(|error| malformed(error.line))?;
        // A `$` in a password is read as a variable, which is then not set.
        let lines: BTreeSet<usize> = parsed.unset_variables.iter().map(|(line, _)| *line).collect();
        warnings.extend(lines.iter().map(|line| {
            format!(
                "{}:{line}: a part of the value begins with $, and is left out; put it in single quotes",
                self.name
            )
        }));
        // The order is reversed so that the first variable of a line wins.
        let value_by_line: BTreeMap<usize, &String> =
            parsed.variables.iter().rev().map(|variable| (variable.line, &variable.value)).collect();
        let mut values = Variables::new();
        for (variable, mark) in variables.iter().zip(&self.marks) {
            let Some(mark) = mark else { continue };
            let value = match self.file.format() {
                wharf_sops::Format::Dotenv => value_by_line.get(&variable.line).copied(),
                _ => variable.value.as_ref(),
            };
            let value = value.ok_or_else(|| malformed(variable.line))?;
            ensure!(!value.contains('\0'), "the value in line {} contains a NUL character", variable.line);
            *budget = budget.checked_sub(value.len()).context(TOO_LARGE)?;
            values.insert(mark.clone(), value.clone());
        }
        Ok(values)
    }
}
