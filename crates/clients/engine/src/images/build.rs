//! `POST /build`: Docker's classic builder. The client sends the build context as an archive, a node builds
//! the image, and the response is a stream of JSON messages with the progress. The module `buildkit` handles
//! requests for BuildKit (`version=2`).

mod steps;

use std::{collections::BTreeMap, sync::Arc};

use http::StatusCode;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use wharf_proto::v1::{
    BuildImage, HostEntry, ImageDetails, Ulimit, image_action::What, image_reply::Reply as ImageReply,
};

use super::{credentials::logins_of_build, describe::short_id, progress, start_action};
use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    json as go_json,
    reply::Reply,
};
use steps::Steps;

/// Parameters that limit the commands of a build, which Wharf does not support. The values 0 and -1 set no
/// limit, so they are accepted.
const UNSUPPORTED_LIMITS: [&str; 8] =
    ["memory", "memswap", "cpushares", "cpuquota", "cpuperiod", "cpusetcpus", "cpusetmems", "cgroupparent"];

pub(super) async fn build(engine: &Arc<Engine>, mut call: Call) -> Reply {
    check_supported(&call)?;
    let request = parse(&call)?;
    let names = request.names.clone();
    let is_quiet = call.flag("q");
    let session = start_action(engine, What::Build(request)).await?;
    session.send_body(call.take_body()).await?;
    let mut response = BuildResponse {
        engine: engine.clone(),
        names,
        is_quiet,
        steps: Steps::default(),
        withheld: Vec::new(),
    };
    progress::respond_to_results(session, move |result| response.convert(result)).await
}

/// Converts the node's replies during a build to the messages of the response.
struct BuildResponse {
    engine: Arc<Engine>,
    /// Names of the new image.
    names: Vec<String>,
    is_quiet: bool,
    steps: Steps,
    /// Progress of a quiet build, which is only sent if the build fails.
    withheld: Vec<Value>,
}

impl BuildResponse {
    /// Returns the messages for one reply of the node. `Ok(None)` is the end of the replies.
    fn convert(&mut self, result: Result<Option<ImageReply>, ApiError>) -> Vec<Value> {
        let progress_messages = match result {
            Ok(Some(ImageReply::Instructions(instructions))) => self.steps.begin(instructions),
            Ok(Some(ImageReply::Build(progress))) => self.steps.describe(progress),
            Ok(Some(ImageReply::Details(image))) => return self.report_image(&image),
            Ok(_) => return Vec::new(),
            Err(error) => {
                let mut messages = std::mem::take(&mut self.withheld);
                messages.push(self.steps.describe_failure(&error));
                return messages;
            }
        };
        if self.is_quiet {
            self.withheld.extend(progress_messages);
            return Vec::new();
        }
        progress_messages
    }

    /// Publishes the events of a successful build, and returns its last messages.
    fn report_image(&mut self, image: &ImageDetails) -> Vec<Value> {
        for name in &self.names {
            self.engine.events.publish_image("tag", &image.id, name);
        }
        if self.is_quiet {
            return vec![text_message(&image.id)];
        }
        let mut messages = self.steps.finish();
        messages.extend(last_messages(image, &self.names));
        messages
    }
}

/// Rejects what the classic builder of Wharf does not support.
fn check_supported(call: &Call) -> Result<(), ApiError> {
    if let Some(version) = call.param("version").filter(|version| *version != "1") {
        return Err(ApiError::unsupported(format!("Wharf has no version {version} of the builder")));
    }
    if let Some(remote) = call.param("remote") {
        return Err(ApiError::unsupported(format!(
            "Wharf does not download the build context {remote}: send it as an archive"
        )));
    }
    reject_if(call.flag("squash"), "squash is not supported by Wharf")?;
    let is_set = |name: &&&str| call.param(name).is_some_and(|value| !matches!(value, "0" | "-1"));
    match UNSUPPORTED_LIMITS.iter().find(is_set) {
        Some(name) => Err(ApiError::invalid(format!("{name} is not supported for builds by Wharf"))),
        None => Ok(()),
    }
}

/// Converts the parameters of `POST /build` to a request for the node.
pub(crate) fn parse(call: &Call) -> Result<BuildImage, ApiError> {
    #[derive(Deserialize, Default)]
    #[serde(default, rename_all = "PascalCase")]
    struct Limit {
        name: String,
        soft: i64,
        hard: i64,
    }
    let args: BTreeMap<String, Option<String>> = parse_json(call, "buildargs")?;
    let limits: Vec<Limit> = parse_json(call, "ulimits")?;
    let network = match call.param("networkmode").unwrap_or_default() {
        "default" | "bridge" => "",
        mode => mode,
    };
    let hosts = call.params("extrahosts").filter(|entry| !entry.is_empty()).map(|entry| {
        let (name, address) = entry
            .split_once([':', '='])
            .ok_or_else(|| ApiError::invalid(format!("invalid extra host {entry:?}: use NAME:ADDRESS")))?;
        Ok(HostEntry { name: name.to_owned(), address: address.to_owned() })
    });
    Ok(BuildImage {
        names: call.params("t").filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        dockerfile: call.param("dockerfile").unwrap_or_default().to_owned(),
        // An argument without a value is not set.
        args: args.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        target: call.param("target").unwrap_or_default().to_owned(),
        platform: call.param("platform").unwrap_or_default().to_owned(),
        labels: parse_json(call, "labels")?,
        no_cache: call.flag("nocache"),
        pull: call.flag("pull"),
        logins: logins_of_build(call),
        network: network.to_owned(),
        extra_hosts: hosts.collect::<Result<_, ApiError>>()?,
        shm_size: call.number("shmsize")?.unwrap_or(0),
        ulimits: limits
            .into_iter()
            .map(|limit| (limit.name, Ulimit { soft: limit.soft, hard: limit.hard }))
            .collect(),
        ..BuildImage::default()
    })
}

/// Parses a parameter with a JSON document.
fn parse_json<T: DeserializeOwned + Default>(call: &Call, name: &str) -> Result<T, ApiError> {
    let Some(text) = call.param(name) else { return Ok(T::default()) };
    go_json::parse(text.as_bytes())
        .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, format!("{name}: {}", error.message)))
}

/// Creates a message with text for the user.
fn text_message(text: &str) -> Value {
    json!({ "stream": format!("{text}\n") })
}

/// Returns the messages in which clients search for the id of the image.
fn last_messages(image: &ImageDetails, names: &[String]) -> Vec<Value> {
    let mut messages = vec![
        text_message(&format!(" ---> {}", short_id(&image.id))),
        json!({ "aux": { "ID": image.id } }),
        text_message(&format!("Successfully built {}", short_id(&image.id))),
    ];
    messages.extend(names.iter().map(|name| {
        let name = if super::has_tag(name) { name.clone() } else { format!("{name}:latest") };
        text_message(&format!("Successfully tagged {name}"))
    }));
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::ApiVersion;
    use axum::body::Body;
    use http::Request;

    fn call(query: &str) -> Call {
        let (parts, body) =
            Request::post(format!("/build?{query}")).body(Body::empty()).unwrap().into_parts();
        Call::new(parts, ApiVersion::MAX, "build".to_owned(), body)
    }

    #[test]
    fn options_are_parsed() {
        let query = "t=a%3A1&t=b&t=&dockerfile=d&nocache=1&buildargs=%7B%22A%22%3A%22b%22%2C%22C%22%3Anull%7D&labels=null\
                     &ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Soft%22%3A5%2C%22Hard%22%3A6%7D%5D&cachefrom=%5B%5D\
                     &networkmode=default&extrahosts=db%3A10.0.0.1&shmsize=64&memory=0";
        let call = call(query);
        check_supported(&call).unwrap();
        let request = parse(&call).unwrap();
        assert_eq!(
            (request.names, request.dockerfile.as_str()),
            (vec!["a:1".to_owned(), "b".to_owned()], "d")
        );
        assert_eq!(request.args, [("A".to_owned(), "b".to_owned())].into());
        assert_eq!(request.ulimits["nofile"], Ulimit { soft: 5, hard: 6 });
        assert_eq!((request.extra_hosts[0].address.as_str(), request.shm_size), ("10.0.0.1", 64));
        assert!(request.no_cache && request.network.is_empty() && request.labels.is_empty());
    }

    #[test]
    fn unsupported_options_are_rejected_by_name() {
        for (query, name) in [
            ("memory=1000", "memory"),
            ("squash=1", "squash"),
            ("remote=https://r.io/x.tar", "context"),
            ("version=3", "version 3"),
        ] {
            assert!(check_supported(&call(query)).unwrap_err().message.contains(name), "{query}");
        }
        assert!(parse(&call("buildargs=%7B")).unwrap_err().message.starts_with("buildargs"));
    }

    #[test]
    fn results_have_the_texts_that_clients_search() {
        let image = ImageDetails { id: format!("sha256:{}", "ab".repeat(32)), ..ImageDetails::default() };
        let messages = last_messages(&image, &["app".to_owned()]);
        assert_eq!(
            messages[2..],
            [text_message("Successfully built abababababab"), text_message("Successfully tagged app:latest")]
        );
    }
}
