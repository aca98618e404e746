//! Finds the candidates for the last word of an incomplete command line.
//!
//! clap cannot parse an incomplete line, so a small parser walks over the complete words with clap's
//! description of the commands. Its final state says what the last word is: a subcommand, an option, or a
//! value. Fixed values come from clap. For other values, the placeholder in the help, such as `NODE`, selects
//! the kind of objects whose names the caller looks up.

use crate::cli::CONTROLLER_ADDRESSES_ID;
use clap::{Arg, Command};
use wharf_proto::{
    kinds::{Description, JOBS},
    v1::Kind,
};

/// Names that must be looked up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Names {
    /// Contexts of this user.
    Contexts,
    /// Objects of these kinds in the cluster.
    Objects(Vec<Kind>),
}

/// Candidates for the last word of a command line.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Commands, options and fixed values, each with its description.
    pub words: Vec<(String, String)>,
    /// Names to look up.
    pub names: Option<Names>,
    /// Text to print before each candidate, such as `--node=`.
    pub prefix: String,
    /// Incomplete word, without the prefix.
    pub incomplete: String,
    /// Value of `--context` in the line.
    pub context: Option<String>,
    /// Values of `--controller` in the line.
    pub controllers: Vec<String>,
}

/// State of the parser between two words of the line.
struct Parser<'a> {
    command: &'a Command,
    /// Names of the subcommands up to `command`, without `wharf`.
    path: Vec<&'a str>,
    /// Positional arguments of `command`.
    positionals: Vec<&'a str>,
    /// Option whose value is the next word.
    option: Option<&'a Arg>,
    /// Set if all further words are positional arguments, because `--` or a nested command has started.
    has_only_positionals: bool,
}

impl Candidates {
    /// Parses the words after `wharf`. The last word is incomplete.
    pub(super) fn find(root: &Command, words: &[String]) -> Self {
        let mut candidates = Candidates::default();
        let Some((last, complete)) = words.split_last() else { return candidates };
        let mut parser = Parser {
            command: root,
            path: Vec::new(),
            positionals: Vec::new(),
            option: None,
            has_only_positionals: false,
        };
        for word in complete {
            parser.parse_word(word, &mut candidates);
        }
        candidates.incomplete.clone_from(last);
        parser.add_candidates(last, &mut candidates);
        candidates
    }

    /// Stores the value of an option that is needed to look up names.
    fn store_option(&mut self, option: &Arg, value: &str) {
        match option.get_id().as_str() {
            "context" => self.context = Some(value.to_owned()),
            CONTROLLER_ADDRESSES_ID => self.controllers = value.split(',').map(str::to_owned).collect(),
            _ => {}
        }
    }
}

impl<'a> Parser<'a> {
    /// Advances the state by one complete word.
    fn parse_word(&mut self, word: &'a str, candidates: &mut Candidates) {
        if let Some(option) = self.option.take() {
            return candidates.store_option(option, word);
        }
        if self.has_only_positionals || !word.starts_with('-') || word == "-" {
            self.parse_positional(word);
        } else if word == "--" {
            self.has_only_positionals = true;
        } else if let Some(long) = word.strip_prefix("--") {
            let (name, value) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            match (self.long_option(name), value) {
                (Some(option), Some(value)) => candidates.store_option(option, value),
                (option, None) => self.option = option.filter(|option| takes_next_word(option)),
                (None, Some(_)) => {}
            }
        } else {
            // In combined short options such as `-it`, only the last one can have a value.
            let last = word.chars().last();
            let option = self.command.get_arguments().find(|argument| argument.get_short() == last);
            self.option = option.filter(|option| takes_next_word(option));
        }
    }

    /// Parses a word that is not an option: a subcommand, or a positional argument.
    fn parse_positional(&mut self, word: &'a str) {
        if self.positionals.is_empty()
            && let Some(command) = self.command.find_subcommand(word)
        {
            self.command = command;
            self.path.push(command.get_name());
            return;
        }
        self.positionals.push(word);
        // Words after the start of a nested command, such as the command of exec, belong to that command.
        if self.positional(self.positionals.len() - 1).is_some_and(Arg::is_trailing_var_arg_set) {
            self.has_only_positionals = true;
        }
    }

    /// Adds the candidates for the incomplete last word.
    fn add_candidates(&self, word: &str, candidates: &mut Candidates) {
        if let Some(option) = self.option {
            return self.add_values(option, candidates);
        }
        if !self.has_only_positionals && word.starts_with('-') {
            if let Some((name, value)) = word.strip_prefix("--").and_then(|long| long.split_once('=')) {
                candidates.prefix = format!("--{name}=");
                value.clone_into(&mut candidates.incomplete);
                if let Some(option) = self.long_option(name) {
                    self.add_values(option, candidates);
                }
                return;
            }
            let options = self.command.get_arguments().filter(|argument| !argument.is_hide_set());
            let with_help =
                |option: &Arg| Some((format!("--{}", option.get_long()?), first_line(option.get_help())));
            candidates.words.extend(options.filter_map(with_help));
            return;
        }
        if self.positionals.is_empty() {
            let commands = self.command.get_subcommands().filter(|command| !command.is_hide_set());
            candidates.words.extend(
                commands.map(|command| (command.get_name().to_owned(), first_line(command.get_about()))),
            );
        }
        if let Some(argument) = self.positional(self.positionals.len()) {
            self.add_values(argument, candidates);
        }
    }

    fn long_option(&self, name: &str) -> Option<&'a Arg> {
        self.command.get_arguments().find(|argument| argument.get_long() == Some(name))
    }

    /// Returns the positional argument at `index`. The last one may accept all further words.
    fn positional(&self, index: usize) -> Option<&'a Arg> {
        let mut all: Vec<&Arg> = self.command.get_positionals().collect();
        all.sort_by_key(|argument| argument.get_index());
        let is_repeatable = |last: &&&Arg| last.get_num_args().is_some_and(|count| count.max_values() > 1);
        all.get(index).or(all.last().filter(is_repeatable)).copied()
    }

    /// Adds the possible values of an argument, or the names to look up.
    fn add_values(&self, argument: &Arg, candidates: &mut Candidates) {
        let possible = argument.get_possible_values();
        let visible = possible.iter().filter(|value| !value.is_hide_set());
        candidates
            .words
            .extend(visible.map(|value| (value.get_name().to_owned(), first_line(value.get_help()))));
        candidates.names = if possible.is_empty() { self.find_names(argument) } else { None };
    }

    /// Returns the names that an argument accepts. This follows from the subcommand and from the argument's
    /// placeholder in the help, such as `NODE`. The first matching case applies.
    fn find_names(&self, argument: &Arg) -> Option<Names> {
        let id = argument.get_id().as_str();
        let value_name =
            argument.get_value_names().and_then(|names| names.first()).map_or(id, |name| name.as_str());
        // The placeholder NAME is used both for lists of objects and for other names. So the argument with
        // the id `names` is matched as "names" below.
        let value_name = if (id, value_name) == ("names", "NAME") { id } else { value_name };
        let objects = |kinds: &[Kind]| Some(Names::Objects(kinds.to_vec()));
        // A command that is named after a kind, such as `wharf secret`, takes the names of that kind. Stacks,
        // services and tasks are excluded, because their commands take the names of all three.
        let own_kind = self.path.first().and_then(|command| Description::parse(command));
        let own_kind = own_kind.filter(|kind| kind.is_found_by_name()).map(|kind| kind.kind);
        let own_kind = own_kind.filter(|kind| !matches!(kind, Kind::Stack | Kind::Service | Kind::Task));
        match (&self.path[..], value_name.to_lowercase().as_str()) {
            (["context", ..], "name") => Some(Names::Contexts),
            _ if id == "context" => Some(Names::Contexts),
            // The first argument may be a kind, as in `wharf get nodes NAME`.
            (["get" | "describe" | "rm"], "names" | "[kind] name") => match self.positionals.first() {
                Some(kind) => objects(
                    &Description::parse(kind).map_or(vec![Kind::Stack, Kind::Service], accepted_kinds),
                ),
                None => objects(&[Kind::Stack, Kind::Service]),
            },
            // The name of a new object is not the name of an existing one.
            (["volume" | "network", "create"], _) if argument.is_positional() => None,
            (["volume", ..], "name") => objects(&[Kind::Volume]),
            (_, "names") if own_kind.is_some() => objects(own_kind.as_slice()),
            (["registry", ..] | ["login" | "logout"], "registry") => objects(&[Kind::Registry]),
            (_, "node" | "nodes" | "new_node") => objects(&[Kind::Node]),
            (["source", ..], "source") => objects(&[Kind::Source]),
            (_, "network") => objects(&[Kind::Network]),
            (_, "controller") => objects(&[Kind::Controller]),
            (_, "stack") => objects(&[Kind::Stack]),
            (_, "service" | "service=n") => objects(&[Kind::Service]),
            // A service stands for one of its tasks.
            (_, "task") => objects(&[Kind::Task, Kind::Service]),
            (_, "secret") => objects(&[Kind::Secret]),
            (_, "config") => objects(&[Kind::Config]),
            (_, "names" | "[kind/]name") => objects(&[Kind::Stack, Kind::Service, Kind::Task, Kind::Node]),
            // Names such as `STACK|SERVICE|TASK` list the accepted kinds.
            (_, words) if words.contains('|') => {
                let kinds = words
                    .split('|')
                    .filter_map(Description::parse)
                    .filter(|kind| !kind.has_own_call)
                    .map(|kind| kind.kind);
                objects(&kinds.collect::<Vec<_>>())
            }
            _ => None,
        }
    }
}

/// Returns the kinds whose names are accepted where an object of `kind` is listed: a stack stands for its
/// services, a service for its tasks.
fn accepted_kinds(kind: &Description) -> Vec<Kind> {
    match kind.kind {
        _ if kind.has_own_call => Vec::new(),
        Kind::Task => vec![Kind::Task, Kind::Service, Kind::Stack],
        Kind::Service if *kind != JOBS => vec![Kind::Service, Kind::Stack],
        other => vec![other],
    }
}

fn takes_next_word(option: &Arg) -> bool {
    option.get_action().takes_values() && !option.is_require_equals_set()
}

fn first_line(text: Option<&clap::builder::StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default().lines().next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    fn find(line: &str) -> Candidates {
        let mut command = Cli::command();
        command.build();
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Candidates::find(&command, &words)
    }

    fn has(line: &str, word: &str) -> bool {
        find(line).words.iter().any(|(found, _)| found == word)
    }

    #[test]
    fn commands_options_and_values_are_candidates() {
        assert!(has("", "apply") && has("node ", "drain") && has("get ", "tasks"));
        assert!(!has("", "__complete") && !has("logs ", "apply"));
        assert!(has("logs --", "--tail") && has("logs --", "--context") && !has("logs -- --", "--tail"));
        assert!(has("get nodes -o ", "wide") && has("get nodes --output=", "wide"));
        assert_eq!(find("get nodes --output=wi").prefix, "--output=");
        // Options after the command of exec belong to that command.
        assert!(!has("exec web ls --", "--tty"));
    }

    #[test]
    fn names_are_of_the_kind_that_the_argument_accepts() {
        let tasks = || vec![Kind::Task, Kind::Service, Kind::Stack];
        for (line, expected) in [
            ("logs -f ", vec![Kind::Stack, Kind::Service, Kind::Task]),
            ("logs a b ", vec![Kind::Stack, Kind::Service, Kind::Task]),
            ("get tasks ", tasks()),
            ("get nodes ", vec![Kind::Node]),
            ("get tasks --node ", vec![Kind::Node]),
            ("node drain ", vec![Kind::Node]),
            ("exec -it ", vec![Kind::Task, Kind::Service]),
            ("scale ", vec![Kind::Service]),
            ("update ", vec![Kind::Stack, Kind::Service]),
            ("rollout undo ", vec![Kind::Stack, Kind::Service]),
            ("rm node ", vec![Kind::Node]),
            ("volume move data --to ", vec![Kind::Node]),
            ("volume create --node ", vec![Kind::Node]),
            ("config rm ", vec![Kind::Config]),
            ("controller promote ", vec![Kind::Controller]),
        ] {
            assert_eq!(find(line).names, Some(Names::Objects(expected)), "{line}");
        }
        assert_eq!(find("context use ").names, Some(Names::Contexts));
        assert_eq!(find("--context ").names, Some(Names::Contexts));
        assert_eq!(find("volume create ").names, None);
        let candidates = find("--context home get nodes ");
        assert_eq!(
            (candidates.context.as_deref(), candidates.names),
            (Some("home"), Some(Names::Objects(vec![Kind::Node])))
        );
    }
}
