//! The first page of the help, which groups the commands by task. clap has no headings for subcommands, so
//! the commands are hidden from its own list, and this module writes the list.

use super::Cli;
use clap::{Arg, ArgAction, Command, CommandFactory};

/// Option that lists all commands.
pub const HELP_ALL: &str = "help-all";

/// Headings with their commands.
type Groups = &'static [(&'static str, &'static str)];

/// The first group and the usage fit on a screen of 24 lines.
const DAILY: Groups = &[
    (
        "Daily work",
        "apply plan status get describe logs exec stats events scale restart rollout down console",
    ),
    ("Images and data", "outdated update volume secret backup"),
    ("Cluster", "machine node context user doctor upgrade"),
];

const OTHERS: Groups = &[
    ("Setup", "auth version completion"),
    ("Stacks", "compose config config-object stop start rm download source job adopt"),
    ("Tasks", "run attach cp port-forward inspect top diff kill pause unpause wait move"),
    ("Network", "network proxy certificate"),
    ("Images", "image registry login logout commit export import"),
    ("Operation", "controller token rebalance notify restore"),
    ("Access", "group permit quota audit"),
];

const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";
const SHORT_ENDING: &str = "wharf --help-all lists all commands. wharf COMMAND --help has examples.";
const SHORTCUTS: &str = "\
Shortcuts for users of docker, compose and kubectl, each with its own --help:
  up, ps, ls, build, pull, push, images, service, stack";
const CONVENTIONS: &str = "\
Services are named STACK/SERVICE, and tasks STACK/SERVICE.SLOT.
STACK/ can be omitted if only one stack has a service of that name, or in the
directory of its project. STACK/ alone always means the stack.

Exit codes:
  0 success, 1 failure, 2 usage error, 3 no controller reachable,
  4 not found, 5 conflict";

/// Returns the parser of the command line, whose help lists the commands of daily work. Completion needs the
/// visible commands of `Cli::command` instead.
pub fn build_parser() -> Command {
    list_commands(&[DAILY], SHORT_ENDING)
}

/// Returns a parser whose help lists all commands.
pub fn build_full_parser() -> Command {
    list_commands(&[DAILY, OTHERS], SHORTCUTS)
}

fn list_commands(groups: &[Groups], ending: &'static str) -> Command {
    let root = Cli::command();
    let style = *root.get_styles().get_header();
    let describe = |(heading, names): &(&str, &str)| {
        format!("{style}{heading}:{style:#}\n{}", describe_commands(&root, names))
    };
    let list = Vec::from_iter(groups.iter().copied().flatten().map(describe)).join("\n\n");
    root.mut_subcommands(|command| command.hide(true))
        .arg(Arg::new(HELP_ALL).long(HELP_ALL).action(ArgAction::SetTrue).hide(true))
        .override_usage("wharf [OPTIONS] <COMMAND>")
        .help_template(TEMPLATE)
        .before_help(list)
        .after_help(ending)
        .after_long_help(format!("{ending}\n\n{CONVENTIONS}"))
}

/// Returns a line for each command, with its description.
fn describe_commands(root: &Command, names: &str) -> String {
    let width = names.split(' ').map(str::len).max().unwrap_or_default();
    let lines = names.split(' ').filter_map(|name| root.find_subcommand(name)).map(|command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        format!("  {:width$}  {about}", command.get_name())
    });
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group_and_fits_into_a_line() {
        let root = Cli::command();
        let groups = || DAILY.iter().chain(OTHERS).map(|(_, names)| *names);
        let mut grouped = Vec::from_iter(groups().flat_map(|names| names.split(' ')));
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(Command::get_name));
        grouped.sort_unstable();
        visible.sort_unstable();
        assert_eq!(grouped, visible, "the groups must name each command once");
        for text in groups().map(|names| describe_commands(&root, names)) {
            assert!(text.lines().all(|line| line.len() <= 80), "shorten the longest line:\n{text}");
        }
    }

    #[test]
    fn the_first_screen_has_the_daily_commands() {
        let mut parser = build_parser().term_width(80);
        for help in [parser.render_help().to_string(), parser.render_long_help().to_string()] {
            let screen = Vec::from_iter(help.lines().take(23)).join("\n");
            assert!(DAILY[0].1.split(' ').all(|name| screen.contains(&format!("  {name} "))), "{help}");
            assert!(!help.contains("Commands:") && !help.contains("port-forward"), "{help}");
        }
    }
}
