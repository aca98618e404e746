//! Keeps the settings that a client is too old to know. Clients change a service by sending back the spec
//! that they have parsed, so `docker service scale` would otherwise remove these settings, and replace all
//! tasks.

use serde_json::Value;

use super::schema::ServiceSpec;
use crate::{error::ApiError, version::ApiVersion};

/// Setting that a later version of the API has added.
struct NewerSetting {
    /// Version that added it.
    since: ApiVersion,
    /// JSON pointer to the object that contains it.
    path: &'static str,
    key: &'static str,
}

const fn added_in(version: u16, path: &'static str, key: &'static str) -> NewerSetting {
    NewerSetting { since: ApiVersion(version), path, key }
}

/// Settings of a task that Docker's older clients do not know.
const TASK_SETTINGS: [NewerSetting; 10] = [
    added_in(40, "/ContainerSpec", "Sysctls"),
    added_in(40, "/Placement", "MaxReplicas"),
    added_in(41, "/ContainerSpec", "CapabilityAdd"),
    added_in(41, "/ContainerSpec", "CapabilityDrop"),
    added_in(41, "/ContainerSpec", "Ulimits"),
    added_in(41, "/Resources/Limits", "Pids"),
    added_in(44, "/ContainerSpec/Privileges", "Seccomp"),
    added_in(44, "/ContainerSpec/Privileges", "NoNewPrivileges"),
    added_in(44, "/ContainerSpec/Healthcheck", "StartInterval"),
    added_in(46, "/ContainerSpec", "OomScoreAdj"),
];
/// Settings of a mount that Docker's older clients do not know.
const MOUNT_SETTINGS: [NewerSetting; 6] = [
    added_in(40, "/BindOptions", "NonRecursive"),
    added_in(42, "/BindOptions", "CreateMountpoint"),
    added_in(44, "/BindOptions", "ReadOnlyNonRecursive"),
    added_in(44, "/BindOptions", "ReadOnlyForceRecursive"),
    added_in(45, "/VolumeOptions", "Subpath"),
    added_in(46, "/TmpfsOptions", "Options"),
];
const MOUNTS: &str = "/ContainerSpec/Mounts";

/// Copies the settings that a client with this API `version` cannot know from `shown`, the service's present
/// spec, to `posted`, the spec that the client has sent.
pub(super) fn keep_newer_settings(
    version: ApiVersion,
    shown: &ServiceSpec,
    posted: &mut ServiceSpec,
) -> Result<(), ApiError> {
    let failed = |error: serde_json::Error| ApiError::internal(format!("cannot convert a service: {error}"));
    let before = serde_json::to_value(&shown.task_template).map_err(failed)?;
    let mut after = serde_json::to_value(&posted.task_template).map_err(failed)?;
    let mut is_changed = copy_settings(version, &TASK_SETTINGS, &before, &mut after);
    // Mounts are a list, so each posted mount is first matched with a shown one.
    let shown_mounts = before.pointer(MOUNTS).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    if let Some(Value::Array(posted_mounts)) = after.pointer_mut(MOUNTS) {
        for posted_mount in posted_mounts {
            if let Some(shown_mount) = shown_mounts.iter().find(|mount| is_same_mount(mount, posted_mount)) {
                is_changed |= copy_settings(version, &MOUNT_SETTINGS, shown_mount, posted_mount);
            }
        }
    }
    if is_changed {
        posted.task_template = serde_json::from_value(after).map_err(failed)?;
    }
    Ok(())
}

fn is_same_mount(left: &Value, right: &Value) -> bool {
    ["Type", "Source", "Target"].iter().all(|key| left[key] == right[key])
}

/// Copies each setting that is newer than the client's `version`, set in `from`, and not set in `to`. Returns
/// whether it has copied any.
///
/// If `to` lacks the whole object that contains a setting, such as `Healthcheck`, the client has removed that
/// object on purpose, so the setting is not copied.
fn copy_settings(version: ApiVersion, settings: &[NewerSetting], from: &Value, to: &mut Value) -> bool {
    // A setting that the client has not sent was parsed as its default: `null`, `false` or 0.
    let is_set = |value: &&Value| !value.is_null() && **value != false && **value != 0;
    let mut is_changed = false;
    for NewerSetting { path, key, .. } in settings.iter().filter(|setting| version < setting.since) {
        if let Some(value) = from.pointer(path).and_then(|object| object.get(key)).filter(is_set)
            && let Some(object) = to.pointer_mut(path).and_then(Value::as_object_mut)
            && object.get(*key).filter(is_set).is_none()
        {
            object.insert((*key).to_owned(), value.clone());
            is_changed = true;
        }
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_client_that_knows_a_setting_removes_it() {
        let parse = |container: Value| -> ServiceSpec {
            serde_json::from_value(json!({ "TaskTemplate": { "ContainerSpec": container } })).unwrap()
        };
        let mount = |options: Value| json!([{ "Type": "volume", "Source": "data", "Target": "/d", "VolumeOptions": options }]);
        let shown = parse(json!({
            "Privileges": { "NoNewPrivileges": true, "Seccomp": { "Mode": "unconfined" } },
            "OomScoreAdj": 5,
            "Mounts": mount(json!({ "Subpath": "a" })),
        }));
        let parsed = parse(json!({ "Privileges": {}, "Mounts": mount(json!({})) }));
        for (version, expected) in [(41, &shown), (46, &parsed)] {
            let mut posted = parsed.clone();
            keep_newer_settings(ApiVersion(version), &shown, &mut posted).unwrap();
            assert_eq!(&posted, expected);
        }
    }
}
