//! The page on which admins set up the cluster's repository for backups.

use maud::{Markup, html};
use wharf_client::repository::MIN_PASSWORD_CHARS;
use wharf_proto::v1::{ClusterRepository, EndedVolumeJob, GetClusterRepositoryRequest, VolumeJobProgress};
use wharf_replicated::{access::Action, backup::NIGHTLY_SCHEDULE};
use wharf_units::text::clean_output;

use super::{View, jobs::render_schedule, volume::read_jobs};
use crate::{
    api::{Result, Visitor},
    html::{Tone, buttons, fields::Field, render_age, render_heading, render_state},
};

/// Name in the form, label, and beginning of the location for each kind of repository.
pub(crate) const KINDS: [(&str, &str, &str); 3] =
    [("s3", "S3", "s3:"), ("sftp", "SFTP", "sftp:"), ("directory", "Directory", "")];

/// The field cannot have the attribute `required`, because it is hidden for the other kinds of storage.
const HOST_KEYS_HINT: &str = "Required. Paste the lines that ssh-keyscan -p PORT HOST prints.";
/// Kind of the job that the form starts. Its failure says nothing about the present repository.
const CHANGE_JOB: &str = "change of the repository";

pub(crate) async fn fetch(visitor: &Visitor) -> Result<ClusterRepository> {
    Ok(visitor.api().get_cluster_repository(GetClusterRepositoryRequest {}).await?.into_inner())
}

pub(super) async fn load(visitor: &Visitor) -> Result<View> {
    visitor.require(Action::Manage)?;
    let (repository, jobs) = tokio::try_join!(fetch(visitor), read_jobs(visitor))?;
    let summary = if repository.policy.is_some() && repository.volume_schedule.is_none() {
        "The cluster saves its state there. The nightly backups of volumes are off."
    } else {
        "The cluster saves its state there each hour, and each written volume each night."
    };
    let refusal = find_failure(&jobs).filter(|job| job.kind == CHANGE_JOB);
    let content = html! {
        (render_heading("Repository for backups", summary))
        (render_work(&jobs))
        @if let Some(policy) = &repository.policy {
            dl #facts .card .facts {
                dt { "Location" } dd { code { (policy.repository) } }
                (render_facts(&repository))
            }
            div .actions {
                (buttons::render_button("back-up-state", &[], "Back up the state now", "Back up the cluster's state now?"))
                (buttons::render_volume_backups(repository.volume_schedule.is_none()))
            }
            details #change-repository .adder open[refusal.is_some()] {
                summary .button { "Change the repository" }
                (render_form(&policy.repository, refusal))
            }
        } @else {
            (render_form("", refusal))
        }
    };
    Ok(View::new("Repository for backups", "jobs", content))
}

/// Returns the last job on the repository itself if it has failed and none runs. Such jobs have no volumes.
fn find_failure(jobs: &VolumeJobProgress) -> Option<&EndedVolumeJob> {
    let is_idle = jobs.jobs.iter().all(|job| !job.volumes.is_empty());
    let last = jobs.ended_jobs.iter().rfind(|job| job.volumes.is_empty());
    last.filter(|job| is_idle && !job.failure.is_empty())
}

/// Renders the running job on the repository itself, or else a failure that the form does not show.
fn render_work(jobs: &VolumeJobProgress) -> Markup {
    let running = jobs.jobs.iter().find(|job| job.volumes.is_empty());
    let failed = find_failure(jobs).filter(|job| job.kind != CHANGE_JOB);
    html! {
        @if let Some(job) = running {
            p #work .card .rollout {
                (render_state(Tone::Busy, &job.kind)) ", began " (render_age(job.started)) small { (job.step) }
            }
        } @else if let Some(job) = failed {
            div #failure .card .problem .bad {
                h2 { "The " (job.kind) " has failed " (render_age(job.ended)) }
                p .reason { (clean_output(&job.failure)) }
            }
        }
    }
}

fn render_facts(repository: &ClusterRepository) -> Markup {
    html! {
        dt { "Last backup of the state" }
        dd {
            @if let Some(failed) = &repository.failed_backup {
                p {
                    (render_state(Tone::Bad, "failed")) " " (render_age(failed.at))
                    small { (clean_output(&failed.message)) }
                }
            }
            @if let Some(last) = &repository.last_backup {
                p {
                    (render_state(if last.message.is_empty() { Tone::Good } else { Tone::Warning }, "saved"))
                    " " (render_age(last.at))
                    @if !last.message.is_empty() { small { (clean_output(&last.message)) } }
                }
            }
        }
        dt { "Backups of volumes" }
        dd {
            @match &repository.volume_schedule {
                Some(schedule) if schedule.cron == NIGHTLY_SCHEDULE => { "each night at 03:00 UTC" }
                Some(schedule) => { (render_schedule(Some(schedule))) }
                None => { "only where a Compose file has a schedule" }
            }
            " · " a href="jobs#backups" { "Show them" }
        }
    }
}

/// Renders the form, with the present `location` or an empty one. The style sheet shows only the fields of
/// the chosen kind. `refusal` is for an attempt whose answer the browser has not waited for.
fn render_form(location: &str, refusal: Option<&EndedVolumeJob>) -> Markup {
    let present = KINDS.iter().find_map(|(kind, _, prefix)| Some((*kind, location.strip_prefix(prefix)?)));
    let (chosen, address) = present.filter(|(_, address)| !address.is_empty()).unwrap_or(("s3", ""));
    let render_location = |kind, label, example, hint| {
        let field = Field::new(kind, label).with_placeholder(example).with_hint(hint);
        field.render_text(if kind == chosen { address } else { "" })
    };
    let password_hint = format!(
        "At least {MIN_PASSWORD_CHARS} characters. An existing repository needs the one that it has."
    );
    html! {
        form #repository-form .card .form method="post" action="set-repository" data-reset {
            @if !location.is_empty() {
                p #switch-warning {
                    (render_state(Tone::Warning, "After a change, earlier backups are no longer offered."))
                    " With another location, they stay in " code { (location) } ", so keep its password."
                }
            }
            fieldset .kinds {
                legend { "Kind of storage" }
                @for (kind, label, _) in KINDS {
                    label .check { input type="radio" name="kind" value=(kind) checked[kind == chosen]; (label) }
                }
            }
            div .form data-kind="s3" {
                (render_location(
                    "s3",
                    "Address with the bucket",
                    "https://s3.example.org/backups/wharf",
                    "A missing bucket is created.",
                ))
                div .pair {
                    (Field::new("access_key", "Access key").render_text(""))
                    (Field::new("secret_key", "Secret key").render_password())
                }
            }
            div .form data-kind="sftp" {
                (render_location(
                    "sftp",
                    "User, server and path",
                    "backup@nas.example.org:/srv/wharf",
                    "For another port: //USER@HOST:PORT//PATH",
                ))
                (Field::new("ssh_key", "Private SSH key").with_hint("It must have no passphrase.").render_lines())
                (Field::new("known_hosts", "Keys of the server").with_hint(HOST_KEYS_HINT).render_lines())
            }
            div .form data-kind="directory" {
                (render_location(
                    "directory",
                    "Path",
                    "/mnt/nas/wharf",
                    "All nodes must mount it from another machine. A node's own disk is lost together with its data.",
                ))
            }
            div .pair {
                (Field::new("password", "Password").required().with_hint(&password_hint).render_password())
                (Field::new("repeated", "Password again").required().render_password())
            }
            label .check {
                input type="checkbox" required;
                "I keep this password outside of the cluster. Nobody can read the backups without it."
            }
            p #refusal .refusal role="alert" data-keep {}
            @if let Some(job) = refusal {
                p #last-refusal .refusal {
                    "Last attempt, " (render_age(job.ended)) ": " (clean_output(&job.failure))
                }
            }
            div .actions { button .primary { "Test and save" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_change_is_shown_at_the_form_only() {
        let job = EndedVolumeJob {
            kind: CHANGE_JOB.to_owned(),
            failure: "no route".to_owned(),
            ..Default::default()
        };
        let jobs = VolumeJobProgress { ended_jobs: vec![job], ..Default::default() };
        assert_eq!(render_work(&jobs).into_string(), "");
        assert!(render_form("/mnt/a", find_failure(&jobs)).into_string().contains("no route"));
    }

    #[test]
    fn only_a_change_warns_of_earlier_backups() {
        let warns = |location| render_form(location, None).into_string().contains("no longer offered");
        assert!(warns("/mnt/a") && !warns(""));
    }
}
