//! `POST /build?version=2`: builds of `docker` 20.10 with BuildKit. The client sends the options as for the
//! classic builder, and gets the progress in the response. The parameter `remote` says where the files are:
//!
//! * `client-session`: the client offers them in its BuildKit session.
//! * `upload-request`: the client sends an archive in a second `POST /build`, with
//!   `buildid=upload-request:ID`. That request stays open until the build has ended.
//! * absent: the body of this request is the archive.

use std::{collections::BTreeMap, sync::Arc};

use axum::body::Body;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::{StreamExt, stream};
use http::StatusCode;
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use wharf_proto::v1::BuildImage;

use super::{
    api::control::{Exporter, StatusResponse},
    build::{self, Build},
    jobs::ActiveJob,
    options::{Attributes, BuildSource, Definition, Directory, Entry},
    output::{CacheExport, Output},
    progress::CANCELLED,
    rendezvous::Rendezvous,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    ids, images, json as go_json,
    reply::{self, Reply},
};

/// Value of `remote` if the files are in the session.
const SESSION: &str = "client-session";
/// Value of `remote` if the client sends context and Dockerfile as an archive in another request.
const UPLOAD: &str = "upload-request";
/// Start of the build's id in the request with the archive.
const UPLOAD_PREFIX: &str = "upload-request:";

/// Archives that wait for their build, by its id.
pub(super) type Uploads = Rendezvous<Upload>;

/// Body with an archive, until the build takes it. The sender never sends: the build holds it while it needs
/// the body, and `receive_upload` responds when it is dropped.
type Upload = Arc<Mutex<Option<(Body, oneshot::Sender<()>)>>>;

/// Builds an image, and responds with its progress.
pub(crate) async fn build_by_post(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let id = call.param("buildid").map_or_else(ids::random_id, str::to_owned);
    if let Some(id) = id.strip_prefix(UPLOAD_PREFIX) {
        return receive_upload(engine, id, call.take_body()).await;
    }
    let (upload, upload_in_use) = match call.param("remote") {
        Some(SESSION) => (None, None),
        Some(UPLOAD) => {
            // Waits a moment if the request with the archive has not arrived yet.
            let uploaded = engine.buildkit.uploads.find(&id).await.and_then(|upload| upload.lock().take());
            let (body, upload_in_use) =
                uploaded.ok_or_else(|| ApiError::invalid("the archive of the build context is missing"))?;
            (Some(body), Some(upload_in_use))
        }
        // The body contains the archive, as for the classic builder.
        None => (Some(call.take_body()), None),
        Some(remote) => {
            return Err(ApiError::unsupported(format!(
                "Wharf does not download the build context {remote}: build a local directory"
            )));
        }
    };
    let image = images::parse_build(&call)?;
    let output = parse_output(call.param("outputs"), &image.names)?;
    // Directories in the session. An uploaded archive replaces them.
    let directory = |name: &str| Directory { name: name.to_owned(), session: None };
    let source =
        BuildSource::Directories { context: directory("context"), dockerfile: directory("dockerfile") };
    let dockerfile = if image.dockerfile.is_empty() { "Dockerfile".to_owned() } else { image.dockerfile };
    let image = BuildImage { dockerfile, ..image };
    let definition = Definition { image, source, contexts: Vec::new(), inputs: BTreeMap::new() };
    let build = Build { definition, inputs: BTreeMap::new(), output, cache: CacheExport::default(), upload };
    let session = call.param("session").unwrap_or_default().to_owned();
    let is_quiet = call.flag("q");
    let job = ActiveJob::start(engine, &id)?;
    let progress = job.progress.messages().map(|message| encode_progress(&message));
    // The response streams the progress, and then the final messages that the background task sends here.
    let (mut final_sender, final_receiver) = oneshot::channel();
    let engine = engine.clone();
    tokio::spawn(async move {
        let built = tokio::select! {
            built = build::run(&engine, &session, build, &job.progress) => built,
            () = job.cancelled.cancelled() => Err(ApiError::invalid(CANCELLED)),
            // The client has disconnected.
            () = final_sender.closed() => return,
        };
        // Dropping `job` ends the stream of progress, so that the final messages can follow it. Dropping
        // `upload_in_use` lets the request with the archive get its response.
        drop((job, upload_in_use));
        // Fails only if the client has disconnected.
        let _ = final_sender.send(last_messages(built, is_quiet));
    });
    let final_messages =
        stream::once(async move { final_receiver.await.unwrap_or_default() }).flat_map(stream::iter);
    Ok(reply::json_stream(progress.chain(final_messages)))
}

/// Cancels a build. The client does so before it disconnects.
pub(crate) async fn cancel_by_post(engine: &Arc<Engine>, call: &Call) -> Reply {
    let id = call.param("id").ok_or_else(|| ApiError::invalid("build ID not provided"))?;
    if let Some(job) = engine.buildkit.jobs.find(id).await {
        job.cancelled.cancel();
    }
    Ok(reply::empty(StatusCode::OK))
}

/// Offers the body of a request to a build, and responds when the build has used it.
async fn receive_upload(engine: &Arc<Engine>, id: &str, body: Body) -> Reply {
    /// Removes the archive if the client disconnects.
    struct Registration<'a> {
        engine: &'a Engine,
        id: &'a str,
    }
    impl Drop for Registration<'_> {
        fn drop(&mut self) {
            self.engine.buildkit.uploads.remove(self.id);
        }
    }
    let (upload_in_use, used) = oneshot::channel();
    if !engine.buildkit.uploads.insert(id, Arc::new(Mutex::new(Some((body, upload_in_use))))) {
        return Err(ApiError::conflict(format!("build {id} has an archive already")));
    }
    let _registration = Registration { engine, id };
    // The sender is dropped without a message.
    let _ = used.await;
    Ok(reply::empty(StatusCode::OK))
}

/// Parses the parameter `outputs`. Without it, the image is stored.
fn parse_output(outputs: Option<&str>, names: &[String]) -> Result<Output, ApiError> {
    let entries: Vec<Entry> = go_json::parse(outputs.unwrap_or("null").as_bytes())?;
    let mut exporters: Vec<Exporter> =
        entries.into_iter().map(|entry| Exporter { r#type: entry.r#type, attributes: entry.attrs }).collect();
    if exporters.is_empty() {
        exporters.push(Exporter { r#type: "image".to_owned(), ..Exporter::default() });
    }
    for exporter in &mut exporters {
        // This type keeps the result only in the cache, as does an exporter without a type.
        if exporter.r#type == "cacheonly" {
            exporter.r#type.clear();
        }
        if !names.is_empty() {
            exporter.attributes.insert("name".to_owned(), names.join(","));
        }
    }
    Output::parse(&exporters)
}

/// Encodes progress as a message of the response.
fn encode_progress(progress: &StatusResponse) -> Value {
    json!({ "id": "moby.buildkit.trace", "aux": STANDARD.encode(progress.encode_to_vec()) })
}

/// Returns the messages at the end of the response: the id of the image, or the error. There are none if the
/// build stores no image.
fn last_messages(built: Result<Attributes, ApiError>, is_quiet: bool) -> Vec<Value> {
    let result = match built {
        Ok(result) => result,
        // The error has no `code`, so `docker` exits with 1, as after every failed build with BuildKit.
        Err(error) => {
            return vec![json!({ "errorDetail": { "message": error.message }, "error": error.message })];
        }
    };
    let Some(id) = result.get(build::IMAGE_ID_KEY) else { return Vec::new() };
    let mut messages = vec![json!({ "id": "moby.image.id", "aux": { "ID": id } })];
    if is_quiet {
        messages.push(json!({ "stream": format!("{id}\n") }));
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_stored_by_default() {
        let names = ["a:1".to_owned()];
        let image = Output::Image { names: names.to_vec(), push: false };
        assert_eq!(parse_output(None, &names).unwrap(), image);
        assert_eq!(parse_output(Some("[]"), &names).unwrap(), image);
        let tar = r#"[{"Type":"tar","Attrs":{}}]"#;
        assert_eq!(parse_output(Some(tar), &names).unwrap(), Output::Files);
        assert_eq!(parse_output(Some(r#"[{"Type":"cacheonly"}]"#), &[]).unwrap(), Output::Cache);
        assert!(parse_output(Some("{"), &[]).is_err());
    }

    #[test]
    fn the_last_message_has_the_result() {
        let result = Attributes::from([("containerimage.config.digest".to_owned(), "sha256:ab".to_owned())]);
        let messages = last_messages(Ok(result), true);
        assert_eq!(messages[0], json!({ "id": "moby.image.id", "aux": { "ID": "sha256:ab" } }));
        assert_eq!(messages[1], json!({ "stream": "sha256:ab\n" }));
        assert_eq!(last_messages(Err(ApiError::invalid("no")), true)[0]["error"], "no");
        assert!(last_messages(Ok(Attributes::new()), false).is_empty());
    }
}
