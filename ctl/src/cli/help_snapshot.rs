//! Generates `docs/commands.md` from the help of every command, and notices if a command or flag that scripts
//! may use is removed.

use super::build_full_parser;
use clap::Command;
use std::{collections::BTreeSet, path::Path};

const INTRODUCTION: &str = "# Commands

<!-- Generated from ctl/src/cli. UPDATE_EXPECT=1 cargo test -p wharf-ctl --bin wharf rewrites this page. -->

This page has the text of `wharf COMMAND --help` for each command. Every command also accepts `--help` and the global
options of [`wharf`](#wharf). [The client](client.md) explains contexts and output formats.
";

/// The two forms of the option that every command has.
const HELP_OPTIONS: [&str; 2] = [
    "  -h, --help\n          Print help (see a summary with '-h')\n",
    "  -h, --help\n          Print help\n",
];

fn render_help(command: &mut Command) -> String {
    command.render_long_help().to_string().lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Returns the section of a help text that has the global options.
fn find_global_options(help: &str) -> String {
    let mut lines = help.split_inclusive('\n').skip_while(|line| *line != "Global options:\n");
    let title = lines.next().expect("there are global options");
    let options: String = lines.take_while(|line| line.starts_with([' ', '\n'])).collect();
    format!("\n{title}{}\n", options.trim_end())
}

/// Appends the help of each subcommand, including hidden ones, without the options that all of them have.
fn append_subcommands(parent: &mut Command, global_options: &str, page: &mut String) {
    for command in parent.get_subcommands_mut().filter(|command| command.get_name() != "help") {
        let help = remove_common_options(&render_help(command), global_options);
        let name = command.get_bin_name().expect("the command is built");
        // `wharf node` gets the heading `##`, and `wharf node drain` gets `###`.
        let level = "#".repeat(name.split(' ').count());
        page.push_str(&format!("\n{level} `{name}`\n\n```text\n{help}\n```\n"));
        append_subcommands(command, global_options, page);
    }
}

/// Removes the global options and `--help` from a help text, and the heading `Options:` if no option is left.
fn remove_common_options(help: &str, global_options: &str) -> String {
    let mut help = help.replace(global_options, "");
    for option in HELP_OPTIONS {
        help = help.replace(option, "");
    }
    let help = help.replace("\n\n\n", "\n\n").replace("Options:\n\n", "");
    help.trim_end().trim_end_matches("\n\nOptions:").to_owned()
}

/// Returns the commands and flags in the generated page, such as `wharf logs` and `wharf logs --follow`.
fn commands_and_flags(help: &str) -> BTreeSet<String> {
    let mut command = "";
    let mut found = BTreeSet::new();
    for line in help.lines() {
        if let Some(name) = line.strip_prefix("##").and_then(|heading| heading.split('`').nth(1)) {
            command = name;
            found.insert(name.to_owned());
        }
        // Only flags at the start of a line count. A line of a description can also start with a flag, but
        // then often has punctuation after it.
        let is_flag_character = |c: char| c.is_ascii_alphanumeric() || c == '-';
        let words = line.trim_start().split([' ', ',', '=', '[']).filter(|word| !word.is_empty());
        found.extend(
            words
                .take_while(|word| word.starts_with('-') && word.chars().all(is_flag_character))
                .map(|flag| format!("{command} {flag}")),
        );
    }
    found
}

#[test]
fn no_command_or_flag_disappears() {
    // The help must not depend on the width of the terminal and on environment variables.
    let mut command = build_full_parser().term_width(100).mut_args(|argument| argument.hide_env_values(true));
    command.build();
    let help = render_help(&mut command);
    let mut current = format!("{INTRODUCTION}\n## `wharf`\n\n```text\n{help}```\n");
    append_subcommands(&mut command, &find_global_options(&help), &mut current);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/commands.md");
    let page = expect_test::expect_file![path];
    let removed: Vec<String> =
        commands_and_flags(&page.data()).difference(&commands_and_flags(&current)).cloned().collect();
    if !removed.is_empty() {
        println!("scripts may use these commands and flags, which are gone: {removed:#?}");
    }
    page.assert_eq(&current);
}
