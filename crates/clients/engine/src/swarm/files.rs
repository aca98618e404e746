//! Routes below `/secrets` and `/configs`. Wharf stores both as a `StoredFile`, and both have the same form
//! in the API, except that the content of a secret is never returned.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use wharf_client::objects::list_request;
use wharf_proto::v1::{self, GetRequest, LabelFileRequest, RemoveFileRequest, StoreFileRequest};

use super::{check_version, references::file_id, settings_version, wait_for_removed_services};
use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    filters::Filters,
    ids,
    reply::{self, Reply},
    route, times,
};

/// Kind of a stored file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Secret,
    Config,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Secret => "secret",
            Kind::Config => "config",
        }
    }

    /// Returns the largest size in bytes, as in Docker. The cluster itself accepts slightly larger configs.
    fn max_size(self) -> usize {
        match self {
            Kind::Secret => 500 << 10,
            Kind::Config => 1000 << 10,
        }
    }
}

/// Secret or config as clients send it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct FileSpec {
    name: String,
    labels: BTreeMap<String, String>,
    /// Content in base64.
    data: Option<String>,
    driver: Option<Value>,
    templating: Option<Value>,
}

impl FileSpec {
    /// Returns the content, or `None` if it is absent.
    fn content(&self, kind: Kind) -> Result<Option<Vec<u8>>, ApiError> {
        let Some(data) = self.data.as_ref().filter(|data| !data.is_empty()) else { return Ok(None) };
        let content = BASE64_STANDARD.decode(data);
        content.map(Some).map_err(|_| ApiError::invalid(format!("{}: Data is not in base64", kind.name())))
    }

    fn check(&self, kind: Kind) -> Result<(), ApiError> {
        let unsupported = [("Driver", &self.driver), ("Templating", &self.templating)];
        match unsupported.iter().find(|(_, setting)| setting.is_some()) {
            Some((field, _)) => {
                Err(ApiError::invalid(format!("{}: {field} is not supported by Wharf", kind.name())))
            }
            None => Ok(()),
        }
    }
}

pub(super) async fn route(engine: &Arc<Engine>, call: Call, kind: Kind, segments: &[&str]) -> Reply {
    match (call.method.clone(), segments) {
        (Method::GET, []) => list(engine, &call, kind).await,
        (Method::POST, ["create"]) => create(engine, call, kind).await,
        (Method::GET, [name]) => reply::json(StatusCode::OK, &describe(&find(engine, kind, name).await?)),
        (Method::DELETE, [name]) => remove(engine, kind, name).await,
        (Method::POST, [name, "update"]) => update(engine, call, kind, name).await,
        _ => Err(route::not_found()),
    }
}

/// Reads the secrets or configs with these names, or all of them if `names` is empty.
async fn read(engine: &Engine, kind: Kind, names: Vec<String>) -> Result<Vec<v1::StoredFile>, ApiError> {
    let kind = match kind {
        Kind::Secret => v1::Kind::Secret,
        Kind::Config => v1::Kind::Config,
    };
    engine.get(GetRequest { names, ..list_request(kind) }).await
}

async fn find(engine: &Engine, kind: Kind, text: &str) -> Result<v1::StoredFile, ApiError> {
    let files = read(engine, kind, Vec::new()).await?;
    let found = ids::find(&files, text, file_id, |file, name| file.name == name)?;
    found.cloned().ok_or_else(|| ApiError::not_found(format!("{} {text} not found", kind.name())))
}

/// Returns the version that clients send back with a change.
fn version(file: &v1::StoredFile) -> u64 {
    settings_version(&(&file.labels, &file.version))
}

fn describe(file: &v1::StoredFile) -> Value {
    let mut value = json!({
        "ID": file_id(file),
        "Version": { "Index": version(file) },
        "CreatedAt": times::rfc3339(file.created),
        "UpdatedAt": times::rfc3339(file.updated),
        "Spec": { "Name": file.name, "Labels": file.labels },
    });
    // The controllers send the content only for configs.
    if let Some(data) = &file.data {
        value["Spec"]["Data"] = json!(BASE64_STANDARD.encode(data));
    }
    value
}

async fn list(engine: &Arc<Engine>, call: &Call, kind: Kind) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["id", "label", "label!", "name", "names"])?;
    let files = read(engine, kind, Vec::new()).await?;
    let selected = files.iter().filter(|file| {
        super::matches_prefix(&filters, "id", &[&file_id(file)])
            && super::matches_prefix(&filters, "name", &[&file.name])
            && filters.matches("names", &file.name)
            && filters.matches_labels(&file.labels)
    });
    let described: Vec<Value> = selected.map(describe).collect();
    reply::json(StatusCode::OK, &described)
}

async fn create(engine: &Arc<Engine>, mut call: Call, kind: Kind) -> Reply {
    let spec: FileSpec = call.json().await?;
    spec.check(kind)?;
    let content = spec.content(kind)?.unwrap_or_default();
    if content.is_empty() || content.len() > kind.max_size() {
        return Err(ApiError::invalid(format!(
            "{} data must be larger than 0 and at most {} bytes",
            kind.name(),
            kind.max_size()
        )));
    }
    let FileSpec { name, labels, .. } = spec;
    let request = StoreFileRequest {
        request_id: ids::request_id(),
        kind: kind.name().to_owned(),
        name: name.clone(),
        labels,
        data: content.into(),
        replace: false,
    };
    engine.api().store_file(request).await.map_err(|status| {
        let error = ApiError::from(status);
        match error.status {
            StatusCode::CONFLICT => ApiError::conflict(format!("{} {name} already exists", kind.name())),
            _ => error,
        }
    })?;
    let created = read(engine, kind, vec![name]).await?;
    let id = created.first().map(file_id).unwrap_or_default();
    reply::json(StatusCode::CREATED, &json!({ "ID": id }))
}

/// Changes the labels. As in Docker, the content cannot change. If the request has content, it is passed on,
/// and the controller rejects it unless it equals the stored content.
async fn update(engine: &Arc<Engine>, mut call: Call, kind: Kind, name: &str) -> Reply {
    let file = find(engine, kind, name).await?;
    check_version(&call, version(&file))?;
    let spec: FileSpec = call.json().await?;
    spec.check(kind)?;
    reject_if(!spec.name.is_empty() && spec.name != file.name, "only updates to Labels are allowed")?;
    let request = LabelFileRequest {
        request_id: ids::request_id(),
        kind: file.kind,
        name: file.name,
        data: spec.content(kind)?.map(Into::into),
        labels: spec.labels,
    };
    engine.api().label_file(request).await.map_err(|status| {
        let error = ApiError::from(status);
        match error.status {
            StatusCode::BAD_REQUEST => {
                ApiError::invalid(format!("only updates to Labels are allowed ({})", error.message))
            }
            _ => error,
        }
    })?;
    Ok(reply::empty(StatusCode::OK))
}

async fn remove(engine: &Arc<Engine>, kind: Kind, name: &str) -> Reply {
    let file = find(engine, kind, name).await?;
    // Clients remove a secret directly after the services that use it. In Docker, removed services are gone
    // at once. Here, they exist until their tasks have ended.
    wait_for_removed_services(engine, &file.used_by.into_iter().collect()).await?;
    let request = RemoveFileRequest { request_id: ids::request_id(), kind: file.kind, name: file.name };
    engine.api().remove_file(request).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn spec(text: &str) -> FileSpec {
        json::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn only_configs_show_their_content() {
        let file = |data: Option<&'static [u8]>| v1::StoredFile {
            name: "site".to_owned(),
            data: data.map(Into::into),
            ..v1::StoredFile::default()
        };
        assert_eq!(
            describe(&file(Some(b"hi")))["Spec"],
            json!({ "Name": "site", "Labels": {}, "Data": "aGk=" })
        );
        assert_eq!(describe(&file(None))["Spec"], json!({ "Name": "site", "Labels": {} }));
    }

    #[test]
    fn the_version_changes_with_labels_and_content() {
        let file = |labels: &[&str], version: &str| v1::StoredFile {
            labels: labels.iter().map(|label| ((*label).to_owned(), String::new())).collect(),
            version: version.to_owned(),
            ..v1::StoredFile::default()
        };
        let versions = [file(&[], "1"), file(&["a"], "1"), file(&[], "2")].map(|file| version(&file));
        assert!(versions[0] != versions[1] && versions[0] != versions[2]);
        assert_eq!(versions[0], version(&file(&[], "1")));
    }

    #[test]
    fn content_is_in_base64_and_other_settings_are_rejected() {
        assert_eq!(
            spec(r#"{"Name":"a","Data":"aGk="}"#).content(Kind::Secret).unwrap(),
            Some(b"hi".to_vec())
        );
        assert_eq!(spec(r#"{"Name":"a","Data":null}"#).content(Kind::Secret).unwrap(), None);
        assert!(spec(r#"{"Data":"?"}"#).content(Kind::Secret).is_err());
        assert!(spec(r#"{"Templating":{"Name":"golang"}}"#).check(Kind::Config).is_err());
        assert!(spec(r#"{"Templating":null,"Driver":null}"#).check(Kind::Config).is_ok());
    }
}
