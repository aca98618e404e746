//! The page for logs. Its lines come through the WebSocket.

use maud::html;
use tonic::Code;
use wharf_proto::v1::{GetRequest, Kind, Service, Task};

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::count,
    live::logs::{LogQuery, MAX_LINES, MAX_SOURCES, RANGES, list_removed_services},
    route::Fields,
};

/// Largest number of removed services that the page offers.
const MAX_REMOVED: usize = 100;

/// Returns the value and the label of each check box, in this order: selected tasks, existing services,
/// removed services if the query includes them, and other selected names.
async fn list_choices(
    visitor: &Visitor,
    query: &LogQuery,
    services: Vec<Service>,
    selected: &[String],
) -> Result<Vec<(String, String)>> {
    let mut choices: Vec<(String, String)> = Vec::new();
    // The name of a service is `STACK/NAME`, so a value without a slash is the ID of a task.
    for id in selected.iter().filter(|source| !source.contains('/')).take(MAX_SOURCES) {
        let label = match visitor.find::<Task>(Kind::Task, id).await {
            Ok(task) => format!("{} (task {id})", task.name),
            Err(status) if status.code() == Code::NotFound => format!("task {id}"),
            Err(status) => return Err(status),
        };
        choices.push((id.clone(), label));
    }
    let existing: Vec<String> = services.into_iter().map(|service| service.name).collect();
    let removed = if query.all { list_removed_services(visitor, "", &existing).await } else { Vec::new() };
    choices.extend(existing.into_iter().map(|name| (name.clone(), name)));
    choices.extend(
        removed.into_iter().take(MAX_REMOVED).map(|name| (name.clone(), format!("{name} (removed)"))),
    );
    // The URL can name a service that is gone. It gets a box too, so that the user can deselect it.
    for name in selected {
        if choices.iter().all(|(value, _)| value != name) {
            choices.push((name.clone(), name.clone()));
        }
    }
    Ok(choices)
}

pub(super) async fn load(visitor: &Visitor, fields: &Fields) -> Result<View> {
    let query = LogQuery::parse(fields)?;
    let services: Vec<Service> =
        visitor.get(GetRequest { brief: true, ..list_request(Kind::Service) }).await?;
    let selected = query.list_sources(visitor).await?;
    let mistake = query.check().err();
    let shows_lines = !selected.is_empty() && mistake.is_none();
    let choices = list_choices(visitor, &query, services, &selected).await?;
    let chosen: Vec<&str> = choices
        .iter()
        .filter(|(value, _)| selected.contains(value))
        .map(|(_, label)| label.as_str())
        .collect();
    let summary = match chosen.len() {
        0 => "Choose services".to_owned(),
        1..=3 => chosen.join(", "),
        number => count(number, "service"),
    };
    let content = html! {
        header #heading {
            div {
                h1 { "Logs" }
                p .muted { "The last " (MAX_LINES) " lines that match, of up to " (MAX_SOURCES) " services." }
            }
            @if shows_lines {
                div .actions { a .button href={ "logs.txt?" (fields.encode()) } download { "Download" } }
            }
        }
        form #filter .filter action="logs" role="search" {
            details .picker open[selected.is_empty()] {
                summary { (summary) }
                fieldset {
                    legend .unseen { "Services" }
                    @for (value, label) in &choices {
                        label {
                            input type="checkbox" name="of" value=(value) checked[selected.contains(value)];
                            (label)
                        }
                    }
                    @if choices.is_empty() { p .muted { "There are no services that you may see." } }
                }
            }
            label .grow { "Search" input type="search" name="search" value=(fields.get("search")); }
            label {
                "Time"
                select name="range" {
                    @for (value, label, _) in RANGES {
                        option value=(value) selected[value == fields.get("range")] { (label) }
                    }
                }
            }
            // Browsers send local times without their zone, so the script converts them.
            @for (name, label) in [("since", "From"), ("until", "To")] {
                label .between hidden {
                    (label)
                    input type="datetime-local" step="1" data-for=(name);
                    input type="hidden" name=(name) value=(fields.get(name));
                }
            }
            label .option {
                input type="checkbox" name="all" checked[!fields.get("all").is_empty()];
                "Also removed tasks"
            }
            button .primary { "Show" }
        }
        @if let Some(mistake) = &mistake {
            p #mistake .card .problem .warning role="alert" { (mistake.message()) }
        }
        @if shows_lines {
            // A screen reader must not read each line of a busy log aloud.
            div #lines .screen role="log" aria-live="off" aria-label="Log lines" tabindex="0"
                data-limit=(MAX_LINES) {}
            p #log-state .muted .more role="status" { "Connecting…" }
        }
    };
    Ok(View { script: Some("logs.js"), ..View::new("Logs", "logs", content) })
}
