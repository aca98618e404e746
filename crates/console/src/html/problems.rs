//! Problems, each with its reason, its remedies and its consequences.

use maud::{Markup, html};
use wharf_cluster::access::{Action, Rights};
use wharf_problems::{Kind, Severity, Subject, TypedProblem, find_subject, split_consequences};
use wharf_proto::v1::{Problem, Remedy};

use super::{Tone, buttons, render_age, render_command, render_time};
use crate::route::link;

/// Largest number of problems that a page shows, and of the consequences of each.
const MAX_PROBLEMS: usize = 40;
const MAX_CONSEQUENCES: usize = 10;

pub(crate) fn find_tone(problem: &Problem) -> Tone {
    if problem.severity() == Severity::Critical { Tone::Bad } else { Tone::Warning }
}

pub(crate) fn render_problems(problems: &[Problem], rights: &Rights) -> Markup {
    let groups = split_consequences(problems);
    html! {
        @if !groups.is_empty() {
            section #problems aria-label="Problems" {
                @for (problem, consequences) in groups.iter().take(MAX_PROBLEMS) {
                    article class={ "card problem " (find_tone(problem).class()) } data-key=(problem.id) {
                        h2 { (link_subject(problem)) }
                        p .reason { (problem.reason) }
                        @for line in &problem.details { p .muted { code { (line) } } }
                        @if !consequences.is_empty() { (render_consequences(consequences)) }
                        div .actions { @for remedy in &problem.remedies { (render_remedy(problem, remedy, rights)) } }
                        (render_circumstances(problem))
                    }
                }
                @if groups.len() > MAX_PROBLEMS { p .muted { "And " (groups.len() - MAX_PROBLEMS) " more. To see all: " (render_command("wharf status")) } }
            }
        }
    }
}

fn link_subject(problem: &Problem) -> Markup {
    let address = match find_subject(problem) {
        Some(Subject::Service(name)) => link("service", "name", name),
        Some(Subject::Node(name)) => link("node", "name", name),
        Some(Subject::Route(name)) => link("route", "name", name),
        Some(Subject::Volume(name)) => link("volume", "name", name),
        Some(Subject::Source(name)) => link("source", "name", name),
        Some(Subject::Certificate(_)) => "routes".to_owned(),
        Some(Subject::Controller(_) | Subject::Target(_)) | None => return html! { (problem.title) },
    };
    html! { a href=(address) { (problem.title) } }
}

fn render_consequences(consequences: &[&Problem]) -> Markup {
    html! {
        ul aria-label="Consequences" {
            @for problem in consequences.iter().take(MAX_CONSEQUENCES) {
                li data-key=(problem.id) { (link_subject(problem)) ": " (problem.reason) }
            }
            @if consequences.len() > MAX_CONSEQUENCES { li { "And " (consequences.len() - MAX_CONSEQUENCES) " more." } }
        }
    }
}

fn render_circumstances(problem: &Problem) -> Markup {
    html! {
        p .muted {
            small {
                code { (problem.id) }
                @if problem.since > 0 { " · began " (render_age(problem.since)) }
                @if !problem.planned.is_empty() { " · planned work: " (problem.planned) }
                @if problem.silenced_until > 0 { " · no messages until " (render_time(problem.silenced_until, "full")) }
            }
        }
    }
}

fn render_remedy(problem: &Problem, remedy: &Remedy, rights: &Rights) -> Markup {
    let (service, allows) = (&problem.service, |action| rights.allows(action, &problem.stack));
    html! {
        @match remedy.action.as_str() {
            "logs" => a .button href=(link("logs", "of", &remedy.task)) { "Read its last log" },
            "restart" if problem.kind() == Some(Kind::JobFailed) => @if allows(Action::Restart) { (buttons::render_run(service)) },
            "restart" => @if allows(Action::Restart) { (buttons::render_restart(service)) },
            "roll-back" => @if allows(Action::Deploy) { (buttons::render_rollback(service, remedy.version)) },
            _ => p { (remedy.text) " " (render_command(&remedy.command)) },
        }
    }
}
