//! The page of a service: its tasks, its update, its versions and its settings.
//!
//! A standalone container appears as a service in the stack `RUN_STACK`, and gets fewer buttons.
//! `service.owner` is the stack whose roles apply. It differs from `service.stack` for a container that names
//! a stack in a label.

use maud::{Markup, html};
use wharf_client::rollout::list_releases;
use wharf_model::{Progress, RUN_STACK, ReleaseOutcome, RolloutState, TaskState};
use wharf_proto::{
    differences::Disclosure,
    display::{
        compare_versions, describe_origin, describe_routes, describe_waits, find_release_of, format_bytes,
        format_cpus, format_ports, format_running, list_further_settings, service_image,
        shorten_image_digest, strip_digest,
    },
    v1::{
        Event, GetRequest, ImageUpdate, Kind, Release, Reservation, Route, Service, Task, service_spec::Mode,
    },
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::{View, jobs, releases::render_outcome, select_kinds};
use crate::{
    api::{Result, Visitor},
    graphs::{self, Limits, Subject},
    html::{
        Tone,
        addresses::{Addresses, load_publishers},
        buttons, count,
        events::{FEW, render_events},
        objects::{judge_service, render_ended_tasks, render_tasks},
        problems::render_problems_on,
        render_age, render_bar, render_command, render_facts, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Table, cells,
        },
    },
    live::usage::Readings,
    route::{Fields, link},
};

pub(super) async fn load(visitor: &Visitor, query: &Fields) -> Result<View> {
    let service: Service = visitor.find(Kind::Service, query.get("name")).await?;
    let scope = GetRequest { service: service.name.clone(), ..GetRequest::default() };
    let (tasks, events, nodes, graphs) = tokio::try_join!(
        visitor.get::<Task>(GetRequest { kind: Kind::Task.into(), all: true, ..scope.clone() }),
        visitor.get::<Event>(GetRequest { kind: Kind::Event.into(), ..scope.clone() }),
        load_publishers(visitor, std::slice::from_ref(&service)),
        async {
            Ok(graphs::load(visitor, query, Subject::Service(&service.name), sum_limits(&service)).await)
        },
    )?;
    let mut problems = visitor.list_problems(&service.owner).await?;
    // Show the service's own problems, and the problems that have caused them.
    let own = problems.iter().filter(|problem| problem.service == service.name);
    let causes: Vec<String> = own.map(|problem| problem.cause.clone()).collect();
    problems.retain(|problem| problem.service == service.name || causes.contains(&problem.id));
    // The routes of a standalone container belong to `service.owner`, not to `RUN_STACK`, so all routes are
    // listed for it.
    let stack = if service.stack == RUN_STACK { "" } else { &service.stack };
    let routes = visitor.list_routes(stack).await?;
    let releases =
        if stack.is_empty() { Vec::new() } else { list_releases(&visitor.client(), stack).await? };
    let (mut ended, current): (Vec<Task>, Vec<Task>) =
        tasks.into_iter().partition(|task| task.state().is_some_and(TaskState::is_final));
    let readings = Readings::load(visitor, Some(&service.name), &current).await;
    ended.sort_by_key(|task| std::cmp::Reverse(task.since));
    let rights = &visitor.rights;
    let (tone, state) = judge_service(&service, &problems);
    let running = format_running(&service);
    let addresses = Addresses { routes: &routes, nodes: &nodes, tasks: &current }.render(&service);
    let content = html! {
        header #heading {
            div {
                h1 {
                    a href=(link("stack", "name", &service.owner)) { (service.owner) }
                    // The rest of `STACK/NAME`, including the slash.
                    (service.name.strip_prefix(&service.stack).unwrap_or_default())
                }
                p .muted {
                    span role="status" {
                        (render_state(tone, state))
                        @if state != running { " · tasks: " (running) }
                    }
                    " · version " (service.template)
                    @if service.schedule().is_some() { " · next run: " (jobs::render_next_run(&service)) }
                }
                (addresses)
            }
            div .actions {
                a .button href=(link("logs", "of", &service.name)) { "Logs" }
                (render_actions(&service, rights))
            }
        }
        (render_problems_on(&link("service", "name", &service.name), &problems, rights))
        (render_rollout(&service, rights))
        @if !service.waits.is_empty() {
            section #waits {
                h2 { "Why it waits" }
                ol { @for (_, text) in describe_waits(&service.waits) { li { (clean_output(&text)) } } }
            }
        }
        @if service.has_runs() { section #runs { h2 { "Runs" } (jobs::render_runs(&service)) } }
        section #tasks {
            h2 { "Tasks" }
            (render_tasks(&current, &readings, rights))
            @if !ended.is_empty() {
                details #ended {
                    summary { "Earlier tasks (" (ended.len()) ")" }
                    (render_ended_tasks(&ended))
                }
            }
        }
        section #versions {
            h2 { "Versions" }
            (render_image_form(&service, rights)) (render_versions(&service, &releases, rights))
        }
        (graphs)
        section #settings { h2 { "Settings" } (render_settings(&service, &routes)) }
        (render_events(FEW, events.iter()))
    };
    let watches = select_kinds(&scope, &[Kind::Service, Kind::Task]);
    Ok(View { watches, measured: readings.live, ..View::new(&service.name, "stacks", content) })
}

/// Returns the limits of all tasks together, because the graphs show their sum.
fn sum_limits(service: &Service) -> Limits {
    let limits = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.resources?.limits);
    let Reservation { nano_cpus, memory } = limits.unwrap_or_default();
    let tasks = u64::from(service.desired.max(1));
    Limits { nano_cpus: nano_cpus.saturating_mul(tasks), memory: memory.saturating_mul(tasks), disk: 0 }
}

fn render_actions(service: &Service, rights: &Rights) -> Markup {
    let allows = |action| service.stack != RUN_STACK && rights.allows(action, &service.stack);
    let mode = service.spec.as_ref().and_then(|spec| spec.mode);
    // A service that scales by itself can have no replicas and still wake up.
    let has_no_replicas =
        matches!(mode, Some(Mode::Replicated(mode)) if mode.replicas == 0) && service.scaling.is_none();
    html! {
        // A job with parameters needs values for them, which a button cannot provide.
        @if allows(Action::Restart) && service.parameters().is_empty() && service.stopped == 0 {
            @if service.is_job() {
                (buttons::render_run(&service.name))
            } @else {
                (buttons::render_restart(&service.name))
            }
        }
        @if allows(Action::Restart) {
            @if service.stopped > 0 {
                (buttons::render_start(&service.name))
            } @else if !has_no_replicas {
                (buttons::render_stop(&service.name))
            }
        }
        @if let Some(Mode::Replicated(mode)) = mode {
            @if allows(Action::Scale) { (buttons::render_scale(&service.name, mode.replicas)) }
        }
    }
}

fn render_image_form(service: &Service, rights: &Rights) -> Markup {
    let image = service_image(service);
    // The browser replaces `{image}` in the question by the entered value.
    let question = format!(
        "Replace the tasks of {} with ones of {{image}}? Its Compose file stays as it is.",
        service.name
    );
    html! {
        // A job that runs a command in the container of another service has no image to change.
        @if service.stack != RUN_STACK && !image.is_empty() && rights.allows(Action::Deploy, &service.stack) {
            details #change-image .adder {
                summary .button { "Change the image" }
                form .card .filter method="post" action="set-image" data-confirm=(question) data-reset {
                    input type="hidden" name="name" value=(service.name);
                    label .grow {
                        "Image"
                        input name="image" value=(strip_digest(&image)) required autocomplete="off"
                            autocapitalize="off" spellcheck="false";
                    }
                    button .primary { "Update" }
                }
            }
        }
    }
}

/// Renders the progress of a rollout that is running. While its first tasks are on trial as a canary, renders
/// the buttons to promote or undo it instead.
pub(super) fn render_rollout(service: &Service, rights: &Rights) -> Markup {
    let active =
        service.rollout.as_ref().filter(|rollout| rollout.state().is_some_and(RolloutState::is_active));
    html! {
        @if let Some(rollout) = active {
            div .card .rollout data-key={ "rollout " (service.id) } {
                p {
                    (render_state(Tone::Busy, &service.name))
                    @if rollout.canary {
                        " tries version " (rollout.to) " as a canary beside version " (rollout.from)
                    } @else {
                        " is " (rollout.state) " from version " (rollout.from) " to " (rollout.to) ": "
                        (service.up_to_date) " of " (service.desired) " tasks are done"
                    }
                    @for note in [&rollout.message, &service.waiting] {
                        @if !note.is_empty() { small { (clean_output(note)) } }
                    }
                }
                @if !rollout.canary {
                    (render_bar(service.up_to_date.into(), service.desired.into(), /* tone */ None))
                } @else if rights.allows(Action::Deploy, &service.stack) {
                    div .actions {
                        (buttons::render_promote(&service.name))
                        (buttons::render_rollback(&service.name, rollout.from))
                    }
                }
            }
        }
    }
}

fn render_versions(service: &Service, releases: &[Release], rights: &Rights) -> Markup {
    let columns = &[
        Main("Version"),
        Main("Differences from the one before"),
        Extra("Running"),
        Extra("Created"),
        Actions,
    ];
    let table = Table {
        name: "versions",
        columns,
        empty: "There are no versions.",
        command: "wharf rollout history SERVICE",
    };
    let newest_first: Vec<_> = service.history.iter().enumerate().rev().collect();
    table.render(&newest_first, |(index, version)| {
        let is_current = version.version == service.template;
        let release = find_release_of(releases, &service.name, version);
        let has_failed = release.is_some_and(|(release, change)| {
            change.progress() == Some(Progress::Failed)
                || release.outcome() == Some(ReleaseOutcome::RolledBack)
        });
        let container = version.template.as_ref().and_then(|template| template.container.as_ref());
        let digest = container.map_or("", |container| shorten_image_digest(&container.image));
        let number = html! {
            span .narrow { "Version " }
            (version.version)
            @if is_current { " " span .tag { "current" } }
            @if !digest.is_empty() { small { "image " code .whole { (digest) } } }
        };
        let previous = index.checked_sub(1).map(|before| &service.history[before]);
        let differences = html! {
            @if let Some((release, _)) = release {
                p {
                    (render_outcome(release)) " release " (release.number) ", "
                    (describe_origin(releases, release))
                }
            }
            @match previous.map(|previous| compare_versions(&service.stack, previous, version)) {
                None => span .muted { "The oldest version that is kept" },
                Some(differences) => ul .differences {
                    @for difference in differences {
                        @let difference = difference.disclose(Disclosure::Harmless);
                        li {
                            strong { (difference.setting) } " "
                            (difference.describe_change().replace(" -> ", " → "))
                        }
                    }
                },
            }
        };
        let undo = html! {
            @if !is_current && !has_failed && rights.allows(Action::Deploy, &service.stack) {
                (buttons::render_rollback(&service.name, version.version))
            }
        };
        (
            version.version.to_string(),
            cells![number, differences, version.running, render_age(version.created), undo],
        )
    })
}

fn render_settings(service: &Service, routes: &[Route]) -> Markup {
    let template = service.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default();
    let container = template.container.unwrap_or_default();
    let resources = template.resources.unwrap_or_default();
    let mut further = list_further_settings(service).unwrap_or_default();
    let environment = further.remove("environment").unwrap_or_default();
    let further: Vec<(&str, String)> =
        further.iter().map(|(name, values)| (name.as_str(), values.join("\n"))).collect();
    let settings = [
        ("Image", container.image.clone()),
        ("Image updates", service.image_update.as_deref().map(describe_image_update).unwrap_or_default()),
        ("Mode", service.mode.clone()),
        ("Scaling", wharf_proto::display::describe_scaling(service)),
        (
            "Schedule",
            service
                .schedule()
                .map(|schedule| format!("{} {}", schedule.cron, schedule.time_zone))
                .unwrap_or_default(),
        ),
        ("Routes", describe_routes(routes, service).join("\n")),
        ("Ports", format_ports(service).replace(',', "\n").replace("->", " → ")),
        ("Limits", describe_resources(resources.limits)),
        ("Reservations", describe_resources(resources.reservations)),
        ("Constraints", template.placement.unwrap_or_default().constraints.join("\n")),
    ];
    html! {
        dl .card .facts {
            (render_facts(&settings))
            (render_facts(&further))
            // The environment is collapsed, because its values are often passwords, and others may look at
            // the screen.
            @if !environment.is_empty() {
                dt { "environment" }
                dd {
                    details #environment {
                        summary { "Show " (count(environment.len(), "variable")) }
                        code { (environment.join("\n")) }
                    }
                }
            }
            dt { "Everything" }
            dd { (render_command(&format!("wharf inspect {}", service.name))) }
        }
    }
}

fn describe_image_update(update: &ImageUpdate) -> String {
    let lines = [update.stage.as_str(), strip_digest(&update.image), &update.message, &update.remedy];
    lines.into_iter().filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

fn describe_resources(amounts: Option<Reservation>) -> String {
    let Reservation { nano_cpus, memory } = amounts.unwrap_or_default();
    let parts = [
        (nano_cpus > 0).then(|| format!("{} CPUs", format_cpus(nano_cpus))),
        (memory > 0).then(|| format_bytes(memory)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
