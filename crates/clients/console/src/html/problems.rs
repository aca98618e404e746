//! Renders the problems of the cluster, each with its reason, its remedies and its consequences.
//!
//! A problem that another problem has caused, such as a service on a lost node, is listed below that root
//! cause. Root causes of the same kind and severity share one card, as a group.

use maud::{Markup, html};
pub(crate) use wharf_problems::find_tone;
use wharf_problems::{Kind, Subject, TypedProblem, find_subject, split_consequences};
use wharf_proto::v1::Problem;
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::{
    buttons,
    remedies::{RemedyControl, choose_control},
    render_age, render_command, render_time,
};
use crate::route::link;

/// Largest number of problems that a page shows, and of the consequences of each.
const MAX_PROBLEMS: usize = 40;
const MAX_CONSEQUENCES: usize = 10;

/// Root cause (a problem that no other problem has caused), and its consequences.
type Root<'a> = (&'a Problem, Vec<&'a Problem>);

/// Renders problems on a page to which no remedy leads.
pub(crate) fn render_problems(problems: &[Problem], rights: &Rights) -> Markup {
    render_problems_on(/* page */ "", problems, rights)
}

/// Renders problems on the page with the address `page`.
pub(crate) fn render_problems_on(page: &str, problems: &[Problem], rights: &Rights) -> Markup {
    let roots = split_consequences(problems);
    let mut groups: Vec<Vec<&Root>> = Vec::new();
    for root in roots.iter().take(MAX_PROBLEMS) {
        let (problem, _) = root;
        // A group is never empty, and all its problems have the same group name.
        match groups.iter_mut().find(|group| format_group_key(group[0].0) == format_group_key(problem)) {
            Some(group) => group.push(root),
            None => groups.push(vec![root]),
        }
    }
    html! {
        @if !groups.is_empty() {
            section #problems aria-label="Problems" {
                @for group in &groups {
                    @if let [root] = group[..] {
                        (render_single(root, rights, page))
                    } @else {
                        (render_group(group, rights, page))
                    }
                }
                @if roots.len() > MAX_PROBLEMS {
                    p .muted {
                        "And " (roots.len() - MAX_PROBLEMS) " more. To see all: "
                        (render_command("wharf status"))
                    }
                }
            }
        }
    }
}

fn format_group_key(problem: &Problem) -> String {
    format!("{} {}", problem.kind, problem.severity)
}

fn render_single((problem, consequences): &Root, rights: &Rights, page: &str) -> Markup {
    html! {
        article class={ "card problem " (find_tone(problem).name()) } data-key=(problem.id) {
            h2 { (link_subject(problem)) }
            p .reason { (clean_output(&problem.reason)) }
            (render_details(problem))
            (render_consequences(consequences))
            div .actions {
                @for remedy in &problem.remedies { (choose_control(problem, remedy, rights, page).render()) }
            }
            (render_circumstances(problem, rights))
        }
    }
}

/// Renders one card with a row for each problem. Advice that applies to all of them is shown once, below the
/// rows.
fn render_group(group: &[&Root], rights: &Rights, page: &str) -> Markup {
    let first = group[0].0;
    let is_common = |remedy| group.iter().all(|(problem, _)| problem.remedies.contains(remedy));
    html! {
        article class={ "card problem " (find_tone(first).name()) } data-key=(format_group_key(first)) {
            h2 { (group.len()) " " (describe_group(first)) }
            @for (problem, consequences) in group {
                div .member data-key=(problem.id) {
                    div {
                        p { strong { (link_subject(problem)) } " " span .reason { (clean_output(&problem.reason)) } }
                        (render_consequences(consequences))
                        @if let Some(last) = problem.details.last() {
                            details { summary { code { (clean_output(last)) } } (render_details(problem)) }
                        }
                        (render_circumstances(problem, rights))
                    }
                    div .actions {
                        @for remedy in &problem.remedies {
                            @match choose_control(problem, remedy, rights, page) {
                                // A row has no space for the explanation, so it becomes a tooltip.
                                RemedyControl::Explained(text, button) => div
                                    title=(text.trim_end_matches(':')) {
                                    (button)
                                },
                                RemedyControl::Advice(_) if is_common(remedy) => {},
                                offer => (offer.render()),
                            }
                        }
                    }
                }
            }
            @for remedy in first.remedies.iter().filter(|remedy| is_common(remedy)) {
                @if let RemedyControl::Advice(advice) = choose_control(first, remedy, rights, page) {
                    p .muted .more { (advice) }
                }
            }
        }
    }
}

/// Returns the words after the number of a group's problems.
fn describe_group(problem: &Problem) -> String {
    let text = match problem.kind() {
        Some(Kind::ServiceFailing) => "services are failing",
        Some(Kind::ContainerFailing) => "containers are failing",
        Some(Kind::NoNode) => "services find no node",
        Some(Kind::ServiceWaiting) => "services are waiting",
        Some(Kind::SlowStart) => "services start slowly",
        Some(Kind::UpdateStopped) => "updates have stopped",
        Some(Kind::UpdateRolledBack) => "updates were rolled back",
        Some(Kind::JobFailed) => "jobs have failed",
        Some(Kind::JobOverdue) => "jobs do not end",
        Some(Kind::RouteUnusable | Kind::RouteDown) => "routes serve nobody",
        Some(Kind::RouteErrors) => "routes have failing requests",
        Some(Kind::DnsFailing) => "host names do not follow the nodes",
        Some(Kind::CertificateFailing) => "certificates need attention",
        Some(Kind::BackupFailing) => "volumes have failing backups",
        Some(Kind::BackupOverdue) => "backups are overdue",
        Some(Kind::NotSaved) => "volumes and paths get no backups",
        Some(Kind::NodeLost) => "nodes are lost",
        Some(Kind::DiskFilling) => "nodes have little disk space",
        _ => return format!("problems of the kind {}", problem.kind),
    };
    text.to_owned()
}

pub(crate) fn link_subject(problem: &Problem) -> Markup {
    let address = match find_subject(problem) {
        Some(Subject::Service(name)) => link("service", "name", name),
        Some(Subject::Node(name)) => link("node", "name", name),
        Some(Subject::Route(name)) => link("route", "name", name),
        Some(Subject::Volume(name)) => link("volume", "name", name),
        Some(Subject::Source(name)) => link("source", "name", name),
        Some(Subject::Certificate(_) | Subject::Host(_)) => "routes".to_owned(),
        Some(Subject::Target(_)) => "notifications".to_owned(),
        Some(Subject::Controller(_) | Subject::RemovedNode(_) | Subject::Registry(_) | Subject::Path(_))
        | None => {
            return html! { (problem.title) };
        }
    };
    html! { a href=(address) { (problem.title) } }
}

fn render_details(problem: &Problem) -> Markup {
    html! { @if !problem.details.is_empty() { code .excerpt { (clean_output(&problem.details.join("\n"))) } } }
}

fn render_consequences(consequences: &[&Problem]) -> Markup {
    html! {
        @if !consequences.is_empty() {
            ul aria-label="Consequences" {
                @for problem in consequences.iter().take(MAX_CONSEQUENCES) {
                    li data-key=(problem.id) {
                        span .muted { "Causes: " }
                        (link_subject(problem)) ": " (clean_output(&problem.reason))
                    }
                }
                @if consequences.len() > MAX_CONSEQUENCES {
                    li { "And " (consequences.len() - MAX_CONSEQUENCES) " more." }
                }
            }
        }
    }
}

/// Returns whether a visitor may silence the notifications of a stack, or end such a silence. An empty
/// `stack` means the silences that concern the whole cluster.
pub(crate) fn may_silence(rights: &Rights, stack: &str) -> bool {
    if stack.is_empty() { rights.is_admin() } else { rights.allows(Action::Restart, stack) }
}

/// Renders the last line of a problem: when it began, planned work that explains it (such as a drain), and
/// until when its notifications are silenced. Its id, which only commands need, is the tooltip.
fn render_circumstances(problem: &Problem, rights: &Rights) -> Markup {
    html! {
        div .circumstances {
            small title=(problem.id) {
                @if problem.since > 0 { "Began " (render_age(problem.since)) } @else { "Ongoing" }
                @if !problem.planned.is_empty() { " · planned work: " (problem.planned) }
                @if problem.silenced_until > 0 {
                    " · "
                    a href="notifications" { "silenced" }
                    " until " (render_time(problem.silenced_until, "full"))
                }
            }
            @if problem.silenced_until == 0 && may_silence(rights, &problem.stack) {
                (buttons::render_silence(&problem.id, &problem.stack))
            }
        }
    }
}
