//! Stacks that follow a Git repository: their list, and the page with the commits of a single stack.
//!
//! A *source* is such a repository with its settings. It has a main stack with the same name, and can have
//! *previews*, which are temporary stacks for other branches. A *deployment* is the attempt to apply one
//! commit to one stack, and may have to wait for a user's approval. The *wanted* deployment is the deployment
//! of the commit that the stack should run.

use maud::{Markup, html};
use tonic::{Code, Status};
use wharf_model::DeploymentState;
use wharf_problems::{Subject, TypedProblem, find_subject};
use wharf_proto::v1::{GetRequest, Kind, Problem, Source, SourceDeployment, SourceRequest, SourceStack};
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::{
    View,
    deploy::render_changes,
    source_settings,
    stack_frame::{Frame, Tab},
};
use crate::{
    actions::parse_number,
    api::{Result, Visitor, list_request},
    html::{
        Tone, buttons,
        problems::render_problems_on,
        render_age, render_excerpt, render_loader, render_state,
        table::{
            Column::{Extra, Main},
            Table, cells,
        },
    },
    route::{Fields, link},
};

/// Returns the sources of a stack. If `stack` is empty, returns all sources that the visitor may see.
pub(super) async fn list_sources(visitor: &Visitor, stack: &str) -> Result<Vec<Source>> {
    match visitor.get(GetRequest { stack: stack.to_owned(), ..list_request(Kind::Source) }).await {
        // During an upgrade, the request may reach a controller without this kind.
        Err(status) if matches!(status.code(), Code::InvalidArgument | Code::NotFound) => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the source that a stack follows, as its main stack or as a preview.
pub(crate) async fn find_source(visitor: &Visitor, stack: &str) -> Result<Option<Source>> {
    let sources = list_sources(visitor, stack).await?;
    Ok(sources.into_iter().find(|source| source.name == stack || find_stack(source, stack).is_some()))
}

fn find_stack<'a>(source: &'a Source, name: &str) -> Option<&'a SourceStack> {
    source.stacks.iter().find(|stack| stack.name == name)
}

/// Returns the deployment of the commit that one of a source's stacks should run.
pub(super) fn find_wanted<'a>(source: &'a Source, stack: &str) -> Option<&'a SourceDeployment> {
    find_stack(source, stack)?.wanted()
}

pub(super) fn is_failed_commit(problem: &Problem) -> bool {
    problem.kind() == Some(wharf_problems::Kind::CommitFailed)
}

/// Adds the error of each failed commit to its problem. The cluster leaves it out there, because it can quote
/// secrets. `sources` have it only if the visitor may read it.
pub(super) fn add_errors(problems: &mut [Problem], sources: &[Source]) {
    for problem in
        problems.iter_mut().filter(|problem| is_failed_commit(problem) && problem.details.is_empty())
    {
        if let Some(wanted) = sources.iter().find_map(|source| find_wanted(source, &problem.stack)) {
            problem.details.extend(wanted.details.trim_end().lines().map(str::to_owned));
        }
    }
}

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    let frame = Frame::load(visitor, name).await?;
    Ok(frame.create_view(Tab::Commits, &visitor.rights, &load_commits(visitor, &frame).await?))
}

/// Returns the content of the tab with the commits and the settings of a stack's source.
pub(super) async fn load_commits(visitor: &Visitor, frame: &Frame) -> Result<Markup> {
    let name = frame.name.as_str();
    let missing = || Status::not_found(format!("no stack {name} follows a repository"));
    let source = frame.source.as_ref().ok_or_else(missing)?;
    // The problem of a preview's repository belongs to the main stack.
    let mut problems =
        if source.name == name { frame.problems.clone() } else { visitor.list_problems("").await? };
    // A failed commit is the first entry of the list, so a card would only repeat it.
    problems.retain(|problem| {
        !is_failed_commit(problem)
            && matches!(find_subject(problem), Some(Subject::Source(own)) if own == name || own == source.name)
    });
    let stack = find_stack(source, name).cloned().unwrap_or_default();
    let waiting = stack.wanted().filter(|wanted| wanted.state() == Some(DeploymentState::Waiting));
    let may_deploy = visitor.rights.allows(Action::Deploy, name);
    // Only the page of the main stack lists the previews.
    let previews: Vec<_> = source
        .stacks
        .iter()
        .filter(|other| other.is_preview && !stack.is_preview)
        .map(|other| (source, other.name.as_str()))
        .collect();
    let approvable = if may_deploy { waiting } else { None };
    Ok(html! {
        (render_problems_on(&Tab::Commits.link(name), &problems, &visitor.rights))
        // An unreadable repository only becomes a problem after a while. Until then, show the error here.
        @if !source.error.is_empty() && problems.is_empty() {
            div #unreadable .card .problem .warning {
                h2 { "The repository cannot be read yet" }
                p .reason { (clean_output(&source.error)) }
            }
        }
        @if !source.error.is_empty() { (source_settings::render_access_help(source)) }
        @if let Some(waiting) = approvable {
            // The browser requests `load_plan` separately, and again when another deployment waits.
            (render_loader("read-plan", name, &waiting.number.to_string()))
            div #plan data-keep { p .muted { "Reading the plan…" } }
        }
        section #commits { h2 { "Commits" } (render_commits(&stack, may_deploy)) }
        @if !stack.changes_by_hand.is_empty() {
            section #drift {
                h2 { "Changed by hand" }
                ul .card .changes .differences { @for change in &stack.changes_by_hand { li { (change) } } }
            }
        }
        @if !previews.is_empty() { section #previews { h2 { "Previews" } (render_list(&previews, "")) } }
        (source_settings::render(source, /* may_change */ may_deploy && source.name == name))
    })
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
                    div .actions .main-action {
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
    if find_stack(source, stack).is_some_and(SourceStack::is_removed_after_deployment) {
        return render_state(Tone::Quiet, "removed");
    }
    match find_wanted(source, stack) {
        Some(wanted) => render_result(wanted),
        None => render_state(Tone::Busy, "new"),
    }
}

pub(super) fn link_build_log(stack: &str, deployment: u64) -> Markup {
    html! { a href={ (link("build", "name", stack)) "&deployment=" (deployment) } { "Log of the build" } }
}

/// Renders the wanted commit of a stack as an entry of its releases, if it has not changed the stack yet: it
/// is being built, waits for approval, or was refused.
pub(super) fn render_unapplied(source: &Source, stack: &str, rights: &Rights) -> Markup {
    let wanted = find_wanted(source, stack);
    let unapplied =
        wanted.filter(|wanted| wanted.applied == 0 && wanted.state() != Some(DeploymentState::Unchanged));
    let may_deploy = rights.allows(Action::Deploy, stack);
    unapplied
        .map(|wanted| render_deployment(stack, wanted, /* is_running */ false, may_deploy))
        .unwrap_or_default()
}

/// Renders a commit as an entry of a list. Its error comes before everything that is folded.
fn render_deployment(
    stack: &str,
    deployment: &SourceDeployment,
    is_running: bool,
    may_deploy: bool,
) -> Markup {
    html! {
        li .release data-key={ "commit " (deployment.number) } {
            div .headline {
                div {
                    p .subject {
                        strong { @if deployment.subject.is_empty() { "New commit" } @else { (deployment.subject) } }
                        @if is_running { " " span .tag { "running" } }
                    }
                    p .muted .more {
                        (render_result(deployment)) " · " code .whole { (deployment.short_commit()) }
                        @if !deployment.author.is_empty() { " by " (deployment.author) }
                        " · " (render_age(deployment.created))
                    }
                }
                @if may_deploy { div .actions { (link_build_log(stack, deployment.number)) } }
            }
            @if !deployment.summary.is_empty() { p .reason { (clean_output(&deployment.summary)) } }
            (render_excerpt(&deployment.details))
            @for warning in &deployment.warnings { p .muted .more { (warning) } }
            @if !deployment.changes.is_empty() {
                details {
                    summary { "Changes" }
                    ul .differences { @for change in &deployment.changes { li { (change) } } }
                }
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
        @if !deployment.message.is_empty() { section #result { h2 { "Result" } (render_excerpt(&deployment.message)) } }
        section #output {
            h2 { "Output" }
            @if log.is_empty() {
                p .card .empty { "There is no output. Nothing was built for this commit so far, or the leader no longer has it." }
            } @else {
                (render_excerpt(&log))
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
    // "Deploy now" polls the repository, which can start a deployment of the same commit that is superseded
    // at once. Hide that duplicate. The list has the newest deployment first.
    let mut deployments: Vec<_> = stack.deployments.iter().collect();
    deployments.dedup_by(|older, newer| {
        older.commit == newer.commit && older.state() == Some(DeploymentState::Superseded)
    });
    let running = stack.running.as_ref().map(|running| running.number);
    html! {
        @if deployments.is_empty() { p .card .empty { "The repository has not been read yet." } } @else {
            ul .card .changes {
                @for deployment in deployments {
                    (render_deployment(&stack.name, deployment, running == Some(deployment.number), may_deploy))
                }
            }
        }
    }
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
        let wanted = find_wanted(source, name);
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
