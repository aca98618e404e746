//! Checks that the commands which problems advise parse. Most problems need a whole cluster in a rare state,
//! so the lists of words are taken from their source files.

use super::Cli;
use clap::Parser;
use std::{fs, path::Path};
use wharf_cluster::{backup::SET_REPOSITORY_COMMAND, state::ACTIVATE_COMMAND};

/// Programs other than `wharf` that remedies name.
const OTHER_PROGRAMS: &str =
    "crontab curl df docker findmnt journalctl ss systemctl timedatectl wharf-agent wharf-controller";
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

#[test]
fn each_remedy_for_the_client_parses() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/problems/src");
    let constants = [SET_REPOSITORY_COMMAND, ACTIVATE_COMMAND];
    let mut commands: Vec<Vec<String>> =
        constants.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_file() && !path.ends_with("tests.rs") {
            let source = fs::read_to_string(path).unwrap();
            commands.extend(list_word_lists(source.split("#[cfg(test)]\nmod tests {").next().unwrap()));
        }
    }
    commands.retain(|words| !OTHER_PROGRAMS.split(' ').any(|program| program == words[0]));
    let mut faults = Vec::new();
    for words in &commands {
        let arguments = words.iter().map(String::as_str).skip_while(|word| *word == "wharf");
        if let Err(error) = Cli::try_parse_from(std::iter::once("wharf").chain(arguments)) {
            faults.push(format!("{}\n{error}", words.join(" ")));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(commands.len() >= 80, "only {} commands were found; has their form changed?", commands.len());
}
