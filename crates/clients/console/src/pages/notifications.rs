//! The page of notifications. It shows:
//!
//! * targets: the channels, such as a chat or a webhook, that get messages about problems;
//! * silences: rules that suppress the messages about some problems for a while;
//! * the messages that were sent, and the problems that have ended.

use std::time::Duration;

use maud::{Markup, html};
use wharf_client::MAX_MESSAGE_BYTES;
use wharf_model::{MAX_SENT_MESSAGES, MessageKind, keywords::Keyword};
use wharf_problems::{Kind, MAX_PAST_PROBLEMS};
use wharf_proto::{
    display::format_span,
    v1::{
        ListNotifyRequest, ListProblemsRequest, Problem, Silence, Target,
        problem_api_client::ProblemApiClient,
    },
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::View;
use crate::{
    api::{Result, Visitor},
    html::{
        Tone, buttons,
        problems::{find_tone, link_subject, may_silence},
        render_age, render_commands, render_list_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Table, cells,
        },
    },
};

/// Hours and label of each duration that the form for a silence offers.
const DURATIONS: [(u32, &str); 4] = [(1, "1 hour"), (8, "8 hours"), (24, "1 day"), (168, "1 week")];

pub(super) async fn load(visitor: &Visitor, filter: &str) -> Result<View> {
    let rights = &visitor.rights;
    let silences = visitor.notify_api().list_silences(ListNotifyRequest {}).await?.into_inner().silences;
    // Only request the targets if the visitor may see them, because a refusal would add to the audit log.
    let targets = match rights.check_anywhere(Action::Deploy) {
        Ok(()) => Some(visitor.notify_api().list_targets(ListNotifyRequest {}).await?.into_inner().targets),
        Err(_) => None,
    };
    let mut api =
        ProblemApiClient::new(visitor.transport.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let request = ListProblemsRequest { stack: String::new(), past: true };
    let past = api.list_problems(request).await?.into_inner().problems;
    let content = html! {
        (render_list_heading(
            "Notifications",
            "Each target gets a message when a problem begins, and when it ends.",
            filter,
        ))
        @if let Some(targets) = &targets {
            section #targets { h2 { "Targets" } (render_target_form()) (render_targets(targets, filter)) }
        }
        section #silences {
            h2 { "Silences" }
            @if rights.check_anywhere(Action::Restart).is_ok() { (render_silence_form()) }
            (render_silences(&silences, rights, filter))
        }
        @if let Some(targets) = targets.as_ref().filter(|targets| !targets.is_empty()) {
            section #sent {
                h2 { "Sent messages" }
                (render_sent(targets, filter))
                p .muted .more {
                    "The cluster remembers the last " (MAX_SENT_MESSAGES) " of each target, without tests."
                }
            }
        }
        section #past {
            h2 { "Past problems" }
            (render_past(&past, filter))
            p .muted .more {
                "The leader remembers the last " (MAX_PAST_PROBLEMS) ". A new leader begins with none."
            }
        }
        @if targets.is_some() {
            (render_commands(&[("Forms of URLs, and further options", "wharf notify add --help")]))
        }
    };
    Ok(View::new("Notifications", "notifications", content))
}

fn render_target_form() -> Markup {
    html! {
        details #add-target .adder {
            summary .button { "Add a target" }
            form .card .filter method="post" action="add-target" data-reset {
                label {
                    "Name"
                    input name="name" required autocomplete="off" autocapitalize="off" spellcheck="false";
                }
                label .grow {
                    "URL"
                    input name="url" required placeholder="ntfy://ntfy.example.org/ops" autocomplete="off"
                        autocapitalize="off" spellcheck="false";
                }
                label {
                    "Gets"
                    select name="severity" {
                        option value="warning" { "All problems" }
                        option value="critical" { "Critical problems" }
                    }
                }
                label .check { input type="checkbox" name="skip-test"; "Skip the test" }
                button .primary { "Test and add" }
            }
        }
    }
}

fn render_targets(targets: &[Target], filter: &str) -> Markup {
    let table = Table {
        name: "targets",
        columns: &[Main("Target"), Main("State"), Main("Gets"), Extra("Owner"), Actions],
        empty: "There are no targets, so problems cause no messages.",
        command: "wharf notify ls",
    };
    table.render_matching(filter, targets, |target| {
        let Target { name, failure, owner, .. } = target;
        let state = html! {
            @if failure.is_empty() { (render_state(Tone::Good, "ok")) } @else {
                (render_state(Tone::Bad, "failing")) " " (render_age(target.failing_since))
                small { (failure) }
            }
            @if target.waiting > 0 { small { "Waiting messages: " (target.waiting) } }
        };
        // A target with an interval is a heartbeat: its URL is called regularly, and it gets no messages.
        let gets = html! {
            @if target.interval > 0 { "a call every " (format_span(Duration::from_millis(target.interval))) }
            @else if target.critical_only { "critical problems" }
            @else { "problems" }
            @if target.deployments { " and deployments" }
            @if !target.stacks.is_empty() { " of " (target.stacks.join(", ")) }
        };
        let question = format!("Remove the target {name} with its waiting messages?");
        let actions = html! {
            (buttons::render_test(name))
            (buttons::render_button("remove-target", &[("name", name)], "Remove", &question))
        };
        let owner = if owner.is_empty() { "admins" } else { owner.as_str() };
        (name.clone(), cells![html! { (name) small { (target.service) } }, state, gets, owner, actions])
    })
}

fn render_sent(targets: &[Target], filter: &str) -> Markup {
    let mut messages = Vec::from_iter(
        targets.iter().flat_map(|target| target.sent.iter().map(move |message| (&target.name, message))),
    );
    messages.sort_by_key(|(_, message)| std::cmp::Reverse((message.at, message.number)));
    let table = Table {
        name: "sent messages",
        columns: &[Main("Message"), Main("Kind"), Main("Target"), Main("Sent")],
        empty: "No message has been sent.",
        command: "wharf notify ls -o json",
    };
    table.render_matching(filter, &messages, |(target, message)| {
        let tone = match MessageKind::from_keyword(&message.kind) {
            Some(MessageKind::Critical) => Tone::Bad,
            Some(MessageKind::Warning) => Tone::Warning,
            Some(MessageKind::Resolved) => Tone::Good,
            Some(MessageKind::Deployment | MessageKind::Test) | None => Tone::Quiet,
        };
        let title = html! { span .subject { (message.title) } };
        (
            message.number.to_string(),
            cells![title, render_state(tone, &message.kind), target.as_str(), render_age(message.at)],
        )
    })
}

fn render_silence_form() -> Markup {
    html! {
        details #add-silence .adder {
            summary .button { "Add a silence" }
            form .card .filter method="post" action="silence" data-reset {
                label .grow {
                    "Problem or kind"
                    input name="problem" list="kinds" placeholder="any" autocomplete="off"
                        autocapitalize="off" spellcheck="false";
                }
                label {
                    "Stack"
                    input name="stack" placeholder="any" autocomplete="off" autocapitalize="off"
                        spellcheck="false";
                }
                label {
                    "Node"
                    input name="node" placeholder="any" autocomplete="off" autocapitalize="off"
                        spellcheck="false";
                }
                label {
                    "Duration"
                    select name="hours" {
                        @for (hours, label) in DURATIONS { option value=(hours) { (label) } }
                    }
                }
                button .primary { "Silence" }
                datalist #kinds { @for kind in Kind::ALL { option value=(kind.name()) {} } }
            }
        }
    }
}

fn render_silences(silences: &[Silence], rights: &Rights, filter: &str) -> Markup {
    let table = Table {
        name: "silences",
        columns: &[Main("Problem"), Main("Stack"), Main("Node"), Main("Ends"), Extra("Set by"), Actions],
        empty: "Nothing is silenced.",
        command: "wharf notify silences",
    };
    table.render_matching(filter, silences, |Silence { problem, stack, node, until, user }| {
        let show = |name: &str| {
            html! {
                @if name.is_empty() { span .muted { "any" } } @else { span .subject { (name) } }
            }
        };
        // Setting the same silence with 0 hours ends it.
        let fields = [("problem", problem.as_str()), ("stack", stack), ("node", node), ("hours", "0")];
        let end = html! {
            @if may_silence(rights, stack) {
                (buttons::render_button(
                    "silence",
                    &fields,
                    "End",
                    "Send messages about these problems again?",
                ))
            }
        };
        (
            format!("{problem} {stack} {node}"),
            cells![show(problem), show(stack), show(node), render_age(*until), user, end],
        )
    })
}

fn render_past(problems: &[Problem], filter: &str) -> Markup {
    let table = Table {
        name: "past problems",
        columns: &[Main("Problem"), Main("Severity"), Main("Lasted"), Main("Ended")],
        empty: "No problem has ended.",
        command: "wharf events",
    };
    table.render_matching(filter, problems, |problem| {
        let title = html! {
            span .subject { (link_subject(problem)) }
            small {
                (clean_output(&problem.reason))
                @if !problem.planned.is_empty() { " · planned work: " (problem.planned) }
            }
        };
        let lasted = format_span(Duration::from_millis(problem.ended.saturating_sub(problem.since)));
        let severity = render_state(find_tone(problem), &problem.severity);
        (
            format!("{} {}", problem.id, problem.ended),
            cells![title, severity, lasted, render_age(problem.ended)],
        )
    })
}
