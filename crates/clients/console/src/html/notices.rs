//! Renders notices: risks for data that are no problems.

use maud::{Markup, html};
use wharf_model::NoticeKind;
use wharf_problems::NO_BACKUP_NOTICE;
use wharf_proto::v1::{Notice, Remedy};
use wharf_replicated::access::Rights;
use wharf_units::text::clean_output;

use super::{buttons, count, render_command};
use crate::route::link;

/// Largest number of notices in each of the two lists.
const MAX_NOTICES: usize = 40;
/// Endings of the notice about missing backups for a terminal. A page has a button in their place.
const TERMINAL_HINTS: [&str; 2] = [" (see wharf backup --help)", " (see wharf volume backup --help)"];

/// Renders the notices. Those about data without a safe backup are open. The others are folded, because they
/// may be intended.
pub(crate) fn render_notices(notices: &[Notice], rights: &Rights) -> Markup {
    let open_kinds = [NO_BACKUP_NOTICE, NoticeKind::SameDisk.name()];
    let (unsaved, others): (Vec<&Notice>, Vec<&Notice>) =
        notices.iter().partition(|notice| open_kinds.contains(&notice.kind.as_str()));
    html! {
        @if !unsaved.is_empty() {
            section #unsaved .card .notices {
                h2 { "Data without a safe backup" }
                (render_list(&unsaved, rights))
            }
        }
        @if !others.is_empty() {
            details #notices .card .notices {
                summary { (count(others.len(), "notice")) }
                (render_list(&others, rights))
            }
        }
    }
}

fn render_list(notices: &[&Notice], rights: &Rights) -> Markup {
    html! {
        @for notice in notices.iter().take(MAX_NOTICES) {
            div .notice data-key=(format!("{} {}", notice.kind, notice.id)) {
                p { (describe(notice)) }
                div .actions {
                    @for remedy in &notice.remedies { (render_remedy(notice, remedy)) }
                    @if notice.kind == NO_BACKUP_NOTICE
                        && notice.remedies.is_empty() && rights.is_admin() {
                        a .button href="repository" { "Set up backups" }
                    }
                    @if notice.dismissal.is_some() {
                        (buttons::render_button(
                            "dismiss-notice",
                            &[("id", &notice.id)],
                            "Dismiss",
                            "Hide this notice until its cause has ended and comes again?",
                        ))
                    }
                }
            }
        }
        @if notices.len() > MAX_NOTICES {
            p .muted { "To see all: " (render_command("wharf status -o wide")) }
        }
    }
}

fn describe(notice: &Notice) -> String {
    let text = TERMINAL_HINTS.iter().fold(notice.text.clone(), |text, hint| text.replace(hint, ""));
    clean_output(&text)
}

fn render_remedy(notice: &Notice, remedy: &Remedy) -> Markup {
    let words = Vec::from_iter(remedy.words.iter().map(String::as_str));
    let control = match words[..] {
        ["wharf", "backup", "--volumes", choice @ ("nightly" | "off")] => {
            buttons::render_volume_backups(choice == "nightly")
        }
        ["wharf", "backup", ..] if notice.kind == NO_BACKUP_NOTICE => {
            html! { a .button href="repository" { "Set up backups" } }
        }
        ["wharf", "volume", "backup", name] => buttons::render_backup(name),
        ["wharf", "backup", ..] => html! { a .button href="repository" { "Change the repository" } },
        ["wharf", "volume", "rm", name] => {
            html! { a .button href=(link("volume", "name", name)) { "Delete…" } }
        }
        _ => render_command(&remedy.command),
    };
    html! { div .explained { span { (remedy.text) } (control) } }
}
