//! Backups and drivers of volumes.

use wharf_compose::Volume;

use crate::common::{Files, load_all};

/// Loads a file with this volume and the secret `word`. Returns the volume, or the errors.
fn load(volume: &str) -> Result<Volume, String> {
    let text = format!(
        "services: {{a: {{image: a}}}}\nsecrets: {{word: {{external: true}}}}\nvolumes: {{data: {volume}}}"
    );
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    Ok(loaded.project.volumes["data"].clone())
}

#[test]
fn a_plugin_can_have_any_options() {
    let volume = load("{driver: rclone, driver_opts: {remote: 'box:data', allow_other: true}}").unwrap();
    assert_eq!((volume.plugin(), &*volume.driver_opts["allow_other"]), (Some("rclone"), "true"));
    assert!(load("{driver: rclone, name: 'data-{{.Task.Slot}}'}").unwrap_err().contains("placeholder"));
}

#[test]
fn a_standby_needs_a_plain_volume_and_a_limit_that_it_can_keep() {
    let read_limit = |volume: &str| load(volume).map(|volume| volume.standby.unwrap().max_loss.0);
    assert_eq!(read_limit("{x-wharf-standby: {}}"), Ok(60_000));
    assert_eq!(read_limit("{x-wharf-standby: {max_loss: 15s}}"), Ok(15_000));
    assert!(read_limit("{x-wharf-standby: {max_loss: 14s}}").unwrap_err().contains("at least 15s"));
    assert_eq!(read_limit("{driver_opts: {size: 1G}, x-wharf-standby: {}}"), Ok(60_000));
    assert!(
        read_limit("{driver_opts: {device: /srv}, x-wharf-standby: {}}").unwrap_err().contains("driver_opts")
    );
}

#[test]
fn settings_with_which_no_backup_would_be_made_are_errors() {
    let valid = "repository: /backups, secrets: {password: word}";
    let policy = load(&format!("{{x-wharf-backup: {{{valid}, schedule: '@daily', keep: {{daily: 7}}}}}}"))
        .unwrap()
        .backup
        .unwrap();
    assert_eq!((policy.schedule.unwrap().cron.as_str(), policy.keep["daily"]), ("@daily", 7));
    for (beside, settings, expected) in [
        ("", "repository: /backups", "has no password"),
        ("", "secrets: {password: word}", "has no key repository"),
        ("", "repository: backups, secrets: {password: word}", "must be an absolute path"),
        ("", "repository: /backups, secrets: {password: hunter2}", "is not the name of a secret"),
        ("", &format!("{valid}, keep: {{daily: 0}}"), "keep.daily"),
        ("", &format!("{valid}, keep: {{dayly: 7}}"), "dayly"),
        ("", &format!("{valid}, schedule: nightly"), "is not a valid schedule"),
        ("driver: rclone,", valid, "is not possible with a driver"),
        ("external: true,", valid, "cannot be combined with external"),
        ("driver_opts: {type: tmpfs, device: tmpfs},", valid, "is not possible with a driver"),
    ] {
        let error = load(&format!("{{{beside} x-wharf-backup: {{{settings}}}}}")).unwrap_err();
        assert!(error.contains(expected), "{settings}: {error}");
    }
}

#[test]
fn volumes_of_slots_and_directories_of_nodes_can_have_backups() {
    for beside in ["name: 'data-{{.Task.Slot}}'", "driver_opts: {type: none, o: bind, device: /srv/data}"] {
        assert!(load(&format!("{{{beside}, x-wharf-backup: {{}}}}")).unwrap().backup.is_some(), "{beside}");
    }
}

#[test]
fn backups_without_a_repository_use_that_of_the_cluster() {
    let policy = load("{x-wharf-backup: {schedule: '@daily'}}").unwrap().backup.unwrap();
    assert!(policy.uses_cluster_repository() && policy.secrets.is_empty() && policy.schedule.is_some());
}

#[test]
fn a_volume_can_decline_backups() {
    assert!(load("{x-wharf-backup: false}").unwrap().backup.unwrap().is_off);
    assert_eq!(load("{driver: rclone, x-wharf-backup: false}").unwrap().backup, None);
    assert!(load("{x-wharf-backup: true}").unwrap_err().contains("a mapping"));
}

#[test]
fn a_volume_with_a_limit_can_have_backups() {
    let backup = "x-wharf-backup: {repository: /backups, secrets: {password: word}}";
    assert!(load(&format!("{{driver_opts: {{size: 10G}}, {backup}}}")).unwrap().backup.is_some());
    for (volume, expected) in [
        ("{driver_opts: {size: much}}", "size must be at least 1M"),
        ("{driver_opts: {size: 1G, type: tmpfs, device: tmpfs}}", "cannot be combined"),
        ("{driver_opts: {size: 1G}, name: 'data-{{.Task.Slot}}'}", "placeholder"),
    ] {
        assert!(load(volume).unwrap_err().contains(expected), "{volume}");
    }
}
