//! Checks the manual and the examples of the help against this program: their command lines must parse, and
//! the manual's Compose files must be valid.

use crate::cli::Cli;
use clap::{Command, CommandFactory, Parser, error::ErrorKind};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Files that the manual's commands create for its Compose files.
const CREATED_FILES: [&str; 5] = ["index.html", "key.txt", "password.txt", "token.txt", "user.txt"];
/// Last words of the commands that change nothing, and so need no example.
const READING_COMMANDS: &str = "backups can-i check describe get history inspect jobs ls show silences snapshots status url \
                                version whoami";

/// Returns the path and the text of each page of the manual.
fn read_pages() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let docs = fs::read_dir(root.join("docs")).expect("the manual exists");
    docs.map(|entry| entry.expect("the manual is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        // These pages are generated from the programs, and their indented lines are descriptions.
        .filter(|path| !path.ends_with("commands.md") && !path.ends_with("servers.md"))
        .chain([root.join("README.md")])
        .map(|path| (path.clone(), fs::read_to_string(path).expect("the page is readable")))
        .collect()
}

/// Returns the words of each call of `wharf` in a line for the shell or for cron.
fn find_calls(line: &str) -> Vec<Vec<String>> {
    let pipeline = line.trim().split(" # ").next().unwrap_or_default();
    // Words before the program: assignments of variables, and the time fields of cron.
    let is_prefix =
        |word: &String| word.contains('=') || word.chars().all(|c| c.is_ascii_digit() || c == '*');
    pipeline
        .split('|')
        .map(|command| -> Vec<String> {
            let split = || command.split_whitespace().map(str::to_owned).collect();
            let words = shlex::split(command).unwrap_or_else(split).into_iter();
            words.skip_while(is_prefix).take_while(|word| word != ">" && word != "<").collect()
        })
        .filter(|words| words.first().is_some_and(|program| program == "wharf"))
        .collect()
}

/// Parses the calls in the `lines` of each page, and fails with all errors for which `is_fault` holds.
fn check_calls(lines: impl Fn(&str) -> Vec<String>, is_fault: impl Fn(ErrorKind) -> bool) {
    let mut count = 0;
    let mut faults = Vec::new();
    for (path, text) in read_pages() {
        for words in lines(&text).iter().flat_map(|line| find_calls(line)) {
            count += 1;
            if let Some(error) = Cli::try_parse_from(&words).err().filter(|error| is_fault(error.kind())) {
                faults.push(format!("{}: {}\n{error}", path.display(), words.join(" ")));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(count >= 50, "only {count} commands were found; has the format of the pages changed?");
}

#[test]
fn commands_in_code_blocks_parse() {
    let list_code =
        |text: &str| text.lines().filter(|line| line.starts_with("    ")).map(str::to_owned).collect();
    check_calls(list_code, |kind| kind != ErrorKind::DisplayHelp);
}

/// Sentences often name a command without its arguments, or with placeholders.
#[test]
fn commands_and_options_in_sentences_exist() {
    let list_spans = |text: &str| {
        let text = text.replace("```", "");
        // Every second piece is between backticks. `COMMAND` stands for any command, so it cannot be checked.
        let spans = text.split('`').skip(1).step_by(2).filter(|span| !span.contains("COMMAND"));
        spans.map(|span| span.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    check_calls(list_spans, |kind| matches!(kind, ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand));
}

/// Returns a command and its subcommands, each with the words that call it. Leaves out shortcuts and second
/// names.
fn list_commands<'a>(command: &'a Command, name: &str) -> Vec<(String, &'a Command)> {
    let mut commands = vec![(name.to_owned(), command)];
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        // `config-object` is a second name for the subcommands of `config`.
        if subcommand.get_name() != "config-object" {
            commands.extend(list_commands(subcommand, &format!("{name} {}", subcommand.get_name())));
        }
    }
    commands
}

#[test]
fn each_command_that_changes_something_has_an_example_that_parses() {
    let root = Cli::command();
    let mut faults = Vec::new();
    for (name, command) in list_commands(&root, "wharf") {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        // Examples are indented. Two spaces separate an example from its explanation.
        let lines = help.lines().filter_map(|line| line.strip_prefix("  ")?.split("  ").next());
        let calls = Vec::from_iter(lines.flat_map(|line| line.split("; ")).flat_map(find_calls));
        for words in &calls {
            if let Err(error) = Cli::try_parse_from(words) {
                faults.push(format!("an example of {name} is wrong: {}\n{error}", words.join(" ")));
            }
        }
        let only_reads = READING_COMMANDS.split(' ').any(|word| word == command.get_name());
        let has_example = calls.iter().any(|words| words.join(" ").starts_with(&name));
        if !command.has_subcommands() && !only_reads && !has_example {
            faults.push(format!("{name} has no example; give it #[command(after_help = ...)]"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// The book has only the pages of its contents, and nothing outside of `docs`.
#[test]
fn the_book_is_complete() {
    let contents = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/SUMMARY.md"));
    let contents = contents.expect("the contents exist");
    for (path, text) in read_pages() {
        let name = path.file_name().expect("a page has a name").to_string_lossy();
        let is_listed = name == "SUMMARY.md" || contents.contains(&format!("]({name})"));
        assert!(is_listed, "add {name} to docs/SUMMARY.md");
        assert!(!text.contains("](../"), "a link in {name} leaves the book; name the file without a link");
    }
}

/// A block that is marked as `yaml` is a complete Compose file.
#[tokio::test]
async fn compose_files_are_valid() {
    let directory = tempfile::tempdir().expect("a directory can be created");
    for name in CREATED_FILES {
        fs::write(directory.path().join(name), "content").expect("the directory is writable");
    }
    let file = directory.path().join("compose.yaml");
    let mut count = 0;
    for (path, text) in read_pages() {
        for block in text.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next()) {
            count += 1;
            fs::write(&file, block).expect("the directory is writable");
            let cli = Cli::parse_from(["wharf", "config", "--quiet", "-f", &file.to_string_lossy()]);
            if let Err(failure) = crate::commands::run(cli).await {
                panic!("{}: {}\n{block}", path.display(), failure.message);
            }
        }
    }
    assert!(count >= 5, "only {count} files were found; has the format of the pages changed?");
}
