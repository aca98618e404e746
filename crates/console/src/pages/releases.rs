//! The releases on the page of a stack, and the plan for the return to one of them.

use maud::{Markup, html};
use wharf_client::rollout::describe_reason;
use wharf_cluster::{
    access::{Action, Rights},
    model::ReleaseOutcome,
};
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome, find_verdict, shorten_image_digest},
    v1::{Release, ReleaseService, Source, UndoPlan},
};

use super::{deploy::render_changes, source};
use crate::{
    html::{Tone, buttons, count, render_age, render_state},
    route::link,
};

/// Number of releases that are shown without a click.
const NEWEST: usize = 3;
/// Largest number of services whose changes are shown for one release.
const MAX_SERVICES: usize = 50;

/// Renders the releases of a stack, newest first. Before them comes a commit that has not become a release.
pub(super) fn render(stack: &str, releases: &[Release], source: Option<&Source>, rights: &Rights) -> Markup {
    let (older, newest) = releases.split_at(releases.len().saturating_sub(NEWEST));
    let render_all = |shown: &[Release]| {
        html! {
            @for release in shown.iter().rev() {
                (render_release(stack, releases, release, source.is_some(), rights))
            }
        }
    };
    html! {
        @if !releases.is_empty() {
            section #releases {
                h2 { "Releases" }
                ul .card .changes {
                    @if let Some(source) = source { (source::render_unapplied(source, stack, rights)) }
                    (render_all(newest))
                }
                @if !older.is_empty() {
                    details #earlier-releases {
                        summary { "Earlier releases (" (older.len()) ")" }
                        ul .card .changes { (render_all(older)) }
                    }
                }
            }
        }
    }
}

fn render_release(
    stack: &str,
    releases: &[Release],
    release: &Release,
    has_source: bool,
    rights: &Rights,
) -> Markup {
    let number = release.number;
    let is_current = releases.last().is_some_and(|last| last.number == number);
    let has_worked = find_verdict(release) == "good";
    let reason = describe_reason(release);
    let may_deploy = rights.allows(Action::Deploy, stack);
    let logged = release.services.iter().filter(|change| !change.task.is_empty()).take(MAX_SERVICES);
    html! {
        li .release data-key={ "release " (number) } {
            p {
                (render_outcome(release)) " " strong { "Release " (number) }
                @if is_current { " " span .tag { "current" } }
                span .muted { " · " (describe_origin(releases, release)) " · " (render_age(release.created)) }
                @if let Some(commit) = &release.commit { small { (commit.subject) } }
            }
            @if !reason.is_empty() { code .excerpt { (reason) } }
            @for kept in &release.kept { p { (describe_kept(kept)) } }
            @if !release.services.is_empty() || !release.objects.is_empty() {
                details {
                    summary { "Changes of " (count(release.services.len(), "service")) }
                    ul .differences {
                        @for change in release.services.iter().take(MAX_SERVICES) { (render_change(change)) }
                        @if release.services.len() > MAX_SERVICES { li { "…" } }
                        @for object in &release.objects { li { (object) } }
                    }
                }
            }
            div .actions {
                @if let Some(commit) = &release.commit {
                    @if has_source && may_deploy { (source::link_build_log(stack, commit.deployment)) }
                }
                @if rights.allows(Action::Logs, stack) {
                    @for change in logged {
                        a .button href=(link("logs", "of", &change.task)) { "Log of " (change.name) }
                    }
                }
                @if may_deploy && !is_current && has_worked {
                    form method="post" action="plan-undo" {
                        input type="hidden" name="name" value=(stack);
                        input type="hidden" name="release" value=(number);
                        button { "Return to release " (number) "…" }
                    }
                }
            }
            // The action `plan-undo` fills this element.
            div id={ "undo-" (number) } data-keep {}
        }
    }
}

fn render_change(change: &ReleaseService) -> Markup {
    let digest = shorten_image_digest(&change.image);
    html! {
        li {
            strong { (change.name) } " " (change.action)
            @if !digest.is_empty() { span .muted { " · image " (digest) } }
            @if matches!(change.action.as_str(), "update" | "configure") {
                ul { @for difference in &change.differences { li { (difference.replace(" -> ", " → ")) } } }
            }
        }
    }
}

pub(super) fn render_outcome(release: &Release) -> Markup {
    let tone = match release.outcome() {
        Some(ReleaseOutcome::Good) => Tone::Good,
        Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack) => Tone::Bad,
        Some(ReleaseOutcome::Superseded | ReleaseOutcome::Undone) => Tone::Quiet,
        Some(ReleaseOutcome::Open) | None => Tone::Busy,
    };
    render_state(tone, &describe_outcome(release))
}

/// Renders the plan for the return to a release. Its button names the stack's version, so it applies no other
/// plan.
pub(crate) fn render_undo_plan(stack: &str, undo: &UndoPlan) -> Markup {
    let release = undo.to.to_string();
    html! {
        div id={ "undo-" (release) } {
            @if let Some(plan) = &undo.plan {
                (render_changes(plan))
                @for kept in &undo.kept { p { (describe_kept(kept)) } }
                div .actions {
                    (buttons::render_button(
                        "undo",
                        &[("name", stack), ("release", &release), ("version", &plan.version.to_string())],
                        "Apply this plan",
                        &format!("Return {stack} to release {release}? Its data stays as it is."),
                    ))
                }
            }
        }
    }
}
