//! Turns the remedies of problems into steps, so that a script runs exactly what Wharf has advised.

use crate::{
    cluster::Cluster,
    script::{Action, Step},
};
use anyhow::{Context, Result, bail};
use clap::Parser;
use std::time::Duration;
use wharf_proto::v1::Problem;
use wharf_units::CommandLine;

/// Longest wait for the beginning or the end of a problem, and the time between two looks.
const TIMEOUT: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(10);

fn find_problem<'a>(cluster: &'a Cluster, id: &str) -> Option<&'a Problem> {
    cluster.problems.problems.iter().find(|problem| problem.id == id)
}

/// Lets time pass until a problem is listed, or until it is not. Returns the events.
pub fn wait_for_problem(cluster: &mut Cluster, id: &str, is_listed: bool) -> Result<String> {
    let mut events = String::new();
    for _ in 0..=TIMEOUT.as_secs() / INTERVAL.as_secs() {
        if find_problem(cluster, id).is_some() == is_listed {
            return Ok(events);
        }
        events += &cluster.wait(INTERVAL)?;
    }
    let ids = Vec::from_iter(cluster.problems.problems.iter().map(|problem| &problem.id));
    bail!("{id} does not {}; the problems are {ids:?}", if is_listed { "begin" } else { "end" })
}

/// Returns the first command among the remedies of a problem whose arguments begin with `start`.
pub fn find_command(cluster: &Cluster, id: &str, start: &[String]) -> Result<CommandLine> {
    let problem = find_problem(cluster, id).with_context(|| format!("there is no problem {id}"))?;
    let start = CommandLine::wharf(start);
    let mut commands = problem.remedies.iter().filter_map(wharf_proto::v1::Remedy::command_line);
    let found = commands.find(|command| command.words().starts_with(start.words()));
    found.with_context(|| format!("{id} does not advise {start}: {:?}", problem.remedies))
}

/// Puts the name of a node in place of its placeholder.
pub fn fill_in_node(command: &CommandLine, node: Option<&str>) -> CommandLine {
    let words = command.words().iter().map(|word| match node {
        Some(node) if word == "NODE" => node.to_owned(),
        _ => word.clone(),
    });
    CommandLine::new(words)
}

/// Returns the step that does what a command of `wharf` does.
pub fn to_action(command: &CommandLine) -> Result<Action> {
    let words = Vec::from_iter(command.words().iter().map(String::as_str));
    let (step, rest) = match &words[1..] {
        ["apply", rest @ ..] => (&["apply", "--quiet"][..], rest),
        ["rollout", "undo", rest @ ..] => (&["undo"][..], rest),
        ["start", rest @ ..] => (&["start"][..], rest),
        ["restart", rest @ ..] => (&["restart"][..], rest),
        ["node", "activate", rest @ ..] => (&["activate"][..], rest),
        ["node", "label", rest @ ..] => (&["label"][..], rest),
        ["node", "rm", rest @ ..] => (&["remove-node"][..], rest),
        ["volume", "use", rest @ ..] => (&["use-path"][..], rest),
        ["volume", "rm", rest @ ..] => (&["remove-volume"][..], rest),
        _ => bail!("scripts cannot run {command}; add it in {}", file!()),
    };
    Ok(Step::try_parse_from(step.iter().chain(rest))?.action)
}
