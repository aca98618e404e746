//! Parts that several pages have. All HTML comes from `maud`, which escapes every text.

pub(crate) mod addresses;
pub(crate) mod buttons;
pub(crate) mod layout;
pub(crate) mod objects;
pub(crate) mod problems;
pub(crate) mod table;

use std::fmt::Display;

use jiff::Timestamp;
use maud::{Markup, html};

/// Meaning of a state. Each has a colour and a shape of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Bad,
    Warning,
    Busy,
    Good,
    Quiet,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Tone::Bad => "bad",
            Tone::Warning => "warning",
            Tone::Busy => "busy",
            Tone::Good => "good",
            Tone::Quiet => "quiet",
        }
    }
}

pub(crate) fn render_state(tone: Tone, text: &str) -> Markup {
    html! { span class={ "state " (tone.class()) } { (text) } }
}

/// Renders milliseconds since the Unix epoch. The script shows them as an age.
pub(crate) fn render_age(millis: u64) -> Markup {
    render_time(millis, "age")
}

/// Renders milliseconds since the Unix epoch. The script shows them in the browser's time zone, in a format that it knows.
pub(crate) fn render_time(millis: u64, format: &'static str) -> Markup {
    let time = i64::try_from(millis)
        .ok()
        .filter(|millis| *millis > 0)
        .and_then(|millis| Timestamp::from_millisecond(millis).ok());
    html! { @if let Some(time) = time { time datetime=(time) data-format=(format) { (time.strftime("%F %R UTC")) } } }
}

/// Renders a command, which a click selects.
pub(crate) fn render_command(command: &str) -> Markup {
    html! { code .command { (command) } }
}

/// Renders the commands for what a page cannot do, each after its purpose.
pub(crate) fn render_commands(commands: &[(&str, &str)]) -> Markup {
    html! {
        section #commands {
            h2 { "Commands" }
            dl .card .facts { @for (purpose, command) in commands { dt { (purpose) } dd { (render_command(command)) } } }
        }
    }
}

/// Renders the entries of a list of names and values. Empty values are left out.
pub(crate) fn render_facts(facts: &[(&str, String)]) -> Markup {
    html! { @for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) { dt { (name) } dd { code { (value.trim_end()) } } } }
}

pub(crate) fn render_heading(title: &str, summary: &str) -> Markup {
    html! { header #heading { div { h1 { (title) } p .muted { (summary) } } } }
}

/// Renders the heading of a page with lists. While people type in its field, the script asks for the page with that filter.
pub(crate) fn render_list_heading(title: &str, summary: &str, filter: &str) -> Markup {
    html! {
        header #heading {
            div { h1 { (title) } p .muted { (summary) } }
            input #narrow-down type="search" aria-label="Filter" placeholder="Filter" value=(filter) autocomplete="off" autocapitalize="off" spellcheck="false";
        }
    }
}

/// Renders a form that the script sends by itself, and again when `version` changes. It loads a part of the page that is too
/// expensive for each update.
pub(crate) fn render_loader(action: &str, name: &str, version: &str) -> Markup {
    html! { form id={ "load-" (action) } hidden action=(action) data-load=(version) { input type="hidden" name="name" value=(name); } }
}

/// Renders the result of an action.
pub(crate) fn render_notice(result: Result<&str, &str>) -> Markup {
    let (tone, text) = result.map_or_else(|text| (Tone::Bad, text), |text| (Tone::Good, text));
    html! { div #notice role="status" { p class=(tone.class()) { span { (text) } button type="button" data-dismiss { "Close" } } } }
}

/// Returns a number with its noun: `1 task`, `2 tasks`.
pub(crate) fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// Renders the share of a total. The text beside it has the numbers.
pub(crate) fn render_bar(part: u64, total: u64) -> Markup {
    html! { progress aria-hidden="true" max=(total.max(1)) value=(part) {} }
}
