//! Schedules of jobs.

use wharf_compose::{Deploy, DeployMode};
use wharf_model::{Overlap, RestartCondition, Schedule, ids::Millis};

use crate::common::{Files, load_all};

/// Loads a file with a service that has this section `deploy`. Returns the section and the warnings, or the
/// errors.
fn load(deploy: &str) -> Result<(Deploy, String), String> {
    let text = format!("services: {{job: {{image: a, deploy: {deploy}}}}}");
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    let warnings = loaded.warnings.iter().map(ToString::to_string).collect();
    Ok((loaded.project.services["job"].deploy.clone(), warnings))
}

fn schedule(cron: &str, time_zone: &str, overlap: Overlap) -> Schedule {
    Schedule { cron: cron.to_owned(), time_zone: time_zone.to_owned(), overlap, ..Schedule::default() }
}

#[test]
fn a_schedule_makes_a_job_that_is_not_restarted() {
    let (short, warnings) = load("{x-wharf-schedule: '@daily'}").unwrap();
    assert_eq!((short.schedule, &*warnings), (Some(schedule("@daily", "", Overlap::Skip)), ""));
    assert_eq!(
        (short.mode, short.restart_policy.unwrap().condition),
        (DeployMode::ReplicatedJob, RestartCondition::None)
    );
    let (long, _) = load(
        "{mode: global, restart_policy: {max_attempts: 2}, \
         x-wharf-schedule: {cron: 30 2 * * *, time_zone: Asia/Tokyo, overlap: wait, start_deadline: 1h, suspended: true}}",
    )
    .unwrap();
    let expected = Schedule {
        start_deadline: Some(Millis(3_600_000)),
        suspended: true,
        ..schedule("30 2 * * *", "Asia/Tokyo", Overlap::Wait)
    };
    assert_eq!(long.schedule, Some(expected));
    assert_eq!(
        (long.mode, long.restart_policy.unwrap().condition),
        (DeployMode::GlobalJob, RestartCondition::OnFailure)
    );
}

#[test]
fn a_schedule_does_not_change_the_restarts_of_other_services() {
    let text = "services: {setup: {image: a}, job: {image: a, deploy: {x-wharf-schedule: '@daily'}}}";
    let project = load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"]).unwrap().project;
    assert_eq!(project.services["setup"].deploy.restart_policy, None);
}

#[test]
fn the_labels_of_swarm_cronjob_are_a_schedule() {
    let with_labels = |labels: &str| load(&format!("{{replicas: 0, labels: [a=b, {labels}]}}")).unwrap();
    let (job, warnings) = with_labels("swarm.cronjob.enable=true, swarm.cronjob.schedule=0 0 2 * * 0");
    assert_eq!(job.schedule, Some(schedule("0 0 2 * * 0", "", Overlap::Replace)));
    assert_eq!((job.replicas, job.labels.len()), (Some(1), 1));
    assert!(warnings.contains("is in UTC"), "{warnings}");
    let (job, warnings) = with_labels(
        "swarm.cronjob.enable=true, swarm.cronjob.schedule=CRON_TZ=Europe/Paris @hourly, \
         swarm.cronjob.skip-running=true, swarm.cronjob.replicas=3",
    );
    assert_eq!(job.schedule, Some(schedule("@hourly", "Europe/Paris", Overlap::Skip)));
    assert_eq!((job.replicas, &*warnings), (Some(3), ""));
    let (disabled, _) = with_labels("swarm.cronjob.enable=false, swarm.cronjob.schedule=@hourly");
    assert_eq!((disabled.schedule, disabled.replicas), (None, Some(0)));
}

#[test]
fn errors_name_the_key_and_the_cause() {
    for (section, expected) in [
        ("'30 2 * *'", "x-wharf-schedule: \"30 2 * *\" is not a valid schedule: it needs 5 fields"),
        ("{cron: '@daily', time_zone: Berlin}", "time_zone: \"Berlin\" is not a known time zone"),
        ("{cron: 'TZ=UTC @daily', time_zone: UTC}", "time_zone: is also set in cron"),
        ("{cron: '@daily', timezone: UTC}", "did you mean \"time_zone\"?"),
        ("{cron: '@daily', start_deadline: 0s}", "start_deadline: is shorter than 1s"),
        ("{overlap: wait}", "has no key cron"),
    ] {
        let error = load(&format!("{{x-wharf-schedule: {section}}}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn parameters_make_a_job_that_runs_on_request() {
    let (job, warnings) = load("{replicas: 3, x-wharf-parameters: [FILE, SIZE]}").unwrap();
    assert_eq!((job.parameters.join(" "), job.replicas, &*warnings), ("FILE SIZE".to_owned(), Some(3), ""));
    assert_eq!(
        (job.mode, job.restart_policy.unwrap().condition),
        (DeployMode::ReplicatedJob, RestartCondition::None)
    );
    for (deploy, reason) in [
        ("{x-wharf-parameters: [A=1]}", "is not the name of a parameter"),
        ("{x-wharf-parameters: {A: 1}}", "needs a list of names"),
        ("{x-wharf-parameters: []}", "needs a list of names"),
        ("{x-wharf-parameters: [A], mode: global}", "not possible for a global service"),
        ("{x-wharf-parameters: [A], x-wharf-schedule: '@daily'}", "cannot be combined with a schedule"),
    ] {
        let error = load(deploy).unwrap_err();
        assert!(error.contains(reason), "{deploy}: {error}");
    }
}
