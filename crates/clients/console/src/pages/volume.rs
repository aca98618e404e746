//! The page of a volume, with its backups and snapshots.
//!
//! A *job* here is an operation on volumes that the leader runs, such as a backup or a restore. The *homes*
//! of a volume are the nodes that store it; it has none before its first use.

use maud::{Markup, html};
use wharf_model as model;
use wharf_model::{ids::Timestamp, timetable::Timetable};
use wharf_problems::{Subject, find_subject};
use wharf_proto::v1::plan_removal_request::Target;
use wharf_proto::{
    display::format_bytes,
    v1::{
        BackupPolicy, EndedVolumeJob, Event, Kind, NoArguments, SavedCopy, Schedule, Volume,
        VolumeJobProgress, VolumeJobRequest, volume_job_request::What,
    },
};
use wharf_replicated::access::{Action, Rights, find_owner};
use wharf_units::text::clean_output;

use super::{View, jobs::render_schedule};
use crate::{
    api::{Result, Visitor, list_request, read_clock},
    html::{
        Tone, buttons,
        events::{FEW, render_events},
        objects::{link_node, link_services},
        problems::render_problems_on,
        render_age, render_bar, render_facts, render_loader, render_state, render_time,
        table::{
            Column::{Actions, Extra, Main},
            Table, cells,
        },
    },
    route::link,
};

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    let (volume, events, mut problems, mut job_list) = tokio::try_join!(
        visitor.find::<Volume>(Kind::Volume, name),
        visitor.get::<Event>(list_request(Kind::Event)),
        visitor.list_problems(""),
        read_jobs(visitor),
    )?;
    let name = &volume.name;
    let rights = &visitor.rights;
    problems.retain(|problem| find_subject(problem) == Some(Subject::Volume(name)));
    job_list.jobs.retain(|job| job.volumes.contains(name));
    job_list.ended_jobs.retain(|job| job.volumes.contains(name));
    let policy = find_policy(&volume);
    // The browser requests the lists of backups and snapshots again whenever `version` changes. Reading a
    // repository is slow and may cost money, so `version` changes only with a new backup or an ended job.
    let last_job = job_list.ended_jobs.last().map_or("", |job| job.id.as_str());
    let version = format!("{} {last_job}", volume.last_backup.as_ref().map_or(0, |backup| backup.at));
    let volume_events =
        events.iter().filter(|event| event.kind() == Some(Kind::Volume) && event.name == *name);
    let mut losses = String::new();
    if may_change(&volume, rights) && can_delete(&volume) {
        let removal = wharf_proto::v1::VolumeRemoval { names: vec![name.clone()], ..Default::default() };
        losses = visitor.describe_losses(name, Target::Volumes(removal)).await;
    }
    let content = html! {
        header #heading {
            div {
                h1 { (name) }
                p .muted {
                    "Volume · created " (render_age(volume.created))
                    @if volume.removing { " · is being deleted" }
                }
            }
            @if may_change(&volume, rights) { div .actions { (render_actions(&volume, &losses)) } }
        }
        (render_problems_on(&link("volume", "name", name), &problems, rights))
        (render_jobs(&job_list, std::slice::from_ref(&volume), rights))
        dl #facts .card .facts {
            dt { "Node" }
            dd {
                @for home in &volume.homes { (link_node(&home.node)) " " }
                @if volume.homes.is_empty() { span .muted { "none yet" } }
                @if !volume.moving_to.is_empty() { "moving to " (volume.moving_to) }
            }
            (render_other_copies(&volume))
            dt { "Used by" }
            dd {
                (link_services(&volume.used_by))
                @if volume.used_by.is_empty() { span .muted { "no service" } }
            }
            @if let Some(writer) = &volume.last_writer {
                dt { "Last writer" }
                dd { (writer.service) " at " code { (writer.target) } ", with " code { (writer.image) } }
            }
            @if policy.is_some() || volume.last_backup.is_some() {
                dt { "Last backup" } dd { (render_last_backup(&volume)) }
            }
            @if let Some(policy) = policy {
                dt { "Next backup" } dd { (render_next_backup(&volume)) }
                @if let Some(schedule) = find_schedule(&volume) {
                    dt { "Schedule" }
                    dd { (render_schedule(Some(schedule))) }
                }
                (render_backup_policy(policy))
            }
        }
        (render_loader("list-copies", name, &version))
        div #copies .stacked data-keep { p .muted { "Reading the backups and snapshots…" } }
        (render_events(FEW, volume_events))
    };
    Ok(View { watches: vec![list_request(Kind::Volume)], ..View::new(name, "volumes", content) })
}

/// Renders the copies on other nodes. The snapshots on the volume's own node have a list of their own.
fn render_other_copies(volume: &Volume) -> Markup {
    let is_elsewhere = |node: &str| volume.homes.iter().all(|home| home.node != node);
    let copies = Vec::from_iter(volume.all_copies.iter().filter(|copy| is_elsewhere(&copy.node)));
    html! {
        @if !copies.is_empty() {
            dt { "Copies" }
            dd {
                @for copy in copies {
                    div {
                        (link_node(&copy.node)) " " (copy.role) " "
                        @if !copy.snapshot.is_empty() { code { (copy.snapshot) } " " }
                        @if copy.time > 0 { (render_age(copy.time)) }
                    }
                }
            }
        }
    }
}

fn render_backup_policy(policy: &BackupPolicy) -> Markup {
    let repository = if policy.repository.is_empty() {
        "that of the cluster".to_owned()
    } else {
        policy.repository.clone()
    };
    let rules: Vec<String> = policy.keep.iter().map(|(rule, number)| format!("{rule}: {number}")).collect();
    render_facts(&[("Repository", repository), ("Kept", rules.join(", "))])
}

/// A volume in use can be deleted only if its nodes have left the cluster, so that its tasks start empty.
fn can_delete(volume: &Volume) -> bool {
    let is_lost = !volume.homes.is_empty() && volume.homes.iter().all(|home| home.state == "gone");
    volume.used_by.is_empty() || is_lost
}

fn render_actions(volume: &Volume, losses: &str) -> Markup {
    let name = volume.name.as_str();
    html! {
        (render_backup_button(volume))
        @if !volume.homes.is_empty() {
            (buttons::render_button(
                "volume-job",
                &[("name", name), ("job", "snapshot")],
                "Take a snapshot",
                &format!("Copy {name} on its node? Its programs are paused or stopped for a moment."),
            ))
        }
        @if can_delete(volume) && !volume.removing {
            (buttons::render_final(
                "remove-volume",
                name,
                "Delete",
                &format!("Delete {name} with all its data and snapshots?{losses}"),
            ))
        }
    }
}

pub(super) fn link_volume(name: &str) -> Markup {
    html! { a href=(link("volume", "name", name)) { (name) } }
}

pub(super) fn may_change(volume: &Volume, rights: &Rights) -> bool {
    let stack = Some(volume.stack.as_str()).filter(|stack| !stack.is_empty());
    volume
        .spec
        .as_ref()
        .is_some_and(|spec| rights.allows(Action::Deploy, find_owner(&volume.name, stack, &spec.labels)))
}

/// Renders the actions in a volume's row of a table.
pub(super) fn render_backup_actions(volume: &Volume, rights: &Rights) -> Markup {
    html! {
        @if may_change(volume, rights) {
            @if volume.last_backup.is_some() && !volume.has_backups_only_elsewhere {
                a href=(link("volume", "name", &volume.name)) aria-label={ "Restore " (volume.name) } { "Restore…" }
            }
            (render_backup_button(volume))
        }
    }
}

/// Renders the button that starts a backup, or that resumes the backups. They are paused after the volume's
/// data was replaced.
fn render_backup_button(volume: &Volume) -> Markup {
    let name = volume.name.as_str();
    html! {
        @if volume.backup_obstacle.is_empty() {
            @if volume.backups_paused {
                (buttons::render_resume(name))
            } @else if !volume.homes.is_empty() {
                (buttons::render_backup(name))
            }
        }
    }
}

/// Returns the schedule of the backups. A volume keeps its backup settings when its stack no longer declares
/// them, but then has no schedule.
pub(super) fn find_schedule(volume: &Volume) -> Option<&Schedule> {
    if !volume.backups_declared {
        return None;
    }
    find_policy(volume)?.schedule.as_ref()
}

/// Returns the settings of the backups: the cluster's default, or those of the volume's file.
pub(crate) fn find_policy(volume: &Volume) -> Option<&wharf_proto::v1::BackupPolicy> {
    let declared = volume.spec.as_ref().and_then(|spec| spec.backup.as_ref());
    volume.default_backups.as_deref().or(declared).filter(|policy| !policy.is_off)
}

pub(super) fn render_last_backup(volume: &Volume) -> Markup {
    html! {
        @match (&volume.last_backup, &volume.failed_backup) {
            (last, Some(failed)) => {
                (render_state(Tone::Bad, "failed")) " " (render_age(failed.at))
                small { (clean_output(&failed.message)) }
                @if let Some(last) = last { small { "The last good one: " (render_age(last.at)) } }
            }
            (Some(last), None) => {
                (render_state(if last.message.is_empty() { Tone::Good } else { Tone::Warning }, "saved"))
                " " (render_age(last.at))
                @if !last.message.is_empty() { small { (clean_output(&last.message)) } }
            }
            (None, None) => { span .muted { @if volume.backups_declared { "none yet" } @else { "none" } } }
        }
        @if volume.backups_paused { " " (render_state(Tone::Warning, "paused")) }
    }
}

pub(super) fn render_next_backup(volume: &Volume) -> Markup {
    let next = find_schedule(volume).and_then(|Schedule { cron, time_zone, .. }| {
        let schedule =
            model::Schedule { cron: cron.clone(), time_zone: time_zone.clone(), ..Default::default() };
        Timetable::parse(&schedule).ok()?.find_next(Timestamp(read_clock()))
    });
    html! {
        @match next {
            _ if volume.backups_paused || !volume.backups_declared => { span .muted { "none" } }
            Some(next) => { (render_age(next.0)) small { (render_time(next.0, "full")) } }
            None => { span .muted { "by hand" } }
        }
    }
}

/// Returns the running jobs, and the results of the last ones. Jobs that only read a list are omitted.
pub(super) async fn read_jobs(visitor: &Visitor) -> Result<VolumeJobProgress> {
    let request =
        VolumeJobRequest { what: Some(What::ListJobs(NoArguments {})), ..VolumeJobRequest::default() };
    // An error is ignored, because the page's other requests show whether the cluster answers.
    let Ok(answer) = visitor.api().run_volume_job(request).await else {
        return Ok(VolumeJobProgress::default());
    };
    let mut job_list = answer.into_inner().message().await?.unwrap_or_default();
    job_list.jobs.retain(|job| job.kind != "list");
    Ok(job_list)
}

/// Returns the ended jobs whose results are shown: those that concern one of `volumes`, unless a later or
/// running job has the same volumes. Backups are omitted, because their results are shown with the volume.
fn select_ended_jobs<'a>(job_list: &'a VolumeJobProgress, volumes: &[Volume]) -> Vec<&'a EndedVolumeJob> {
    let mut selected = Vec::new();
    // `ended_jobs` has the oldest first.
    for (index, job) in job_list.ended_jobs.iter().enumerate().filter(|(_, job)| job.kind != "backup") {
        let is_superseded = job_list.ended_jobs[index + 1..].iter().any(|later| later.volumes == job.volumes)
            || job_list.jobs.iter().any(|running| running.volumes == job.volumes);
        if !is_superseded && volumes.iter().any(|volume| job.volumes.contains(&volume.name)) {
            selected.push(job);
        }
    }
    selected
}

/// Renders the running jobs, and for each of `volumes` the result of the last job that a user has started.
pub(super) fn render_jobs(job_list: &VolumeJobProgress, volumes: &[Volume], rights: &Rights) -> Markup {
    let ended = select_ended_jobs(job_list, volumes);
    let may_cancel = |names: &[String]| {
        volumes.iter().any(|volume| names.contains(&volume.name) && may_change(volume, rights))
    };
    html! {
        @if !job_list.jobs.is_empty() || !ended.is_empty() {
            section #work aria-label="Work on volumes" {
                @for job in &job_list.jobs {
                    @let names = job.volumes.join(", ");
                    div .card .rollout data-key=(job.id) {
                        div .spread {
                            p {
                                (render_state(Tone::Busy, &job.kind)) " of " (names) ", began "
                                (render_age(job.started))
                                small {
                                    (job.step)
                                    @if job.total > 0 {
                                        " · " (format_bytes(job.bytes)) " of " (format_bytes(job.total))
                                    }
                                }
                            }
                            @if may_cancel(&job.volumes) {
                                (buttons::render_button(
                                    "volume-job",
                                    &[("name", &names), ("job", "cancel"), ("id", &job.id)],
                                    "End it",
                                    &format!("End the {} of {names} before it is complete?", job.kind),
                                ))
                            }
                        }
                        @if job.total > 0 { (render_bar(job.bytes, job.total, /* tone */ None)) }
                    }
                }
                @for job in ended {
                    @let (tone, result) =
                        if job.failure.is_empty() { (Tone::Good, "complete") } else { (Tone::Bad, "failed") };
                    p .card .rollout data-key={ "ended " (job.id) } {
                        "The " (job.kind) " of " (job.volumes.join(", ")) ": " (render_state(tone, result))
                        " " (render_age(job.ended))
                        @if !job.failure.is_empty() { small { (job.failure) } }
                    }
                }
            }
        }
    }
}

/// Returns the text in place of an empty list of backups.
fn explain_missing_backups(volume: &Volume) -> String {
    let text = if !volume.backup_obstacle.is_empty() {
        return format!("This volume has no backups, and you cannot make one: {}", volume.backup_obstacle);
    } else if volume.last_backup.is_some() {
        "The present repository has no backup of this volume. Those in a previous one are not offered."
    } else if volume.homes.is_empty() {
        "There is no backup, because no task has used this volume yet."
    } else if find_schedule(volume).is_some() {
        "There is no backup yet."
    } else {
        "There is no backup, and none is scheduled. \"Back up now\" makes one. For a schedule, use \
         x-wharf-backup in its Compose file."
    };
    text.to_owned()
}

/// Renders the backups and the snapshots, or why they cannot be read.
pub(crate) fn render_copies(
    volume: &Volume,
    rights: &Rights,
    backups: &Result<Vec<SavedCopy>>,
    snapshots: &Result<Vec<SavedCopy>>,
) -> Markup {
    let no_backups = explain_missing_backups(volume);
    let backup_table = Table {
        name: "backups",
        columns: &[Main("Backup"), Main("Time of the data"), Extra("Started by"), Actions],
        empty: &no_backups,
        command: "wharf volume backups NAME",
    };
    let snapshot_table = Table {
        name: "snapshots",
        columns: &[Main("Snapshot"), Main("Time of the data"), Actions],
        empty: "There are no snapshots.",
        command: "wharf volume snapshots NAME",
    };
    let name = volume.name.as_str();
    let may_change = may_change(volume, rights);
    let restart_note = match volume.used_by.as_slice() {
        [] => String::new(),
        services => format!(", and restart {}", services.join(", ")),
    };
    // The directory of this volume can contain other volumes, which a restore includes.
    let inner_note = match &volume.inner_volumes[..] {
        [] => String::new(),
        names => {
            format!(" This includes the volumes within it that were copied with it: {}.", names.join(", "))
        }
    };
    let render_restore = |kind: &str, copy: &SavedCopy| {
        let id = copy.id.as_str();
        let created = jiff::Timestamp::from_millisecond(i64::try_from(copy.created).unwrap_or_default());
        let time = created.unwrap_or_default().strftime("%F %R UTC").to_string();
        let question = format!(
            "Replace the data of {name} by {kind} {id} of {time}{restart_note}? The present data becomes a snapshot.{inner_note}"
        );
        let fields: [(&str, &str); 3] = [("name", name), ("job", &format!("restore-{kind}")), ("id", id)];
        buttons::render_button("volume-job", &fields, "Restore", &question)
    };
    let render_backup = |copy: &&SavedCopy| {
        let started = if copy.by_hand { "a user" } else { "its schedule" };
        let restore = html! { @if may_change { (render_restore("backup", copy)) } };
        (
            copy.id.clone(),
            cells![html! { code { (copy.id) } }, render_time(copy.created, "full"), started, restore],
        )
    };
    let render_snapshot = |copy: &&SavedCopy| {
        let question = format!("Delete snapshot {} of {name}? Its data is lost.", copy.id);
        let fields: [(&str, &str); 3] = [("name", name), ("job", "remove-snapshot"), ("id", &copy.id)];
        let actions = html! {
            @if may_change {
                (render_restore("snapshot", copy))
                (buttons::render_button("volume-job", &fields, "Delete", &question))
            }
        };
        (copy.id.clone(), cells![html! { code { (copy.id) } }, render_time(copy.created, "full"), actions])
    };
    let render_failure = |status: &tonic::Status| {
        html! {
            p .card .empty .reason { "The list cannot be read: " (clean_output(status.message())) }
        }
    };
    html! {
        div #copies .stacked {
            section #backups {
                h2 { "Backups" }
                @match backups {
                    Ok(copies) => (backup_table.render(&Vec::from_iter(copies.iter().rev()), render_backup)),
                    Err(status) => (render_failure(status)),
                }
            }
            section #snapshots {
                h2 { "Snapshots" }
                @match snapshots {
                    Ok(copies) =>
                        (snapshot_table.render(&Vec::from_iter(copies.iter().rev()), render_snapshot)),
                    Err(status) => (render_failure(status)),
                }
            }
        }
    }
}
