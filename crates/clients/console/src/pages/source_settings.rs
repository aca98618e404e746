//! The settings of a source: the form that adds or changes one, its deploy key, and its webhook.

use maud::{Markup, html};
use wharf_proto::{
    kinds::{Described, Value},
    v1::{Kind, ReadSourceResponse, Source, Stack},
};
use wharf_replicated::access::Action;

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::{buttons, fields::Field, render_command, render_commands, render_facts, render_heading},
};

/// Lines of `wharf describe` that the page shows in places of their own.
const SHOWN_ELSEWHERE: [&str; 4] = ["Name", "State", "By hand", "Error"];

/// Returns the page for a new source. `name` is the stack that it is for, or empty.
pub(super) async fn load_new(visitor: &Visitor, name: &str) -> Result<View> {
    visitor.require(Action::Deploy)?;
    let source = Source { name: name.to_owned(), ..Source::default() };
    let summary = "Each push then deploys the Compose file of the repository, and builds its images.";
    let question = "Deploy {name} from this repository? Everybody who can push to it gets your rights there.";
    let stacks: Vec<Stack> = visitor.get(list_request(Kind::Stack)).await?;
    // The script adds the warning to the question if the entered name is one of these.
    let taken = Vec::from_iter(stacks.iter().map(|stack| stack.name.as_str())).join(" ");
    let content = html! {
        (render_heading("Deploy from Git", summary))
        form #source-form .card .form method="post" action="add-source" data-confirm=(question) data-reset
            data-taken=(taken) data-taken-warning="It replaces the existing stack of this name." {
            (Field::new("name", "Stack").required().with_placeholder("shop").render_text(name))
            (render_fields(&source))
            div .actions { button .primary { "Follow the repository" } }
        }
    };
    Ok(View::new("Deploy from Git", "deploy", content))
}

fn render_fields(source: &Source) -> Markup {
    let settings = source.settings.clone().unwrap_or_default();
    let url = Field::new("url", "Repository")
        .required()
        .with_placeholder("git@github.com:team/shop.git")
        .with_hint("For an SSH address, you get a deploy key to add to the repository.");
    let token = Field::new("token", "Token")
        .with_placeholder(if source.has_token { "stays as it is" } else { "" })
        .with_hint("Only for a private repository with an HTTPS address. A new address needs it again.");
    let branch = Field::new("branch", "Branch").with_placeholder(if settings.tags.is_empty() {
        "the default branch"
    } else {
        "none: it follows tags"
    });
    let variables = Field::new("variables", "Variables")
        .with_placeholder("NAME=VALUE")
        .with_hint("As in a file .env. They are stored like secrets, and those that you do not name stay.");
    let host_key = Field::new("host-key", "Key of the SSH server")
        .with_placeholder("ssh-ed25519 AAAA…")
        .with_hint("Without it, the first key that the server shows is trusted.");
    html! {
        (url.render_text(&settings.url))
        (token.render_password())
        div .pair {
            (branch.render_text(&settings.branch))
            (Field::new("directory", "Directory").with_placeholder("the root").render_text(&settings.directory))
        }
        label .check {
            input type="checkbox" name="needs-approval" checked[settings.needs_approval];
            "Deploy each commit only after somebody has approved its plan"
        }
        details {
            summary { "More settings" }
            div .form {
                (Field::new("files", "Compose files")
                    .with_placeholder("compose.yaml")
                    .with_hint("Separate several with commas.")
                    .render_text(&settings.files.join(", ")))
                (variables.render_lines())
                (Field::new("user", "User of the token")
                    .with_hint("Bitbucket and the deploy tokens of GitLab need one.")
                    .render_text(&settings.user))
                (host_key.render_text(""))
                (Field::new("ca", "Certificate of the server's authority")
                    .with_hint("In PEM format. Only for a server with a private authority.")
                    .render_lines())
            }
        }
    }
}

fn uses_deploy_key(source: &Source) -> bool {
    let url = source.settings.as_ref().map_or("", |settings| settings.url.as_str());
    !(source.deploy_key.is_empty() || (url.starts_with("http") && url.contains("://")))
}

/// Renders what a repository that cannot be read probably needs.
pub(super) fn render_access_help(source: &Source) -> Markup {
    html! {
        div #access .card .rollout .form {
            @if uses_deploy_key(source) {
                p { strong { "Add this deploy key to the repository" } ", without the right to write." }
                p { (render_command(&source.deploy_key)) }
            } @else {
                p { "Check the address. A private repository also needs a token in its settings below." }
            }
            small { "The cluster keeps trying." }
        }
    }
}

/// Renders the settings of a source, and with `may_change` their form and buttons.
pub(super) fn render(source: &Source, may_change: bool) -> Markup {
    let name = source.name.as_str();
    let question =
        format!("Change the repository's settings? From then on, {name} is deployed with your rights.");
    html! {
        section #settings {
            h2 { "Repository" }
            dl .card .facts {
                (render_facts(&list_settings(source)))
                @if source.has_token { dt { "Token" } dd { "stored" } }
                @if uses_deploy_key(source) { dt { "Deploy key" } dd { (render_command(&source.deploy_key)) } }
            }
            @if may_change {
                div #webhook data-keep {}
                div .actions { (render_buttons(name)) }
                details #change-source .adder {
                    summary .button { "Change the settings" }
                    form .card .form method="post" action="set-source" data-confirm=(question) data-reset {
                        input type="hidden" name="name" value=(name);
                        input type="hidden" name="version" value=(source.version);
                        (render_fields(source))
                        div .actions { button .primary { "Save" } }
                    }
                }
            }
        }
        (render_commands(&[("Previews, tags and other settings", "wharf source set --help")]))
    }
}

fn render_buttons(name: &str) -> Markup {
    let fields = [("name", name)];
    html! {
        form method="post" action="show-webhook" {
            input type="hidden" name="name" value=(name);
            button { "Show the webhook" }
        }
        (buttons::render_button(
            "renew-source-keys",
            &fields,
            "Replace the keys",
            &format!(
                "Replace the deploy key and the webhook's secret? The repository needs the new ones. From then on, \
                 {name} is deployed with your rights."
            ),
        ))
        (buttons::render_button(
            "remove-source",
            &fields,
            "Stop following",
            &format!("Stop following the repository of {name}? Its stacks keep running."),
        ))
    }
}

/// Returns the text lines of `wharf describe` for a source, except for those that the page shows elsewhere.
fn list_settings(source: &Source) -> Vec<(&'static str, String)> {
    let details = source.details().0.into_iter().filter(|cell| !SHOWN_ELSEWHERE.contains(&cell.heading));
    details
        .filter_map(|cell| match cell.value {
            Value::Text(text) => Some((cell.heading, text)),
            _ => None,
        })
        .collect()
}

/// Renders the address and the secret of a source's webhook. Only the answer to a click has them.
pub(crate) fn render_webhook(name: &str, details: &ReadSourceResponse) -> Markup {
    html! {
        div #webhook {
            div .card .problem .good {
                p { "With a webhook, a push is deployed at once. Enter these at your Git host, for pushes and tags:" }
                @if details.webhook_url.is_empty() {
                    p { "URL: " (render_command(&format!("https://CONTROLLER:7480/hooks/{name}"))) }
                    small {
                        "The Git host must reach a controller, and trust the cluster's CA. If the console has a host \
                         name, the webhook is there."
                    }
                } @else {
                    p { "URL: " (render_command(&details.webhook_url)) }
                }
                p { "Secret: " (render_command(&details.webhook_secret)) }
                button type="button" data-dismiss { "Hide" }
            }
        }
    }
}
