//! The newer images of all services.

use std::time::Duration;

use maud::{Markup, html};
use wharf_client::outdated::{describe_missing_answer, describe_new_image};
use wharf_cluster::access::{Action, Rights};
use wharf_proto::{
    display::strip_digest,
    v1::{Kind, ServiceImages},
};
use wharf_units::CommandLine;

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone,
        objects::link_service,
        render_command, render_list_heading, render_state,
        table::{Column::Main, Row, Table, cells},
    },
};

/// Age up to which an answer of a registry is shown. An open page is loaded every few seconds.
const MAX_AGE: Duration = Duration::from_secs(3600);

pub(super) async fn load(visitor: &Visitor, filter: &str) -> Result<View> {
    let mut rows = visitor.client().list_new_images("", MAX_AGE).await?;
    rows.sort_by_key(|row| (row.state != "outdated", row.state != "unchecked"));
    let table = Table {
        name: "services",
        columns: &[Main("Service"), Main("State"), Main("Same tag"), Main("Higher tags")],
        empty: "There are no services.",
        command: "wharf outdated",
    };
    let content = html! {
        (render_list_heading("Updates", "Newer images in the registries of your services.", filter))
        section #updates aria-label="Updates" {
            (table.render_matching(filter, &rows, |row| render_row(row, &visitor.rights)))
            p .muted .more {
                "Answers of registries are kept for an hour. For a higher tag, change the image in the Compose file."
            }
            div .actions { form method="post" action="check-images" { button { "Check again" } } }
        }
    };
    Ok(View { watches: vec![list_request(Kind::Service)], ..View::new("Updates", "updates", content) })
}

fn render_row(row: &ServiceImages, rights: &Rights) -> Row {
    let stack = row.service.split_once('/').unwrap_or_default().0;
    let service = html! { (link_service(&row.service)) small { (strip_digest(&row.image)) } };
    let same_tag = html! {
        (describe_new_image(row).replace(" -> ", " → "))
        @if row.is_installable && rights.allows(Action::Deploy, stack) {
            small { (render_command(&CommandLine::wharf(["update", stack]).to_string())) }
        }
    };
    (row.service.clone(), cells![service, render_result(row), same_tag, row.higher_tags.join(", ")])
}

fn render_result(row: &ServiceImages) -> Markup {
    let (tone, text) = match row.state.as_str() {
        "outdated" => (Tone::Warning, "outdated"),
        "current" => (Tone::Good, "up to date"),
        "skipped" => (Tone::Quiet, "skipped"),
        _ if row.is_pending => (Tone::Busy, "checking"),
        _ => (Tone::Bad, "unknown"),
    };
    html! {
        (render_state(tone, text))
        @for note in &row.notes { small { (note) } }
        @if let Some(reason) = describe_missing_answer(row) { small { (reason) } }
    }
}
