//! Turns `RUN`, `COPY` and `ADD` into steps that are ready to execute: variables are replaced, paths are
//! absolute, and `--from` is resolved. Also parses and applies `--chmod`.

use anyhow::{Context as _, Result, bail};
use wharf_units::explicit_registry;

use super::super::{Origin, Scope, find_copied_sources};
use super::{Evaluation, resolve_path};
use crate::dockerfile::{
    Command, CopyInstruction, CopyInstructionSource, DockerfileError, DockerfileResult, Heredoc, Instruction,
    LocatedInstruction, Mount, MountKind, RunInstruction, RunNetwork, is_only_heredoc,
};
use crate::git::GitSource;

/// Effect of an instruction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Only the config changes.
    Config,
    /// Create a directory.
    Workdir(String),
    /// Run a command.
    Run(Box<RunStep>),
    /// Copy files.
    Copy(Box<CopyStep>),
}

/// Command to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunStep {
    /// Program and arguments. If `script` is set, the script runs instead.
    pub args: Vec<String>,
    /// Heredoc that is a script with an interpreter line (`#!`).
    pub script: Option<String>,
    /// Environment variables.
    pub env: Vec<String>,
    /// Proxy variables, which do not affect the cache key.
    pub proxies: Vec<String>,
    /// User. Empty means root.
    pub user: String,
    /// Working directory.
    pub cwd: String,
    /// Mounts with their sources.
    pub mounts: Vec<(Mount, Origin)>,
    /// Network of the command.
    pub network: RunNetwork,
}

/// Files to copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyStep {
    /// Sources in the order of the instruction.
    pub sources: Vec<CopySource>,
    /// Stage, image or context that contains the files.
    pub origin: Origin,
    /// Absolute path of the destination.
    pub destination: String,
    /// Set if the destination is a directory, because it ends in `/` or `/.`, or is `.`.
    pub into_directory: bool,
    /// New owner as written.
    pub chown: Option<String>,
    /// New permission bits.
    pub chmod: Option<Chmod>,
    /// Create a layer that does not depend on earlier layers.
    pub link: bool,
    /// Keep the parent directories of the sources.
    pub parents: bool,
    /// Patterns of excluded files.
    pub exclude: Vec<String>,
    /// Expected digest of a downloaded file.
    pub checksum: Option<String>,
    /// Unpack local archives.
    pub unpack_local: bool,
    /// Unpack downloaded archives.
    pub unpack_fetched: bool,
}

/// New permission bits, or changes to the existing bits. The `Debug` output is part of cache keys, so the
/// names must not change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chmod {
    /// Set these bits.
    Bits(u32),
    /// Apply changes in the format of `chmod`: user classes, `+`, `-` or `=`, and permissions.
    Changes(Vec<(String, char, String)>),
}

/// Source of a copy step. Its `Debug` output is part of cache keys, so the names must not change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopySource {
    /// Path or pattern.
    Path(String),
    /// URL to download.
    Url(String),
    /// Git repository.
    Git(GitSource),
    /// Heredoc in the Dockerfile.
    Document {
        /// Name of the heredoc.
        name: String,
        /// Text of the heredoc.
        content: String,
    },
}

impl Evaluation<'_> {
    /// Returns the step for `RUN`. `scope` contains the variables.
    pub(super) fn evaluate_run(
        &self,
        run: &RunInstruction,
        scope: &Scope<'_>,
        located: &LocatedInstruction,
    ) -> DockerfileResult<Step> {
        let mut args = Vec::new();
        let mut script = None;
        match (&run.command, run.heredocs.as_slice()) {
            // `RUN <<EOF`: the heredoc is the command. With `#!`, it is a script for that interpreter.
            (Command::Shell(text), [doc]) if is_only_heredoc(text, self.graph.escape) => {
                if doc.content.starts_with("#!") {
                    script = Some(doc.content.clone());
                } else {
                    args = self.build_command_line(&Command::Shell(doc.content.clone()));
                }
            }
            // `RUN cat <<EOF`: the shell reads such heredocs itself, so they are appended to the command with
            // their end markers.
            (Command::Shell(text), docs) => {
                let mut text = text.clone();
                for doc in docs {
                    text.push_str(&format!("\n{}{}", doc.raw, doc.name));
                }
                args = self.build_command_line(&Command::Shell(text));
            }
            (Command::Exec(words), _) => args.clone_from(words),
        }
        let mut mounts = Vec::with_capacity(run.mounts.len());
        for written in &run.mounts {
            mounts.push(self.evaluate_mount(written, scope, located)?);
        }
        let env = self.build_command_env();
        let proxies = self.build_proxy_env();
        let cwd = resolve_path("/", &self.config.working_dir);
        let user = self.config.user.clone();
        let network = run.network;
        Ok(Step::Run(Box::new(RunStep { args, script, env, proxies, user, cwd, mounts, network })))
    }

    /// Parses the value of a `--mount`, as written in the Dockerfile, and resolves where its files come from.
    fn evaluate_mount(
        &self,
        written: &str,
        scope: &Scope<'_>,
        located: &LocatedInstruction,
    ) -> DockerfileResult<(Mount, Origin)> {
        let text = scope.expand_word(written, located.line)?;
        let mut mount = Mount::parse(&text)
            .map_err(|e| DockerfileError::new(located.line, format!("--mount={text}: {e:#}")))?;
        mount.target = mount.target.map(|target| resolve_path(&self.config.working_dir, &target));
        if mount.target.as_deref() == Some("/") {
            return Err(DockerfileError::new(located.line, "a mount cannot replace the root directory"));
        }
        let (MountKind::Bind { from, .. } | MountKind::Cache { from, .. }) = &mount.kind else {
            // Other mounts contain no files of a stage, image or context, so their origin is not used.
            return Ok((mount, Origin::Context(None)));
        };
        let origin = self.graph.resolve_origin(from.as_deref(), self.stage, located.line)?;
        // The client chooses the registry for a short image name such as `alpine` before the build, when
        // variables have no values yet. So a name that results from a variable must contain its registry.
        // `find_copied_sources` returns the names as written, so a name that it lacks results from a
        // variable.
        let results_from_variable = |from: &String| !find_copied_sources(&located.instruction).contains(from);
        if let Origin::Image(image) = &origin
            && explicit_registry(image).is_none()
            && from.as_ref().is_some_and(results_from_variable)
        {
            let message = format!(
                "--mount={written}: the registry of {image} is unknown: write it with its registry, or \
             mount a stage that begins with FROM {image}"
            );
            return Err(DockerfileError::new(located.line, message));
        }
        Ok((mount, origin))
    }

    /// Returns the step for `COPY` or `ADD`. `scope` contains the variables.
    pub(super) fn evaluate_copy(
        &self,
        copy: &CopyInstruction,
        scope: &Scope<'_>,
        located: &LocatedInstruction,
    ) -> DockerfileResult<Step> {
        let is_add = matches!(located.instruction, Instruction::Add(_));
        let fail = |message: String| DockerfileError::new(located.line, message);
        let expand = |text: &str| scope.expand_word(text, located.line);
        let mut sources = Vec::with_capacity(copy.sources.len());
        for source in &copy.sources {
            sources.push(match source {
                CopyInstructionSource::Heredoc(doc) => evaluate_heredoc(doc, scope, located.line)?,
                CopyInstructionSource::Path(text) if is_add => {
                    parse_add_source(expand(text)?, copy.keep_git_dir, located.line)?
                }
                CopyInstructionSource::Path(text) => CopySource::Path(expand(text)?),
            });
        }
        let written_destination = expand(&copy.destination)?;
        if written_destination.is_empty() {
            return Err(fail("the destination is empty after replacing variables".into()));
        }
        let destination = resolve_path(&self.config.working_dir, &written_destination);
        let into_directory = written_destination.ends_with('/')
            || written_destination == "."
            || written_destination.ends_with("/.");
        let has_several_sources = sources.len() > 1;
        if has_several_sources && !into_directory {
            return Err(fail(format!(
                "with several sources, the destination {written_destination} must end in '/'"
            )));
        }
        let checksum = copy.checksum.as_deref().map(expand).transpose()?;
        match (&checksum, sources.as_mut_slice()) {
            // The checksum of a URL is checked during the download, with `CopyStep::checksum`.
            (None, _) | (Some(_), [CopySource::Url(_)]) => {}
            (Some(checksum), [CopySource::Git(source)]) => {
                source.set_checksum(checksum).map_err(|e| DockerfileError::new(located.line, e))?;
            }
            _ => return Err(fail("--checksum requires a single URL or Git repository as source".into())),
        }
        let chmod = match &copy.chmod {
            Some(text) => {
                Some(parse_chmod(&expand(text)?).map_err(|e| DockerfileError::new(located.line, e))?)
            }
            None => None,
        };
        Ok(Step::Copy(Box::new(CopyStep {
            sources,
            origin: self.graph.resolve_origin(copy.from.as_deref(), self.stage, located.line)?,
            destination,
            into_directory,
            chown: copy.chown.as_deref().map(expand).transpose()?,
            chmod,
            link: copy.link,
            parents: copy.parents,
            exclude: copy.exclude.iter().map(|text| expand(text)).collect::<DockerfileResult<_>>()?,
            checksum,
            unpack_local: is_add && copy.unpack.unwrap_or(true),
            unpack_fetched: is_add && copy.unpack.unwrap_or(false),
        })))
    }
}

/// Returns a heredoc as a source of `COPY` or `ADD`. Its variables are replaced unless its name is quoted.
fn evaluate_heredoc(doc: &Heredoc, scope: &Scope<'_>, line: usize) -> DockerfileResult<CopySource> {
    let content =
        if doc.replace_variables { scope.expand_heredoc(&doc.content, line)? } else { doc.content.clone() };
    Ok(CopySource::Document { name: doc.name.clone(), content })
}

/// Decides whether a source of `ADD` is a Git repository, another URL, or a path. `keep_git_dir` is the flag
/// of the instruction.
fn parse_add_source(text: String, keep_git_dir: bool, line: usize) -> DockerfileResult<CopySource> {
    let is_url = text.starts_with("http://") || text.starts_with("https://");
    let repository =
        GitSource::parse(&text).map_err(|e| DockerfileError::new(line, format!("{text:.200}: {e:#}")))?;
    Ok(match repository {
        Some(mut source) => {
            source.keep_git_dir |= keep_git_dir;
            CopySource::Git(source)
        }
        None if is_url => CopySource::Url(text),
        None => CopySource::Path(text),
    })
}

/// Parses octal bits such as `755`, or changes such as `u=rwX,go-w`.
/// The change `go-w` becomes `("go", '-', "w")`.
fn parse_chmod(text: &str) -> Result<Chmod> {
    let format_error =
        || format!("--chmod={text:.40} is invalid: use bits such as 755, or changes such as u=rwX,go=rX");
    if text.bytes().all(|b| b.is_ascii_digit()) {
        let bits =
            u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o7777).with_context(format_error)?;
        return Ok(Chmod::Bits(bits));
    }
    let mut changes = Vec::new();
    for part in text.split(',') {
        let sign_position = part.find(['+', '-', '=']).with_context(format_error)?;
        let (classes, change) = part.split_at(sign_position);
        let (sign, bits) = change.split_at(1);
        if !classes.chars().all(|c| "ugoa".contains(c)) || !bits.chars().all(|c| "rwxXst".contains(c)) {
            bail!(format_error());
        }
        changes.push((classes.to_owned(), sign.chars().next().unwrap_or('='), bits.to_owned()));
    }
    Ok(Chmod::Changes(changes))
}

impl Chmod {
    /// Returns the permission bits of a file that had the bits `mode`.
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let changes = match self {
            Chmod::Bits(bits) => return *bits,
            Chmod::Changes(changes) => changes,
        };
        let mut mode = mode & 0o7777;
        for (classes, sign, letters) in changes {
            let all_classes = classes.is_empty() || classes.contains('a');
            // `mask` collects the bits that `=` clears, and `bits` those that the letters name.
            let mut mask = 0;
            let mut bits = 0;
            // Each class has three bits at its own position, and one special bit: set-user-ID, set-group-ID
            // or sticky.
            for (class, shift, special) in [('u', 6, 0o4000), ('g', 3, 0o2000), ('o', 0, 0o1000)] {
                if !all_classes && !classes.contains(class) {
                    continue;
                }
                // `o=` does not clear the sticky bit.
                mask |= (0o7 << shift) | if class == 'o' { 0 } else { special };
                for letter in letters.chars() {
                    bits |= match letter {
                        'r' => 0o4 << shift,
                        'w' => 0o2 << shift,
                        'x' => 0o1 << shift,
                        // `X` is `x` for directories and for files that someone may already execute.
                        'X' if is_directory || mode & 0o111 != 0 => 0o1 << shift,
                        's' if class != 'o' => special,
                        't' => 0o1000,
                        _ => 0,
                    };
                }
            }
            mode = match sign {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !mask) | bits,
            };
        }
        mode
    }
}
