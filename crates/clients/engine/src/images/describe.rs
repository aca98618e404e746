//! Images in the forms that clients expect: `docker images`, `docker image inspect` and `docker history`.
//!
//! The fields depend on the client's API version. `ApiVersion(44)` is version 1.44.

use std::sync::Arc;

use http::StatusCode;
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};
use wharf_proto::v1::ImageDetails;

use super::{ImageUser, find, find_containers_using, find_with_names, list, list_image_users, split_tag};
use crate::{
    call::Call,
    containers,
    engine::Engine,
    error::ApiError,
    filters::Filters,
    ids, json as go_json,
    reply::{self, Reply},
    times,
    version::ApiVersion,
};

const LIST_FILTERS: [&str; 7] = ["before", "dangling", "label", "label!", "reference", "since", "until"];

/// Configuration document of an image.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    /// Id of the image of the container that this image was committed from.
    parent: String,
    created: String,
    author: String,
    architecture: String,
    os: String,
    variant: String,
    config: Value,
    rootfs: RootFs,
    history: Vec<Step>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RootFs {
    diff_ids: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Step {
    created: String,
    created_by: String,
    comment: String,
    empty_layer: bool,
}

pub(super) async fn list_images(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&LIST_FILTERS)?;
    let dangling = filters.flag("dangling")?;
    let time_limits = TimeLimits::read(engine, &filters).await?;
    // Versions before 1.25 have a separate parameter.
    let old_filter = if call.version < ApiVersion(25) { call.param("filter") } else { None };
    let patterns: Vec<Regex> =
        filters.values("reference").chain(old_filter).map(parse_pattern).collect::<Result<_, _>>()?;
    let mut images = list(engine).await?;
    images.retain_mut(|image| {
        // With the filter `reference`, an image is listed only with its matching names.
        if !patterns.is_empty() {
            image.names.retain(|name| matches_reference(&patterns, name));
            image.digests.retain(|name| matches_reference(&patterns, name));
            if image.names.is_empty() && image.digests.is_empty() {
                return false;
            }
        }
        // A dangling image is one without a name.
        time_limits.contain(image.created)
            && dangling.is_none_or(|dangling| dangling == image.names.is_empty())
            && filters.matches_labels(&image.labels)
    });
    images.sort_by(|a, b| b.created.cmp(&a.created).then_with(|| a.id.cmp(&b.id)));
    // Only version 1.51 and later show how many containers use an image.
    let containers =
        if call.version < ApiVersion(51) { Vec::new() } else { containers::list(engine).await? };
    let users = list_image_users(&containers);
    let described: Vec<Value> = images.iter().map(|image| summarize(image, &users, call.version)).collect();
    reply::json(StatusCode::OK, &described)
}

/// Limits for the creation time of listed images, in seconds since the Unix epoch.
struct TimeLimits {
    created_before: Vec<i64>,
    created_after: Vec<i64>,
}

impl TimeLimits {
    /// Reads the filters `before` and `since`, which name other images, and `until`, which is a time.
    async fn read(engine: &Engine, filters: &Filters) -> Result<Self, ApiError> {
        let mut limits = TimeLimits { created_before: Vec::new(), created_after: Vec::new() };
        for name in filters.values("before") {
            limits.created_before.push(find(engine, name).await?.created);
        }
        for name in filters.values("since") {
            limits.created_after.push(find(engine, name).await?.created);
        }
        if let Some(until) = filters.values("until").next() {
            let seconds = times::parse_time(until, times::now())? / 1_000_000_000;
            limits.created_before.push(i64::try_from(seconds).unwrap_or(i64::MAX));
        }
        Ok(limits)
    }

    fn contain(&self, created: i64) -> bool {
        self.created_before.iter().all(|limit| created < *limit)
            && self.created_after.iter().all(|limit| created > *limit)
    }
}

/// Describes an image for a list.
pub(crate) fn summarize(image: &ImageDetails, users: &[ImageUser<'_>], version: ApiVersion) -> Value {
    // Docker's older clients recognize images without a name by these texts.
    let names = |names: &[String], placeholder: &str| match names {
        [] if version < ApiVersion(43) => vec![placeholder.to_owned()],
        names => names.to_vec(),
    };
    let count = i64::try_from(find_containers_using(image, users).count()).unwrap_or(i64::MAX);
    // For `SharedSize` and `Containers`, -1 means that the number was not computed.
    let mut described = json!({
        "Id": image.id,
        "ParentId": "",
        "RepoTags": names(&image.names, "<none>:<none>"),
        "RepoDigests": names(&image.digests, "<none>@<none>"),
        "Created": image.created,
        "Size": image.size,
        "SharedSize": -1,
        "Labels": image.labels,
        "Containers": if version < ApiVersion(51) { -1 } else { count },
    });
    if version < ApiVersion(44) {
        described["VirtualSize"] = json!(image.size);
    }
    described
}

/// Converts a glob pattern of the filter `reference` to a regular expression: `web-*` becomes `^web\-[^/]*$`.
/// `*` and `?` do not match slashes, and `[a-z]` and `[^a-z]` match one character.
fn parse_pattern(text: &str) -> Result<Regex, ApiError> {
    let mut regex = String::from("^");
    // True between `[` and `]`.
    let mut in_class = false;
    for c in text.chars() {
        match c {
            '*' if !in_class => regex.push_str("[^/]*"),
            '?' if !in_class => regex.push_str("[^/]"),
            '[' if !in_class => {
                regex.push(c);
                in_class = true;
            }
            ']' => {
                regex.push(c);
                in_class = false;
            }
            '^' if in_class && regex.ends_with('[') => regex.push(c),
            // A second hyphen is escaped by the last arm, because `--` would subtract one class from another.
            '-' if in_class && !regex.ends_with('-') => regex.push(c),
            c => regex.push_str(&regex::escape(&c.to_string())),
        }
    }
    regex.push('$');
    Regex::new(&regex).map_err(|_| ApiError::invalid(format!("invalid filter 'reference={text}'")))
}

/// Returns whether a pattern matches a name, with or without its tag or digest.
fn matches_reference(patterns: &[Regex], name: &str) -> bool {
    let (repository, _) = split_tag(name);
    patterns.iter().any(|pattern| pattern.is_match(name) || pattern.is_match(repository))
}

pub(super) async fn inspect(engine: &Arc<Engine>, name: &str, version: ApiVersion) -> Reply {
    // For the endpoint of a cluster, `find` does not return all names of the image.
    reply::json(StatusCode::OK, &describe(&find_with_names(engine, name).await?, version))
}

fn describe(image: &ImageDetails, version: ApiVersion) -> Value {
    // The node has checked the document, so an error only means that it has no settings.
    let document: Document = go_json::parse(&image.config).unwrap_or_default();
    // Clients expect these fields even if the image does not set them. The image's values replace them below.
    let mut config = json!({
        "User": "", "Env": null, "Cmd": null, "Volumes": null, "WorkingDir": "", "Entrypoint": null, "OnBuild": null,
        "Labels": null,
    });
    if version < ApiVersion(50) {
        let old = json!({
            "Hostname": "", "Domainname": "", "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
            "Tty": false, "OpenStdin": false, "StdinOnce": false, "Image": "",
        });
        extend(&mut config, &old);
    }
    extend(&mut config, &document.config);
    let tagged_millis = u64::try_from(image.tagged).unwrap_or(0).saturating_mul(1000);
    let mut described = json!({
        "Id": image.id,
        "RepoTags": image.names,
        "RepoDigests": image.digests,
        "Parent": document.parent,
        "Comment": document.history.last().map_or("", |step| &step.comment),
        "Created": if document.created.is_empty() { times::UNSET } else { &document.created },
        "DockerVersion": "",
        "Author": document.author,
        "Config": config,
        "Architecture": document.architecture,
        "Variant": document.variant,
        "Os": if document.os.is_empty() { "linux" } else { &document.os },
        "Size": image.size,
        "GraphDriver": { "Name": "overlay2", "Data": {} },
        "RootFS": { "Type": "layers", "Layers": document.rootfs.diff_ids },
        "Metadata": { "LastTagTime": times::rfc3339(tagged_millis) },
    });
    if version < ApiVersion(44) {
        described["VirtualSize"] = json!(image.size);
    } else if document.created.is_empty()
        && let Some(fields) = described.as_object_mut()
    {
        // From version 1.44 on, an unknown time is omitted instead of being shown as the zero time.
        fields.remove("Created");
    }
    if version < ApiVersion(45) {
        described["Container"] = json!("");
        described["ContainerConfig"] = described["Config"].clone();
    }
    described
}

/// Adds the fields of an object to another object.
fn extend(object: &mut Value, more: &Value) {
    if let (Some(object), Some(more)) = (object.as_object_mut(), more.as_object()) {
        object.extend(more.iter().map(|(name, value)| (name.clone(), value.clone())));
    }
}

pub(super) async fn history(engine: &Arc<Engine>, name: &str) -> Reply {
    reply::json(StatusCode::OK, &describe_history(&find(engine, name).await?))
}

/// Returns the steps that created an image, the last one first.
fn describe_history(image: &ImageDetails) -> Vec<Value> {
    let document: Document = go_json::parse(&image.config).unwrap_or_default();
    // Only steps that created a layer take the next size. As in Docker, only the last step has an id.
    let mut sizes = image.layer_sizes.iter();
    let mut steps: Vec<Value> = document
        .history
        .iter()
        .map(|step| {
            let size = if step.empty_layer { 0 } else { sizes.next().copied().unwrap_or(0) };
            let created = times::parse_time(&step.created, 0).unwrap_or(0) / 1_000_000_000;
            json!({
                "Id": "<missing>",
                "Created": created,
                "CreatedBy": step.created_by,
                "Tags": null,
                "Size": size,
                "Comment": step.comment,
            })
        })
        .collect();
    if let Some(last) = steps.last_mut() {
        last["Id"] = json!(image.id);
        last["Tags"] = if image.names.is_empty() { Value::Null } else { json!(image.names) };
    }
    steps.reverse();
    steps
}

/// Returns the first digits of an image's id, as clients show it.
pub(super) fn short_id(id: &str) -> &str {
    ids::short(id.strip_prefix("sha256:").unwrap_or(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> ImageDetails {
        let config = json!({
            "parent": "sha256:ef", "created": "2023-11-14T22:13:20Z", "architecture": "amd64", "os": "linux",
            "config": { "Env": ["A=1"], "Cmd": ["sh"] },
            "rootfs": { "type": "layers", "diff_ids": ["sha256:a", "sha256:b"] },
            "history": [
                { "created": "2023-11-14T22:13:20Z", "created_by": "ADD rootfs" },
                { "created_by": "CMD [\"sh\"]", "empty_layer": true },
                { "created_by": "RUN make", "comment": "wharf" }
            ]
        });
        ImageDetails {
            id: format!("sha256:{}", "ab".repeat(32)),
            names: vec!["app:1".to_owned()],
            size: 30,
            config: config.to_string().into(),
            layer_sizes: vec![10, 20],
            manifest: "sha256:cd".to_owned(),
            ..ImageDetails::default()
        }
    }

    #[test]
    fn details_contain_the_settings_of_the_image() {
        let described = describe(&image(), ApiVersion::MAX);
        assert_eq!((&described["Config"]["Cmd"], &described["Config"]["User"]), (&json!(["sh"]), &json!("")));
        assert_eq!(described["RootFS"]["Layers"], json!(["sha256:a", "sha256:b"]));
        assert_eq!(described["Parent"], "sha256:ef");
        assert_eq!(
            (&described["Comment"], &described["Created"]),
            (&json!("wharf"), &json!("2023-11-14T22:13:20Z"))
        );
        assert!(described.get("VirtualSize").is_none() && described["Config"].get("Tty").is_none());
        let old = describe(&image(), ApiVersion(40));
        assert_eq!((&old["VirtualSize"], &old["ContainerConfig"]["Tty"]), (&json!(30), &json!(false)));
        let undated = ImageDetails { config: "{}".into(), ..image() };
        assert!(describe(&undated, ApiVersion::MAX).get("Created").is_none());
        assert_eq!(describe(&undated, ApiVersion(43))["Created"], times::UNSET);
    }

    #[test]
    fn the_history_has_the_sizes_of_the_layers() {
        let steps = describe_history(&image());
        let sizes: Vec<&Value> = steps.iter().map(|step| &step["Size"]).collect();
        assert_eq!(sizes, [20, 0, 10]);
        assert_eq!((&steps[0]["Tags"], &steps[2]["Id"]), (&json!(["app:1"]), &json!("<missing>")));
        assert_eq!(steps[2]["Created"], 1_700_000_000);
    }

    #[test]
    fn images_without_a_name_have_a_placeholder_in_old_versions() {
        let image = ImageDetails { names: Vec::new(), ..image() };
        assert_eq!(summarize(&image, &[], ApiVersion(42))["RepoTags"], json!(["<none>:<none>"]));
        let described = summarize(&image, &[], ApiVersion::MAX);
        assert_eq!((&described["RepoTags"], &described["Containers"]), (&json!([]), &json!(0)));
        assert_eq!(short_id(&image.id), "abababababab");
    }

    #[test]
    fn references_are_patterns() {
        let matches = |text: &str, name: &str| matches_reference(&[parse_pattern(text).unwrap()], name);
        assert!(matches("busybox", "busybox:1") && matches("busybox:1", "busybox:1"));
        assert!(
            matches("busy*", "busybox:1")
                && matches("*:1", "busybox:1")
                && matches("b[a-z]sybox", "busybox:1")
                && matches("b[^a-t]sybox", "busybox:1")
        );
        assert!(!matches("b[a-t]sybox", "busybox:1") && !matches("b[^a-z]sybox", "busybox:1"));
        assert!(!matches("busy*", "r.io/busybox:1") && matches("*/busybox", "r.io/busybox:1"));
        assert!(!matches("box", "busybox:1") && matches("r.io:5000/*", "r.io:5000/a@sha256:ab"));
        assert!(parse_pattern("[").is_err());
    }
}
