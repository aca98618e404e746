//! Evaluates the instructions of a stage in order: replaces variables, updates the image config, and returns
//! the steps to run.

mod steps;

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use wharf_image::{Healthcheck, ImageConfig};

use super::{BuildGraph, PROXIES, Scope};
use crate::dockerfile::{
    Command, DockerfileError, DockerfileResult, HealthTest, HealthcheckInstruction, Instruction,
    LocatedInstruction, parse_trigger,
};
pub use steps::{Chmod, CopySource, CopyStep, RunStep, Step};

/// Largest number of triggers (`ONBUILD` instructions) in a base image.
const MAX_TRIGGERS: usize = 500;

/// Default search path, so that instructions can extend `$PATH` even if the base image does not set it.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// State of a stage while its instructions are evaluated.
pub struct Evaluation<'a> {
    graph: &'a BuildGraph,
    stage: usize,
    /// Current image config.
    pub config: ImageConfig,
    /// Author of the image, if the stage sets one.
    pub author: Option<String>,
    /// Values of the build arguments that were declared so far. They take precedence over environment
    /// variables with the same name, because `ENV` removes its variable from this list.
    args: BTreeMap<String, String>,
    /// Set after a `CMD` instruction of this stage. `ENTRYPOINT` resets only a command from the base image.
    has_own_cmd: bool,
}

impl<'a> Evaluation<'a> {
    /// Starts the evaluation of a stage with the config of its base image.
    pub fn new(graph: &'a BuildGraph, stage: usize, mut base: ImageConfig) -> Self {
        if !base.env.iter().any(|entry| entry.starts_with("PATH=")) {
            base.env.push(DEFAULT_PATH.to_owned());
        }
        Self::with_config(graph, stage, base)
    }

    /// Starts the evaluation with a config, without adding defaults.
    pub(crate) fn with_config(graph: &'a BuildGraph, stage: usize, config: ImageConfig) -> Self {
        Evaluation { graph, stage, config, author: None, args: BTreeMap::new(), has_own_cmd: false }
    }

    /// Adds the build arguments of the stage that this stage is based on.
    pub fn with_args(mut self, args: BTreeMap<String, String>) -> Self {
        self.args = args;
        self
    }

    /// Returns the values of the build arguments that were declared so far.
    pub fn args(&self) -> &BTreeMap<String, String> {
        &self.args
    }

    /// Removes the *triggers* from the config, and returns them in order. A trigger is an instruction that
    /// the base image has stored with `ONBUILD`. It has no line in this Dockerfile, so it gets the line of
    /// the stage's `FROM`.
    ///
    /// # Errors
    /// If a trigger is not a valid instruction or is itself an `ONBUILD`, or there are too many.
    pub fn take_triggers(&mut self) -> DockerfileResult<Vec<LocatedInstruction>> {
        let line = self.graph.stages[self.stage].line;
        let texts = std::mem::take(&mut self.config.on_build);
        if texts.len() > MAX_TRIGGERS {
            let message =
                format!("the base image has {} triggers, at most {MAX_TRIGGERS} are allowed", texts.len());
            return Err(DockerfileError::new(line, message));
        }
        let parse = |text: &String| {
            let located = parse_trigger(text)
                .map_err(|e| DockerfileError::new(line, format!("in a trigger of the base image: {e:#}")))?;
            match located.instruction {
                Instruction::Onbuild(_) => {
                    Err(DockerfileError::new(line, "a trigger of the base image adds another trigger"))
                }
                _ => Ok(LocatedInstruction { line, ..located }),
            }
        };
        texts.iter().map(parse).collect()
    }

    /// Returns the variables that instructions can use: the environment variables and the build arguments. Of
    /// two with the same name, the one that was set later wins: a build argument overrides the environment
    /// here, and `ENV` removes the argument.
    fn variables(&self) -> BTreeMap<String, String> {
        let env = self.config.env.iter().filter_map(|entry| entry.split_once('='));
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        env.chain(self.args.clone()).collect()
    }

    /// Returns the shell for commands in shell form.
    fn shell(&self) -> Vec<String> {
        if self.config.shell.is_empty() {
            return vec!["/bin/sh".to_owned(), "-c".to_owned()];
        }
        self.config.shell.clone()
    }

    fn build_command_line(&self, command: &Command) -> Vec<String> {
        match command {
            Command::Exec(words) => words.clone(),
            Command::Shell(text) => self.shell().into_iter().chain([text.clone()]).collect(),
        }
    }

    /// Evaluates one instruction. Changes of the config are made here. Work on files is only described in the
    /// returned step.
    ///
    /// # Errors
    /// If the instruction is invalid after its variables are replaced.
    pub fn apply(&mut self, located: &LocatedInstruction) -> DockerfileResult<Step> {
        let variables = self.variables();
        let scope = Scope { escape: self.graph.escape, variables: &variables };
        let expand = |text: &str| scope.expand_word(text, located.line);
        match &located.instruction {
            Instruction::Arg(declared) => self.declare_args(declared, located.line)?,
            Instruction::Env(pairs) => {
                for (name, value) in pairs {
                    let name = expand(name)?;
                    let value = expand(value)?;
                    set_env(&mut self.config.env, &name, &value);
                    // A build argument with this name would otherwise override the new value.
                    self.args.remove(&name);
                }
            }
            Instruction::Label(pairs) => {
                for (name, value) in pairs {
                    self.config.labels.insert(expand(name)?, expand(value)?);
                }
            }
            Instruction::Maintainer(name) => self.author = Some(name.clone()),
            Instruction::Cmd(command) => {
                self.config.cmd = self.build_command_line(command);
                self.has_own_cmd = true;
            }
            Instruction::Entrypoint(command) => {
                self.config.entrypoint = self.build_command_line(command);
                // As in Docker, a new entrypoint resets a command that was inherited from the base image.
                if !self.has_own_cmd {
                    self.config.cmd.clear();
                }
            }
            Instruction::Shell(shell) => self.config.shell.clone_from(shell),
            Instruction::Healthcheck(health) => self.config.healthcheck = Some(convert_healthcheck(health)),
            Instruction::Expose(ports) => {
                for text in ports {
                    let parsed =
                        parse_ports(&expand(text)?).map_err(|e| DockerfileError::new(located.line, e))?;
                    self.config.exposed_ports.extend(parsed);
                }
                self.config.exposed_ports.sort();
                self.config.exposed_ports.dedup();
            }
            Instruction::Volume(paths) => {
                for path in paths {
                    self.config.volumes.push(expand(path)?);
                }
                self.config.volumes.sort();
                self.config.volumes.dedup();
            }
            Instruction::User(user) => {
                let user = expand(user)?;
                if user.is_empty() {
                    return Err(DockerfileError::new(
                        located.line,
                        "USER is empty after replacing variables",
                    ));
                }
                self.config.user = user;
            }
            Instruction::StopSignal(signal) => self.config.stop_signal = expand(signal)?,
            Instruction::Onbuild(text) => self.config.on_build.push(text.clone()),
            Instruction::Workdir(path) => {
                let path = expand(path)?;
                if path.is_empty() {
                    return Err(DockerfileError::new(
                        located.line,
                        "WORKDIR is empty after replacing variables",
                    ));
                }
                self.config.working_dir = resolve_path(&self.config.working_dir, &path);
                return Ok(Step::Workdir(self.config.working_dir.clone()));
            }
            Instruction::Run(run) => return self.evaluate_run(run, &scope, located),
            Instruction::Copy(copy) | Instruction::Add(copy) => {
                return self.evaluate_copy(copy, &scope, located);
            }
        }
        Ok(Step::Config)
    }

    /// Adds build arguments. The value comes from `--build-arg`, else from the default in this instruction,
    /// else from an `ARG` before the first stage.
    fn declare_args(&mut self, declared: &[(String, Option<String>)], line: usize) -> DockerfileResult<()> {
        for (name, default) in declared {
            // The variables are read again for each argument, because its default can use the arguments
            // before it.
            let variables = self.variables();
            let scope = Scope { escape: self.graph.escape, variables: &variables };
            let value = match (self.graph.args.get(name), default) {
                (Some(given), _) => Some(given.clone()),
                (None, Some(default)) => Some(scope.expand_word(default, line)?),
                (None, None) => self.graph.globals.get(name).cloned(),
            };
            if let Some(value) = value {
                self.args.insert(name.clone(), value);
            }
        }
        Ok(())
    }

    /// Returns the environment of a command: the variables of the image, and the build arguments.
    fn build_command_env(&self) -> Vec<String> {
        let mut env = self.config.env.clone();
        for (name, value) in &self.args {
            set_env(&mut env, name, value);
        }
        env
    }

    /// Returns the proxy variables, such as `HTTP_PROXY=…`, that `--build-arg` sets without an `ARG` or `ENV`
    /// of that name. A command gets them too, but they do not affect its cache key.
    fn build_proxy_env(&self) -> Vec<String> {
        let variables = self.variables();
        let undeclared = PROXIES.iter().filter(|name| !variables.contains_key(**name));
        undeclared.filter_map(|name| Some(format!("{name}={}", self.graph.args.get(*name)?))).collect()
    }
}

/// Converts a health check to the format of the image config.
fn convert_healthcheck(health: &HealthcheckInstruction) -> Healthcheck {
    let test = match &health.test {
        HealthTest::None => vec!["NONE".to_owned()],
        HealthTest::Command(Command::Exec(words)) => {
            std::iter::once("CMD".to_owned()).chain(words.iter().cloned()).collect()
        }
        HealthTest::Command(Command::Shell(text)) => vec!["CMD-SHELL".to_owned(), text.clone()],
    };
    Healthcheck {
        test,
        // 0 means the default in an image config.
        interval: health.interval.unwrap_or(0),
        timeout: health.timeout.unwrap_or(0),
        start_period: health.start_period.unwrap_or(0),
        start_interval: health.start_interval.unwrap_or(0),
        retries: health.retries.unwrap_or(0),
    }
}

/// Sets a variable in a list of `NAME=value` entries. An existing entry keeps its position.
fn set_env(env: &mut Vec<String>, name: &str, value: &str) {
    let entry = format!("{name}={value}");
    match env.iter_mut().find(|e| e.split_once('=').is_some_and(|(n, _)| n == name)) {
        Some(old) => *old = entry,
        None => env.push(entry),
    }
}

/// Resolves `path` relative to a directory, without `.` and `..`.
pub(crate) fn resolve_path(directory: &str, path: &str) -> String {
    format!("/{}", wharf_units::resolve_in_root(directory, path))
}

/// Converts `80`, `80/udp` and `80-90` to the format of the image config.
fn parse_ports(text: &str) -> Result<Vec<String>> {
    let port_error = || anyhow!("EXPOSE {text:.60} is not a port such as 80, 53/udp or 8000-8010");
    let mut exposed = Vec::new();
    for text in text.split_whitespace() {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = protocol.to_ascii_lowercase();
        if !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
            return Err(port_error());
        }
        let (low, high) = ports.split_once('-').unwrap_or((ports, ports));
        let low: u16 = low.parse().map_err(|_| port_error())?;
        let high: u16 = high.parse().map_err(|_| port_error())?;
        if low > high {
            return Err(port_error());
        }
        exposed.extend((low..=high).map(|port| format!("{port}/{protocol}")));
    }
    Ok(exposed)
}
