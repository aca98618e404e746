//! Parses `build`.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use wharf_cluster::model::FileKind;

use super::field::Field;
use super::limits::parse_ulimits;
use super::names::parse_extra_hosts;
use super::stored_files;
use crate::model::{Build, BuildContext, BuildNetwork, StoredFile};
use crate::report::Report;

/// Parses the build settings of a service. `declared` contains the secrets of the project.
pub(super) fn parse_build(
    field: &Field<'_>,
    declared: &IndexMap<String, StoredFile>,
    report: &mut Report,
) -> Option<Build> {
    let object = field.parse_object(report)?;
    let text = |key: &str, report: &mut Report| {
        object.field(key).and_then(|field| field.parse_non_empty_text(report))
    };
    let flag = |key: &str, report: &mut Report| {
        object.field(key).and_then(|field| field.parse_boolean(report)).unwrap_or(false)
    };
    let pairs = |key: &str, report: &mut Report| {
        object.field(key).map(|field| field.parse_optional_pairs(report)).unwrap_or_default()
    };
    let mut build = Build {
        context: text("context", report),
        additional_contexts: object
            .field("additional_contexts")
            .map(|field| parse_contexts(&field, report))
            .unwrap_or_default(),
        dockerfile: text("dockerfile", report),
        dockerfile_inline: text("dockerfile_inline", report),
        // Arguments without a value here or in the environment keep the Dockerfile's default.
        args: pairs("args", report).into_iter().filter_map(|(name, value, _)| Some((name, value?))).collect(),
        target: text("target", report),
        labels: object.field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default(),
        tags: object.field("tags").map(|field| field.parse_texts(report)).unwrap_or_default(),
        secrets: object
            .field("secrets")
            .map(|field| {
                stored_files::parse_references(
                    &field,
                    FileKind::Secret,
                    declared,
                    // No other mounts: a build does not have the mounts of the service.
                    &mut BTreeSet::new(),
                    report,
                )
            })
            .unwrap_or_default(),
        cache_from: object
            .field("cache_from")
            .map(|field| parse_caches(&field, CacheUse::Import, report))
            .unwrap_or_default(),
        cache_to: object
            .field("cache_to")
            .map(|field| parse_caches(&field, CacheUse::Export, report))
            .unwrap_or_default(),
        platforms: object.field("platforms").map(|field| field.parse_texts(report)).unwrap_or_default(),
        network: object
            .field("network")
            .and_then(|field| {
                let all = [BuildNetwork::Default, BuildNetwork::Host, BuildNetwork::None];
                field.parse_choice(report, &all.map(|network| (network.as_str(), network)))
            })
            .unwrap_or_default(),
        allow_host_network: object
            .field("entitlements")
            .is_some_and(|field| parse_entitlements(&field, report)),
        extra_hosts: object
            .field("extra_hosts")
            .map(|field| parse_extra_hosts(&field, report))
            .unwrap_or_default(),
        shm_size: object
            .field("shm_size")
            .and_then(|field| field.parse_bytes(report))
            .filter(|size| *size != 0),
        ulimits: object.field("ulimits").map(|field| parse_ulimits(&field, report)).unwrap_or_default(),
        no_cache: flag("no_cache", report),
        pull: flag("pull", report),
    };
    if let (Some(field), [first, _, ..]) = (object.field("cache_to"), build.cache_to.as_slice()) {
        let message = format!("only {first} is used, because a build exports one cache");
        field.warn(report, &message, "build the image again with wharf image build");
        build.cache_to.truncate(1);
    }
    if build.dockerfile.is_some() && build.dockerfile_inline.is_some() {
        return field.reject(report, "dockerfile and dockerfile_inline cannot be combined");
    }
    if let Some(context) = object.field("context")
        && build.context.as_deref().is_some_and(is_remote)
    {
        context.warn(
            report,
            "is a remote context, so the image is not built",
            "download it, and give its directory",
        );
        return None;
    }
    Some(build)
}

/// Parses the additional contexts.
fn parse_contexts(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, BuildContext> {
    let mut contexts = BTreeMap::new();
    for (name, text) in field.parse_pairs(report) {
        match parse_context(&text) {
            Some(context) => drop(contexts.insert(name, context)),
            None => {
                let hint = "use a directory, docker-image://IMAGE or service:NAME";
                let message = format!("the remote context {name} is ignored");
                field.warn(report, &message, hint);
            }
        }
    }
    contexts
}

/// Parses `entitlements`. Returns whether they include the network of the node, which is the only supported
/// one.
fn parse_entitlements(field: &Field<'_>, report: &mut Report) -> bool {
    let mut has_host_network = false;
    for item in field.parse_items(report) {
        match item.parse_non_empty_text(report) {
            Some(name) if name == Build::HOST_NETWORK => has_host_network = true,
            Some(name) => {
                let hint = "build commands are never privileged: a step that needs more privileges fails";
                item.warn(report, &format!("{name} is ignored"), hint);
            }
            None => {}
        }
    }
    has_host_network
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CacheUse {
    Import,
    Export,
}

/// Parses the names of cache images: `NAME` or `type=registry,ref=NAME`. Other cache types are ignored,
/// because a build without a cache has the same result. For exports, the second form stays if it has
/// `mode=min`, which exports fewer steps than `NAME`.
fn parse_caches(field: &Field<'_>, cache_use: CacheUse, report: &mut Report) -> Vec<String> {
    let mut names = Vec::new();
    for item in field.parse_items(report) {
        let Some(text) = item.parse_non_empty_text(report) else { continue };
        let options: BTreeMap<&str, &str> = text.split(',').filter_map(|part| part.split_once('=')).collect();
        let is_minimal = cache_use == CacheUse::Export && options.get("mode") == Some(&"min");
        match (options.get("type"), options.get("ref")) {
            (None, None) => names.push(text),
            (None | Some(&"registry"), Some(name)) if is_minimal => {
                names.push(format!("type=registry,ref={name},mode=min"));
            }
            (None | Some(&"registry"), Some(name)) => names.push((*name).to_owned()),
            _ => {
                let hint = "write type=registry,ref=NAME".to_owned();
                report.warn(
                    item.pos(),
                    format!("{}: only registries can store caches", item.path()),
                    Some(hint),
                );
            }
        }
    }
    names
}

/// Parses the value of an additional context. Returns `None` for a remote context.
pub(crate) fn parse_context(text: &str) -> Option<BuildContext> {
    if let Some(image) = text.strip_prefix(BuildContext::IMAGE) {
        return Some(BuildContext::Image(image.to_owned()));
    }
    if let Some(service) = text.strip_prefix(BuildContext::SERVICE) {
        return Some(BuildContext::Service(service.to_owned()));
    }
    (!is_remote(text)).then(|| BuildContext::Directory(text.to_owned()))
}

/// Returns whether a context is a URL or a Git repository instead of a local directory.
pub(crate) fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@")
}
