//! Parses `build`.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use wharf_model::FileKind;

use super::field::Field;
use super::limits::parse_ulimits;
use super::names::parse_extra_hosts;
use super::stored_files;
use crate::model::{Build, BuildContext, BuildNetwork, StoredFile};
use crate::report::Report;

/// Parses the build settings of a service. `declared` contains the secrets of the project. Returns `None`
/// after an error that makes the build impossible, and for a remote context that is no Git repository.
pub(super) fn parse_build(
    field: &Field<'_>,
    declared: &IndexMap<String, StoredFile>,
    report: &mut Report,
) -> Option<Build> {
    let object = field.parse_object(report)?;
    let text = |key: &str, report: &mut Report| {
        object.field(key).and_then(|field| field.parse_non_empty_text(report))
    };
    let mut build = Build {
        context: text("context", report),
        repository: None,
        additional_contexts: object.parse("additional_contexts", report, parse_contexts),
        dockerfile: text("dockerfile", report),
        dockerfile_inline: text("dockerfile_inline", report),
        args: object.parse("args", report, parse_arguments),
        target: text("target", report),
        labels: object.parse("labels", report, Field::parse_pairs),
        tags: object.parse("tags", report, Field::parse_texts),
        secrets: object.parse("secrets", report, |field, report| {
            // A build does not have the mounts of the service, so no target is in use yet.
            let mut used_targets = BTreeSet::new();
            stored_files::parse_references(field, FileKind::Secret, declared, &mut used_targets, report)
        }),
        ssh: object.parse("ssh", report, Field::parse_pairs),
        cache_from: object
            .parse("cache_from", report, |field, report| parse_caches(field, CacheUse::Import, report)),
        cache_to: object
            .parse("cache_to", report, |field, report| parse_caches(field, CacheUse::Export, report)),
        platforms: object.parse("platforms", report, Field::parse_texts),
        network: object.parse("network", report, parse_network),
        allow_host_network: object.parse("entitlements", report, parse_entitlements),
        extra_hosts: object.parse("extra_hosts", report, parse_extra_hosts),
        // As in Docker, 0 selects the default size.
        shm_size: object.parse("shm_size", report, Field::parse_bytes).filter(|size| *size != 0),
        ulimits: object.parse("ulimits", report, parse_ulimits),
        no_cache: object.parse_flag("no_cache", report),
        pull: object.parse_flag("pull", report),
    };
    if let [first, _, ..] = build.cache_to.as_slice()
        && let Some(cache_to) = object.field("cache_to")
    {
        let message = format!("only {first} is used, because a build exports one cache");
        cache_to.warn(report, &message, "build the image again with wharf image build");
        build.cache_to.truncate(1);
    }
    if build.dockerfile.is_some() && build.dockerfile_inline.is_some() {
        return field.reject(report, "dockerfile and dockerfile_inline cannot be combined");
    }
    build.repository = build.context.take_if(|context| is_repository(context));
    if let Some(context) = object.field("context")
        && build.context.as_deref().is_some_and(is_remote)
    {
        context.warn(
            report,
            "is a remote context, so the image is not built",
            "download it and give its directory, or end the address of a Git repository with .git",
        );
        return None;
    }
    Some(build)
}

/// Parses `args`. An argument that has no value here or in the environment is omitted, so it keeps the
/// Dockerfile's default.
fn parse_arguments(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, String> {
    field
        .parse_optional_pairs(report)
        .into_iter()
        .filter_map(|(name, value, _)| Some((name, value?)))
        .collect()
}

fn parse_network(field: &Field<'_>, report: &mut Report) -> BuildNetwork {
    let all = [BuildNetwork::Default, BuildNetwork::Host, BuildNetwork::None];
    field.parse_choice(report, &all.map(|network| (network.as_str(), network))).unwrap_or_default()
}

/// Parses the additional contexts.
fn parse_contexts(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, BuildContext> {
    let mut contexts = BTreeMap::new();
    for (name, text) in field.parse_pairs(report) {
        match parse_context(&text) {
            Some(context) => {
                contexts.insert(name, context);
            }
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

/// Parses a list of cache images, and returns their names. An item is `NAME` or `type=registry,ref=NAME`.
///
/// An export with `mode=min` keeps the long form, because `NAME` alone would export more steps. Other cache
/// types cause only a warning, because a build without a cache has the same result.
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

/// Returns whether a context is a Git repository. As in BuildKit, other URLs are those of archives.
fn is_repository(context: &str) -> bool {
    let address = context.split(['#', '?']).next().unwrap_or(context);
    match address.split_once("://") {
        Some(("http" | "https", rest)) => {
            rest.split_once('/').is_some_and(|(_, path)| path.ends_with(".git"))
        }
        Some((scheme, _)) => matches!(scheme, "git" | "ssh"),
        None => address.starts_with("git@"),
    }
}
