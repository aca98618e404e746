//! `wharf status`: the problems of the cluster, with their reasons and remedies.
//!
//! The list has the worst problem first. A problem can be the consequence of another problem, and is then
//! shown below it. If the list may lack problems, its field `incomplete` says why.

use crate::{
    cli::{Format, Status},
    client::{Client, list_request},
    commands::machine::redundancy::fetch_hint,
    contexts::Contexts,
    failure::{FAILED, Failure, Result},
    output::{
        Ink, Style, print_line, print_value, sanitize,
        time::{format_age, format_distance, format_timestamp, now_millis},
    },
};
use std::time::Duration;
use wharf_client::{ErrorKind, problems::list_problems};
use wharf_problems::{Severity, TypedProblem, split_consequences};
use wharf_proto::v1::{GetRequest, Kind, Problem, Problems};

/// Time between two requests of `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Largest number of consequences below one problem, without `-o wide`.
const MAX_CONSEQUENCES: usize = 10;

/// Prints the problems. `given_context` is the value of `--context`.
///
/// # Errors
/// With the exit code 1 if there are problems other than past failovers, and if the list cannot be read.
pub(crate) async fn print_status(client: &Client, args: &Status, given_context: Option<&str>) -> Result<()> {
    let context = given_context.filter(|name| !is_current_context(name));
    let stack = args.stack.as_deref().unwrap_or_default();
    client.connect().await?;
    let mut list = list_problems(client, stack).await?;
    if !stack.is_empty() && list.problems.is_empty() {
        // This fails if the stack does not exist, so that a misspelled name does not look healthy.
        client.get(&GetRequest { names: vec![stack.to_owned()], ..list_request(Kind::Stack) }).await?;
    }
    print_list(&list, args, context)?;
    // An incomplete list can mean that there is no leader, for which the requests of the hint would wait.
    if matches!(args.output, Format::Table | Format::Wide)
        && !args.watch
        && stack.is_empty()
        && list.incomplete.is_empty()
        && let Some(hint) = fetch_hint(client).await
    {
        eprintln!("{}", Style::detect().paint(Ink::Faint, &add_context(&hint, context)));
    }
    if !args.watch {
        // A failover is listed for an hour. Whatever it has left to repair is a problem of its own.
        let is_past = |problem: &Problem| problem.kind() == Some(wharf_problems::Kind::FailedOver);
        return if list.problems.iter().all(is_past) { Ok(()) } else { Err(Failure::exit(FAILED.into())) };
    }
    let mut is_reachable = true;
    loop {
        tokio::time::sleep(INTERVAL).await;
        match list_problems(client, stack).await {
            Ok(next) => {
                if !is_reachable || next != list {
                    print_change(&list, &next, args, context)?;
                }
                is_reachable = true;
                list = next;
            }
            Err(error) if error.kind == ErrorKind::Unreachable => {
                if is_reachable {
                    eprintln!("{error}; trying again");
                }
                is_reachable = false;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether commands without `--context` use this context.
fn is_current_context(name: &str) -> bool {
    let from_environment = std::env::var("WHARF_CONTEXT").ok();
    let current = Contexts::open().and_then(|contexts| contexts.select(from_environment.as_deref()));
    current.is_ok_and(|current| current == name)
}

/// Adds `--context` to the commands in a text, so that a pasted remedy does not change another cluster, such
/// as the original of a drill.
fn add_context(text: &str, context: Option<&str>) -> String {
    const PROGRAM: &str = "wharf ";
    let Some(context) = context else { return text.to_owned() };
    let mut result = text.to_owned();
    for (start, _) in text.rmatch_indices(PROGRAM) {
        let end = start + PROGRAM.len();
        let is_word = start == 0 || text[..start].ends_with([' ', '(', '`']);
        // This command is for the machine that has the problem, where the context does not exist.
        if is_word && !text[end..].starts_with("doctor --local") {
            result.insert_str(end, &format!("--context {context} "));
        }
    }
    result
}

fn print_list(list: &Problems, args: &Status, context: Option<&str>) -> Result<()> {
    match args.output {
        Format::Json if args.watch => print_line(&serde_json::to_string(list).map_err(Failure::failed)?),
        Format::Yaml if args.watch => print_line("---").and_then(|()| print_value(list, args.output)),
        Format::Json | Format::Yaml => print_value(list, args.output),
        Format::Name => list.problems.iter().try_for_each(|problem| print_line(&sanitize(&problem.id))),
        Format::Table | Format::Wide => print_text(list, args.output == Format::Wide, context),
    }
}

/// Prints each root cause with the problems that it has caused, and then a summary.
fn print_text(list: &Problems, is_wide: bool, context: Option<&str>) -> Result<()> {
    for (problem, consequences) in split_consequences(&list.problems) {
        print_line(&format_problem(problem, "", "", context))?;
        let shown = if is_wide { consequences.len() } else { consequences.len().min(MAX_CONSEQUENCES) };
        for consequence in &consequences[..shown] {
            let text = if is_wide {
                format_problem(consequence, "    ", "", context)
            } else {
                Style::detect().wrap("    causes: ", 6, &[(Ink::Plain, &sanitize(&consequence.title))])
            };
            print_line(&text)?;
        }
        let hidden = consequences.len() - shown;
        if hidden > 0 {
            let command = add_context("wharf status -o wide", context);
            print_line(&format!("    and {hidden} more; to see all: {command}"))?;
        }
        print_line("")?;
    }
    print_line(&summarize(list, ""))?;
    if !list.without_backup.is_empty() {
        let hint = add_context(&list.without_backup, context);
        eprintln!("{}", Style::detect().wrap("", 2, &[(Ink::Plain, &sanitize(&hint))]));
    }
    Ok(())
}

/// Prints a change during `--watch`. The table formats show the problems that have begun and ended. The other
/// formats repeat the whole list.
fn print_change(before: &Problems, after: &Problems, args: &Status, context: Option<&str>) -> Result<()> {
    if !matches!(args.output, Format::Table | Format::Wide) {
        return print_list(after, args, context);
    }
    // Round down to whole seconds.
    let time = format_timestamp(now_millis() / 1000 * 1000);
    let mut lines = Vec::new();
    // If the new list is incomplete, a problem that it lacks may still exist, so it is shown as unknown.
    for ended in before.problems.iter().filter(|old| after.problems.iter().all(|new| new.id != old.id)) {
        let verb = if after.incomplete.is_empty() { "ended" } else { "unknown" };
        lines.push(Style::detect().wrap(
            &format!("{time} {verb}: "),
            2,
            &[(Ink::Plain, &sanitize(&ended.title))],
        ));
    }
    let is_same = |old: &Problem, new: &Problem| {
        old.id == new.id && old.title == new.title && old.severity == new.severity
    };
    for begun in after.problems.iter().filter(|new| !before.problems.iter().any(|old| is_same(old, new))) {
        lines.push(format_problem(begun, "", &format!("{time} "), context));
    }
    // Print nothing if only details have changed, such as a reason. If the lists are equal, the connection
    // has just come back, and the summary is printed to show that.
    if lines.is_empty() && before != after && before.incomplete == after.incomplete {
        return Ok(());
    }
    lines.push(summarize(after, &format!("{time} ")));
    print_line(&lines.join("\n"))
}

/// Returns the lines of a problem: its title, reason, details and remedies. `time` precedes the first line,
/// after the indent.
fn format_problem(problem: &Problem, indent: &str, time: &str, context: Option<&str>) -> String {
    let mut facts = vec![sanitize(&problem.id)];
    if problem.since > 0 {
        facts.push(format!("for {}", format_age(problem.since)));
    }
    if !problem.planned.is_empty() {
        facts.push(format!("planned: {}", sanitize(&problem.planned)));
    }
    if problem.silenced_until > 0 {
        facts.push(format!("silence ends {}", format_distance(problem.silenced_until)));
    }
    let style = Style::detect();
    let severity = format!("{}:", sanitize(&problem.severity));
    let title = sanitize(&problem.title);
    let facts = format!("({})", facts.join(", "));
    let head = [(choose_ink(problem), severity.as_str()), (Ink::Bold, &title), (Ink::Faint, &facts)];
    let mut lines = vec![style.wrap(&format!("{indent}{time}"), indent.len() + 2, &head)];
    let inner = format!("{indent}    ");
    let wrap = |ink, text: &str| style.wrap(&inner, inner.len() + 2, &[(ink, &sanitize(text))]);
    if !problem.reason.is_empty() {
        lines.push(wrap(Ink::Plain, &add_context(&problem.reason, context)));
    }
    lines.extend(problem.details.iter().map(|line| wrap(Ink::Faint, &format!("> {line}"))));
    for remedy in &problem.remedies {
        let command = sanitize(&add_context(&remedy.command, context));
        // A command stays on one line, so that it can be copied.
        let gap = if style.fits(&format!("{inner}{} {command}", remedy.text)) {
            " ".to_owned()
        } else {
            format!("\n{inner}  ")
        };
        lines.push(format!("{}{gap}{}", wrap(Ink::Plain, &remedy.text), style.paint(Ink::Cyan, &command)));
    }
    lines.join("\n")
}

fn choose_ink(problem: &Problem) -> Ink {
    if problem.severity() == Severity::Critical { Ink::Red } else { Ink::Yellow }
}

/// Returns the last line, which counts the problems that are not a consequence of another problem. It begins
/// with `start`.
fn summarize(list: &Problems, start: &str) -> String {
    let worst = list.problems.first().map_or(Ink::Plain, choose_ink);
    let (ink, mut verdict) = match split_consequences(&list.problems).len() {
        0 if list.incomplete.is_empty() => (Ink::Green, "everything is all right".to_owned()),
        0 => (worst, "no problem is known".to_owned()),
        1 => (worst, "1 problem needs attention".to_owned()),
        count => (worst, format!("{count} problems need attention")),
    };
    if !list.incomplete.is_empty() {
        verdict.push(';');
    }
    Style::detect().wrap(start, 2, &[(ink, &verdict), (Ink::Plain, &sanitize(&list.incomplete))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_a_context_that_is_not_the_current_one() {
        for (text, expected) in [
            ("wharf volume rm data", "wharf --context drill volume rm data"),
            (
                "lost (wharf volume ls; or: wharf apply)",
                "lost (wharf --context drill volume ls; or: wharf --context drill apply)",
            ),
            ("du /var/lib/wharf /tmp", "du /var/lib/wharf /tmp"),
            ("wharf-agent reset", "wharf-agent reset"),
            ("wharf doctor --local", "wharf doctor --local"),
        ] {
            assert_eq!(add_context(text, Some("drill")), expected);
            assert_eq!(add_context(text, None), text);
        }
    }
}
