//! The page with the editor for a Compose file, and the HTML for its errors and its plan. `compose.rs`
//! handles the editor's requests.
//!
//! The editor shows one file of a stored project, which is the copy of a stack's files that the cluster keeps
//! from the last apply. Without such a project, the user pastes a file.

use std::collections::BTreeMap;

use maud::{Markup, html};
use tonic::Status;
use wharf_client::project::StoredProject;
use wharf_model::RolloutState;
use wharf_proto::{
    plans::has_changes,
    remarks::{Remark, RemarkKind, list_remarks},
    v1::{GetRequest, Kind, PlanStackResponse, Service},
};
use wharf_replicated::access::Action;
use wharf_units::text::escape_value;

use super::{View, source::find_source};
use crate::{
    api::{Result, Visitor, list_request, read_clock},
    compose::{
        Finding,
        project::{MAX_FILE_BYTES, find_variables_file, hash_shown, read_text},
        recent::MAX_CHECKED_BYTES,
    },
    html::{
        Tone, count, render_heading, render_loader, render_state,
        table::{Column::Main, Table, cells},
    },
    route::{Fields, link},
};

const EXAMPLE: &str = "name: shop\nservices:\n  web:\n    image: nginx:1.27\n    ports: [\"8080:80\"]\n    deploy:\n      replicas: 3";

/// Largest number of files that the page offers.
const MAX_FILES: usize = 300;

/// Initial content of the editor.
#[derive(Default)]
struct EditorContent {
    /// Fields above the text.
    head: Markup,
    text: String,
    /// `None` if the file with the variables is not text.
    variables: Option<String>,
    /// Names of the variables that came from a source or a shell. Their values may be secrets.
    environment: Vec<String>,
    /// True if the project is small enough to be checked while the user types.
    is_checked: bool,
    is_yaml: bool,
}

pub(super) async fn load(visitor: &Visitor, query: &Fields) -> Result<View> {
    visitor.require(Action::Deploy)?;
    let stack = query.get("stack");
    let client = visitor.client();
    let (project, git_source) = match stack {
        "" => (None, None),
        _ => (client.read_project(stack).await?, find_source(visitor, stack).await?),
    };
    let editor = match &project {
        Some(project) => open_project(project, stack, query.get("file"))?,
        None => EditorContent {
            head: html! {
                label .grow {
                    "Stack name (default: from the file)"
                    input name="stack" value=(stack) autocomplete="off";
                }
            },
            variables: Some(String::new()),
            is_checked: true,
            is_yaml: true,
            ..EditorContent::default()
        },
    };
    let rolled_back = if project.is_some() { list_rolled_back(visitor, stack).await? } else { Vec::new() };
    let title = if stack.is_empty() { "Deploy".to_owned() } else { format!("Edit {stack}") };
    let summary = match (stack, &project) {
        ("", _) => "Paste or open a Compose file.",
        (_, Some(_)) => "This is the file as it was last applied.",
        (_, None) => {
            "The cluster has no file of this stack. Docker's clients and older ones store none. Paste or open it."
        }
    };
    // HTML drops a line feed at the beginning of a text area. So each one starts with an extra "\n", which
    // protects a line feed that belongs to the text.
    let content = html! {
        (render_heading(&title, &format!("{summary} Nothing changes until you apply its plan.")))
        @if stack.is_empty() {
            p .muted { "To deploy each push instead: " a href="new-source" { "Deploy from Git" } }
        }
        @if project.is_some() { (render_loader("compare-file", stack, /* version */ "")) div #drift {} }
        @if git_source.is_some() {
            div .card .problem .warning {
                p {
                    "This stack follows "
                    a href=(link("source", "name", stack)) { "a repository" }
                    ". A later commit replaces what you change here."
                }
            }
        }
        @if !rolled_back.is_empty() {
            div #rolled-back .card .problem .warning {
                p {
                    "Rolled back to an earlier version: " strong { (rolled_back.join(", ")) }
                    ". This file may still have the change that was undone. Its plan shows the differences."
                }
            }
        }
        form #deploy method="post" action="plan" autocomplete="off" data-checked[editor.is_checked] {
            div .source {
                div .filter {
                    (editor.head)
                    label .button .file { "Open a file" input #open .unseen type="file"; }
                }
                div .editor {
                    div .sheet {
                        div #coloured aria-hidden="true" data-yaml[editor.is_yaml] {}
                        textarea #file name="file" aria-label="Text of the file" aria-describedby="findings"
                            placeholder=(EXAMPLE) spellcheck="false"
                            autocapitalize="off" required { "\n" (editor.text) }
                    }
                }
                details {
                    summary { "Variables" }
                    @if let Some(variables) = &editor.variables {
                        label {
                            "One in each line, as in a file .env"
                            textarea name="variables" rows="4" spellcheck="false" autocapitalize="off"
                            placeholder="TAG=1.27" { "\n" (variables) }
                        }
                    }
                    @for name in &editor.environment {
                        input type="hidden" name="variable" value=(name);
                        label {
                            (name) ", from a Git source or the shell of wharf apply"
                            textarea name="value" rows="1" spellcheck="false" autocapitalize="off"
                                placeholder="stays as it is" {}
                        }
                    }
                }
                div .actions { button .primary { "Show the plan" } }
                (render_findings(&[]))
            }
            div #plan {}
        }
    };
    Ok(View { script: Some("editor.js"), ..View::new(&title, "deploy", content) })
}

/// Returns the services whose last change was undone. A rollback does not change the stored file.
async fn list_rolled_back(visitor: &Visitor, stack: &str) -> Result<Vec<String>> {
    let services: Vec<Service> =
        visitor.get(GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) }).await?;
    let is_rolled_back = |service: &Service| {
        let state = service.rollout.as_ref().and_then(wharf_proto::v1::Rollout::state);
        matches!(
            state,
            Some(RolloutState::RollingBack | RolloutState::RolledBack | RolloutState::RollbackPaused)
        )
    };
    Ok(services.into_iter().filter(is_rolled_back).map(|service| service.name).collect())
}

/// Returns the editor's content for one file of a project. It opens the main Compose file if `file` is empty,
/// or if it is the env file, which has its own field.
fn open_project(project: &StoredProject, stack: &str, file: &str) -> Result<EditorContent> {
    let variables_file = find_variables_file(project, stack);
    let path = match project.compose_files().first() {
        Some(main) if file.is_empty() || file == variables_file => main.as_str(),
        _ => file,
    };
    let text = read_text(project, path).ok_or_else(|| {
        Status::not_found(format!(
            "{path} is no text of up to 1 MiB in stack {stack}; to get all files: wharf download {stack}"
        ))
    })?;
    let mut files: Vec<&str> = project
        .files()
        .filter(|(other, size)| *other != variables_file && *size <= MAX_FILE_BYTES as u64)
        .map(|(other, _)| other)
        .collect();
    // Compose files come first.
    files.sort_by_key(|other| !project.compose_files().iter().any(|known| known == other));
    // Yields `deploy?stack=STACK&file=FILE`.
    let link_file = |file: &str| {
        format!("{}&{}", link("deploy", "stack", stack), link("", "file", file).trim_start_matches('?'))
    };
    let head = html! {
        // `compose.rs` and `compose/recent.rs` read these fields. `opened` identifies this page in the cache
        // of projects, and `shown` detects changes by somebody else.
        input type="hidden" name="stack" value=(stack);
        input type="hidden" name="opened" value=(read_clock());
        input type="hidden" name="path" value=(path);
        input type="hidden" name="shown" value=(hash_shown(project, stack, path));
        @if files.len() > 1 {
            details .picker .grow {
                summary { (path) }
                ul {
                    @for other in files.iter().take(MAX_FILES) {
                        li { a href=(link_file(other)) { (other) } }
                    }
                }
            }
        } @else {
            code .grow { (path) }
        }
    };
    let has_variables = project.read_file(&variables_file).is_ok();
    Ok(EditorContent {
        head,
        text,
        variables: if has_variables { read_text(project, &variables_file) } else { Some(String::new()) },
        environment: project.variables().keys().cloned().collect(),
        is_checked: project.files().map(|(_, size)| size).sum::<u64>() <= MAX_CHECKED_BYTES,
        is_yaml: project.compose_files().iter().any(|known| known == path)
            || path.ends_with(".yaml")
            || path.ends_with(".yml"),
    })
}

/// Renders how the stored files differ from the cluster. `plan` is what they would change, or the reason why
/// that is unknown.
pub(crate) fn render_drift(plan: std::result::Result<&PlanStackResponse, &str>) -> Markup {
    html! {
        div #drift {
            @match plan {
                Ok(plan) if has_changes(plan) => {
                    @let services = plan.changes.iter().filter(|change| change.action != "unchanged");
                    @let names = services.map(|change| change.service.as_str());
                    @let names = names.chain(plan.objects.iter().map(|object| object.name.as_str()));
                    div .card .problem .warning {
                        p {
                            "This file differs from what runs, as after scaling or a new image. "
                            "Even without an edit, applying it changes: "
                            strong { (Vec::from_iter(names).join(", ")) }
                        }
                    }
                }
                Ok(_) => { p .muted { "The stored file matches what runs." } }
                Err(reason) => { p .muted { "The stored file cannot be compared with what runs: " (reason) } }
            }
        }
    }
}

pub(crate) fn render_findings(findings: &[Finding]) -> Markup {
    html! {
        div #findings role="status" {
            @for finding in findings {
                @let tone = if finding.is_error { Tone::Bad } else { Tone::Warning };
                div class={ "card problem " (tone.name()) } {
                    p {
                        @if finding.line > 0 {
                            button type="button" data-line=(finding.line) data-column=(finding.column) {
                                "Line " (finding.line)
                            }
                            " "
                        }
                        strong { @if finding.is_error { "error: " } @else { "warning: " } } (finding.message)
                    }
                    @if let Some(hint) = &finding.hint { p .reason .muted { (hint) } }
                }
            }
        }
    }
}

/// Renders a plan with the button that applies it. `fingerprint` identifies the spec that it is for.
pub(crate) fn render_plan(stack: &str, plan: &PlanStackResponse, fingerprint: &str) -> Markup {
    let removed: Vec<&str> = plan
        .changes
        .iter()
        .filter(|change| change.action == "remove")
        .map(|change| change.service.as_str())
        .collect();
    let question =
        (!removed.is_empty()).then(|| format!("This plan removes {}. Apply it?", removed.join(", ")));
    html! {
        div #plan tabindex="-1" {
            h2 { "Plan for " (stack) " " @if plan.version == 0 { span .tag { "new" } } }
            (render_changes(plan))
            input type="hidden" name="version" value=(plan.version);
            input type="hidden" name="fingerprint" value=(fingerprint);
            @if plan.has_unshown_loss {
                p { label { input type="checkbox" name="accept-loss"; " Accept the loss that the first warnings name. The file does not show it." } }
            }
            @if has_changes(plan) {
                div .actions {
                    button .primary formaction="apply" data-confirm=[question] { "Apply this plan" }
                }
            } @else {
                p { "Nothing changes for the services." }
                div .actions { button formaction="apply" { "Store the file" } }
            }
        }
    }
}

/// Renders what a plan changes, and the nodes of its tasks.
pub(super) fn render_changes(plan: &PlanStackResponse) -> Markup {
    let judge = |action: &str| match action {
        "create" | "start" => Tone::Good,
        "remove" => Tone::Bad,
        "unchanged" => Tone::Quiet,
        _ => Tone::Busy,
    };
    let (harmful, others): (Vec<Remark>, Vec<Remark>) =
        list_remarks(plan).into_iter().partition(|remark| remark.kind.is_harmful());
    html! {
        @for remark in &harmful {
            div .card .problem .(if remark.kind == RemarkKind::Danger { "bad" } else { "warning" }) {
                p { strong { (remark.heading) } }
                p .reason { (escape_value(&remark.text)) }
            }
        }
        ul .card .changes {
            @for change in &plan.changes {
                li {
                    (render_state(judge(&change.action), &change.action)) " " strong { (change.service) }
                    @if change.tasks > 0 { span .muted { " " (count(change.tasks, "task")) } }
                    @if matches!(&*change.action, "update" | "scale") {
                        (render_differences(&change.differences))
                    }
                }
            }
            @for object in &plan.objects {
                li {
                    (render_state(judge(&object.action), &object.action)) " " (object.kind) " "
                    strong { (object.name) }
                    @if !object.differences.is_empty() { (render_differences(&object.differences)) }
                }
            }
        }
        @for remark in &others {
            p .muted { (remark.heading) ": " (escape_value(&remark.text)) }
            @if !remark.omitted.is_empty() {
                details {
                    summary { (remark.omitted.len()) " more" }
                    ul { @for sentence in &remark.omitted { li { (sentence) } } }
                }
            }
        }
        @if !plan.placements.is_empty() { h3 { "Nodes of the new tasks" } (render_placements(plan)) }
    }
}

fn render_differences(differences: &[String]) -> Markup {
    html! {
        ul .differences { @for difference in differences { li { (difference.replace(" -> ", " → ")) } } }
    }
}

fn render_placements(plan: &PlanStackResponse) -> Markup {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for placement in &plan.placements {
        nodes.entry(&placement.node).or_default().push(&placement.task);
    }
    let table = Table {
        name: "nodes",
        columns: &[Main("Node"), Main("New tasks")],
        empty: "",
        command: "wharf plan",
    };
    table.render(&Vec::from_iter(nodes), |(node, tasks)| ((*node).to_owned(), cells![node, tasks.join(", ")]))
}
