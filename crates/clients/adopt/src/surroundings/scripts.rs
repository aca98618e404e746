//! Lists the commands that a job would run, with those of the scripts that it calls.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Machine;
use super::words::{SCRIPT_DIRECTORY, expand, is_vague, parse_assignment, split};

/// Longest chain of scripts that call each other.
const MAX_DEPTH: usize = 5;
/// Largest number of commands of one job. Scripts that call themselves would multiply them.
const MAX_COMMANDS: usize = 20_000;
/// Words that come before the program of a command.
const KEYWORDS: [&str; 13] =
    ["if", "then", "else", "elif", "while", "until", "do", "!", "{", "export", "local", "readonly", "exec"];
/// Programs that do not run their arguments on this machine.
const BYSTANDERS: [&str; 11] =
    ["echo", "printf", "logger", "log", "die", "mail", "ssh", "grep", "test", "[", "[["];
/// Directories in which the scripts of admins are found by their names.
const SEARCH_PATH: [&str; 2] = ["/usr/local/bin", "/usr/local/sbin"];
/// Variables that choose the daemon or the project of a command.
const SETTINGS: [&str; 4] = ["COMPOSE_FILE", "COMPOSE_PROJECT_NAME", "DOCKER_CONTEXT", "DOCKER_HOST"];

/// Command with expanded words. It may contain secrets.
pub(super) struct Command {
    pub(super) words: Vec<String>,
    /// Working directory. It may be vague.
    pub(super) directory: PathBuf,
    /// Values of [`SETTINGS`].
    pub(super) settings: BTreeMap<String, String>,
    /// File that has the command, unless the job itself has it.
    pub(super) script: Option<String>,
}

/// State of a shell.
#[derive(Clone, Default)]
pub(super) struct Shell {
    variables: BTreeMap<String, String>,
    script: Option<String>,
}

impl Shell {
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Returns the commands that this shell would run for a text.
    pub(super) fn list_commands(mut self, machine: &dyn Machine, text: &str) -> Vec<Command> {
        let mut commands = Vec::new();
        self.follow_text(machine, text, /* depth */ 0, &mut commands);
        commands
    }

    /// Returns the command that has these words, in the present state.
    pub(super) fn create_command(&self, words: Vec<String>) -> Command {
        let find = |name: &&str| Some(((*name).to_owned(), self.variables.get(*name)?.clone()));
        let settings = SETTINGS.iter().filter_map(find).collect();
        Command { words, directory: self.directory(), settings, script: self.script.clone() }
    }

    fn directory(&self) -> PathBuf {
        self.variables.get("PWD").map_or("/", String::as_str).into()
    }

    fn follow_text(&mut self, machine: &dyn Machine, text: &str, depth: usize, commands: &mut Vec<Command>) {
        for raw in split(text) {
            if commands.len() >= MAX_COMMANDS {
                return;
            }
            let words = self.read_words(&raw);
            let Some(program) = words.first().filter(|it| !BYSTANDERS.contains(&name_program(it))) else {
                continue;
            };
            let is_sourced = program == "." || program == "source";
            // systemd shows the argument of `sh -c` without its quotes, so this need not be the first word.
            if let Some(position) = words.iter().position(|word| word == "cd" || word == "pushd") {
                let target = words.iter().skip(position + 1).find(|word| !word.starts_with('-'));
                let directory = self.directory().join(target.map_or("", String::as_str));
                self.set("PWD", &directory.to_string_lossy());
                continue;
            }
            commands.push(self.create_command(words.clone()));
            if depth < MAX_DEPTH {
                self.follow_calls(machine, &words, is_sourced, depth + 1, commands);
            }
        }
    }

    /// Stores the assignments of a command, and returns its other words.
    fn read_words(&mut self, raw: &[String]) -> Vec<String> {
        let mut words = Vec::new();
        for word in raw {
            if words.is_empty()
                && let Some((name, value)) = parse_assignment(word)
            {
                let value = expand(value, &self.variables);
                self.set(name, &value);
            } else if words.is_empty() && word.starts_with('$') {
                // A variable can stand for `docker compose -f FILE`.
                words.extend(expand(word, &self.variables).split_whitespace().map(str::to_owned));
            } else if !words.is_empty() || !KEYWORDS.contains(&word.as_str()) {
                words.push(expand(word, &self.variables));
            }
        }
        words
    }

    /// Follows the scripts among the words of a command. Any of them may be run by a wrapper such as `flock`.
    fn follow_calls(
        &mut self,
        machine: &dyn Machine,
        words: &[String],
        is_sourced: bool,
        depth: usize,
        commands: &mut Vec<Command>,
    ) {
        for (position, word) in words.iter().enumerate() {
            // Later words are run in a container.
            if is_docker(word) {
                return;
            }
            if word.contains(char::is_whitespace) {
                // Other texts are messages, which may mention a command.
                let before = words[..position].last();
                if before.is_none_or(|it| it == "eval" || (it.starts_with('-') && it.ends_with('c'))) {
                    self.clone().follow_text(machine, word, depth, commands);
                }
            } else if let Some((path, text)) = self.find_script(machine, word, is_sourced) {
                if is_sourced {
                    return self.follow_text(machine, &text, depth, commands);
                }
                let mut called = Shell { script: Some(path.to_string_lossy().into_owned()), ..self.clone() };
                called.set(SCRIPT_DIRECTORY, &path.parent().unwrap_or(&path).to_string_lossy());
                for (number, argument) in words.iter().skip(position).enumerate() {
                    called.set(&number.to_string(), argument);
                }
                called.follow_text(machine, &text, depth, commands);
            }
        }
    }

    fn find_script(&self, machine: &dyn Machine, word: &str, is_sourced: bool) -> Option<(PathBuf, String)> {
        if is_vague(word) || word.starts_with('-') {
            return None;
        }
        let directories = SEARCH_PATH.iter().map(PathBuf::from).chain([self.directory()]);
        directories.map(|directory| directory.join(word)).find_map(|path| {
            let text = machine.read(&path)?;
            let is_script = is_sourced || text.starts_with("#!") || word.ends_with(".sh");
            is_script.then(|| (machine.resolve(&path), text))
        })
    }
}

/// Returns the name of a program without its directory.
pub(super) fn name_program(word: &str) -> &str {
    Path::new(word).file_name().and_then(|name| name.to_str()).unwrap_or(word)
}

/// Returns whether a word calls a client of Docker.
pub(super) fn is_docker(word: &str) -> bool {
    let is_program = !word.contains('/') || word.contains("bin/") || word.contains("cli-plugins/");
    is_program && ["docker", "docker-compose"].contains(&name_program(word))
}
