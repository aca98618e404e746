//! Lists of events. They leave out the routine steps of the cluster, which `wharf events` still has.

use maud::{Markup, html};
use wharf_model::TaskState;
use wharf_proto::v1::{Event, Kind};
use wharf_units::text::clean_output;

use super::{count, render_age, render_time};

/// Number of entries in a list below other sections.
pub(crate) const FEW: usize = 12;
/// Number of entries in a list that fills its page.
pub(crate) const MANY: usize = 50;
/// Longest time in milliseconds between two steps of one change.
const MAX_GAP: u64 = 120_000;
/// Actions of the cluster itself that tell a user nothing: its creation, its feature levels, its key for
/// secrets, and the hourly backups of its state.
const CLUSTER_ROUTINE: [&str; 4] = ["created", "reached", "sealed", "backed up"];
const CLUSTER: &str = "cluster";
/// Length from which a hexadecimal name of a volume is taken for an id.
const MIN_ID_CHARS: usize = 12;
/// Kinds and actions of the recent changes: what people have done, and what has happened to their stacks.
const CHANGES: [(&str, &[&str]); 7] = [
    (
        "stack",
        &[
            "created",
            "updated",
            "removed",
            "build failed",
            "data returned",
            "adopted from Docker",
            "returned to Docker",
        ],
    ),
    (
        "service",
        &[
            "created",
            "updated",
            "renamed",
            "removed",
            "stopped",
            "started",
            "scaled",
            "rolled back",
            "image updated",
            "run failed",
        ],
    ),
    (
        "volume",
        &[
            "removed",
            "undeleted",
            "moving",
            "restoring",
            "missing",
            "failed over",
            "backed up",
            "backup failed",
        ],
    ),
    ("secret", &["created", "updated", "removed"]),
    ("config", &["created", "updated", "removed"]),
    ("node", &["joined", "renamed", "removed", "active", "cordoned", "drained"]),
    (CLUSTER, &["repository set", "repository removed", "restored", "recovered"]),
];

fn is_change(event: &Event) -> bool {
    match event.kind() {
        Some(Kind::Source) => true,
        Some(Kind::Service) if event.action.starts_with("rollout ") => true,
        // An anonymous volume comes and goes with its container.
        Some(Kind::Volume) if event.name.len() >= MIN_ID_CHARS && is_hexadecimal(&event.name) => false,
        _ => CHANGES
            .iter()
            .any(|(kind, actions)| event.kind == *kind && actions.contains(&event.action.as_str())),
    }
}

fn is_hexadecimal(name: &str) -> bool {
    name.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

fn is_routine(event: &Event) -> bool {
    let action = event.action.as_str();
    match event.kind() {
        Some(Kind::Task) => action == TaskState::Assigned.name(),
        _ => event.kind == CLUSTER && CLUSTER_ROUTINE.contains(&action),
    }
}

/// Renders the last `limit` events, the newest first.
pub(crate) fn render_events<'a>(limit: usize, events: impl DoubleEndedIterator<Item = &'a Event>) -> Markup {
    let mut shown = Vec::from_iter(events.rev().filter(|event| !is_routine(event)).take(limit));
    // A task that runs reports that again with each piece of news.
    shown.dedup_by(|a, b| {
        a.kind == b.kind && a.name == b.name && a.action == b.action && a.message == b.message
    });
    render_list("Events", &Vec::from_iter(shown.into_iter().map(|event| vec![event])))
}

/// Renders one entry for each of the last changes, with its other steps folded.
pub(crate) fn render_recent_changes(events: &[Event]) -> Markup {
    let changes = Vec::from_iter(events.iter().filter(|event| is_change(event)).map(remove_ids));
    render_list("Recent changes", &group_steps(&changes))
}

/// Returns an event without its message if that has the id of a backup, a snapshot or an image.
fn remove_ids(event: &Event) -> Event {
    let has_ids = matches!(event.action.as_str(), "backed up" | "failed over" | "image updated");
    Event { message: if has_ids { String::new() } else { event.message.clone() }, ..event.clone() }
}

/// Returns the steps of the last changes, newest first. A change consists of the events of one stack or other
/// object that follow each other closely. Its last step of a stack or a service leads, as its headline.
fn group_steps(events: &[Event]) -> Vec<Vec<&Event>> {
    let mut changes: Vec<Vec<&Event>> = Vec::new();
    for event in events.iter().rev() {
        let continues = |steps: &Vec<&Event>| {
            steps.last().is_some_and(|later| {
                find_subject(later) == find_subject(event) && later.at.saturating_sub(event.at) <= MAX_GAP
            })
        };
        match changes.iter().position(continues) {
            Some(index) if changes[index].len() < FEW => changes[index].push(event),
            None if changes.len() < FEW => changes.push(vec![event]),
            _ => {}
        }
    }
    for steps in &mut changes {
        let is_headline =
            |step: &&Event| matches!(step.kind(), Some(Kind::Stack | Kind::Source | Kind::Service));
        if let Some(index) = steps.iter().position(is_headline) {
            steps[..=index].rotate_right(1);
        }
    }
    changes
}

/// Returns the kind and the name of the stack that an event concerns, or else of its object.
fn find_subject(event: &Event) -> (&str, &str) {
    match event.kind() {
        _ if !event.stack.is_empty() => ("stack", event.stack.as_str()),
        Some(Kind::Stack | Kind::Source | Kind::Service) => {
            ("stack", event.name.split('/').next().unwrap_or_default())
        }
        _ => (event.kind.as_str(), event.name.as_str()),
    }
}

fn render_list(title: &str, entries: &[Vec<&Event>]) -> Markup {
    html! {
        section #events {
            h2 { (title) }
            @if entries.is_empty() { p .card .empty { "Nothing has happened yet." } } @else {
                ol .card .events {
                    @for (last, others) in entries.iter().filter_map(|steps| steps.split_first()) {
                        li data-key=(last.sequence) {
                            div {
                                (render_event(last))
                                @if !others.is_empty() {
                                    details .steps {
                                        summary { (count(others.len(), "other step")) }
                                        ol { @for step in others { li { (render_event(step)) } } }
                                    }
                                }
                            }
                            (render_age(last.at))
                        }
                    }
                }
            }
        }
    }
}

fn render_event(event: &Event) -> Markup {
    // Events of the whole cluster have its id as their name, and those of its parts have words.
    let is_id = event.kind == CLUSTER && is_hexadecimal(&event.name);
    html! {
        span .muted { (event.kind) } " " @if !is_id { strong { (event.name) } " " } (event.action)
        @if event.count > 1 {
            " (" (event.count) " times"
            @if event.first_at > 0 { " since " (render_time(event.first_at, "full")) }
            ")"
        }
        @if !event.message.is_empty() { small { (clean_output(&event.message)) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(seconds: u64, text: &str) -> Event {
        let mut words = text.splitn(3, ' ').map(str::to_owned);
        let mut next = || words.next().unwrap();
        Event { at: seconds * 1000, kind: next(), name: next(), action: next(), ..Event::default() }
    }

    #[test]
    fn one_update_is_one_change() {
        let events = [
            create(0, "cluster 0123abcd created"),
            create(1, "stack shop created"),
            create(900, "stack shop updated"),
            create(900, "service shop/web updated"),
            create(901, "task shop/web.1 failed"),
            create(905, "node shop cordoned"),
            create(910, "service shop/web rolled back"),
        ];
        let events = Vec::from_iter(events.into_iter().filter(is_change));
        let actions = |steps: &Vec<&Event>| Vec::from_iter(steps.iter().map(|step| &*step.action)).join(", ");
        let changes = Vec::from_iter(group_steps(&events).iter().map(actions));
        assert_eq!(changes, ["rolled back, updated, updated", "cordoned", "created"]);
    }

    #[test]
    fn ids_and_placements_are_hidden() {
        let events = ["cluster 0123abcd backup failed", "task shop/web.1 assigned", "task shop/web.1 lost"];
        let html = render_events(FEW, events.map(|text| create(1, text)).iter()).into_string();
        assert!(html.contains("backup failed") && html.contains("lost"), "{html}");
        assert!(!html.contains("0123abcd") && !html.contains("assigned"), "{html}");
    }

    #[test]
    fn recent_changes_have_only_known_actions_under_their_service() {
        let in_shop =
            |text| Event { stack: "shop".to_owned(), message: "1a2e271a".to_owned(), ..create(2, text) };
        let events = [
            create(1, "service shop/web created"),
            create(1, "service shop/web unplaced"),
            create(1, "controller c3 recorded"),
            create(1, "cluster token rotated"),
            create(1, "novelty x created"),
            in_shop("network shop_default created"),
            in_shop("volume shop_data placed"),
            in_shop("volume shop_data kept"),
            in_shop("volume 1a2e271aaff0 removed"),
            in_shop("volume shop_data backed up"),
        ];
        let html = render_recent_changes(&events).into_string();
        let (headline, steps) = html.split_once("1 other step").unwrap();
        assert!(headline.contains("shop/web") && steps.contains("backed up"), "{html}");
        for hidden in ["placed", "c3", "rotated", "novelty", "network", "kept", "1a2e271a"] {
            assert!(!html.contains(hidden), "{hidden}: {html}");
        }
    }
}
