//! The page with a terminal. Its content comes through the WebSocket.

use maud::html;
use wharf_proto::v1::{Kind, Task};
use wharf_replicated::access::Action;

use super::View;
use crate::{
    api::{Result, Visitor},
    html::objects::{link_node, link_service},
    route::link,
};

pub(super) async fn load(visitor: &Visitor, id: &str) -> Result<View> {
    visitor.require(Action::Exec)?;
    let task: Task = visitor.find(Kind::Task, id).await?;
    let content = html! {
        header #heading {
            div {
                h1 { "Shell in " (task.name) }
                p .muted { (link_service(&task.service)) " on " (link_node(&task.node)) }
            }
            div .actions { a .button href=(link("shell", "task", id)) { "New shell" } }
        }
        div #terminal .screen role="log" aria-label="Terminal" {
            div #history {}
            div #screen {}
            textarea #keys aria-label="Input of the terminal" aria-describedby="help" autocapitalize="off"
                autocomplete="off" spellcheck="false" {}
        }
        // Keyboards of phones lack these keys.
        div #more-keys .actions {
            @for (label, key) in [("Esc", "Escape"), ("Tab", "Tab"), ("Ctrl+C", "c"), ("Up", "ArrowUp")] {
                button type="button" data-press=(key) { (label) }
            }
        }
        p #shell-state .more role="status" { "Connecting…" }
        p #help .muted .more {
            "Select text and press Ctrl+C to copy it. Ctrl+V pastes. Shift+Tab leaves the terminal."
        }
    };
    Ok(View { script: Some("shell.js"), ..View::new(&format!("Shell in {}", task.name), "stacks", content) })
}
