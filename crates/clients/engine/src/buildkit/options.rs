//! Converts the attributes with which clients call BuildKit's frontend for Dockerfiles to a request for
//! Wharf's own builder.

use std::collections::BTreeMap;

use serde::Deserialize;
use wharf_proto::v1::{BuildImage, HostEntry, Ulimit};

use crate::{error::ApiError, json};

/// Attributes of a frontend, or of an exporter.
pub(super) type Attributes = BTreeMap<String, String>;

/// Stand-in for the node's address. For `--add-host NAME:host-gateway`, clients ask the API for an address
/// and send it back, and `parse_host` then turns it into the word again. The address is reserved for
/// documentation, so no real host has it.
pub(super) const HOST_GATEWAY: &str = "192.0.2.1";
/// Word that the builder replaces by the address of the node.
const HOST_GATEWAY_NAME: &str = "host-gateway";

const DOCKERFILE: &str = "Dockerfile";
/// Start of the URL of a build context that the client reads from its standard input.
const UPLOAD_PREFIX: &str = "http://buildkit-session/";

/// Image to build.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Definition {
    /// Request for the node. The caller adds the text of the Dockerfile, and the names and the destination of
    /// the image.
    pub(super) image: BuildImage,
    pub(super) source: BuildSource,
    /// Directories for the additional build contexts in `image.contexts`, in the same order.
    pub(super) contexts: Vec<Directory>,
    /// Additional build contexts that are results of other builds. Maps the name of each context to an input
    /// name, the key under which the client sends that build along with the call.
    pub(super) inputs: BTreeMap<String, String>,
}

/// Source of the build context and the Dockerfile.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum BuildSource {
    Directories {
        context: Directory,
        dockerfile: Directory,
    },
    /// Archive with the build context and the Dockerfile, which the client uploads under this path.
    Archive(String),
}

/// Directory that the client offers.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Directory {
    pub(super) name: String,
    /// Id of another session of the client that has the directory.
    pub(super) session: Option<String>,
}

/// Parses the attributes.
///
/// # Errors
/// If one has an invalid value, or is not supported.
pub(super) fn parse(attributes: &Attributes) -> Result<Definition, ApiError> {
    let get = |name: &str| attributes.get(name).map(String::as_str).filter(|value| !value.is_empty());
    check_supported(attributes)?;
    let directory = |name: &str| Directory {
        name: name.to_owned(),
        session: get(&format!("local-sessionid:{name}")).map(str::to_owned),
    };
    let source = match get("context") {
        None => BuildSource::Directories {
            context: directory(get("contextkey").unwrap_or("context")),
            dockerfile: directory(get("dockerfilekey").unwrap_or("dockerfile")),
        },
        Some(url) => match url.strip_prefix(UPLOAD_PREFIX) {
            Some(path) => BuildSource::Archive(path.to_owned()),
            None => {
                return Err(ApiError::unsupported(format!(
                    "Wharf does not download the build context {url}: build a local directory"
                )));
            }
        },
    };
    let mut contexts = Vec::new();
    let mut inputs = BTreeMap::new();
    let mut image = BuildImage {
        dockerfile: get("filename").unwrap_or(DOCKERFILE).to_owned(),
        args: with_prefix(attributes, "build-arg:"),
        labels: with_prefix(attributes, "label:"),
        target: get("target").unwrap_or_default().to_owned(),
        platform: get("platform").unwrap_or_default().to_owned(),
        // The value may name single stages. Wharf then ignores the cache for all stages: slower, but with the
        // same result.
        no_cache: attributes.contains_key("no-cache"),
        pull: get("image-resolve-mode") == Some("pull"),
        network: parse_network(get("force-network-mode").unwrap_or_default())?,
        extra_hosts: split_list(get("add-hosts")).map(parse_host).collect::<Result<_, _>>()?,
        shm_size: get("shm-size").map(|size| parse_number("shm-size", size)).transpose()?.unwrap_or(0),
        ulimits: split_list(get("ulimit")).map(parse_limit).collect::<Result<_, _>>()?,
        cache_from: parse_caches(get("cache-from"), get("cache-imports"))?,
        epoch: get("build-arg:SOURCE_DATE_EPOCH")
            .map(|epoch| parse_number("SOURCE_DATE_EPOCH", epoch))
            .transpose()?,
        ..BuildImage::default()
    };
    // Each additional build context is an attribute `context:NAME`.
    for (name, context) in with_prefix(attributes, "context:") {
        if let Some(reference) = context.strip_prefix("docker-image://") {
            image.image_contexts.insert(name, reference.to_owned());
        } else if let Some(local) = context.strip_prefix("local:") {
            image.contexts.push(name);
            contexts.push(directory(local));
        } else if let Some(input) = context.strip_prefix("input:") {
            inputs.insert(name, input.to_owned());
        } else {
            return Err(ApiError::unsupported(format!(
                "build context {name}: Wharf supports directories and images, but not {context}"
            )));
        }
    }
    Ok(Definition { image, source, contexts, inputs })
}

/// Rejects attributes that would change the result, and that Wharf's builder does not support.
fn check_supported(attributes: &Attributes) -> Result<(), ApiError> {
    if let Some(request) = attributes.get("requestid") {
        return Err(ApiError::unsupported(format!(
            "Wharf only builds Dockerfiles, and does not support the request {request} (--call, --check)"
        )));
    }
    if attributes.get("platform").is_some_and(|platforms| platforms.contains(',')) {
        return Err(ApiError::unsupported(
            "this endpoint builds for one platform at a time; for several, use: wharf build --platform A,B",
        ));
    }
    let is_attestation =
        |(name, value): &(&String, &String)| name.starts_with("attest:") && !value.contains("disabled=true");
    if let Some((name, _)) = attributes.iter().find(is_attestation) {
        let kind = name.trim_start_matches("attest:");
        return Err(ApiError::unsupported(format!("Wharf does not create attestations: set --{kind}=false")));
    }
    match ["cgroup-parent", "contextsubdir", "hostname"].iter().find(|name| attributes.contains_key(**name)) {
        Some(name) => Err(ApiError::unsupported(format!("{name} is not supported for builds by Wharf"))),
        None => Ok(()),
    }
}

/// Returns the attributes whose names start with `prefix`, without it.
fn with_prefix(attributes: &Attributes, prefix: &str) -> Attributes {
    let matching = attributes.iter().filter_map(|(name, value)| {
        let name = name.strip_prefix(prefix)?;
        Some((name.to_owned(), value.clone()))
    });
    matching.collect()
}

/// Splits a list at its commas.
pub(super) fn split_list(text: Option<&str>) -> impl Iterator<Item = &str> {
    text.unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn parse_number<T: std::str::FromStr>(name: &str, text: &str) -> Result<T, ApiError> {
    text.parse().map_err(|_| ApiError::invalid(format!("{name}: {text:?} is not a valid number")))
}

fn parse_network(mode: &str) -> Result<String, ApiError> {
    match mode {
        "" | "default" | "sandbox" => Ok(String::new()),
        "host" | "none" => Ok(mode.to_owned()),
        _ => Err(ApiError::invalid(format!("network mode {mode:?} is not supported by builds"))),
    }
}

fn parse_host(entry: &str) -> Result<HostEntry, ApiError> {
    let (name, address) = entry
        .split_once('=')
        .ok_or_else(|| ApiError::invalid(format!("invalid extra host {entry:?}: use NAME=ADDRESS")))?;
    let address = if address == HOST_GATEWAY { HOST_GATEWAY_NAME } else { address };
    Ok(HostEntry { name: name.to_owned(), address: address.to_owned() })
}

/// Parses `nofile=1024:2048`, or `nofile=1024` for equal limits.
fn parse_limit(entry: &str) -> Result<(String, Ulimit), ApiError> {
    let (name, values) = entry
        .split_once('=')
        .ok_or_else(|| ApiError::invalid(format!("invalid limit {entry:?}: use NAME=SOFT:HARD")))?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    Ok((name.to_owned(), Ulimit { soft: parse_number(name, soft)?, hard: parse_number(name, hard)? }))
}

/// Cache or output in the JSON of a request.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Entry {
    pub(super) r#type: String,
    pub(super) attrs: Attributes,
}

/// Returns the images from which caches are imported. `images` is a comma-separated list, and `entries` is a
/// JSON list of `Entry`. Other kinds of caches are ignored, because a cache only makes a build faster.
fn parse_caches(images: Option<&str>, entries: Option<&str>) -> Result<Vec<String>, ApiError> {
    let mut caches: Vec<String> = split_list(images).map(str::to_owned).collect();
    let entries: Vec<Entry> = json::parse(entries.unwrap_or("[]").as_bytes())?;
    let registries = entries.into_iter().filter(|entry| entry.r#type == "registry");
    for cache in registries.filter_map(|mut entry| entry.attrs.remove("ref")) {
        if !caches.contains(&cache) {
            caches.push(cache);
        }
    }
    Ok(caches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(all: &[(&str, &str)]) -> Attributes {
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn local(name: &str) -> Directory {
        Directory { name: name.to_owned(), session: None }
    }

    #[test]
    fn attributes_become_a_request() {
        let definition = parse(&attributes(&[
            ("filename", "app.Dockerfile"),
            ("build-arg:VERSION", "1"),
            ("build-arg:SOURCE_DATE_EPOCH", "5"),
            ("label:a", "b"),
            ("no-cache", ""),
            ("image-resolve-mode", "pull"),
            ("force-network-mode", "host"),
            ("add-hosts", "db=10.0.0.1,node=192.0.2.1,six=::1"),
            ("ulimit", "nofile=5:6,nproc=7"),
            ("shm-size", "64"),
            ("cache-from", "r.io/a"),
            (
                "cache-imports",
                r#"[{"Type":"registry","Attrs":{"ref":"r.io/b"}},{"Type":"gha","Attrs":null},{"Type":"registry","Attrs":{"ref":"r.io/a"}}]"#,
            ),
            ("context:base", "docker-image://busybox"),
            ("context:files", "local:files"),
            ("context:app", "input:0-app"),
            ("local-sessionid:context", "s2"),
            // Ignored, because these attributes do not change the image.
            ("vcs:revision", "abc"),
            ("frontend.caps", "moby.buildkit.frontend.contexts+forward"),
        ]))
        .unwrap();
        let image = definition.image;
        assert_eq!((image.dockerfile.as_str(), image.epoch, image.shm_size), ("app.Dockerfile", Some(5), 64));
        assert_eq!((image.args["VERSION"].as_str(), image.labels["a"].as_str()), ("1", "b"));
        assert!(image.no_cache && image.pull && image.network == "host");
        let hosts: Vec<&str> = image.extra_hosts.iter().map(|host| host.address.as_str()).collect();
        assert_eq!(hosts, ["10.0.0.1", "host-gateway", "::1"]);
        assert_eq!(
            (image.ulimits["nofile"], image.ulimits["nproc"]),
            (Ulimit { soft: 5, hard: 6 }, Ulimit { soft: 7, hard: 7 })
        );
        assert_eq!(image.cache_from, ["r.io/a", "r.io/b"]);
        assert_eq!(image.image_contexts["base"], "busybox");
        assert_eq!(definition.inputs["app"], "0-app");
        assert_eq!((image.contexts, definition.contexts), (vec!["files".to_owned()], vec![local("files")]));
        let context = Directory { name: "context".to_owned(), session: Some("s2".to_owned()) };
        assert_eq!(definition.source, BuildSource::Directories { context, dockerfile: local("dockerfile") });
    }

    #[test]
    fn an_archive_contains_context_and_dockerfile() {
        let definition = parse(&attributes(&[("context", "http://buildkit-session/abc")])).unwrap();
        assert_eq!(definition.source, BuildSource::Archive("abc".to_owned()));
        assert_eq!(definition.image.dockerfile, "Dockerfile");
    }

    #[test]
    fn unsupported_attributes_are_rejected_by_name() {
        for (name, value, expected) in [
            ("requestid", "frontend.lint", "frontend.lint"),
            ("platform", "linux/amd64,linux/arm64", "wharf build"),
            ("attest:sbom", "", "--sbom=false"),
            ("cgroup-parent", "/x", "cgroup-parent"),
            ("context", "https://r.io/x.git", "https://r.io/x.git"),
            ("context:a", "oci-layout://a", "oci-layout"),
            ("force-network-mode", "mine", "mine"),
            ("add-hosts", "db", "NAME=ADDRESS"),
            ("ulimit", "nofile=x", "nofile"),
            ("cache-imports", "{", "JSON"),
        ] {
            let error = parse(&attributes(&[(name, value)])).unwrap_err();
            assert!(error.message.contains(expected), "{name}: {error}");
        }
        assert!(parse(&attributes(&[("attest:provenance", "disabled=true")])).is_ok());
    }
}
