//! The releases on the page of a stack, and the plan for the return to one of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use maud::{Markup, html};
use wharf_client::{
    release_changes::{
        Builds, describe_images, describe_objects, fetch_builds, list_moved_digests, summarize_release,
    },
    rollout::describe_reason,
};
use wharf_cluster::{
    access::{Action, Rights},
    diff::DifferenceKind,
    model::ReleaseOutcome,
};
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome, find_verdict, shorten_image_digest},
    v1::{Difference, PlanStackResponse, Release, ReleaseService, Source, UndoPlan},
};

use super::{deploy::render_changes, source};
use crate::{
    api::Visitor,
    html::{Tone, buttons, count, render_age, render_state},
    route::link,
};

/// Number of releases that are shown without a click.
const NEWEST: usize = 3;
/// Largest number of services whose changes are shown for one release.
const MAX_SERVICES: usize = 50;
/// Largest number of changes in the line that says what a release was.
const MAX_SUMMARY_ITEMS: usize = 4;
/// Time for which the answer of the nodes about an image is used again.
const BUILD_RETENTION: Duration = Duration::from_secs(60);

/// Recent answers about images, with their times, by digest. A page is rendered again after each change, and
/// must not ask all nodes each time. Everybody who may read a stack gets the same answers.
static RECENT_BUILDS: Mutex<BTreeMap<String, (Instant, Option<String>)>> = Mutex::new(BTreeMap::new());

/// Returns the versions and dates of the images in `releases` that their tags do not tell apart.
pub(super) async fn load_builds(visitor: &Visitor, releases: &[Release]) -> Builds {
    let lock = || RECENT_BUILDS.lock().unwrap_or_else(PoisonError::into_inner);
    let digests = list_moved_digests(releases);
    let unknown: BTreeSet<&str> = {
        let mut recent = lock();
        recent.retain(|_, (asked, _)| asked.elapsed() < BUILD_RETENTION);
        digests.iter().copied().filter(|digest| !recent.contains_key(*digest)).collect()
    };
    let mut fetched = fetch_builds(&visitor.client(), &unknown).await;
    let mut recent = lock();
    recent.extend(
        unknown.into_iter().map(|digest| (digest.to_owned(), (Instant::now(), fetched.remove(digest)))),
    );
    digests
        .into_iter()
        .filter_map(|digest| Some((digest.to_owned(), recent.get(digest)?.1.clone()?)))
        .collect()
}

/// Renders the releases of a stack, newest first. Before them comes a commit that has not become a release.
pub(super) fn render(
    stack: &str,
    releases: &[Release],
    builds: &Builds,
    source: Option<&Source>,
    rights: &Rights,
) -> Markup {
    let (older, newest) = releases.split_at(releases.len().saturating_sub(NEWEST));
    let render_all = |shown: &[Release]| {
        html! {
            @for release in shown.iter().rev() {
                (render_release(stack, releases, release, builds, source.is_some(), rights))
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
    builds: &Builds,
    has_source: bool,
    rights: &Rights,
) -> Markup {
    let number = release.number;
    let is_current = releases.last().is_some_and(|last| last.number == number);
    let has_worked = find_verdict(release) == "good";
    let is_discarded = matches!(
        release.outcome(),
        Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack | ReleaseOutcome::Undone)
    );
    let is_return = release.data_return.is_some();
    let reason = describe_reason(release);
    let may_deploy = rights.allows(Action::Deploy, stack);
    let logged = release.services.iter().filter(|change| !change.task.is_empty()).take(MAX_SERVICES);
    html! {
        li .release data-key={ "release " (number) } {
            p {
                (render_outcome(release)) " " strong { "Release " (number) }
                @if is_current { " " span .tag { "current" } }
                span .muted { " · " (describe_origin(releases, release)) " · " (render_age(release.created)) }
                small { (summarize(release, builds)) }
            }
            @if !reason.is_empty() { code .excerpt { (reason) } }
            @for kept in &release.kept { p { (describe_kept(kept)) } }
            @if let Some(step) = release.point.as_ref().and_then(|point| point.describe_step(is_return)) {
                p .muted { "The cluster is " (step) "." }
            }
            @if release.restorable_at > 0 && !is_discarded {
                p .muted { "A restore point has its data as it was " (render_age(release.restorable_at)) "." }
            }
            @if !release.services.is_empty() || !release.objects.is_empty() || !release.volumes.is_empty() {
                details {
                    summary { "Changes of " (count(release.services.len(), "service")) }
                    ul .differences {
                        @for change in release.services.iter().take(MAX_SERVICES) { (render_change(change, builds)) }
                        @if release.services.len() > MAX_SERVICES { li { "…" } }
                        @for object in describe_objects(release, ToString::to_string) { li { (object) } }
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
                @if may_deploy && release.restorable_at > 0 && !is_discarded {
                    (render_return_button(stack, number, "Return with its data…"))
                }
            }
            @if release.restorable_at > 0 && is_discarded { (render_left_data(stack, release, may_deploy)) }
            // The action `plan-undo` fills this element.
            div id={ "undo-" (number) } data-keep {}
        }
    }
}

/// Renders the data of a failed or undone release. It is folded, because most users who look here want the
/// data from before that release.
fn render_left_data(stack: &str, release: &Release, may_deploy: bool) -> Markup {
    let has_failed = matches!(find_verdict(release), "failed" | "rolled back");
    let kind = if has_failed { "failed" } else { "undone" };
    html! {
        details {
            summary { "Data that this " (kind) " version left" }
            p .muted {
                "A restore point has it as it was " (render_age(release.restorable_at)) ". "
                @if has_failed { "It may be half migrated. " }
                "For the data from before this release, choose an earlier one."
            }
            @if may_deploy {
                div .actions { (render_return_button(stack, release.number, "Return to this data anyway…")) }
            }
        }
    }
}

fn render_return_button(stack: &str, number: u64, label: &str) -> Markup {
    html! {
        form method="post" action="plan-undo" {
            input type="hidden" name="name" value=(stack);
            input type="hidden" name="release" value=(number);
            input type="hidden" name="with-data" value="on";
            button { (label) }
        }
    }
}

/// Says in one line what a release was: its commit, or else its images and the names of the changed settings.
fn summarize(release: &Release, builds: &Builds) -> String {
    if let Some(commit) = &release.commit {
        return commit.subject.clone();
    }
    let mut changes = summarize_release(release, builds, |difference| difference.setting.clone());
    if changes.len() > MAX_SUMMARY_ITEMS {
        changes.truncate(MAX_SUMMARY_ITEMS);
        changes.push("…".to_owned());
    }
    changes.join("; ")
}

fn render_change(change: &ReleaseService, builds: &Builds) -> Markup {
    let digest = shorten_image_digest(&change.image);
    let describe = |difference: &Difference| {
        if difference.setting == "image" && difference.read_kind() == DifferenceKind::NewBuild {
            format!("image: {}", describe_images(&change.earlier_image, &change.image, builds))
        } else {
            difference.to_string()
        }
    };
    html! {
        li {
            strong { (change.name) } " " (change.action)
            @if !digest.is_empty() { span .muted { " · image " (digest) } }
            @if matches!(change.action.as_str(), "update" | "configure") {
                ul { @for difference in &change.settings { li { (describe(difference).replace(" -> ", " → ")) } } }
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
    let (with_data, question) = match &undo.data_return {
        Some(returned) => ("on", returned.ask(stack, undo.to)),
        None => ("", format!("Return {stack} to release {release}? Its data stays as it is.")),
    };
    html! {
        div id={ "undo-" (release) } {
            @if let Some(plan) = &undo.plan {
                div .undo {
                    (render_changes(plan))
                    @for kept in &undo.kept { p { (describe_kept(kept)) } }
                    div .actions {
                        (buttons::render_button(
                            "undo",
                            &[
                                ("name", stack),
                                ("release", &release),
                                ("version", &plan.version.to_string()),
                                ("with-data", with_data),
                            ],
                            "Apply this plan",
                            &question,
                        ))
                    }
                    button type="button" data-dismiss { "Cancel" }
                }
            }
        }
    }
}

/// Renders the plan for a service's return that risks its data, in the place of a notice. Its button names
/// the stack's version, so it applies no other plan.
pub(crate) fn render_risky_undo(service: &str, version: u64, plan: &PlanStackResponse) -> Markup {
    let (number, accepted) = (version.to_string(), plan.version.to_string());
    let fields = [("name", service), ("version", number.as_str()), ("accepted", accepted.as_str())];
    let question = format!("Return {service} to version {version}, although that is a risk for its data?");
    html! {
        div #notice role="status" {
            div .card {
                h2 { "Nothing was changed yet" }
                (render_changes(plan))
                (buttons::render_button("roll-back", &fields, "Return anyway", &question))
                button type="button" data-dismiss { "Close" }
            }
        }
    }
}
