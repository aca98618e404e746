//! Client of Docker's protocol for volume plugins, version 1: JSON in POST requests.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use thiserror::Error;
use wharf_model::PluginScope;
use wharf_runtime::api::reports_full_disk;

const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";
/// Timeouts of Docker: for creating and mounting, and for the other calls.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest size of an answer in bytes.
const MAX_ANSWER_SIZE: usize = 16 << 20;
/// Largest number of characters of a plugin's error in a message.
const MAX_ERROR_CHARS: usize = 400;

/// Reason why a call to a plugin has failed.
#[derive(Debug, Error)]
pub(super) enum PluginError {
    /// The failure is definite. The plugin has answered with an error, or its answer is unusable: it is not
    /// JSON, shows that the plugin provides no volumes, or names an invalid mount point. The probe of a new
    /// plugin also reports an invalid plugin file in this way.
    #[error("{0}")]
    Refused(String),
    /// The plugin could not be found or reached, or its answer was incomplete or too large. It may or may not
    /// have executed the call.
    #[error("{0}")]
    NoAnswer(String),
}

impl PluginError {
    /// Converts the error into an `anyhow::Error`. Plugins only send text, so a text about a full disk
    /// becomes an I/O error of the kind `StorageFull`, which callers can recognize.
    pub(super) fn classify(self) -> anyhow::Error {
        match &self {
            PluginError::Refused(reason) if reports_full_disk(reason) => {
                io::Error::new(io::ErrorKind::StorageFull, self).into()
            }
            _ => self.into(),
        }
    }
}

/// Connection to a plugin.
pub(super) struct Plugin {
    pub(super) client: reqwest::Client,
    /// Start of the URL of each call, without a slash at its end.
    pub(super) url: String,
}

impl Plugin {
    /// Fails unless the plugin provides volumes.
    pub(super) async fn activate(&self) -> Result<(), PluginError> {
        let answer = self.call("Plugin.Activate", /* request */ None, SHORT_TIMEOUT).await?;
        let kinds = find_field(&answer, "Implements").as_array();
        if kinds.is_some_and(|kinds| kinds.iter().any(|kind| kind == "VolumeDriver")) {
            Ok(())
        } else {
            Err(PluginError::Refused("it does not provide volumes".to_owned()))
        }
    }

    /// Returns the scope of the volumes. As in Docker, it is local unless the plugin says otherwise.
    pub(super) async fn read_scope(&self) -> Result<PluginScope, PluginError> {
        let answer = match self.call("VolumeDriver.Capabilities", Some(json!({})), SHORT_TIMEOUT).await {
            Err(PluginError::Refused(_)) => Value::Null,
            answer => answer?,
        };
        let scope = find_field(find_field(&answer, "Capabilities"), "Scope").as_str().unwrap_or_default();
        Ok(if scope.eq_ignore_ascii_case("global") { PluginScope::Global } else { PluginScope::Local })
    }

    pub(super) async fn create_if_missing(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(), PluginError> {
        if self.has_volume(name).await? {
            return Ok(());
        }
        match self
            .call("VolumeDriver.Create", Some(json!({ "Name": name, "Opts": options })), LONG_TIMEOUT)
            .await
        {
            // Another node may have created the volume since the check above.
            Err(PluginError::Refused(_)) if self.has_volume(name).await? => Ok(()),
            created => created.map(drop),
        }
    }

    async fn has_volume(&self, name: &str) -> Result<bool, PluginError> {
        match self.call("VolumeDriver.Get", Some(json!({ "Name": name })), SHORT_TIMEOUT).await {
            // The protocol has no other way to say that a volume does not exist.
            Err(PluginError::Refused(_)) => Ok(false),
            answer => Ok(find_field(&answer?, "Volume").is_object()),
        }
    }

    /// Mounts a volume, and returns the path in the answer, which may be empty.
    pub(super) async fn mount(&self, name: &str, id: &str) -> Result<PathBuf, PluginError> {
        let answer =
            self.call("VolumeDriver.Mount", Some(json!({ "Name": name, "ID": id })), LONG_TIMEOUT).await?;
        Ok(find_mount_point(&answer))
    }

    /// Returns the directory of a mounted volume, and fails if the agent cannot use it. `path` is the result
    /// of [`Plugin::mount`]; if it is empty, the plugin is asked for the directory.
    pub(super) async fn check_mount_point(
        &self,
        name: &str,
        mut path: PathBuf,
    ) -> Result<PathBuf, PluginError> {
        if path.as_os_str().is_empty() {
            path = find_mount_point(
                &self.call("VolumeDriver.Path", Some(json!({ "Name": name })), SHORT_TIMEOUT).await?,
            );
        }
        let reason = match tokio::fs::metadata(&path).await {
            Ok(metadata) if metadata.is_dir() && path.is_absolute() => return Ok(path),
            Ok(_) => "it is no absolute path of a directory".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(PluginError::Refused(format!(
            "it has mounted the volume at {path:?}, which the agent cannot use: {reason}"
        )))
    }

    pub(super) async fn unmount(&self, name: &str, id: &str) -> Result<(), PluginError> {
        self.call("VolumeDriver.Unmount", Some(json!({ "Name": name, "ID": id })), SHORT_TIMEOUT)
            .await
            .map(drop)
    }

    /// Removes a volume. It is not an error if the volume does not exist.
    pub(super) async fn remove_if_present(&self, name: &str) -> Result<(), PluginError> {
        let Err(error) = self.call("VolumeDriver.Remove", Some(json!({ "Name": name })), SHORT_TIMEOUT).await
        else {
            return Ok(());
        };
        // The removal may have failed because the volume is already gone. An error of `Get` can have other
        // causes, so only the list shows that for certain.
        let list = self.call("VolumeDriver.List", Some(json!({})), SHORT_TIMEOUT).await;
        let is_missing = list.is_ok_and(|list| {
            find_field(&list, "Volumes")
                .as_array()
                .into_iter()
                .flatten()
                .all(|volume| find_field(volume, "Name") != name)
        });
        if is_missing { Ok(()) } else { Err(error) }
    }

    /// Calls a method, and returns its answer. A call has succeeded only if the status is 200 and the body is
    /// JSON whose field `Err` is missing or empty.
    async fn call(
        &self,
        method: &str,
        request: Option<Value>,
        timeout: Duration,
    ) -> Result<Value, PluginError> {
        let no_answer = |error: reqwest::Error| {
            let cause = wharf_tls::http::find_cause(&error);
            PluginError::NoAnswer(format!("no answer to {method} ({cause}): check that the plugin runs"))
        };
        let call = self.client.post(format!("{}/{method}", self.url)).timeout(timeout);
        let call = call.header("Accept", MEDIA_TYPE).header("Content-Type", MEDIA_TYPE);
        let request_body = request.map(|request| request.to_string()).unwrap_or_default();
        let mut response = call.body(request_body).send().await.map_err(no_answer)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(no_answer)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_ANSWER_SIZE {
                return Err(PluginError::NoAnswer(format!("the answer to {method} is too large")));
            }
        }
        let answer: Option<Value> = serde_json::from_slice(&body).ok();
        let error = answer
            .as_ref()
            .and_then(|answer| find_field(answer, "Err").as_str())
            .filter(|error| !error.is_empty());
        let reason = match (error, &answer) {
            (Some(error), _) => error.to_owned(),
            (None, Some(answer)) if response.status() == http::StatusCode::OK => return Ok(answer.clone()),
            (None, _) => {
                format!("status {}: {}", response.status().as_u16(), String::from_utf8_lossy(&body).trim())
            }
        };
        Err(PluginError::Refused(format!(
            "{method}: {}",
            reason.chars().take(MAX_ERROR_CHARS).collect::<String>()
        )))
    }
}

/// Returns a field of an object, or null. Docker ignores the case of names, and plugins rely on that.
pub(super) fn find_field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

fn find_mount_point(answer: &Value) -> PathBuf {
    find_field(answer, "Mountpoint").as_str().unwrap_or_default().into()
}
