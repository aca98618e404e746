//! The frame around the content of each page: head, navigation, and the dialogs that `assets/console.js`
//! opens.

use maud::{DOCTYPE, Markup, html};
use wharf_proto::kinds::PAGES;
use wharf_replicated::access::{Action, Rights};

use crate::{api::Visitor, assets::link_asset, pages::View};

/// Address and name of an entry of the navigation, the action that it needs in some stack, and the path of
/// its icon.
type Section = (&'static str, &'static str, Action, &'static str);

/// Entries before the generic list pages of [`PAGES`].
const FIRST_SECTIONS: [Section; 10] = [
    ("./", "Overview", Action::Read, "M2 9h3l2-5 3 9 2-4h4"),
    ("stacks", "Stacks", Action::Read, "M9 2l7 3.5L9 9 2 5.5zM2 9l7 3.5L16 9M2 12.5L9 16l7-3.5"),
    ("tasks", "Tasks", Action::Read, "M3 4h12M3 9h8M3 14h4"),
    ("routes", "Routes", Action::Read, "M2 9a7 7 0 1014 0A7 7 0 002 9h14M9 2c-4 4-4 10 0 14 4-4 4-10 0-14"),
    ("jobs", "Jobs and backups", Action::Read, "M2 9a7 7 0 1014 0A7 7 0 002 9M9 5v4l3 2"),
    ("updates", "Updates", Action::Read, "M2 9a7 7 0 1014 0A7 7 0 002 9M9 12.5v-7M6 8.5l3-3 3 3"),
    ("notifications", "Notifications", Action::Read, "M3 13h12l-1.5-2.5V7a4.5 4.5 0 00-9 0v3.5zM7.5 15.5h3"),
    ("logs", "Logs", Action::Logs, "M3 4h12M3 7.5h8M3 11h12M3 14.5h6"),
    ("deploy", "Deploy", Action::Deploy, "M9 12V3M5 7l4-4 4 4M3 12v3h12v-3"),
    ("nodes", "Nodes", Action::Read, "M3 3h12v5H3zM3 10h12v5H3zM5.5 5.5h1M5.5 12.5h1"),
];
/// Entries after the lists.
const LAST_SECTIONS: [Section; 2] = [
    ("users", "Users", Action::Manage, "M6 6a3 3 0 106 0 3 3 0 00-6 0M3 16c0-6 12-6 12 0"),
    ("audit", "Audit log", Action::Manage, "M4 2h10v14H4zM7 6h4M7 9h4M7 12h2"),
];

/// Renders a whole page. Without a visitor, it has no navigation.
pub(crate) fn render_page(visitor: Option<&Visitor>, view: &View) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                (render_title(view))
                link rel="icon" href=(link_asset("icon.svg"));
                link rel="stylesheet" href=(link_asset("console.css"));
                // A page without a script of its own may have graphs.
                @for script in ["tables.js", "console.js", view.script.unwrap_or("graphs.js")] {
                    script defer src=(link_asset(script)) {}
                }
            }
            // With `data-live`, the script opens a WebSocket for new versions of the page. Error pages (no
            // section) and pages with their own script do not get them.
            body data-live[!view.section.is_empty() && view.script.is_none()] {
                a .skip href="#main" { "Skip to the content" }
                (render_navigation(visitor, view.section))
                div #connection role="status" {}
                (render_main(view))
                div #notice role="status" {}
                dialog #confirm aria-labelledby="question" {
                    form method="dialog" {
                        p #question {}
                        label #proof hidden {
                            span {}
                            input autocomplete="off" autocapitalize="off" spellcheck="false";
                        }
                        div .actions { button autofocus { "Cancel" } button .primary value="yes" {} }
                    }
                }
                dialog #finder aria-label="Find" {
                    form .spread method="dialog" {
                        input #wanted type="text" aria-label="Find"
                            placeholder="Stack, service, host name, node, volume…" enterkeyhint="go"
                            autocomplete="off" autocapitalize="off" spellcheck="false";
                        button { "Close" }
                    }
                    div #results {}
                }
            }
        }
    }
}

pub(crate) fn render_title(view: &View) -> Markup {
    html! { title #title { (view.title) " · Wharf" } }
}

pub(crate) fn render_main(view: &View) -> Markup {
    html! { main #main tabindex="-1" { (view.content) } }
}

/// Returns the entries of the navigation that these roles allow.
pub(crate) fn list_sections(rights: &Rights) -> Vec<Section> {
    let lists = PAGES.iter().map(|page| (page.address, page.label, Action::Read, page.icon));
    let sections = FIRST_SECTIONS.into_iter().chain(lists).chain(LAST_SECTIONS);
    sections.filter(|(_, _, action, _)| rights.check_anywhere(*action).is_ok()).collect()
}

fn render_navigation(visitor: Option<&Visitor>, current: &str) -> Markup {
    let sections = visitor.map(|visitor| list_sections(&visitor.rights)).unwrap_or_default();
    html! {
        nav aria-label="Pages" {
            a .brand href="./" { img src=(link_asset("icon.svg")) alt="" width="26" height="26"; "Wharf" }
            @if !sections.is_empty() {
                button #open-finder type="button" aria-keyshortcuts="/ Control+K" {
                    svg viewBox="0 0 18 18" aria-hidden="true" {
                        path d="M3 8a5 5 0 1010 0A5 5 0 003 8M12 12l4 4" {}
                    }
                    "Find" kbd aria-hidden="true" { "/" }
                }
                button #open-menu type="button" aria-expanded="false" aria-controls="menu" { "Menu" }
            }
            ul #menu {
                @for (address, name, _, icon) in sections {
                    li {
                        a href=(address) aria-current=[(address == current).then_some("page")] {
                            svg viewBox="0 0 18 18" aria-hidden="true" { path d=(icon) {} }
                            (name)
                        }
                    }
                }
            }
            @if let Some(visitor) = visitor {
                p .visitor { strong { (visitor.name) } span { "Role: " (visitor.rights) } }
                (crate::login::render_logout(visitor))
            }
        }
    }
}
