//! Writes the titles and texts of notifications: alerts, resolutions, deployments and tests. A problem, such
//! as a lost node, has a title, a reason, remedies (advice with a command) and details (such as log
//! lines).
//!
//! Chat services limit the size of a message, so each part has a limit in bytes, and `join_parts` shortens or
//! omits the parts that do not fit.
//!
//! Text that users control passes through `fit_line`, which removes line breaks. So such text never begins a
//! line of its own, and cannot pose as a remedy or as another problem.

use std::time::Duration;

use wharf_model::{Message, MessageKind, ReportedProblem, ids::Timestamp};
use wharf_proto::v1::Problem;
use wharf_units::{CommandLine, text::clean_output_line};

/// Longest text in bytes. With its title and notes, it is within the limits of all services.
const MAX_TEXT_BYTES: usize = 3000;
/// Longest title or id of a problem.
pub(crate) const MAX_NAME_BYTES: usize = 200;
const MAX_REASON_BYTES: usize = 800;
/// Longest other line, such as a remedy.
const MAX_LINE_BYTES: usize = 350;
const MAX_REMEDIES: usize = 3;
/// Longest line of a problem's details, such as a log line.
const MAX_DETAIL_BYTES: usize = 200;
/// Longest description of a problem including its details. The difference to [`MAX_TEXT_BYTES`] leaves space
/// for the title.
const MAX_DETAILED_BYTES: usize = MAX_TEXT_BYTES - 2 * MAX_NAME_BYTES;
/// Largest number of problem ids in a message's field `problems`, which only webhooks receive.
const MAX_IDS: usize = 20;

/// Problem that a message is to report.
pub(crate) struct Alert<'a> {
    pub(crate) problem: &'a Problem,
    pub(crate) record: ReportedProblem,
    /// Ids of the problems that it has caused.
    pub(crate) consequences: Vec<&'a str>,
    /// Details of the problem, as far as the target's owner may read them.
    pub(crate) details: &'a [String],
    /// If the problem flaps, the time for which it must be absent before it is reported as resolved.
    pub(crate) flap_delay: Option<Duration>,
}

/// Reported problem that has ended.
pub(crate) struct Resolution<'a> {
    pub(crate) id: &'a str,
    pub(crate) record: &'a ReportedProblem,
    pub(crate) ended_at: Timestamp,
}

/// Returns a text as one line of at most about `limit` bytes.
pub(crate) fn fit_line(text: &str, limit: usize) -> String {
    let mut line = clean_output_line(text);
    if line.len() > limit {
        let end = (0..=limit).rfind(|end| line.is_char_boundary(*end)).unwrap_or(0);
        line.truncate(end);
        line.push('…');
    }
    line
}

/// Formats a time as in RFC 3339.
pub(crate) fn format_time(at: Timestamp) -> String {
    // The time is rounded down to whole seconds.
    let millis = i64::try_from(at.0 / 1000 * 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(millis).map(|time| time.to_string()).unwrap_or_default()
}

fn format_span(span: Duration) -> String {
    humantime::format_duration(Duration::from_secs(span.as_secs())).to_string()
}

/// Returns a message without a number. The state machine assigns the number when it queues the message.
fn create_message(kind: MessageKind, title: String, text: String, now: Timestamp) -> Message {
    Message { number: 0, at: now, kind, title, text, problems: Vec::new() }
}

/// Returns the title of a message about `count` problems, such as "Critical: Node a is down, and 1 more
/// problem". `first` is the title of the first problem.
fn format_title(word: &str, first: &str, count: usize) -> String {
    match count {
        0 | 1 => format!("{word}: {first}"),
        2 => format!("{word}: {first}, and 1 more problem"),
        _ => format!("{word}: {first}, and {} more problems", count - 1),
    }
}

/// Paragraph or line of a message.
struct Part {
    text: String,
    /// Replacement for `text` in a message that is nearly full.
    summary: Option<String>,
}

impl Part {
    fn without_summary(text: String) -> Self {
        Part { text, summary: None }
    }
}

/// Joins as many parts as fit into a message. Each part is included in full if it fits, or else as its
/// summary. The remaining parts are counted in a last line, "And 3 more", to which `ending` is appended.
fn join_parts(parts: impl Iterator<Item = Part>, separator: &str, ending: &str) -> String {
    let mut kept = Vec::new();
    let mut bytes = 0;
    let mut omitted = 0;
    for Part { text, summary } in parts {
        // A message should name many problems. So a part that has a summary must leave the last third of the
        // message to summaries, unless it is the first part.
        let leaves_room_for_summaries = summary.is_some() && !kept.is_empty();
        let full_text_limit = if leaves_room_for_summaries { MAX_TEXT_BYTES * 2 / 3 } else { MAX_TEXT_BYTES };
        let fitting = if bytes + text.len() <= full_text_limit {
            Some(text)
        } else {
            summary.filter(|summary| bytes + summary.len() <= MAX_TEXT_BYTES)
        };
        match fitting {
            Some(text) => {
                bytes += text.len() + separator.len();
                kept.push(text);
            }
            None => omitted += 1,
        }
    }
    if omitted > 0 {
        kept.push(format!("And {omitted} more{ending}"));
    }
    kept.join(separator)
}

/// Writes the message about new problems. The most severe alert must come first. `console` is the URL of the
/// web console, if there is one.
pub(crate) fn create_alert_message(
    alerts: &[Alert<'_>],
    console: Option<&str>,
    now: Timestamp,
) -> Option<Message> {
    let first = &alerts.first()?.record;
    let (kind, word) = if first.is_critical {
        (MessageKind::Critical, "Critical")
    } else {
        (MessageKind::Warning, "Warning")
    };
    let parts = alerts.iter().map(|alert| {
        let title = &alert.record.title;
        let description = describe_alert(alert);
        // A single problem needs no heading, because its title is the title of the message.
        let text = if alerts.len() == 1 { description } else { format!("{title}\n{description}") };
        Part { text, summary: Some(format!("{title} ({})", fit_line(&alert.problem.id, MAX_NAME_BYTES))) }
    });
    let mut text = join_parts(parts, "\n\n", ": wharf status");
    if let Some(url) = console {
        text += &format!("\nConsole: {url}");
    }
    let problems = alerts.iter().take(MAX_IDS).map(|alert| alert.problem.id.clone()).collect();
    Some(Message {
        problems,
        ..create_message(kind, format_title(word, &first.title, alerts.len()), text, now)
    })
}

fn describe_alert(Alert { problem, record, consequences, details, flap_delay }: &Alert<'_>) -> String {
    let mut lines = Vec::new();
    if !problem.reason.is_empty() {
        lines.push(format!("Reason: {}", fit_line(&problem.reason, MAX_REASON_BYTES)));
    }
    // Long remedies are omitted instead of truncated, because a truncated shell command could do something
    // else.
    // The cluster does not know what its readers call their contexts.
    let readable =
        problem.remedies.iter().filter(|remedy| !details.is_empty() || !remedy.belongs_to_details());
    let remedies = readable.map(|remedy| remedy.format_line(/* context */ None));
    lines.extend(remedies.filter(|line| line.len() <= MAX_LINE_BYTES).take(MAX_REMEDIES));
    if !consequences.is_empty() {
        lines.push(format!("It causes: {}", fit_line(&consequences.join(", "), MAX_LINE_BYTES)));
    }
    lines.push(format!(
        "Problem {}, since {}",
        fit_line(&problem.id, MAX_NAME_BYTES),
        format_time(record.since)
    ));
    if let Some(flap_delay) = flap_delay {
        lines.push(format!(
            "It has returned. Its end is reported when it has stayed away for {}.",
            format_span(*flap_delay)
        ));
    }
    // The details come last, because some services truncate texts. They are visited backwards, and each is
    // inserted before its successor. So if not all fit, the last lines are kept, which matter most in a log.
    let details_start = lines.len();
    let mut bytes: usize = lines.iter().map(|line| line.len() + 1).sum();
    for line in details.iter().rev().map(|line| format!("> {}", fit_line(line, MAX_DETAIL_BYTES))) {
        bytes += line.len() + 1;
        if bytes <= MAX_DETAILED_BYTES {
            lines.insert(details_start, line);
        }
    }
    lines.join("\n")
}

/// Writes the message about problems that have ended.
pub(crate) fn create_resolution_message(resolutions: &[Resolution<'_>], now: Timestamp) -> Option<Message> {
    let title = format_title("Resolved", &resolutions.first()?.record.title, resolutions.len());
    let parts = resolutions.iter().map(|Resolution { id, record, ended_at: at }| {
        let id = fit_line(id, MAX_NAME_BYTES);
        let span = format_span(at.duration_since(record.since));
        let details = format!("Problem {id} has ended at {}, after {span}.", format_time(*at));
        let long = if resolutions.len() == 1 { details } else { format!("{}\n{details}", record.title) };
        Part { text: long, summary: Some(format!("Problem {id} has ended.")) }
    });
    let text = join_parts(parts, "\n\n", ".");
    let problems = resolutions.iter().take(MAX_IDS).map(|resolution| resolution.id.to_owned()).collect();
    Some(Message { problems, ..create_message(MessageKind::Resolved, title, text, now) })
}

/// Writes the message about a change of a stack at the time `at`. There is a line for each service.
pub(crate) fn create_deployment_message(
    title: String,
    lines: &[String],
    at: Timestamp,
    now: Timestamp,
) -> Message {
    let time = format!("Changed at {}", format_time(at));
    let parts =
        std::iter::once(&time).chain(lines).map(|line| Part::without_summary(fit_line(line, MAX_LINE_BYTES)));
    create_message(MessageKind::Deployment, title, join_parts(parts, "\n", "."), now)
}

/// Writes the message about new images. Each has the name of its service, and the command that installs it.
pub(crate) fn create_new_images_message(images: &[(String, String)], now: Timestamp) -> Option<Message> {
    let title = match images {
        [] => return None,
        [(name, _)] => format!("New image for {name}"),
        _ => format!("New images for {} services", images.len()),
    };
    // A long command is omitted instead of truncated, because a truncated command could do something else.
    let parts = images.iter().map(|(name, command)| {
        if command.len() <= MAX_LINE_BYTES {
            Part::without_summary(format!("To install it: {}", fit_line(command, MAX_LINE_BYTES)))
        } else {
            Part::without_summary(format!("To see it: {}", CommandLine::wharf(["describe", name.as_str()])))
        }
    });
    Some(create_message(MessageKind::Deployment, title, join_parts(parts, "\n", "."), now))
}

/// Writes the message with which a user tries a target.
#[must_use]
pub fn create_test_message(target: &str, user: &str, now: Timestamp) -> Message {
    let text =
        format!("{} has sent this test to the target {target}. It works.", fit_line(user, MAX_NAME_BYTES));
    // A test is not queued, so the state machine gives it no number. The time serves as a unique number,
    // because receivers drop a message whose number they have seen.
    Message {
        number: now.0,
        ..create_message(MessageKind::Test, "Test message from Wharf".to_owned(), text, now)
    }
}

/// Writes the short note that replaces a message whose content the target refuses. Otherwise, that message
/// would block all later messages.
#[must_use]
pub fn create_replacement_message(refused: &Message) -> Message {
    let text = format!(
        "This service has refused a message of {}. To see all problems: wharf status",
        format_time(refused.at)
    );
    Message { title: format!("Message from Wharf ({})", refused.kind), text, ..refused.clone() }
}

/// Tells the reader of a message how many earlier ones were dropped.
pub fn add_dropped_note(message: &mut Message, dropped: u64) {
    if dropped > 0 {
        message.text +=
            &format!("\n\nOlder messages that were dropped while this target accepted none: {dropped}");
    }
}
