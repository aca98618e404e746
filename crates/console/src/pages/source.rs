//! Stacks that follow a Git repository: their list, and the page with the commits of a single stack.
//!
//! A *source* is such a repository with its settings. It has a main stack with the same name, and can have
//! *previews*, which are temporary stacks for other branches. A *deployment* is the attempt to apply one
//! commit to one stack, and may have to wait for a user's approval. The *wanted* deployment is the deployment
//! of the commit that the stack should run.

use maud::{Markup, html};
use tonic::{Code, Status};
use wharf_cluster::{
    access::{Action, Rights},
    model::DeploymentState,
};
use wharf_problems::{Subject, find_subject};
use wharf_proto::{
    kinds::Described,
    v1::{GetRequest, Kind, Source, SourceDeployment, SourceRequest, SourceStack},
};
use wharf_units::text::clean_output;

use super::{View, deploy::render_changes};
use crate::{
    actions::parse_number,
    api::{Result, Visitor, list_request},
    html::{
        Tone, buttons,
        problems::render_problems_on,
        render_age, render_command, render_commands, render_facts, render_loader, render_state,
        table::{
            Column::{Extra, Main},
            Table, cells,
        },
    },
    live::colours::make_plain,
    route::{Fields, link},
};

/// Lines of `wharf describe` that the page shows in places of their own.
const SHOWN_ELSEWHERE: [&str; 4] = ["Name", "State", "By hand", "Error"];

/// Returns the sources of a stack. If `stack` is empty, returns all sources that the visitor may see.
pub(super) async fn list_sources(visitor: &Visitor, stack: &str) -> Result<Vec<Source>> {
    match visitor.get(GetRequest { stack: stack.to_owned(), ..list_request(Kind::Source) }).await {
        // During an upgrade, the request may reach a controller without this kind.
        Err(status) if matches!(status.code(), Code::InvalidArgument | Code::NotFound) => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the source that a stack follows, as its main stack or as a preview.
pub(super) async fn find_source(visitor: &Visitor, stack: &str) -> Result<Option<Source>> {
    let sources = list_sources(visitor, stack).await?;
    Ok(sources.into_iter().find(|source| source.name == stack || find_stack(source, stack).is_some()))
}

fn find_stack<'a>(source: &'a Source, name: &str) -> Option<&'a SourceStack> {
    source.stacks.iter().find(|stack| stack.name == name)
}

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    let (source, mut problems) = tokio::try_join!(find_source(visitor, name), visitor.list_problems(""))?;
    let source = source.ok_or_else(|| Status::not_found(format!("no stack {name} follows a repository")))?;
    problems.retain(|problem| {
        matches!(find_subject(problem), Some(Subject::Source(own)) if own == name || own == source.name)
    });
    let stack = find_stack(&source, name).cloned().unwrap_or_default();
    let waiting = stack.wanted().filter(|wanted| wanted.state() == Some(DeploymentState::Waiting));
    let may_deploy = visitor.rights.allows(Action::Deploy, name);
    // Only the page of the main stack lists the previews.
    let previews: Vec<_> = source
        .stacks
        .iter()
        .filter(|other| other.is_preview && !stack.is_preview)
        .map(|other| (&source, other.name.as_str()))
        .collect();
    let facts = list_settings(&source);
    let question = format!("Deploy the newest commit of {name} now? It replaces changes by hand.");
    let approvable = if may_deploy { waiting } else { None };
    // The stack has a page only after a commit has been applied.
    let stack_exists = stack.deployments.iter().any(|known| known.applied > 0) || stack.running.is_some();
    let content = html! {
        header #heading {
            div {
                h1 {
                    "Commits of "
                    @if stack_exists { a href=(link("stack", "name", name)) { (name) } }
                    @else { (name) }
                }
                p .muted {
                    span role="status" { (render_progress(&source, name)) }
                    @if let Some(running) = &stack.running {
                        " · runs "
                        code { (running.short_commit()) }
                        " of " (running.short_reference())
                    }
                }
            }
            @if may_deploy {
                div .actions {
                    (buttons::render_button("deploy-source", &[("name", name)], "Deploy now", &question))
                }
            }
        }
        (render_problems_on(&link("source", "name", name), &problems, &visitor.rights))
        // An unreadable repository only becomes a problem after a while. Until then, show the error here.
        @if !source.error.is_empty() && problems.is_empty() {
            div #unreadable .card .problem .warning { p .reason { (clean_output(&source.error)) } }
        }
        @if let Some(waiting) = approvable {
            // The browser requests `load_plan` separately, and again when another deployment waits.
            (render_loader("read-plan", name, &waiting.number.to_string()))
            div #plan data-keep { p .muted { "Reading the plan…" } }
        }
        @if !stack.changes_by_hand.is_empty() {
            section #drift {
                h2 { "Changed by hand" }
                ul .card .changes .differences { @for change in &stack.changes_by_hand { li { (change) } } }
            }
        }
        section #commits { h2 { "Commits" } (render_commits(&stack, may_deploy)) }
        @if !previews.is_empty() { section #previews { h2 { "Previews" } (render_list(&previews, "")) } }
        section #settings {
            h2 { "Settings" }
            dl .card .facts {
                (render_facts(&facts))
                @if !source.deploy_key.is_empty() {
                    dt { "Deploy key" }
                    dd { (render_command(&source.deploy_key)) }
                }
            }
        }
        (render_commands(&[
            ("Show the webhook", &format!("wharf source show {}", source.name)),
            ("Stop following", &format!("wharf source rm {}", source.name)),
        ]))
    };
    Ok(View {
        watches: vec![list_request(Kind::Source)],
        ..View::new(&format!("Commits of {name}"), "stacks", content)
    })
}

/// Returns the text lines of `wharf describe` for a source, except for those that the page shows elsewhere.
fn list_settings(source: &Source) -> Vec<(&'static str, String)> {
    let details = source.details().0.into_iter().filter(|cell| !SHOWN_ELSEWHERE.contains(&cell.heading));
    details
        .filter_map(|cell| match cell.value {
            wharf_proto::kinds::Value::Text(text) => Some((cell.heading, text)),
            _ => None,
        })
        .collect()
}

/// Renders the plan that waits for approval. Its button names this plan, so it approves no later commit.
pub(crate) async fn load_plan(visitor: &Visitor, name: &str) -> Markup {
    let request = SourceRequest { name: name.to_owned(), ..SourceRequest::default() };
    let answer = visitor.source_api().read_source(request).await.map(tonic::Response::into_inner);
    html! {
        div #plan {
            h2 { "Plan that waits for approval" }
            @match answer {
                Ok(answer) => @if let Some(plan) = &answer.plan {
                    (render_changes(plan))
                    div .actions {
                        (buttons::render_button(
                            "approve",
                            &[("name", name), ("deployment", &answer.deployment.to_string())],
                            "Approve",
                            &format!("Apply this plan to {name}?"),
                        ))
                    }
                },
                Err(status) => p .card .empty .reason { (clean_output(status.message())) },
            }
        }
    }
}

fn render_result(deployment: &SourceDeployment) -> Markup {
    let (tone, state) = match deployment.state() {
        Some(DeploymentState::Deployed | DeploymentState::Unchanged) => {
            (Tone::Good, deployment.state.as_str())
        }
        Some(DeploymentState::Failed) => (Tone::Bad, "failed"),
        Some(DeploymentState::RolledBack) => (Tone::Bad, "rolled back"),
        Some(DeploymentState::Waiting) => (Tone::Warning, "needs approval"),
        Some(DeploymentState::Superseded) => (Tone::Quiet, "superseded"),
        _ => (Tone::Busy, deployment.state.as_str()),
    };
    render_state(tone, state)
}

/// Renders the state of the wanted deployment of one of a source's stacks.
pub(super) fn render_progress(source: &Source, stack: &str) -> Markup {
    if !source.error.is_empty() {
        return render_state(Tone::Bad, "unreadable");
    }
    match find_stack(source, stack).and_then(SourceStack::wanted) {
        Some(wanted) => render_result(wanted),
        None => render_state(Tone::Busy, "new"),
    }
}

/// Renders the details of a deployment's message. They quote a file, or the output of a build.
fn render_output(deployment: &SourceDeployment) -> Markup {
    html! { @if !deployment.details.is_empty() { (render_lines(&deployment.details)) } }
}

fn render_lines(text: &str) -> Markup {
    html! { code .excerpt { @for line in text.trim_end().lines() { (make_plain(line)) "\n" } } }
}

pub(super) fn link_build_log(stack: &str, deployment: u64) -> Markup {
    html! { a .button href={ (link("build", "name", stack)) "&deployment=" (deployment) } { "Log of the build" } }
}

/// Renders the wanted commit of a stack as an entry of its releases, if it has not changed the stack yet: it
/// is being built, waits for approval, or was refused.
pub(super) fn render_unapplied(source: &Source, stack: &str, rights: &Rights) -> Markup {
    let wanted = find_stack(source, stack).and_then(SourceStack::wanted);
    let unapplied =
        wanted.filter(|wanted| wanted.applied == 0 && wanted.state() != Some(DeploymentState::Unchanged));
    html! {
        @if let Some(deployment) = unapplied {
            li .release data-key="commit" {
                p {
                    (render_result(deployment)) " " (render_commit(deployment))
                    @if !deployment.summary.is_empty() { small { (deployment.summary) } }
                }
                (render_output(deployment))
                @if rights.allows(Action::Deploy, stack) { div .actions { (link_build_log(stack, deployment.number)) } }
            }
        }
    }
}

/// Loads the page with the output of a commit's builds. It grows with each refresh of the page.
pub(super) async fn load_build_log(visitor: &Visitor, query: &Fields) -> Result<View> {
    let name = query.get("name");
    let number: u64 = parse_number(query, "deployment")?;
    let source = find_source(visitor, name).await?.unwrap_or_default();
    let deployment = find_stack(&source, name)
        .and_then(|stack| stack.deployments.iter().chain(&stack.running).find(|known| known.number == number))
        .ok_or_else(|| Status::not_found(format!("{name} no longer lists this commit")))?;
    let request = SourceRequest { name: name.to_owned(), build_log: number, ..SourceRequest::default() };
    let log = visitor.source_api().read_source(request).await?.into_inner().build_log;
    let content = html! {
        header #heading {
            div {
                h1 { "Build of " a href=(link("source", "name", name)) { (name) } }
                p .muted { span role="status" { (render_result(deployment)) } " " (render_commit(deployment)) }
            }
        }
        @if !deployment.message.is_empty() { section #result { h2 { "Result" } (render_lines(&deployment.message)) } }
        section #output {
            h2 { "Output" }
            @if log.is_empty() {
                p .card .empty { "There is no output. Nothing was built for this commit so far, or the leader no longer has it." }
            } @else {
                (render_lines(&log))
            }
        }
    };
    Ok(View {
        watches: vec![list_request(Kind::Source)],
        ..View::new(&format!("Build of {name}"), "stacks", content)
    })
}

fn render_commit(deployment: &SourceDeployment) -> Markup {
    html! { code .whole { (deployment.short_commit()) } " " span .subject { (deployment.subject) } }
}

fn render_commits(stack: &SourceStack, may_deploy: bool) -> Markup {
    let table = Table {
        name: "commits",
        columns: &[Main("Commit"), Main("Result"), Main("Differences"), Extra("Found")],
        empty: "The repository has not been read yet.",
        command: "wharf source show NAME",
    };
    // "Deploy now" polls the repository, which can start a deployment of the same commit that is superseded
    // at once. Hide that duplicate. The list has the newest deployment first.
    let mut deployments: Vec<_> = stack.deployments.iter().collect();
    deployments.dedup_by(|older, newer| {
        older.commit == newer.commit && older.state() == Some(DeploymentState::Superseded)
    });
    table.render(&deployments, |deployment| {
        let is_running = stack.running.as_ref().is_some_and(|running| running.number == deployment.number);
        let cells = cells![
            html! {
                (render_commit(deployment))
                @if is_running { " " span .tag { "running" } }
                small { (deployment.author) }
            },
            html! {
                (render_result(deployment))
                @if !deployment.summary.is_empty() { small { (deployment.summary) } }
                @if may_deploy { (link_build_log(&stack.name, deployment.number)) }
            },
            html! {
                (render_output(deployment))
                @if !deployment.changes.is_empty() {
                    ul .differences { @for change in &deployment.changes { li { (change) } } }
                }
            },
            render_age(deployment.created),
        ];
        (deployment.number.to_string(), cells)
    })
}

/// Renders stacks, each given by its source and its name.
pub(super) fn render_list(stacks: &[(&Source, &str)], filter: &str) -> Markup {
    let table = Table {
        name: "sources",
        columns: &[Main("Stack"), Main("State"), Main("Newest commit"), Extra("Follows")],
        empty: "",
        command: "wharf get sources",
    };
    table.render_matching(filter, stacks, |(source, name)| {
        let wanted = find_stack(source, name).and_then(SourceStack::wanted);
        let cells = cells![
            html! { a href=(link("source", "name", name)) { (name) } },
            render_progress(source, name),
            wanted.map(render_commit).unwrap_or_default(),
            html! {
                @if let Some(wanted) = wanted { (wanted.short_reference()) }
                @if let Some(settings) = &source.settings { small { (settings.url) } }
            },
        ];
        ((*name).to_owned(), cells)
    })
}
