//! Jobs in the labels of ofelia.

use wharf_compose::job_labels::{Labels, ofelia::OfeliaJobs};
use wharf_model::{MountKind, Overlap};

use crate::common::{Files, load_all};

/// Loads a project whose service `web` has these labels, one in each line. Returns its jobs, the labels that
/// stay, and the warnings.
fn load(labels: &str) -> (OfeliaJobs, Labels, String) {
    let labels: String = labels.lines().map(|line| format!("      {}\n", line.trim())).collect();
    let text = format!(
        "name: shop\nservices:\n  db: {{image: a, container_name: postgres}}\n  web:\n    image: a\n    labels:\n{labels}"
    );
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"]).unwrap();
    let web = &loaded.project.services["web"];
    let found = loaded.project.find_ofelia_jobs(web);
    let mut labels = web.container.labels.clone();
    found.remove_labels(&mut labels);
    (found, labels, loaded.warnings.iter().map(ToString::to_string).collect())
}

#[test]
fn a_command_runs_in_the_labelled_service() {
    let job = r#"ofelia.job-exec.clean up.schedule: CRON_TZ=Europe/Berlin 0 0 2 * * 0
        ofelia.job-exec.clean up.command: sh -c 'rm /tmp/*'
        ofelia.job-exec.clean up.Environment: '["A=1", "B=2=3"]'
        ofelia.job-exec.clean up.no-overlap: "true""#;
    let (found, labels, warnings) = load(&format!("ofelia.enabled: 'true'\n{job}"));
    let spec = &found.jobs["web-clean-up"];
    let container = &spec.template.container;
    let schedule = spec.schedule.as_ref().unwrap();
    assert_eq!((container.exec_in.as_deref(), spec.declared_by.as_deref()), (Some("web"), Some("web")));
    assert_eq!(container.command.as_ref().unwrap(), &["sh", "-c", "rm /tmp/*"]);
    assert_eq!((container.user.as_deref(), &*container.environment["B"]), (Some("0"), "2=3"));
    assert_eq!(
        (&*schedule.cron, &*schedule.time_zone, schedule.overlap),
        ("0 0 2 * * 0", "Europe/Berlin", Overlap::Skip)
    );
    assert_eq!((labels.len(), &*warnings), (1, ""));
    assert!(load(job).0.jobs.is_empty(), "ofelia ignores containers without ofelia.enabled");
}

#[test]
fn the_labels_of_ofelias_own_container_can_name_another_one() {
    for name in ["db", "shop-db-1", "shop_db_1", "shop_db", "postgres"] {
        let (found, ..) = load(&format!(
            "ofelia.enabled: 'true'
            ofelia.service: 'true'
            ofelia.job-exec.dump.schedule: '@every 1h'
            ofelia.job-exec.dump.command: pg_dump
            ofelia.job-exec.dump.container: {name}"
        ));
        assert_eq!(found.jobs["web-dump"].template.container.exec_in.as_deref(), Some("db"), "{name}");
    }
}

#[test]
fn other_jobs_get_a_container_of_their_own() {
    let (found, _, warnings) = load(
        r#"ofelia.enabled: "true"
        ofelia.job-run.copy.schedule: "@daily"
        ofelia.job-run.copy.image: tools
        ofelia.job-run.copy.command: cp -a /from /to
        ofelia.job-run.copy.volume: '["shop_data:/from:ro", "/srv/copy:/to"]'
        ofelia.job-run.copy.network: shop_default
        ofelia.job-run.copy.email-to: admin
        ofelia.job-service-run.mail.schedule: "@every 5m"
        ofelia.job-service-run.mail.image: tools
        ofelia.job-service-run.mail.command: send all"#,
    );
    let copy = &found.jobs["web-copy"].template.container;
    let mail = &found.jobs["web-mail"].template.container;
    assert_eq!(
        (&*copy.image, copy.mounts[0].volume_name(), copy.mounts[0].read_only),
        ("tools", Some("shop_data"), true)
    );
    assert!(matches!(&copy.mounts[1].kind, MountKind::Bind { source, .. } if source == "/srv/copy"));
    assert!(copy.networks.contains_key("shop_default") && copy.entrypoint.is_none());
    assert_eq!(mail.entrypoint.as_ref().unwrap(), &["send", "all"]);
    assert!(
        warnings.contains("schedule: is in UTC") && warnings.contains("email-to: has no effect"),
        "{warnings}"
    );
}

#[test]
fn a_job_that_cannot_run_is_reported_and_left_to_ofelia() {
    for (kind, setting, expected) in [
        ("job-local", "command: date", "compose.yaml:9:"),
        ("job-local", "command: date", "job-local is not supported, so Wharf does not run this job"),
        ("job-exec", "user: www", "ofelia.job-exec.x.command is missing"),
        ("job-exec", "command: echo 'a", "a closing ' is missing"),
        ("job-exec", "container: other", "\"other\" is not a service of this stack"),
        ("job-run", "container: db", "x-wharf-schedule"),
    ] {
        let (found, labels, warnings) = load(&format!(
            "ofelia.enabled: 'true'
            ofelia.service: 'true'
            ofelia.{kind}.x.schedule: '@daily'
            ofelia.{kind}.x.{setting}"
        ));
        assert!(found.jobs.is_empty() && labels.len() == 4 && warnings.contains(expected), "{warnings}");
    }
}

#[test]
fn five_fields_begin_with_the_second_if_the_released_ofelia_accepts_them() {
    for (written, expected, warning) in [
        ("0 15 4 * *", "0 15 4 * * *", "second 0, minute 15, hour 4, day * and month *"),
        ("CRON_TZ=Asia/Tokyo 0 */5 * * *", "0 */5 * * * *", "ofelia 0.4 begin with the minute"),
        ("30 2 * * 0", "30 2 * * 0", "is in UTC"),
        ("30 2 * * MON", "30 2 * * MON", "is in UTC"),
    ] {
        let (found, _, warnings) = load(&format!(
            "ofelia.enabled: 'true'
            ofelia.job-exec.x.schedule: '{written}'
            ofelia.job-exec.x.command: date"
        ));
        assert_eq!(found.jobs["web-x"].schedule.as_ref().unwrap().cron, expected);
        assert!(warnings.contains(warning), "{warnings}");
    }
}
