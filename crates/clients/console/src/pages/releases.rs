//! The releases of a stack with their restore points, the plan for the return to one of them, and the failed
//! build that has made none.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use maud::{Markup, html};
use wharf_client::{
    release_changes::{
        Builds, describe_images, describe_objects, fetch_builds, find_moved_digests, list_moved_digests,
        summarize_release,
    },
    rollout::describe_reason,
};
use wharf_model::{ReleaseOrigin, ReleaseOutcome};
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome, find_verdict, shorten_image_digest},
    v1::{Difference, PlanStackResponse, Release, ReleaseService, Source, Stack, UndoPlan},
};
use wharf_replicated::{
    access::{Action, Rights},
    diff::DifferenceKind,
};
use wharf_units::text::clean_message;

use super::{deploy::render_changes, source};
use crate::{
    api::Visitor,
    html::{
        Tone, buttons, count, objects::link_services, render_age, render_excerpt, render_state, render_time,
    },
    route::link,
};

/// Number of releases that are shown without a click.
const NEWEST: usize = 8;
/// Largest number of services whose changes are shown for one release.
const MAX_SERVICES: usize = 50;
/// Largest number of changes in the line that says what a release was.
const MAX_SUMMARY_ITEMS: usize = 4;
/// Label of the button that returns to a release and its restore point.
const WITH_DATA: &str = "Return with its data…";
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

/// Renders the error of a client's last build, if that has failed.
pub(super) fn render_failed_build(stack: &Stack) -> Markup {
    html! {
        @if let Some(build) = &stack.failed_build {
            article #failed-build .card .problem .bad {
                h2 { "The build of " (stack.name) "/" (build.service) " has failed" }
                (render_excerpt(&build.details))
                small {
                    "Started by " (build.author) " · failed " (render_age(build.at)) " · the stack was not changed"
                }
            }
        }
    }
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
    let has_worked = find_verdict(release) == "good" && release.origin() != Some(ReleaseOrigin::Removal);
    let is_return = release.data_return.is_some();
    let (title, subtitle) = create_title(release, builds);
    let reason = describe_reason(release);
    let may_deploy = rights.allows(Action::Deploy, stack);
    let logged = release.services.iter().filter(|change| !change.task.is_empty()).take(MAX_SERVICES);
    html! {
        li .release id={ "release-" (number) } data-key={ "release " (number) } {
            div .headline {
                div {
                    p .subject {
                        strong { (title) }
                        @if is_current { " " span .tag { "current" } }
                    }
                    @if !subtitle.is_empty() { small { (subtitle) } }
                    p .muted .more {
                        (render_outcome(release)) " · Release " (number) " · " (describe_origin(releases, release))
                        " · " (render_age(release.created))
                    }
                }
                div .actions {
                    @if let Some(commit) = &release.commit {
                        @if has_source && may_deploy { (source::link_build_log(stack, commit.deployment)) }
                    }
                    @if rights.allows(Action::Logs, stack) {
                        @for change in logged { a href=(link("logs", "of", &change.task)) { "Log of " (change.name) } }
                    }
                    @if may_deploy && !is_current && has_worked {
                        form method="post" action="plan-undo" {
                            input type="hidden" name="name" value=(stack);
                            input type="hidden" name="release" value=(number);
                            button { "Return to release " (number) "…" }
                        }
                    }
                    @if may_deploy && has_data(release) { (render_return_button(stack, number, WITH_DATA)) }
                }
            }
            @if !reason.is_empty() { code .excerpt { (reason) } }
            @for kept in &release.kept { p { (describe_kept(kept)) } }
            @if let Some(step) = release.point.as_ref().and_then(|point| point.describe_step(is_return)) {
                p .muted { "The cluster is " (step) "." }
            }
            @if has_data(release) {
                p .muted .more {
                    span .tag { "restore point" } " It has the data of this release as it was on "
                    (render_time(release.restorable_at, "full")) "."
                    @if release.is_point_incomplete { " It is incomplete, because its node has no room for all files." }
                }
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
            @if release.restorable_at > 0 && !has_data(release) { (render_left_data(stack, release, may_deploy)) }
            // The action `plan-undo` fills this element.
            div id={ "undo-" (number) } data-keep {}
        }
    }
}

/// Returns whether a restore point has the data of a release that was neither a failure nor taken back.
fn has_data(release: &Release) -> bool {
    let is_discarded = matches!(
        release.outcome(),
        Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack | ReleaseOutcome::Undone)
    );
    release.restorable_at > 0 && !is_discarded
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
                "A restore point has it as it was on " (render_time(release.restorable_at, "full")) ". "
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

/// Says what a release was: its commit, or else its images and the names of the changed settings. Builds of
/// one tag differ only in their dates, which are too long for a title. They are the second text.
fn create_title(release: &Release, builds: &Builds) -> (String, String) {
    if let Some(commit) = release.commit.as_ref().filter(|commit| !commit.subject.is_empty()) {
        return (commit.subject.clone(), String::new());
    }
    let mut changes = summarize_release(release, builds, |difference| difference.setting.clone());
    if changes.len() > MAX_SUMMARY_ITEMS {
        changes.truncate(MAX_SUMMARY_ITEMS);
        changes.push("…".to_owned());
    }
    let changes = changes.join("; ").replace(" -> ", " → ");
    let kind = match release.origin.as_str() {
        "rollback" => Some("Rollback"),
        "undo" => Some("Return"),
        "restart" => Some("Restart"),
        "down" => return ("Removal of the stack".to_owned(), String::new()),
        "existing" => return ("The stack before its first release".to_owned(), String::new()),
        _ => None,
    };
    let is_rebuilt =
        |change: &ReleaseService| find_moved_digests(&change.earlier_image, &change.image).is_some();
    if (1..=MAX_SUMMARY_ITEMS).contains(&release.services.len()) && release.services.iter().all(is_rebuilt) {
        let names = release.services.iter().filter_map(|change| change.name.rsplit('/').next());
        return (format!("{} of {}", kind.unwrap_or("New build"), Vec::from_iter(names).join(", ")), changes);
    }
    let title = match kind {
        _ if changes.is_empty() => kind.unwrap_or("No change of services").to_owned(),
        Some(kind) => format!("{kind}: {changes}"),
        None => changes,
    };
    (title, String::new())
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
    let leaves_data = undo.data_return.as_ref().is_some_and(|returned| !returned.left.is_empty());
    let has_loss = leaves_data || undo.plan.as_ref().is_some_and(|plan| plan.has_unshown_loss);
    let (accept_loss, label) =
        if has_loss { ("on", "Accept the loss, and apply") } else { ("", "Apply this plan") };
    html! {
        div id={ "undo-" (release) } {
            @if let Some(plan) = &undo.plan {
                div .undo {
                    (render_changes(plan))
                    @for kept in &undo.kept { p { (describe_kept(kept)) } }
                    div .actions {
                        div .main-action { (buttons::render_button(
                            "undo",
                            &[
                                ("name", stack),
                                ("release", &release),
                                ("version", &plan.version.to_string()),
                                ("with-data", with_data),
                                ("accept-loss", accept_loss),
                            ],
                            label,
                            &question,
                        )) }
                        button type="button" data-dismiss { "Cancel" }
                    }
                }
            }
        }
    }
}

/// Renders why a stack cannot return to the release `number`, in the place of the plan, with the ways that
/// remain. `was_with_data` is true if the refused return included the data.
pub(crate) fn render_refusal(
    stack: &str,
    releases: &[Release],
    number: u64,
    was_with_data: bool,
    reason: &str,
) -> Markup {
    let offers_data =
        !was_with_data && releases.iter().any(|known| known.number == number && has_data(known));
    let later = releases.iter().filter(|later| later.number > number).flat_map(|later| &later.services);
    let changed =
        BTreeSet::from_iter(later.filter(|change| change.action == "update").map(|change| &change.name));
    html! {
        div id={ "undo-" (number) } {
            div .undo .card .problem .warning {
                p { strong { "Nothing was changed" } small { (clean_message(reason)) } }
                @if offers_data {
                    div .explained {
                        span { "A restore point has the data from before:" }
                        (render_return_button(stack, number, WITH_DATA))
                    }
                }
                @if !changed.is_empty() {
                    p {
                        "If an earlier image can read the present data, choose its version on the page of "
                        (link_services(changed.into_iter().take(MAX_SERVICES))) "."
                    }
                }
                button type="button" data-dismiss { "Close" }
            }
        }
    }
}

/// Renders the plan for a service's return that has warnings, in the place of a notice. Its button names
/// the stack's version, so it applies no other plan.
pub(crate) fn render_risky_undo(service: &str, version: u64, plan: &PlanStackResponse) -> Markup {
    let (number, accepted) = (version.to_string(), plan.version.to_string());
    let fields = [("name", service), ("version", number.as_str()), ("accepted", accepted.as_str())];
    let question = format!("Return {service} to version {version} despite the warnings?");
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
