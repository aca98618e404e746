//! `wharf status`: the problems of the cluster, with their reasons and remedies.
//!
//! The list has the worst problem first. A problem can be the consequence of another problem, and is then
//! shown below it. If the list may lack problems, its field `incomplete` says why.

use crate::{
    cli::{Format, Status},
    client::{Client, list_request},
    failure::{FAILED, Failure, Result},
    output::{
        Ink, Style, advise_wharf, find_advice_context, print_json_line, print_line, print_name, print_value,
        time::{format_age, format_distance, format_timestamp, now_millis},
    },
    steps::accounts::fetch_firewall_hints,
};
use std::time::Duration;
use wharf_client::{ErrorKind, problems::list_problems};
use wharf_machines::redundancy::fetch_hint;
use wharf_problems::{
    BOOT_NOTICE, NO_BACKUP_NOTICE, OPEN_REBOOT_NOTICE, PAUSE_NOTICE, Severity, TypedProblem,
    split_consequences,
};
use wharf_proto::v1::{GetRequest, Kind, Problem, Problems};
use wharf_units::text::clean_output_line;

/// Time between two requests of `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Largest number of consequences below one problem, without `-o wide`.
const MAX_CONSEQUENCES: usize = 10;
/// Largest number of notices beside the line about missing backups, without `-o wide`.
const MAX_NOTICES: usize = 10;

/// Prints the problems.
///
/// # Errors
/// With the exit code 1 if there are problems other than past failovers, and if the list cannot be read.
pub(crate) async fn print_status(client: &Client, args: &Status) -> Result<()> {
    let stack = args.stack.as_deref().unwrap_or_default();
    client.connect().await?;
    let mut list = list_problems(client, stack).await?;
    if !stack.is_empty() && list.problems.is_empty() {
        // This fails if the stack does not exist, so that a misspelled name does not look healthy.
        client.get(&GetRequest { names: vec![stack.to_owned()], ..list_request(Kind::Stack) }).await?;
    }
    print_list(&list, args)?;
    // An incomplete list can mean that there is no leader, for which the requests of the hint would wait.
    if matches!(args.output, Format::Table | Format::Wide)
        && !args.watch
        && stack.is_empty()
        && list.incomplete.is_empty()
    {
        let (risk, firewalls) = tokio::join!(fetch_hint(client), fetch_firewall_hints(client));
        for hint in risk.into_iter().chain(firewalls) {
            let line = Style::detect().paint(Ink::Faint, &hint) + "\n";
            eprint!("{line}");
        }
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
                    print_change(&list, &next, args)?;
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

fn print_list(list: &Problems, args: &Status) -> Result<()> {
    match args.output {
        Format::Json if args.watch => print_json_line(list),
        Format::Yaml if args.watch => print_line("---").and_then(|()| print_value(list, args.output)),
        Format::Json | Format::Yaml => print_value(list, args.output),
        Format::Name => list.problems.iter().try_for_each(|problem| print_name(&problem.id)),
        Format::Table | Format::Wide => print_text(list, args.output == Format::Wide),
    }
}

/// Prints each root cause with the problems that it has caused, and then a summary.
fn print_text(list: &Problems, is_wide: bool) -> Result<()> {
    for (problem, consequences) in split_consequences(&list.problems) {
        print_line(&format_problem(problem, "", ""))?;
        let shown = if is_wide { consequences.len() } else { consequences.len().min(MAX_CONSEQUENCES) };
        for consequence in &consequences[..shown] {
            let text = if is_wide {
                format_problem(consequence, "    ", "")
            } else {
                Style::detect().wrap("    leads to: ", 6, &[(Ink::Plain, &consequence.title)])
            };
            print_line(&text)?;
        }
        let hidden = consequences.len() - shown;
        if hidden > 0 {
            let command = advise_wharf(["status", "-o", "wide"]);
            print_line(&format!("    and {hidden} more; to see all: {command}"))?;
        }
        print_line("")?;
    }
    print_line(&summarize(list, ""))?;
    let lines = format_notices(list, is_wide);
    eprint!("{lines}");
    Ok(())
}

/// Returns the lines of the notices, each with its end.
fn format_notices(list: &Problems, is_wide: bool) -> String {
    let style = Style::detect();
    let mut lines = Vec::new();
    let (without_backup, notices): (Vec<_>, Vec<_>) =
        list.notices.iter().partition(|notice| notice.kind == NO_BACKUP_NOTICE);
    for notice in without_backup {
        lines.push(style.wrap("", 2, &[(Ink::Plain, &notice.text)]));
    }
    let shown = if is_wide { notices.len() } else { notices.len().min(MAX_NOTICES) };
    for notice in &notices[..shown] {
        lines.push(style.wrap("notice: ", 2, &[(Ink::Plain, &clean_output_line(&notice.text))]));
        for remedy in notice.remedies.iter().chain(&notice.dismissal) {
            let command = remedy.format_command(find_advice_context());
            lines.push(format!("  {} {}", remedy.text, style.paint(Ink::Cyan, &command)));
        }
    }
    let hidden = notices.len() - shown;
    if hidden > 0 {
        let command = advise_wharf(["status", "-o", "wide"]);
        lines.push(format!("and {hidden} more; to see all notices: {command}"));
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Prints a change during `--watch`. The table formats show the problems that have begun and ended. The other
/// formats repeat the whole list.
fn print_change(before: &Problems, after: &Problems, args: &Status) -> Result<()> {
    if !matches!(args.output, Format::Table | Format::Wide) {
        return print_list(after, args);
    }
    // Round down to whole seconds.
    let time = format_timestamp(now_millis() / 1000 * 1000);
    let mut lines = Vec::new();
    // If the new list is incomplete, a problem that it lacks may still exist, so it is shown as unknown.
    for ended in before.problems.iter().filter(|old| after.problems.iter().all(|new| new.id != old.id)) {
        let verb = if after.incomplete.is_empty() { "ended" } else { "unknown" };
        lines.push(Style::detect().wrap(&format!("{time} {verb}: "), 2, &[(Ink::Plain, &ended.title)]));
    }
    let is_same = |old: &Problem, new: &Problem| {
        old.id == new.id && old.title == new.title && old.severity == new.severity
    };
    for begun in after.problems.iter().filter(|new| !before.problems.iter().any(|old| is_same(old, new))) {
        lines.push(format_problem(begun, "", &format!("{time} ")));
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
fn format_problem(problem: &Problem, indent: &str, time: &str) -> String {
    let mut facts = vec![problem.id.clone()];
    if problem.since > 0 {
        facts.push(format!("for {}", format_age(problem.since)));
    }
    if !problem.planned.is_empty() {
        facts.push(format!("planned: {}", problem.planned));
    }
    if problem.silenced_until > 0 {
        facts.push(format!("silence ends {}", format_distance(problem.silenced_until)));
    }
    let style = Style::detect();
    let severity = format!("{}:", problem.severity);
    let facts = format!("({})", facts.join(", "));
    let head = [(choose_ink(problem), severity.as_str()), (Ink::Bold, &problem.title), (Ink::Faint, &facts)];
    let mut lines = vec![style.wrap(&format!("{indent}{time}"), indent.len() + 2, &head)];
    let inner = format!("{indent}    ");
    let wrap = |ink, text: &str| style.wrap(&inner, inner.len() + 2, &[(ink, text)]);
    if !problem.reason.is_empty() {
        lines.push(wrap(Ink::Plain, &clean_output_line(&problem.reason)));
    }
    lines.extend(
        problem.details.iter().map(|line| wrap(Ink::Faint, &format!("> {}", clean_output_line(line)))),
    );
    for remedy in &problem.remedies {
        let text = &remedy.text;
        let command = remedy.format_command(find_advice_context());
        // A command stays on one line, so that it can be copied.
        let gap = if style.fits(&format!("{inner}{text} {command}")) {
            " ".to_owned()
        } else {
            format!("\n{inner}  ")
        };
        lines.push(format!("{}{gap}{}", wrap(Ink::Plain, text), style.paint(Ink::Cyan, &command)));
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
    let has_notice = |kind: &str| list.notices.iter().any(|notice| notice.kind == kind);
    let (ink, mut verdict) = match split_consequences(&list.problems).len() {
        0 if list.incomplete.is_empty() && has_notice(PAUSE_NOTICE) => {
            (Ink::Yellow, "nothing has failed, but tasks are paused".to_owned())
        }
        0 if list.incomplete.is_empty() && has_notice(OPEN_REBOOT_NOTICE) => {
            (Ink::Yellow, "nothing has failed, but a reboot is not finished".to_owned())
        }
        0 if list.incomplete.is_empty() && has_notice(BOOT_NOTICE) => {
            (Ink::Yellow, "no problem is known yet, but tasks still start after a boot".to_owned())
        }
        0 if list.incomplete.is_empty() && has_notice(NO_BACKUP_NOTICE) => {
            (Ink::Yellow, "everything is all right for now, but backups are missing".to_owned())
        }
        0 if list.incomplete.is_empty() => (Ink::Green, "everything is all right".to_owned()),
        0 => (worst, "no problem is known".to_owned()),
        1 => (worst, "1 problem needs attention".to_owned()),
        count => (worst, format!("{count} problems need attention")),
    };
    if !list.incomplete.is_empty() {
        verdict.push(';');
    }
    Style::detect().wrap(start, 2, &[(ink, &verdict), (Ink::Plain, &list.incomplete)])
}
