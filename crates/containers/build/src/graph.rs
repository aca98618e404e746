//! Graph of a build: the stages to build, their bases and their dependencies.
//!
//! A name in `FROM`, `COPY --from` or `RUN --mount=from=` refers to a named context (`--build-context`), an
//! earlier stage or an image, in this order of precedence. [`BuildGraph::new`] resolves these names, and
//! marks the stages that the target stage depends on. Only these stages are built.

pub mod evaluate;
mod scope;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharf_image::Platform;

use crate::dockerfile::{
    Dockerfile, DockerfileError, DockerfileResult, Instruction, LocatedInstruction, Mount, MountKind,
};
pub(crate) use scope::{PROXIES, Scope};

/// Options of a build.
#[derive(Debug, Clone)]
pub struct GraphOptions {
    /// Values of `--build-arg`.
    pub args: BTreeMap<String, String>,
    /// Name or number of the stage in `--target`. The default is the last stage.
    pub target: Option<String>,
    /// Platform of the image.
    pub platform: Platform,
    /// Platform of the node that builds the image.
    pub build_platform: Platform,
    /// Contexts of `--build-context` by name. They replace stages and images with the same name.
    pub contexts: BTreeMap<String, NamedContext>,
}

/// Context with a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamedContext {
    /// Directory whose files are sent with the main context.
    // Sent under its earlier name.
    #[serde(rename = "Folder")]
    Directory,
    /// Name of an image.
    Image(String),
}

/// Changes the named `contexts` so that a build uses `replacement` wherever it names `image`. `wrap` turns an
/// image into a context. [`BuildGraph::check_replacement`] says whether this is safe.
pub fn replace_image<C: PartialEq>(
    contexts: &mut BTreeMap<String, C>,
    image: &str,
    replacement: &str,
    wrap: fn(String) -> C,
) {
    let original = wrap(image.to_owned());
    for context in contexts.values_mut().filter(|context| **context == original) {
        *context = wrap(replacement.to_owned());
    }
    contexts.entry(image.to_owned()).or_insert_with(|| wrap(replacement.to_owned()));
}

impl GraphOptions {
    /// Returns the default options for this machine.
    pub fn host() -> Self {
        GraphOptions {
            args: BTreeMap::new(),
            target: None,
            platform: Platform::host(),
            build_platform: Platform::host(),
            contexts: BTreeMap::new(),
        }
    }
}

/// Base of a stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Base {
    /// Empty file system.
    Scratch,
    /// Number of an earlier stage.
    Stage(usize),
    /// Name of an image.
    Image(String),
}

/// Source of files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// Main context, or the context with this name.
    Context(Option<String>),
    /// Number of an earlier stage.
    Stage(usize),
    /// Name of an image.
    Image(String),
}

/// Stage of a graph.
#[derive(Debug, Clone)]
pub struct GraphStage {
    /// Line of its `FROM` instruction.
    pub line: usize,
    /// Name or number.
    pub label: String,
    /// Base of the stage.
    pub base: Base,
    /// Platform of the stage.
    pub platform: Platform,
    /// Instructions of the stage.
    pub instructions: Vec<LocatedInstruction>,
    /// Stages that must be built before, including the base.
    pub needs: BTreeSet<usize>,
}

/// Graph of a build.
#[derive(Debug, Clone)]
pub struct BuildGraph {
    /// All stages in order, including the stages that are not needed.
    pub stages: Vec<GraphStage>,
    /// Number of the stage that becomes the image.
    pub target: usize,
    /// Numbers of the stages to build.
    pub needed: BTreeSet<usize>,
    /// Escape character.
    pub escape: char,
    /// Arguments declared before the first stage, and the predefined platform arguments.
    pub globals: BTreeMap<String, String>,
    /// Values of `--build-arg`.
    pub args: BTreeMap<String, String>,
    /// Named contexts, which replace stages and images.
    contexts: BTreeMap<String, NamedContext>,
    /// Notes for the user.
    pub notes: Vec<String>,
    /// Numbers of the stages by name. If several stages have the same name, the last one counts.
    stages_by_name: BTreeMap<String, usize>,
    /// Names of all stages in the Dockerfile, `None` for an unnamed one. Unlike `stages_by_name`, it is
    /// already complete while the stages are being resolved, so that a reference to a later stage can be
    /// recognized.
    stage_names: Vec<Option<String>>,
}

impl BuildGraph {
    /// Creates the graph of a Dockerfile.
    ///
    /// # Errors
    /// If a stage refers to a base or source that does not exist.
    pub fn new(file: &Dockerfile, options: &GraphOptions) -> DockerfileResult<Self> {
        let globals = evaluate_global_args(file, options)?;
        let mut graph = BuildGraph {
            stages: Vec::with_capacity(file.stages.len()),
            target: 0,
            needed: BTreeSet::new(),
            escape: file.escape,
            globals,
            args: options.args.clone(),
            contexts: options.contexts.clone(),
            notes: file.notes.clone(),
            stages_by_name: BTreeMap::new(),
            stage_names: file.stages.iter().map(|stage| stage.from.name.clone()).collect(),
        };
        for (index, stage) in file.stages.iter().enumerate() {
            let resolved = graph.resolve_stage(index, stage, options)?;
            graph.stages.push(resolved);
            if let Some(name) = &stage.from.name
                && graph.stages_by_name.insert(name.clone(), index).is_some()
            {
                graph.notes.push(format!(
                    "line {}: stage {name} replaces an earlier stage with the same name",
                    stage.from.line
                ));
            }
        }
        // A parsed Dockerfile has at least one stage.
        graph.target = match &options.target {
            None => graph.stages.len() - 1,
            Some(wanted) => graph.find_stage(wanted, graph.stages.len()).ok_or_else(|| {
                let message =
                    format!("there is no stage {wanted:?}; available stages are {}", graph.list_stages());
                DockerfileError::new(file.stages[0].from.line, message)
            })?,
        };
        graph.mark_needed(graph.target);
        graph.note_unused_args(file);
        Ok(graph)
    }

    /// Returns the stage with this name or number, if it is before stage `end`.
    fn find_stage(&self, wanted: &str, end: usize) -> Option<usize> {
        let by_name = self.stages_by_name.get(&wanted.to_ascii_lowercase()).copied();
        by_name.or_else(|| wanted.parse().ok()).filter(|index| *index < end)
    }

    /// Lists how the stages can be selected: by their names, or by number if they have no name.
    fn list_stages(&self) -> String {
        let mut stages: Vec<String> = (0..self.stages.len()).map(|index| index.to_string()).collect();
        for (name, index) in &self.stages_by_name {
            stages[*index].clone_from(name);
        }
        stages.join(", ")
    }

    /// Resolves the base, the platform and the dependencies of stage `index`. All earlier stages are already
    /// in the graph.
    fn resolve_stage(
        &self,
        index: usize,
        stage: &crate::dockerfile::Stage,
        options: &GraphOptions,
    ) -> DockerfileResult<GraphStage> {
        let from = &stage.from;
        let base = self.resolve_base(from, index)?;
        let platform = self.resolve_platform(from, &base, &options.platform)?;
        let mut needs = BTreeSet::new();
        if let Base::Stage(base_index) = base {
            needs.insert(base_index);
        }
        for located in &stage.instructions {
            for source in find_copied_sources(&located.instruction) {
                if let Origin::Stage(source_index) =
                    self.resolve_origin(Some(&source), index, located.line)?
                {
                    needs.insert(source_index);
                }
            }
        }
        Ok(GraphStage {
            line: from.line,
            label: from.name.clone().unwrap_or_else(|| format!("stage-{index}")),
            base,
            platform,
            instructions: stage.instructions.clone(),
            needs,
        })
    }

    /// Resolves the name in the `FROM` of stage `index`: to a named context, else to an earlier stage, else
    /// to `scratch` or an image.
    fn resolve_base(&self, from: &crate::dockerfile::From, index: usize) -> DockerfileResult<Base> {
        let scope = Scope { escape: self.escape, variables: &self.globals };
        let image = scope.expand_word(&from.image, from.line)?;
        if image.trim().is_empty() {
            let message = format!(
                "the base image {} is empty after replacing variables: set a default for its argument",
                from.image
            );
            return Err(DockerfileError::new(from.line, message));
        }
        match (self.find_context(&image), self.find_base(&image, index)) {
            (Some((_, NamedContext::Image(replacement))), _) => Ok(Base::Image(replacement.clone())),
            (Some((_, NamedContext::Directory)), _) => {
                let message =
                    format!("{image} is a directory context: use FROM scratch and COPY --from={image}");
                Err(DockerfileError::new(from.line, message))
            }
            (None, Some(stage)) => Ok(Base::Stage(stage)),
            (None, None) if image == "scratch" => Ok(Base::Scratch),
            (None, None) => Ok(Base::Image(image)),
        }
    }

    /// Returns the platform of a stage, which `--platform` names. Without that flag, a stage that is based on
    /// another stage inherits its platform. Otherwise, and if the flag's value is empty, it is
    /// `image_platform`, the platform of the final image.
    fn resolve_platform(
        &self,
        from: &crate::dockerfile::From,
        base: &Base,
        image_platform: &Platform,
    ) -> DockerfileResult<Platform> {
        let Some(text) = &from.platform else {
            return Ok(match base {
                Base::Stage(stage) => self.stages[*stage].platform.clone(),
                Base::Scratch | Base::Image(_) => image_platform.clone(),
            });
        };
        let scope = Scope { escape: self.escape, variables: &self.globals };
        let text = scope.expand_word(text, from.line)?;
        if text.is_empty() {
            return Ok(image_platform.clone());
        }
        text.parse::<Platform>().map_err(|e| DockerfileError::new(from.line, format!("{e}")))
    }

    /// Returns the stage that a base refers to, if it is before stage `end`. Stage numbers are not accepted,
    /// because they can be image names.
    fn find_base(&self, name: &str, end: usize) -> Option<usize> {
        self.stages_by_name.get(&name.to_ascii_lowercase()).copied().filter(|index| *index < end)
    }

    /// Returns the named context that replaces a stage or image, with the context's own name. Case and
    /// `:latest` are ignored.
    fn find_context(&self, name: &str) -> Option<(&String, &NamedContext)> {
        let normalise_name = |name: &str| name.strip_suffix(":latest").unwrap_or(name).to_ascii_lowercase();
        self.contexts.iter().find(|(context_name, _)| normalise_name(context_name) == normalise_name(name))
    }

    /// Resolves the value of `--from` in stage `index`: to a named context, else to an earlier stage, else to
    /// an image. Without a value, the files come from the main context. `line` is for errors.
    pub(crate) fn resolve_origin(
        &self,
        from: Option<&str>,
        index: usize,
        line: usize,
    ) -> DockerfileResult<Origin> {
        let Some(from) = from else { return Ok(Origin::Context(None)) };
        if let Some((name, context)) = self.find_context(from) {
            return Ok(match context {
                NamedContext::Directory => Origin::Context(Some(name.clone())),
                NamedContext::Image(image) => Origin::Image(image.clone()),
            });
        }
        if let Some(stage) = self.find_stage(from, index) {
            return Ok(Origin::Stage(stage));
        }
        // A stage cannot copy from itself or from a later stage. This is an error, because treating the name
        // as an image would pull an unrelated image that happens to have this name.
        let mut own_and_later_names = self.stage_names.iter().skip(index).flatten();
        if from.parse::<usize>().is_ok() || own_and_later_names.any(|name| name.eq_ignore_ascii_case(from)) {
            let message =
                format!("there is no earlier stage {from}: define it before the stage that uses it");
            return Err(DockerfileError::new(line, message));
        }
        Ok(Origin::Image(from.to_owned()))
    }

    /// Returns the image on which the target is based, also through other stages; `None` for `scratch`. The
    /// name has no digest, because the image of another service gets a new one with each build.
    #[must_use]
    pub fn find_base_image(&self) -> Option<&str> {
        let mut stage = self.stages.get(self.target)?;
        loop {
            match &stage.base {
                Base::Scratch => return None,
                Base::Image(image) => return Some(wharf_units::strip_digest(image)),
                // It is an earlier stage, so the loop ends.
                Base::Stage(index) => stage = self.stages.get(*index)?,
            }
        }
    }

    /// Returns the images that the needed stages use as their bases, copy files from, or mount.
    #[must_use]
    pub fn list_images(&self) -> BTreeSet<String> {
        let mut images = BTreeSet::new();
        for index in &self.needed {
            let stage = &self.stages[*index];
            if let Base::Image(image) = &stage.base {
                images.insert(image.clone());
            }
            for from in
                stage.instructions.iter().flat_map(|located| find_copied_sources(&located.instruction))
            {
                if let Ok(Origin::Image(image)) = self.resolve_origin(Some(&from), *index, stage.line) {
                    images.insert(image);
                }
            }
        }
        images
    }

    /// Checks that [`replace_image`] would replace only the image.
    ///
    /// # Errors
    /// If a stage has the image's name.
    pub fn check_replacement(&self, image: &str, replacement: &str) -> Result<(), String> {
        let name = image.strip_suffix(":latest").unwrap_or(image);
        if self.stages.iter().any(|stage| stage.label.eq_ignore_ascii_case(name)) {
            return Err(format!(
                "a stage and the image {replacement} are both called {name}: rename the stage, or write the image with its registry"
            ));
        }
        Ok(())
    }

    /// Adds a stage, and all stages that it depends on, to the stages to build.
    fn mark_needed(&mut self, stage: usize) {
        let mut waiting = vec![stage];
        while let Some(stage) = waiting.pop() {
            if self.needed.insert(stage) {
                waiting.extend(&self.stages[stage].needs);
            }
        }
    }

    /// Adds a note for each `--build-arg` that no `ARG` declares.
    fn note_unused_args(&mut self, file: &Dockerfile) {
        let instructions = file.args.iter().chain(file.stages.iter().flat_map(|stage| &stage.instructions));
        let declared: BTreeSet<&str> = instructions
            .filter_map(|located| match &located.instruction {
                Instruction::Arg(args) => Some(args),
                _ => None,
            })
            .flatten()
            .map(|(name, _)| name.as_str())
            .collect();
        // Proxy variables such as `HTTP_PROXY` and `SOURCE_DATE_EPOCH` have an effect without `ARG`, and the
        // platform arguments in `globals` are predefined. So they get no note.
        let unused = self.args.keys().filter(|name| {
            let name = name.as_str();
            !declared.contains(name)
                && !PROXIES.contains(&name)
                && name != "SOURCE_DATE_EPOCH"
                && !self.globals.contains_key(name)
        });
        let notes: Vec<String> =
            unused.map(|name| format!("build argument {name} is not declared by any ARG")).collect();
        self.notes.extend(notes);
    }
}

/// Returns the values of `--from`, and of `from` in mounts, in an instruction.
pub fn find_copied_sources(instruction: &Instruction) -> Vec<String> {
    match instruction {
        Instruction::Copy(copy) => copy.from.iter().cloned().collect(),
        Instruction::Run(run) => {
            let mounts = run.mounts.iter().filter_map(|text| Mount::parse(text).ok());
            mounts
                .filter_map(|mount| match mount.kind {
                    MountKind::Bind { from, .. } | MountKind::Cache { from, .. } => from,
                    _ => None,
                })
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the predefined platform arguments, and the values of the `ARG` instructions before the first
/// stage.
fn evaluate_global_args(
    file: &Dockerfile,
    options: &GraphOptions,
) -> DockerfileResult<BTreeMap<String, String>> {
    let mut globals = new_platform_args(options);
    for located in &file.args {
        let Instruction::Arg(args) = &located.instruction else { continue };
        for (name, default) in args {
            let scope = Scope { escape: file.escape, variables: &globals };
            let value = match (options.args.get(name), default) {
                (Some(build_arg), _) => build_arg.clone(),
                (None, Some(default)) => scope.expand_word(default, located.line)?,
                (None, None) => continue,
            };
            globals.insert(name.clone(), value);
        }
    }
    Ok(globals)
}

/// Returns the predefined arguments `TARGETPLATFORM`, `TARGETOS`, `BUILDARCH` and so on.
fn new_platform_args(options: &GraphOptions) -> BTreeMap<String, String> {
    let mut args = BTreeMap::new();
    for (prefix, platform) in [("TARGET", &options.platform), ("BUILD", &options.build_platform)] {
        args.insert(format!("{prefix}PLATFORM"), platform.to_string());
        args.insert(format!("{prefix}OS"), platform.os.clone());
        args.insert(format!("{prefix}ARCH"), platform.architecture.clone());
        args.insert(format!("{prefix}VARIANT"), platform.variant.clone().unwrap_or_default());
    }
    args
}
