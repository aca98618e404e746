//! Decides what a command would do to a container and its data, once Wharf has taken them over.

use std::path::{Path, PathBuf};

use super::scripts::{Command, is_docker, name_program};
use super::words::is_vague;
use super::{Effect, Machine, Subject};

/// Options of `docker` and of Compose that come before the verb, and have a value.
const OPTIONS_WITH_VALUE: [&str; 20] = [
    "--ansi",
    "--config",
    "--context",
    "--env-file",
    "--file",
    "--host",
    "--log-level",
    "--parallel",
    "--profile",
    "--progress",
    "--project-directory",
    "--project-name",
    "--tlscacert",
    "--tlscert",
    "--tlskey",
    "-H",
    "-c",
    "-f",
    "-l",
    "-p",
];
/// Programs that name Docker's directory without reading the data in it.
const NON_READERS: [&str; 4] = ["dockerd", "df", "du", "mkdir"];

/// Call of Docker's client or of Compose.
pub(super) struct Call<'a> {
    command: &'a Command,
    is_compose: bool,
    /// Options before the verb, with their values.
    options: Vec<(&'a str, &'a str)>,
    verb: &'a str,
    /// Words after the verb. `--option=value` is two of them.
    arguments: Vec<&'a str>,
}

impl<'a> Call<'a> {
    /// Returns `None` if the command does not call the Docker of this machine.
    pub(super) fn parse(command: &'a Command, machine: &dyn Machine) -> Option<Self> {
        let start = command.words.iter().position(|word| is_docker(word))?;
        let mut words = command.words[start..].iter().flat_map(|word| match word.split_once('=') {
            Some((option, value)) if option.starts_with("--") => vec![option, value],
            _ => vec![word.as_str()],
        });
        let mut is_compose = words.next()?.ends_with("compose");
        let mut options = Vec::new();
        let verb = loop {
            match words.next()? {
                "compose" => is_compose = true,
                "container" | "stack" => {}
                option if OPTIONS_WITH_VALUE.contains(&option) => options.push((option, words.next()?)),
                option if option.starts_with('-') => {}
                verb => break verb,
            }
        };
        let call = Call { command, is_compose, options, verb, arguments: words.collect() };
        let context = call.find_setting(&["-c", "--context"], "DOCKER_CONTEXT");
        let host = call.find_setting(&["-H", "--host"], "DOCKER_HOST");
        let is_local = |host: &str| match host.strip_prefix("unix://") {
            Some(path) => machine.resolve(Path::new(path)) == machine.resolve(machine.docker_socket()),
            None => is_vague(host) || host.starts_with("tcp://127.") || host.starts_with("tcp://localhost"),
        };
        (context.is_none_or(|name| name == "default") && host.is_none_or(is_local)).then_some(call)
    }

    fn find_setting(&self, options: &[&str], variable: &str) -> Option<&'a str> {
        let given = self.options.iter().find(|(option, _)| options.contains(option)).map(|(_, value)| *value);
        given.or(self.command.settings.get(variable).map(String::as_str)).filter(|value| !value.is_empty())
    }

    /// Returns the values of these options after the verb.
    fn list_values(&self, options: &[&str]) -> Vec<&'a str> {
        self.arguments.windows(2).filter(|pair| options.contains(&pair[0])).map(|pair| pair[1]).collect()
    }

    /// Returns whether the call lasts as long as the containers that it starts.
    pub(super) fn is_attached(&self) -> bool {
        let has = |letter: char, long: &[&str]| {
            let is_short = |word: &str| word.starts_with('-') && !word.starts_with("--") && word.len() <= 5;
            self.arguments.iter().any(|word| long.contains(word) || (is_short(word) && word.contains(letter)))
        };
        match self.verb {
            "up" | "run" => !has('d', &["--detach", "--wait", "--no-start"]),
            "start" => has('a', &["--attach"]),
            _ => false,
        }
    }

    /// Returns the effect of the call if only running its script would show which containers it concerns.
    pub(super) fn find_vague_effect(&self) -> Option<Effect> {
        let (effect, targets) = match (self.is_compose, self.verb) {
            (true, "up" | "start" | "restart") => (Effect::Starts, vec![self.find_project().to_text()]),
            (true, "exec" | "cp" | "run") => (Effect::Enters, vec![self.find_project().to_text()]),
            (false, "start" | "restart") => (Effect::Starts, self.list_first_operand()),
            (false, "exec" | "cp") => (Effect::Enters, self.list_first_operand()),
            (false, "run") => {
                // A vague source with a slash is a directory, such as the one for the archive.
                let sources = self.list_mounts().into_iter().map(|(source, _)| source);
                (Effect::Enters, sources.filter(|source| !source.contains('/')).map(str::to_owned).collect())
            }
            _ => return None,
        };
        targets.iter().any(|target| is_vague(target)).then_some(effect)
    }

    fn list_first_operand(&self) -> Vec<String> {
        let operands = self.arguments.iter().filter(|word| !word.starts_with('-') && !word.contains('='));
        operands.take(1).map(|word| name_container(word).to_owned()).collect()
    }

    /// Returns what the call would do to a container or its data.
    pub(super) fn find_effect(&self, subject: &Subject, machine: &dyn Machine) -> Option<Effect> {
        if self.is_compose {
            return self.find_project().contains(subject, machine).then(|| self.find_in_project(subject))?;
        }
        let is_named = |word: &&str| subject.has_name(name_container(word));
        match self.verb {
            "start" | "restart" => self.arguments.iter().any(is_named).then_some(Effect::Starts),
            "deploy" => (self.arguments.contains(&subject.swarm_stack.as_str())).then_some(Effect::Starts),
            "exec" | "cp" | "export" | "commit" => {
                self.arguments.iter().any(is_named).then_some(Effect::Enters)
            }
            "run" | "create" if self.list_values(&["--name"]).iter().any(is_named) => Some(Effect::Starts),
            "run" | "create" => self.find_in_mounts(subject, machine),
            _ => None,
        }
    }

    fn find_in_project(&self, subject: &Subject) -> Option<Effect> {
        match self.verb {
            "up" | "start" | "restart" => Some(Effect::Starts),
            "exec" | "cp" => self.names_service(subject).then_some(Effect::Enters),
            "run" => match subject.directories.first() {
                Some(directory) if self.names_service(subject) => Some(write_to(directory)),
                _ => Some(Effect::RunsService),
            },
            _ => None,
        }
    }

    fn names_service(&self, subject: &Subject) -> bool {
        self.arguments.iter().any(|word| name_container(word) == subject.service || is_vague(word))
    }

    fn find_in_mounts(&self, subject: &Subject, machine: &dyn Machine) -> Option<Effect> {
        let mut read = None;
        for (source, is_writable) in self.list_mounts() {
            let path = machine.resolve(&self.command.directory.join(source));
            let written = subject.directories.iter().find(|directory| path.starts_with(directory));
            // Any other source is the name of a volume.
            let is_path = source.starts_with(['/', '.']);
            if is_writable
                && is_path
                && let Some(directory) = written
            {
                return Some(write_to(directory));
            }
            read = read.or(subject.volumes.iter().find(|(name, _)| name == source));
        }
        for value in self.list_values(&["--volumes-from"]) {
            if subject.has_name(name_container(value)) {
                if !value.ends_with(":ro")
                    && let Some(directory) = subject.directories.first()
                {
                    return Some(write_to(directory));
                }
                read = read.or(subject.volumes.first());
            }
        }
        read.map(|(name, _)| Effect::Reads { volume: name.clone() })
    }

    /// Returns the source of each mount, and whether it is writable.
    fn list_mounts(&self) -> Vec<(&'a str, bool)> {
        let mut mounts = Vec::new();
        for value in self.list_values(&["-v", "--volume"]) {
            let mut parts = value.split(':');
            let source = parts.next().unwrap_or_default();
            mounts.push((source, !parts.flat_map(|part| part.split(',')).any(|flag| flag == "ro")));
        }
        for value in self.list_values(&["--mount"]) {
            let fields = || value.split(',');
            let source = fields().find_map(|it| it.strip_prefix("source=").or(it.strip_prefix("src=")));
            let is_read_only = fields().any(|it| ["ro", "readonly"].contains(&it.trim_end_matches("=true")));
            mounts.extend(source.map(|source| (source, !is_read_only)));
        }
        mounts
    }

    fn find_project(&self) -> Project<'a> {
        if let Some(name) = self.find_setting(&["-p", "--project-name"], "COMPOSE_PROJECT_NAME") {
            return Project::Named(name);
        }
        let here = &self.command.directory;
        let given = self.options.iter().find(|(option, _)| *option == "--project-directory");
        let file = self.find_setting(&["-f", "--file"], "COMPOSE_FILE").and_then(|all| all.split(':').next());
        Project::In(match (given, file) {
            (Some((_, directory)), _) => here.join(directory),
            (None, Some(file)) if is_vague(file) => file.into(),
            (None, Some(file)) => here.join(file).parent().unwrap_or(here).to_owned(),
            (None, None) => here.clone(),
        })
    }
}

/// Project that a call of Compose concerns.
enum Project<'a> {
    Named(&'a str),
    In(PathBuf),
}

impl Project<'_> {
    fn contains(&self, subject: &Subject, machine: &dyn Machine) -> bool {
        match self {
            Project::Named(name) => subject.project == *name,
            Project::In(directory) => subject.project_directory == Some(machine.resolve(directory)),
        }
    }

    fn to_text(&self) -> String {
        match self {
            Project::Named(name) => (*name).to_owned(),
            Project::In(directory) => directory.to_string_lossy().into_owned(),
        }
    }
}

fn write_to(directory: &Path) -> Effect {
    Effect::Writes { directory: directory.to_string_lossy().into_owned() }
}

/// Returns the container of an argument such as `db:/backup`.
fn name_container(word: &str) -> &str {
    word.split(':').next().unwrap_or(word)
}

/// Returns the effect of a command that names the directory of a volume, or one of Docker's around it.
pub(super) fn find_path_effect(command: &Command, subject: &Subject) -> Option<Effect> {
    if command.words.iter().any(|word| NON_READERS.contains(&name_program(word))) {
        return None;
    }
    let mut is_excluded = false;
    for word in command.directory.to_str().into_iter().chain(command.words.iter().map(String::as_str)) {
        let path = Path::new(word.split([':', '*']).next().unwrap_or(word));
        // The data is in ROOT/volumes/NAME/_data.
        let is_concerned =
            |data: &Path| path.starts_with(data) || data.ancestors().take(4).any(|it| it == path);
        let found = subject.volumes.iter().find(|(_, data)| data.is_absolute() && is_concerned(data));
        if !is_excluded && let Some((name, _)) = found {
            return Some(Effect::Reads { volume: name.clone() });
        }
        is_excluded = word == "--exclude";
    }
    None
}
