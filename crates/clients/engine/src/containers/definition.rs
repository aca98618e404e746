//! Complete settings of a container: the request, and what the image adds to it. The settings are stored with
//! the container, so that `docker inspect` returns them even if the image is gone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::request::{Config, Endpoint, Healthcheck, HostConfig};
use crate::{error::ApiError, json};

/// Settings of a container, as inspect returns them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Definition {
    pub(crate) config: Config,
    pub(crate) host_config: HostConfig,
    /// Settings in each of the cluster's networks, by the name that the request used.
    pub(crate) networks: BTreeMap<String, Endpoint>,
    /// Docker's id of the image.
    pub(crate) image_id: String,
}

/// Part of a definition that lists of containers show. It is stored separately, beside the definition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    /// Name of the image in the request.
    pub(crate) image: String,
    pub(crate) image_id: String,
    /// Entrypoint and command.
    pub(crate) command: String,
    pub(crate) network_mode: String,
    /// Exposed ports: `80/tcp`.
    pub(crate) ports: Vec<String>,
}

/// Longest command in a list, in bytes.
const MAX_COMMAND_LENGTH: usize = 512;

impl Definition {
    /// Encodes the definition for storage. Values that are the default are omitted, because the definition is
    /// part of the cluster's replicated state.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, ApiError> {
        let mut parts = Map::new();
        parts.insert("config".to_owned(), without_defaults(&self.config)?);
        parts.insert("host".to_owned(), without_defaults(&self.host_config)?);
        parts.insert("image".to_owned(), Value::from(self.image_id.as_str()));
        let mut networks = Map::new();
        for (name, endpoint) in &self.networks {
            networks.insert(name.clone(), without_defaults(endpoint)?);
        }
        parts.insert("networks".to_owned(), Value::Object(networks));
        Ok(Value::Object(parts).to_string().into_bytes())
    }

    /// Decodes a stored definition. Returns `None` if the text is invalid or empty. It is empty for
    /// containers of `wharf run`, and in lists of the cluster's services.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Stored {
            config: Config,
            host: HostConfig,
            image: String,
            networks: BTreeMap<String, Endpoint>,
        }
        if stored.is_empty() {
            return None;
        }
        let Stored { config, host, image, networks } = json::parse(stored).ok()?;
        Some(Definition { config, host_config: host, networks, image_id: image })
    }

    /// Returns the program with its arguments.
    pub(crate) fn command_line(&self) -> Vec<&str> {
        let words = self.config.entrypoint.iter().chain(&self.config.cmd).flatten();
        words.map(String::as_str).collect()
    }

    /// Returns the part that lists show.
    pub(crate) fn summary(&self) -> Summary {
        let mut command = join_words(self.command_line());
        if command.len() > MAX_COMMAND_LENGTH {
            let end = (0..=MAX_COMMAND_LENGTH).rev().find(|end| command.is_char_boundary(*end)).unwrap_or(0);
            command.truncate(end);
        }
        Summary {
            image: self.config.image.clone(),
            image_id: self.image_id.clone(),
            command,
            network_mode: self.host_config.network_mode.clone(),
            ports: self.config.exposed_ports.iter().flat_map(|ports| ports.keys().cloned()).collect(),
        }
    }
}

/// Joins the words of a command for a list. As in Docker, arguments with spaces have quotes.
pub(super) fn join_words<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let quote = |(index, word): (usize, &str)| {
        if index > 0 && word.contains(' ') { format!("'{word}'") } else { word.to_owned() }
    };
    words.into_iter().enumerate().map(quote).collect::<Vec<_>>().join(" ")
}

/// Converts settings to JSON without the fields that have their default value.
fn without_defaults<T: Default + Serialize + DeserializeOwned>(settings: &T) -> Result<Value, ApiError> {
    let encode = |settings: &T| {
        serde_json::to_value(settings)
            .map_err(|error| ApiError::internal(format!("cannot encode the settings: {error}")))
    };
    let mut value = encode(settings)?;
    let default = encode(&T::default())?;
    if let (Value::Object(fields), Value::Object(defaults)) = (&mut value, &default) {
        fields.retain(|name, value| defaults.get(name) != Some(&*value));
    }
    Ok(value)
}

/// Adds the settings of the image to the settings of the request, as Docker does: the request has priority,
/// and lists of variables, ports, volumes and labels are combined.
pub(crate) fn add_image_settings(config: &mut Config, image: Config) {
    let fill_if_empty = |text: &mut String, image_text: String| {
        if text.is_empty() {
            *text = image_text;
        }
    };
    fill_if_empty(&mut config.user, image.user);
    fill_if_empty(&mut config.working_dir, image.working_dir);
    fill_if_empty(&mut config.stop_signal, image.stop_signal);
    // Ports and volumes are sets, so the result is their union.
    for (set, image_set) in
        [(&mut config.exposed_ports, image.exposed_ports), (&mut config.volumes, image.volumes)]
    {
        if let Some(image_set) = image_set
            && !image_set.is_empty()
        {
            set.get_or_insert_default().extend(image_set);
        }
    }
    add_image_environment(config.env.get_or_insert_default(), image.env.unwrap_or_default());
    for (key, value) in image.labels {
        config.labels.entry(key).or_insert(value);
    }
    add_image_command(config, image.entrypoint, image.cmd);
    config.healthcheck = match (config.healthcheck.take(), image.healthcheck) {
        (Some(check), Some(default)) => Some(add_image_healthcheck(check, default)),
        (check, default) => check.or(default),
    };
    if config.shell.is_none() {
        config.shell = image.shell;
    }
}

/// Appends the variables (`NAME=VALUE`) of the image that the request does not set.
fn add_image_environment(env: &mut Vec<String>, image_env: Vec<String>) {
    let extract_name = |variable: &str| variable.split('=').next().unwrap_or_default().to_owned();
    let requested_names: Vec<String> = env.iter().map(|variable| extract_name(variable)).collect();
    env.extend(image_env.into_iter().filter(|variable| !requested_names.contains(&extract_name(variable))));
}

/// Takes the entrypoint and command from the image as Docker does. This depends on the request's entrypoint:
///
/// * Absent: the image's entrypoint is used, and also its command unless the request has one.
/// * An empty list: there is no entrypoint. The image's command is used unless the request has one.
/// * `[""]`: there is no entrypoint, and the image's command is not used.
/// * A program: the image's command is not used, because it has the arguments for another program.
fn add_image_command(
    config: &mut Config,
    image_entrypoint: Option<Vec<String>>,
    image_cmd: Option<Vec<String>>,
) {
    if config.entrypoint.as_ref().is_none_or(Vec::is_empty) {
        if config.cmd.as_ref().is_none_or(Vec::is_empty) {
            config.cmd = image_cmd;
        }
        if config.entrypoint.is_none() {
            config.entrypoint = image_entrypoint;
        }
    }
    if config.entrypoint.as_ref().is_some_and(|words| words.iter().all(String::is_empty)) {
        config.entrypoint = None;
    }
}

/// Fills the fields that a request's health check leaves empty or 0 with the values of the image's check.
fn add_image_healthcheck(check: Healthcheck, image: Healthcheck) -> Healthcheck {
    let or_image = |value: i64, default: i64| if value == 0 { default } else { value };
    Healthcheck {
        test: check.test.filter(|test| !test.is_empty()).or(image.test),
        interval: or_image(check.interval, image.interval),
        timeout: or_image(check.timeout, image.timeout),
        start_period: or_image(check.start_period, image.start_period),
        start_interval: or_image(check.start_interval, image.start_interval),
        retries: or_image(check.retries, image.retries),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn config(value: &Value) -> Config {
        json::parse(value.to_string().as_bytes()).unwrap()
    }

    fn merged(request: &Value, image: &Value) -> Config {
        let mut merged = config(request);
        add_image_settings(&mut merged, config(image));
        merged
    }

    #[test]
    fn a_stored_definition_is_returned_unchanged() {
        let definition = Definition {
            config: config(&json!({ "Image": "web", "Cmd": ["a"], "Labels": { "x": "" }, "StopTimeout": 0 })),
            host_config: json::parse(
                br#"{"Init":false,"PidsLimit":0,"Binds":["/a:/b"],"Dns":[],"Memory":5}"#,
            )
            .unwrap(),
            networks: BTreeMap::from([(
                "back".to_owned(),
                Endpoint { gw_priority: 3, ..Endpoint::default() },
            )]),
            image_id: "sha256:1".to_owned(),
        };
        let stored = definition.encode().unwrap();
        assert!(stored.len() < 300, "defaults are omitted: {}", String::from_utf8_lossy(&stored));
        assert_eq!(Definition::decode(&stored), Some(definition));
        assert_eq!(Definition::decode(b""), None);
        assert_eq!(Definition::decode(b"{"), None);
    }

    #[test]
    fn arguments_with_spaces_have_quotes_in_lists() {
        let config = config(&json!({ "Cmd": ["/my sh", "-c", "echo a"] }));
        let definition = Definition { config, ..Definition::default() };
        assert_eq!(definition.summary().command, "/my sh -c 'echo a'");
    }

    #[test]
    fn settings_of_the_image_complete_the_request() {
        let image = json!({
            "User": "web", "WorkingDir": "/srv", "Env": ["PATH=/bin", "A=1"], "Cmd": ["-v"], "Entrypoint": ["/run"],
            "ExposedPorts": { "80/tcp": {} }, "Volumes": { "/data": {} }, "Labels": { "a": "1", "b": "1" },
            "Healthcheck": { "Test": ["CMD", "x"], "Interval": 5 }
        });
        let request = json!({
            "Env": ["A=2"], "Labels": { "a": "2" }, "ExposedPorts": { "81/tcp": {} }, "Healthcheck": { "Retries": 2 }
        });
        let merged = merged(&request, &image);
        assert_eq!((merged.user.as_str(), merged.working_dir.as_str()), ("web", "/srv"));
        assert_eq!(merged.env.unwrap(), ["A=2", "PATH=/bin"]);
        assert_eq!(merged.exposed_ports.unwrap().into_keys().collect::<Vec<_>>(), ["80/tcp", "81/tcp"]);
        assert_eq!(
            merged.labels,
            BTreeMap::from([("a", "2"), ("b", "1")].map(|(a, b)| (a.to_owned(), b.to_owned())))
        );
        let check = merged.healthcheck.unwrap();
        assert_eq!((check.test.unwrap().len(), check.interval, check.retries), (2, 5, 2));
    }

    #[test]
    fn a_new_entrypoint_replaces_the_command_of_the_image() {
        let image = json!({ "Cmd": ["-v"], "Entrypoint": ["/run"] });
        let command = |request: Value| {
            let config = merged(&request, &image);
            Definition { config, ..Definition::default() }.command_line().join(" ")
        };
        assert_eq!(command(json!({})), "/run -v");
        assert_eq!(command(json!({ "Cmd": ["-x"] })), "/run -x");
        assert_eq!(command(json!({ "Entrypoint": ["/sh"] })), "/sh");
        assert_eq!(command(json!({ "Entrypoint": "/sh", "Cmd": "-c" })), "/sh -c");
        assert_eq!(command(json!({ "Entrypoint": [""], "Cmd": ["ls"] })), "ls");
    }
}
