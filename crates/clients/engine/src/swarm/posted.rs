//! Lets Docker's clients read a service's spec exactly as they posted it.
//!
//! Wharf stores its own spec, and converting that back does not give the same JSON: variables are sorted, for
//! example, and times are rounded to milliseconds. So `encode` stores a list of differences between the
//! converted spec ("shown") and the client's spec ("posted"), and `restore` applies them when the service is
//! read. A difference applies only while the shown value is still the same, so later changes by `wharf` and
//! rollbacks are visible.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::schema::ServiceSpec;
use crate::error::ApiError;
use crate::images::short_name;
use crate::redact::has_hidden_part;

/// Largest size of the stored differences in bytes. If they are larger, none are stored, and clients read the
/// settings in Wharf's form.
const MAX_SIZE: usize = 100 << 10;
/// Stored text if there are no differences. It is not empty, because an empty text means that no client of
/// Docker has written the spec.
const NONE: &str = "[]";
/// Names of the fields that lead to the image.
const IMAGE_PATH: [&str; 3] = ["TaskTemplate", "ContainerSpec", "Image"];

/// Setting that a client wrote in another form.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Difference {
    /// Names of the fields that lead to the setting.
    path: Vec<String>,
    /// Value that Wharf's spec gives; `null` if it is absent.
    shown: Value,
    /// Value that the client wrote.
    posted: Value,
}

/// Returns the differences between a spec as it is shown and as a client wrote it.
pub(super) fn encode(shown: &ServiceSpec, posted: &ServiceSpec) -> Result<String, ApiError> {
    let mut differences = Vec::new();
    find_differences(&mut Vec::new(), &to_value(shown)?, &to_value(posted)?, &mut differences);
    let encoded = to_value(&differences)?.to_string();
    Ok(if encoded.len() > MAX_SIZE { NONE.to_owned() } else { encoded })
}

/// Returns the spec as the client wrote it. `encoded` is empty if no client of Docker did.
pub(super) fn restore(shown: ServiceSpec, encoded: &str) -> ServiceSpec {
    apply_all(shown, serde_json::from_str(encoded).unwrap_or_default())
}

/// Works like `restore`, except for the settings that the client left out: they keep the values of Wharf's
/// spec instead of being removed.
pub(super) fn restore_with_defaults(shown: ServiceSpec, encoded: &str) -> ServiceSpec {
    let mut differences: Vec<Difference> = serde_json::from_str(encoded).unwrap_or_default();
    differences.retain(|difference| !difference.posted.is_null());
    apply_all(shown, differences)
}

/// Returns the name of a service's image as the client wrote it. `image` is the name in Wharf's spec, and
/// `encoded` the stored differences. If no difference applies to this image, returns the short form of
/// `image`.
#[must_use]
pub fn read_image_name(image: &str, encoded: &str) -> String {
    let shown = short_name(image);
    let differences: Vec<Difference> = serde_json::from_str(encoded).unwrap_or_default();
    let mut differences = differences.into_iter();
    let written = differences.find(|difference| difference.path == IMAGE_PATH && difference.shown == shown);
    match written.map(|difference| difference.posted) {
        Some(Value::String(name)) => name,
        _ => shown,
    }
}

/// Removes the stored differences that may contain passwords, so that clients see Wharf's description of
/// these settings instead. `shows_labels` keeps those of labels. Invalid JSON becomes empty.
#[must_use]
pub fn redact_written_settings(encoded: &str, shows_labels: bool) -> String {
    let Ok(mut differences) = serde_json::from_str::<Vec<Difference>>(encoded) else { return String::new() };
    differences.retain(|Difference { path, shown, posted }| {
        !has_hidden_part(path, shown, shows_labels) && !has_hidden_part(path, posted, shows_labels)
    });
    serde_json::to_string(&differences).unwrap_or_default()
}

fn apply_all(shown: ServiceSpec, differences: Vec<Difference>) -> ServiceSpec {
    if differences.is_empty() {
        return shown;
    }
    let Ok(mut value) = to_value(&shown) else { return shown };
    for difference in differences {
        apply_difference(&mut value, difference);
    }
    serde_json::from_value(value).unwrap_or(shown)
}

fn to_value(settings: &impl Serialize) -> Result<Value, ApiError> {
    serde_json::to_value(settings)
        .map_err(|error| ApiError::internal(format!("cannot encode the service: {error}")))
}

/// Compares two JSON values recursively, and appends their differences. `path` leads to these values. Objects
/// are compared field by field, and all other values, including lists, as a whole.
fn find_differences(
    path: &mut Vec<String>,
    shown: &Value,
    posted: &Value,
    differences: &mut Vec<Difference>,
) {
    match (shown, posted) {
        (shown, posted) if shown == posted => {}
        // `Mode` is compared as a whole, too. With one difference per field, a later change of the mode could
        // restore a spec that has two modes.
        (Value::Object(shown), Value::Object(posted)) if *path != ["Mode"] => {
            let only_posted = posted.keys().filter(|key| !shown.contains_key(*key));
            for key in shown.keys().chain(only_posted) {
                let value = |fields: &Map<String, Value>| fields.get(key).cloned().unwrap_or_default();
                path.push(key.clone());
                find_differences(path, &value(shown), &value(posted), differences);
                path.pop();
            }
        }
        _ => {
            let path = path.clone();
            let shown = shown.clone();
            let posted = posted.clone();
            differences.push(Difference { path, shown, posted });
        }
    }
}

/// Replaces the shown value of one setting by the posted value.
fn apply_difference(spec: &mut Value, difference: Difference) {
    let Difference { mut path, shown, posted } = difference;
    let Some(name) = path.pop() else { return };
    let parent = path.iter().try_fold(spec, |value, name| value.get_mut(name));
    let Some(Value::Object(fields)) = parent else { return };
    // The setting has changed since the client wrote it, so the posted value is outdated.
    if fields.get(&name).unwrap_or(&Value::Null) != &shown {
        return;
    }
    if posted.is_null() {
        fields.remove(&name);
    } else {
        fields.insert(name, posted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::schema::{ContainerSpec, UpdateConfig};

    fn spec(change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task_template.container_spec =
            Some(ContainerSpec { env: vec!["A=1".to_owned(), "B=2".to_owned()], ..ContainerSpec::default() });
        spec.update_config = Some(UpdateConfig { parallelism: 1, ..UpdateConfig::default() });
        change(&mut spec);
        spec
    }

    #[test]
    fn clients_read_what_they_wrote_until_it_changes() {
        let shown = spec(|_| ());
        let posted = spec(|spec| {
            spec.update_config = None;
            spec.labels.insert("a.b/c".to_owned(), String::new());
            if let Some(container) = &mut spec.task_template.container_spec {
                container.env.reverse();
                container.init = Some(false);
            }
        });
        let encoded = encode(&shown, &posted).unwrap();
        assert_eq!(restore(shown.clone(), &encoded), posted);
        let changed = spec(|spec| {
            spec.update_config = Some(UpdateConfig { parallelism: 5, ..UpdateConfig::default() });
        });
        let restored = restore(changed.clone(), &encoded);
        assert_eq!(restored.update_config, changed.update_config);
        assert_eq!(restored.task_template, posted.task_template);
        assert_eq!(restore_with_defaults(shown.clone(), &encoded).update_config, shown.update_config);
    }

    #[test]
    fn an_image_has_the_name_that_the_client_wrote() {
        let with_image = |name: &str| {
            spec(|spec| {
                if let Some(container) = &mut spec.task_template.container_spec {
                    name.clone_into(&mut container.image);
                }
            })
        };
        let stored = "r.io:5000/docker/docker.io/library/web:1";
        let encoded = encode(&with_image(stored), &with_image("web:1")).unwrap();
        assert_eq!(read_image_name(stored, &encoded), "web:1");
        assert_eq!(read_image_name("docker.io/library/web:2", &encoded), "web:2");
    }

    #[test]
    fn viewers_get_no_difference_with_a_password() {
        let shown = spec(|_| ());
        let posted = spec(|spec| {
            // A value that is the name of a hidden field hides nothing.
            spec.name = "Env".to_owned();
            spec.labels.insert("token".to_owned(), "of-a-label".to_owned());
            if let Some(container) = &mut spec.task_template.container_spec {
                container.env = vec!["KEY=of-a-variable".to_owned()];
            }
        });
        let encoded = encode(&shown, &posted).unwrap();
        for shows_labels in [false, true] {
            let redacted = redact_written_settings(&encoded, shows_labels);
            assert!(!redacted.contains("of-a-variable") && !redacted.contains("A=1"), "{redacted}");
            assert_eq!(redacted.contains("of-a-label"), shows_labels, "{redacted}");
            assert_eq!(restore(shown.clone(), &redacted).name, "Env");
        }
    }

    #[test]
    fn equal_and_large_specs_store_nothing() {
        let shown = spec(|_| ());
        assert_eq!(encode(&shown, &shown).unwrap(), NONE);
        let large = spec(|spec| spec.name = "x".repeat(MAX_SIZE));
        assert_eq!(encode(&shown, &large).unwrap(), NONE);
        for text in ["", "[]", "{", "[{\"path\":[],\"shown\":1,\"posted\":2}]"] {
            assert_eq!(restore(shown.clone(), text), shown, "{text}");
        }
    }
}
