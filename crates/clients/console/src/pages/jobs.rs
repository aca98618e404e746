//! Jobs and backups with their last and next runs.

use maud::{Markup, html};
use wharf_model::{ExecutionState, KEPT_EXECUTIONS, RUN_STACK};
use wharf_proto::{
    display::format_values,
    v1::{JobRun, Kind, Problem, Schedule, Service, Volume},
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::{View, volume};
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone, buttons,
        objects::{judge_service, link_service},
        render_age, render_list_heading, render_state, render_time,
        table::{
            Column::{Actions, Extra, Main},
            Row, Table, cells,
        },
    },
    route::link,
};

pub(super) async fn load(visitor: &Visitor, filter: &str) -> Result<View> {
    let (mut jobs, mut volumes, problems, volume_jobs) = tokio::try_join!(
        visitor.get::<Service>(list_request(Kind::Service)),
        visitor.get::<Volume>(list_request(Kind::Volume)),
        visitor.list_problems(""),
        volume::read_jobs(visitor),
    )?;
    // `RUN_STACK` collects the containers that were started without a Compose file, which are not listed
    // here.
    jobs.retain(|service| service.is_job() && service.stack != RUN_STACK);
    // Jobs with problems come first. `Bad` and `Warning` are less than `Busy`, and `min` makes all other
    // tones equal, so those jobs keep their order.
    jobs.sort_by_key(|job| judge_service(job, &problems).0.min(Tone::Busy));
    let can_be_saved = |volume: &Volume| volume.is_written && volume.backup_obstacle.is_empty();
    volumes.retain(|volume| volume.backups_declared || volume.last_backup.is_some() || can_be_saved(volume));
    let rights = &visitor.rights;
    let table = Table {
        name: "jobs",
        columns: &[
            Main("Job"),
            Main("Last run"),
            Extra("Earlier runs"),
            Main("Next run"),
            Extra("Schedule"),
            Actions,
        ],
        empty: "There are no jobs. A service becomes one with x-wharf-schedule in its section deploy.",
        command: "wharf get jobs",
    };
    let job_table = table.render_matching(filter, &jobs, |job| render_job_row(job, &problems, rights));
    let content = html! {
        (render_list_heading("Jobs and backups", "What runs by time, and how it went.", filter))
        (volume::render_jobs(&volume_jobs, &volumes, rights))
        section #jobs { h2 { "Jobs" } (job_table) }
        section #backups {
            div .spread { h2 { "Backups" } @if rights.is_admin() { a .button href="repository" { "Repository" } } }
            (render_backups(&volumes, rights, filter))
        }
    };
    let watches = vec![list_request(Kind::Service), list_request(Kind::Volume)];
    Ok(View { watches, ..View::new("Jobs and backups", "jobs", content) })
}

fn render_job_row(job: &Service, problems: &[Problem], rights: &Rights) -> Row {
    let last = match job.runs.last() {
        Some(run) => {
            html! {
                (render_result(run)) " " (render_age(run.since))
                @if !run.message.is_empty() { small { (clean_output(&run.message)) } }
            }
        }
        None if job.has_runs() => html! { span .muted { "none yet" } },
        // A job without a schedule or parameters has no list of runs, so the state of its service is shown.
        None => {
            let (tone, state) = judge_service(job, problems);
            render_state(tone, state)
        }
    };
    // One mark for each kept run before the last one, the oldest first.
    let earlier = html! {
        span .runs {
            @for run in job.runs.iter().rev().skip(1).take(KEPT_EXECUTIONS - 1).rev() {
                span class={ "state " (judge_run(run).name()) } role="img" aria-label=(run.state)
                    title={ "Run " (run.number) ": " (run.state) } {}
            }
        }
    };
    let next = html! {
        (render_next_run(job))
        @if job.next_run > 0 { small { (render_time(job.next_run, "full")) } }
    };
    // A job with parameters needs values for them, which a button cannot provide.
    let may_run = rights.allows(Action::Restart, &job.stack) && job.parameters().is_empty();
    let run = html! { @if may_run { (buttons::render_run(&job.name)) } };
    (
        job.id.clone(),
        cells![link_service(&job.name), last, earlier, next, render_schedule(job.schedule()), run],
    )
}

fn render_backups(volumes: &[Volume], rights: &Rights, filter: &str) -> Markup {
    let table = Table {
        name: "backups",
        columns: &[Main("Volume"), Main("Last backup"), Main("Next backup"), Extra("Schedule"), Actions],
        empty: "No volume has backups. Written volumes get them once the cluster has a repository with nightly backups.",
        command: "wharf volume ls",
    };
    table.render_matching(filter, volumes, |found| {
        let cells = cells![
            volume::link_volume(&found.name),
            volume::render_last_backup(found),
            volume::render_next_backup(found),
            render_schedule(volume::find_schedule(found)),
            volume::render_backup_actions(found, rights),
        ];
        (found.name.clone(), cells)
    })
}

pub(super) fn render_schedule(schedule: Option<&Schedule>) -> Markup {
    html! {
        @if let Some(schedule) = schedule {
            code .whole { (schedule.cron) } " "
            span .muted { @if schedule.time_zone.is_empty() { "UTC" } @else { (schedule.time_zone) } }
        }
    }
}

pub(super) fn render_next_run(job: &Service) -> Markup {
    html! {
        @if job.next_run > 0 { (render_age(job.next_run)) }
        @else if job.stopped != 0 { (render_state(Tone::Quiet, "stopped")) }
        @else if job.schedule().is_some() { (render_state(Tone::Quiet, "suspended")) }
        @else { span .muted { "by hand" } }
    }
}

fn judge_run(run: &JobRun) -> Tone {
    match run.state() {
        Some(ExecutionState::Complete) => Tone::Good,
        Some(ExecutionState::Failed) => Tone::Bad,
        Some(ExecutionState::Running) => Tone::Busy,
        Some(ExecutionState::Waiting | ExecutionState::Cancelled) => Tone::Quiet,
        Some(ExecutionState::Replaced | ExecutionState::Skipped) | None => Tone::Warning,
    }
}

fn render_result(run: &JobRun) -> Markup {
    render_state(judge_run(run), &run.state)
}

/// Renders the last runs of a job with a schedule or with parameters, the newest first.
pub(super) fn render_runs(job: &Service) -> Markup {
    let table = Table {
        name: "runs",
        columns: &[Main("Started"), Main("Result"), Main("Took"), Extra("Cause"), Actions],
        empty: "The job has not run yet.",
        command: "wharf describe job NAME",
    };
    table.render(&Vec::from_iter(job.runs.iter().rev()), |run| {
        let has_ended = !matches!(
            run.state(),
            Some(ExecutionState::Running | ExecutionState::Skipped | ExecutionState::Waiting)
        );
        // For a run that has ended, `since` is the time of its end.
        let took = match run.since.saturating_sub(run.started) / 1000 {
            _ if !has_ended => String::new(),
            seconds @ 0..120 => format!("{seconds} s"),
            seconds => format!("{} min", seconds / 60),
        };
        let task = run.find_task_with_log();
        let cells = cells![
            render_time(run.started, "full"),
            html! { (render_result(run)) @if !run.message.is_empty() { small { (clean_output(&run.message)) } } },
            took,
            html! {
                (if run.due == 0 { "a user" } else { "its schedule" })
                @if !run.values.is_empty() { small { (format_values(run)) } }
            },
            html! {
                @if !task.is_empty() {
                    a href=(link("logs", "of", task)) aria-label={ "Logs of run " (run.number) } { "Logs" }
                }
            },
        ];
        (run.number.to_string(), cells)
    })
}
