//! Checks that the commands which problems and refusals advise parse. Most of these need a whole cluster in a
//! rare state, so the words are taken from their source files.

use super::Cli;
use clap::{CommandFactory, Parser};
use std::{fs, path::Path};
use wharf_replicated::{backup::SET_REPOSITORY_COMMAND, state::ACTIVATE_COMMAND};

/// Programs other than `wharf` that remedies name.
const OTHER_PROGRAMS: &str =
    "crontab curl df docker du findmnt ip journalctl ss systemctl timedatectl wharf-agent wharf-controller";
/// Stands for each word that is not a literal. It is valid as a name, as a number and as a label.
const VALUE: &str = "1";

/// Returns each list in Rust source that begins with a literal word, such as `["node", "rm", name]`.
fn list_word_lists(source: &str) -> Vec<Vec<String>> {
    let mut lists = Vec::new();
    for (start, _) in source.match_indices('[') {
        let rest = source[start + 1..].trim_start();
        if !rest.strip_prefix('"').is_some_and(|word| word.starts_with(|c: char| c.is_ascii_lowercase())) {
            continue;
        }
        let mut items = vec![String::new()];
        let mut depth = 0;
        for letter in rest.chars() {
            match letter {
                ']' if depth == 0 => break,
                ',' if depth == 0 => {
                    items.push(String::new());
                    continue;
                }
                '(' | '[' => depth += 1,
                ')' | ']' => depth -= 1,
                _ => {}
            }
            items.last_mut().expect("the list begins with an item").push(letter);
        }
        let to_word = |item: &str| match item.strip_prefix('"') {
            Some(literal) => literal.trim_end_matches('"').to_owned(),
            None if item.contains('=') => format!("{VALUE}={VALUE}"),
            None => VALUE.to_owned(),
        };
        lists.push(
            items.iter().map(|item| item.trim()).filter(|item| !item.is_empty()).map(to_word).collect(),
        );
    }
    lists
}

/// Returns the text of each Rust file in a directory and below it.
fn read_sources(directory: &Path) -> Vec<String> {
    let mut sources = Vec::new();
    for entry in fs::read_dir(directory).expect("it is a directory") {
        let path = entry.expect("it can be listed").path();
        if path.is_dir() {
            sources.extend(read_sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push(fs::read_to_string(path).expect("it is a source file"));
        }
    }
    sources
}

/// Returns the word lists of the rejections in a directory and below it.
fn list_remedies_of_rejections(directory: &Path) -> Vec<Vec<String>> {
    let mut lists = Vec::new();
    for source in read_sources(directory) {
        // The remedies are between the name of the method and its closure.
        let calls = [".advise(", ".advise_as("].into_iter().flat_map(|method| source.split(method).skip(1));
        lists.extend(calls.flat_map(|call| list_word_lists(call.split("|[").next().unwrap_or_default())));
    }
    lists
}

#[test]
fn each_remedy_for_the_client_parses() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let constants = [SET_REPOSITORY_COMMAND, ACTIVATE_COMMAND];
    let mut commands: Vec<Vec<String>> =
        constants.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    let directories = ["operation/problems/src", "operation/diagnosis/src"];
    for path in directories
        .iter()
        .flat_map(|name| fs::read_dir(crates.join(name)).unwrap())
        .map(|entry| entry.unwrap().path())
    {
        if path.is_file() && !path.ends_with("tests.rs") {
            let source = fs::read_to_string(path).unwrap();
            commands.extend(list_word_lists(source.split("#[cfg(test)]\nmod tests {").next().unwrap()));
        }
    }
    let of_rejections = Vec::from_iter(
        ["cluster/replicated/src", "cluster/leader/src"]
            .iter()
            .flat_map(|name| list_remedies_of_rejections(&crates.join(name))),
    );
    assert!(of_rejections.len() >= 40, "only {} remedies of rejections were found", of_rejections.len());
    commands.extend(of_rejections);
    commands.retain(|words| !OTHER_PROGRAMS.split(' ').any(|program| program == words[0]));
    let mut faults = Vec::new();
    for words in &commands {
        let arguments = words.iter().map(String::as_str).skip_while(|word| *word == "wharf");
        if let Err(error) = Cli::try_parse_from(std::iter::once("wharf").chain(arguments))
            && error.kind() != clap::error::ErrorKind::DisplayHelp
        {
            faults.push(format!("{}\n{error}", words.join(" ")));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(commands.len() >= 80, "only {} commands were found; has their form changed?", commands.len());
}

/// Returns the first word of a command that the client does not know. Other words may follow the command.
fn find_unknown_word<'a>(root: &clap::Command, arguments: &'a str) -> Option<&'a str> {
    let mut command = root;
    let mut has_values = false;
    for word in arguments.split([';', ',', ')', '`', ':', '.', '|']).next()?.split_whitespace() {
        if let Some(option) = word.strip_prefix("--") {
            let knows = |argument: &clap::Arg| argument.get_long() == Some(option);
            if option != "help" && !command.get_arguments().chain(root.get_arguments()).any(knows) {
                return Some(word);
            }
        } else if !has_values && let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.is_subcommand_required_set() {
            return Some(word);
        } else {
            has_values = true;
        }
    }
    None
}

#[test]
fn each_message_advises_commands_and_options_that_exist() {
    let root = Cli::command();
    assert_eq!(find_unknown_word(&root, "volume delete data"), Some("delete"));
    assert_eq!(find_unknown_word(&root, "volume rm data --to a1"), Some("--to"));
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let sources = ["agent", "controller", "crates/clients/machines", "ctl"]
        .into_iter()
        .chain(["crates/cluster/model", "crates/cluster/replicated", "crates/cluster/leader"])
        .flat_map(|name| read_sources(&workspace.join(name).join("src")));
    let (mut count, mut faults) = (0, Vec::new());
    for source in sources {
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for rest in lines.flat_map(|line| line.split(concat!(": wharf", " ")).skip(1)) {
            let arguments = rest.split(['{', '"', '\\']).next().unwrap();
            count += 1;
            faults.extend(find_unknown_word(&root, arguments).map(|word| format!("{word} in: {rest}")));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(count >= 100, "only {count} commands were found; has their form changed?");
}
