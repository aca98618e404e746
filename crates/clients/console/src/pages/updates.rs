//! The newer images of all services, and those of one stack with the plan that installs them.

use std::time::Duration;

use maud::{Markup, html};
use wharf_client::outdated::{describe_missing_answer, describe_new_image};
use wharf_proto::{
    display::strip_digest,
    v1::{Kind, PlanStackResponse, ServiceImages, Stack},
};
use wharf_replicated::access::{Action, Rights};

use super::{View, deploy::render_changes, stack_frame::Tab};
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone, buttons,
        objects::link_service,
        render_list_heading, render_loader, render_state,
        table::{Column::Main, Row, Table, cells},
    },
};

/// Age up to which an answer of a registry is shown. An open page is loaded every few seconds.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(3600);
const TABLE: Table = Table {
    name: "services",
    columns: &[Main("Service"), Main("State"), Main("Same tag"), Main("Higher tags")],
    empty: "There are no services.",
    command: "wharf outdated",
};

pub(super) async fn load(visitor: &Visitor, filter: &str) -> Result<View> {
    let mut rows = visitor.client().list_new_images("", MAX_AGE).await?;
    rows.sort_by_key(|row| (row.state != "outdated", row.state != "unchecked"));
    let content = html! {
        (render_list_heading("Updates", "Newer images in the registries of your services.", filter))
        section #updates aria-label="Updates" {
            (TABLE.render_matching(filter, &rows, |row| {
                let stack = row.service.split_once('/').unwrap_or_default().0;
                let may_install = row.is_installable && visitor.rights.allows(Action::Deploy, stack);
                render_row(row, may_install.then(|| Tab::Releases.link(stack)))
            }))
            p .muted .more {
                "Answers of registries are kept for an hour. For a higher tag, change the image in the Compose file."
            }
            div .actions { form method="post" action="check-images" { button { "Check again" } } }
        }
    };
    Ok(View { watches: vec![list_request(Kind::Service)], ..View::new("Updates", "updates", content) })
}

/// Renders the place of a stack's updates. The browser requests them separately, because registries are slow,
/// and again after each change of the stack.
pub(super) fn render_placeholder(stack: &Stack) -> Markup {
    html! {
        (render_loader("list-updates", &stack.name, &stack.version.to_string()))
        section #updates data-keep { h2 { "Updates" } p .card .rollout .muted { "Asking the registries…" } }
    }
}

/// Renders the updates of a stack. Services that have none are only mentioned.
pub(crate) fn render_updates(stack: &str, rows: &[ServiceImages], rights: &Rights) -> Markup {
    let shown =
        Vec::from_iter(rows.iter().filter(|row| matches!(row.state.as_str(), "outdated" | "unchecked")));
    let render_form = |action: &str, button: Markup| {
        html! { form method="post" action=(action) { input type="hidden" name="name" value=(stack); (button) } }
    };
    html! {
        section #updates {
            div .spread {
                h2 { "Updates" }
                @if rights.allows(Action::Deploy, stack) {
                    div .actions {
                        (render_form("check-updates", html! { button { "Check again" } }))
                        @if rows.iter().any(|row| row.is_installable) {
                            (render_form("plan-update", html! { button { "Install the new images…" } }))
                        }
                    }
                }
            }
            @if shown.is_empty() {
                p .card .rollout .muted { "No service has a newer image." }
            } @else {
                (TABLE.render(&shown, |row| render_row(row, /* installer */ None)))
                @if shown.iter().any(|row| !row.higher_tags.is_empty()) {
                    p .muted .more { "For a higher tag, change the image in the Compose file." }
                }
            }
            div #update-plan {}
        }
    }
}

/// Renders the plan that installs new images. Its button names the stack's version and these `images`, so it
/// applies no other plan.
pub(crate) fn render_plan(stack: &str, images: &str, plan: &PlanStackResponse) -> Markup {
    let version = plan.version.to_string();
    let (accept_loss, question) = if plan.has_unshown_loss {
        ("on", format!("Update {stack} although it loses data?"))
    } else {
        ("", format!("Replace the tasks of {stack} that have a new image?"))
    };
    let fields =
        [("name", stack), ("version", version.as_str()), ("images", images), ("accept-loss", accept_loss)];
    html! {
        div #update-plan {
            div .undo {
                (render_changes(plan))
                div .actions {
                    div .main-action { (buttons::render_button("update", &fields, "Apply this plan", &question)) }
                    button type="button" data-dismiss { "Cancel" }
                }
            }
        }
    }
}

/// `installer` is the address of the page that installs the new image.
fn render_row(row: &ServiceImages, installer: Option<String>) -> Row {
    let service = html! { (link_service(&row.service)) small { (strip_digest(&row.image)) } };
    let same_tag = html! {
        (describe_new_image(row).replace(" -> ", " → "))
        @if let Some(address) = installer { small { a href=(address) { "Install…" } } }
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
