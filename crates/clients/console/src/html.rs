//! HTML fragments that several pages share. All HTML comes from `maud`, which escapes every text. "The
//! script" is `assets/console.js`, which runs in the browser.

pub(crate) mod addresses;
pub(crate) mod buttons;
pub(crate) mod events;
pub(crate) mod fields;
pub(crate) mod layout;
pub(crate) mod notices;
pub(crate) mod objects;
pub(crate) mod problems;
mod remedies;
pub(crate) mod table;

use std::fmt::Display;

use jiff::Timestamp;
use maud::{Markup, html};
pub(crate) use wharf_problems::Tone;
use wharf_units::text::{clean_message, clean_output, escape_value};

/// Shares of a resource in percent from which its bar is yellow, and red.
const HIGH_PERCENT: u64 = 80;
const FULL_PERCENT: u64 = 95;

/// Renders a state. Each tone has a colour and a shape of its own.
pub(crate) fn render_state(tone: Tone, text: &str) -> Markup {
    html! { span class={ "state " (tone.name()) } { (text) } }
}

/// Renders milliseconds since the Unix epoch. The script shows them as an age.
pub(crate) fn render_age(millis: u64) -> Markup {
    render_time(millis, "age")
}

/// Renders milliseconds since the Unix epoch, or nothing for 0. The script shows the time in the browser's
/// time zone. `format` names one of its formats, such as `age` or `full`.
pub(crate) fn render_time(millis: u64, format: &'static str) -> Markup {
    let time = i64::try_from(millis)
        .ok()
        .filter(|millis| *millis > 0)
        .and_then(|millis| Timestamp::from_millisecond(millis).ok());
    html! {
        @if let Some(time) = time {
            time datetime=(time) data-format=(format) { (time.strftime("%F %R UTC")) }
        }
    }
}

/// Renders a number of bytes, by which a table can be sorted.
pub(crate) fn render_size(bytes: u64) -> Markup {
    html! { span data-value=(bytes) { (wharf_proto::display::format_bytes(bytes)) } }
}

/// Renders a command, which a click selects.
pub(crate) fn render_command(command: &str) -> Markup {
    html! { code .command { (command) } }
}

/// Renders an error with the output of a program. Line breaks stay.
pub(crate) fn render_excerpt(text: &str) -> Markup {
    html! { @if !text.trim().is_empty() { code .excerpt { (clean_output(text.trim_end())) } } }
}

/// Renders the commands for what a page cannot do, each after its purpose.
pub(crate) fn render_commands(commands: &[(&str, &str)]) -> Markup {
    html! {
        section #commands {
            h2 { "Commands" }
            dl .card .facts {
                @for (purpose, command) in commands { dt { (purpose) } dd { (render_command(command)) } }
            }
        }
    }
}

/// Renders the entries of a list of names and values. Empty values are left out.
pub(crate) fn render_facts(facts: &[(&str, String)]) -> Markup {
    html! {
        @for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) {
            dt { (name) }
            dd { code { (escape_lines(value.trim_end())) } }
        }
    }
}

/// Escapes what is invisible in values, of which each has a line.
pub(crate) fn escape_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(escape_value)).join("\n")
}

pub(crate) fn render_heading(title: &str, summary: &str) -> Markup {
    html! { header #heading { div { h1 { (title) } p .muted { (summary) } } } }
}

/// Renders the heading of a page with lists. While people type in its field, the script asks for the page
/// with that filter.
pub(crate) fn render_list_heading(title: &str, summary: &str, filter: &str) -> Markup {
    html! {
        header #heading {
            div { h1 { (title) } p .muted { (summary) } }
            input #narrow-down type="search" aria-label="Filter" placeholder="Filter" value=(filter)
                autocomplete="off" autocapitalize="off" spellcheck="false";
        }
    }
}

/// Renders a form that the script sends by itself, and again when `version` changes. It loads a part of the
/// page that is too expensive for each update.
pub(crate) fn render_loader(action: &str, name: &str, version: &str) -> Markup {
    html! {
        form id={ "load-" (action) } hidden action=(action) data-load=(version) {
            input type="hidden" name="name" value=(name);
        }
    }
}

/// Renders the result of an action.
pub(crate) fn render_notice(result: Result<&str, &str>) -> Markup {
    let (tone, text) = match result {
        Ok(text) => (Tone::Good, text),
        Err(text) => (Tone::Bad, text),
    };
    html! {
        div #notice role="status" {
            p class=(tone.name()) { span { (clean_message(text)) } button type="button" data-dismiss { "Close" } }
        }
    }
}

/// Returns a number with its noun: `1 task`, `2 tasks`.
pub(crate) fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// Renders the share of a total. The text beside it has the numbers.
pub(crate) fn render_bar(part: u64, total: u64, tone: Option<Tone>) -> Markup {
    html! { progress class=[tone.map(Tone::name)] aria-hidden="true" max=(total.max(1)) value=(part) {} }
}

/// Returns the tone for a resource of which `part` of `total` is used, or `None` if enough is left or `total`
/// is 0.
pub(crate) fn judge_use(part: u64, total: u64) -> Option<Tone> {
    match part.saturating_mul(100).checked_div(total)? {
        FULL_PERCENT.. => Some(Tone::Bad),
        HIGH_PERCENT.. => Some(Tone::Warning),
        _ => None,
    }
}
