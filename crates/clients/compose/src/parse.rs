//! Converts the merged tree of all Compose files to the model: checks types, units and dependencies between
//! keys, and sets defaults.

mod allowed_sources;
mod backup;
pub(crate) mod build;
mod canary;
pub(crate) mod command;
mod container_names;
mod csi;
mod dependencies;
mod deploy;
mod devices;
mod environment;
mod field;
mod health;
mod image_policy;
mod isolation;
pub(crate) mod kernel_settings;
mod labels;
mod limits;
mod links;
mod logging;
mod mounts;
mod names;
mod neighbours;
mod networks;
mod ofelia;
mod ports;
mod profiles;
mod routes;
mod scalars;
mod scale;
mod schedule;
mod service;
mod standby;
mod stored_files;
mod swarm_keys;
mod volumes;
mod volumes_from;

use std::collections::BTreeSet;

use indexmap::IndexMap;
use wharf_model::FileKind;

use crate::interpolate::Variables;
use crate::model::{Project, StoredFile, Volume};
use crate::report::Report;
use crate::session::Session;
use crate::tree::Map;

use field::{Field, Object};

/// Top-level entries that services can refer to.
struct Declarations {
    volumes: IndexMap<String, Volume>,
    secrets: IndexMap<String, StoredFile>,
    configs: IndexMap<String, StoredFile>,
    networks: IndexMap<String, networks::DeclaredNetwork>,
}

pub(crate) use environment::MAX_VARIABLE_SIZE;
pub(crate) use profiles::find_active_profiles;

/// Result of [`parse_project`].
pub(crate) struct ParsedProject {
    pub(crate) project: Project,
    /// See [`Loaded::has_swarm_keys`](crate::Loaded::has_swarm_keys).
    pub(crate) has_swarm_keys: bool,
    /// See [`Loaded::inactive_services`](crate::Loaded::inactive_services).
    pub(crate) inactive_services: Vec<String>,
    /// See [`Loaded::profiles`](crate::Loaded::profiles).
    pub(crate) profiles: std::collections::BTreeMap<String, Vec<String>>,
}

/// Parses the merged tree. Errors are reported, and invalid values are omitted.
pub(crate) fn parse_project(
    session: &mut Session<'_>,
    root: &Map,
    name: String,
    variables: &Variables,
    active_profiles: &[String],
) -> ParsedProject {
    let root = Object::root(root);
    if let Some(version) = root.field("version") {
        session.report.warn(
            version.pos(),
            "version: is obsolete and has no effect",
            Some("remove it".to_owned()),
        );
    }
    let mut declared = Declarations {
        volumes: volumes::parse_volumes(session, &root, &name),
        secrets: stored_files::parse_files(session, &root, FileKind::Secret, &name, variables),
        configs: stored_files::parse_files(session, &root, FileKind::Config, &name, variables),
        networks: networks::parse_networks(session, &root, &name),
    };
    let mut services = IndexMap::new();
    // The services as they are written, including the services of inactive profiles.
    let mut definitions = parse_named_entries(session, &root, "services");
    let provided_services = remove_provided_services(&mut definitions, &mut session.report);
    let mut disabled_services = BTreeSet::new();
    for (key, field) in &definitions {
        if !profiles::is_enabled(field, active_profiles, &mut session.report) {
            disabled_services.insert(*key);
            continue;
        }
        if let Some(mut service) = service::parse_service(session, key, field, variables, &declared) {
            // The image of a service with only `build` is named after the project and the service, as in
            // Docker.
            if service.container.image.is_empty() {
                service.container.image = format!("{name}-{key}");
            }
            // Services with a `provider` do not run, so other services do not wait for them.
            service.depends_on.retain(|other, _| !provided_services.contains(other.as_str()));
            services.insert((*key).to_owned(), service);
        }
    }
    let defined_services: BTreeSet<&str> = definitions.iter().map(|(key, _)| *key).collect();
    dependencies::check_dependencies(session, &definitions, |service| {
        let is_enabled = defined_services.contains(service) && !disabled_services.contains(service);
        is_enabled || provided_services.contains(service)
    });
    // These steps look at several services at once, so they run when all services are parsed.
    container_names::add_aliases(&mut services, &definitions, &mut session.report);
    links::add_aliases(&mut services, &definitions, &mut session.report, &session.budget);
    let has_swarm_keys = definitions.iter().any(|(_, definition)| swarm_keys::is_for_swarm(definition));
    volumes_from::add_mounts(
        &mut services,
        &mut declared.volumes,
        &definitions,
        &name,
        &mut session.report,
        &session.budget,
    );
    // The caller has already determined the project's name. This only reports a `name` that is not a string.
    if let Some(name_field) = root.field("name") {
        name_field.parse_text(&mut session.report);
    }
    let has_services = root.field("services").is_some_and(|services| !services.is_empty_mapping());
    // An earlier error may have removed the only service from the tree. Then this message would mislead.
    if !has_services && !session.report.has_errors() {
        session.report.error(root.pos(), "the project has no services");
    }
    let Declarations { volumes, secrets, configs, networks } = declared;
    let networks = networks::select_used_networks(networks, &services);
    let encrypted = std::mem::take(&mut session.encrypted);
    let project = Project { name, services, networks, volumes, secrets, configs, encrypted };
    volumes::warn_about_renamed_directories(&project, &root, &mut session.report);
    labels::report_warnings(&project, &definitions, &mut session.report);
    let inactive_services = disabled_services.into_iter().map(str::to_owned).collect();
    let profiles =
        definitions.iter().map(|(key, field)| ((*key).to_owned(), profiles::list_profiles(field))).collect();
    ParsedProject { project, has_swarm_keys, inactive_services, profiles }
}

/// Removes services with a `provider`, and returns their names. Docker Compose starts no container for such a
/// service, but calls an external program that creates a resource.
fn remove_provided_services<'a>(
    definitions: &mut Vec<(&'a str, Field<'_>)>,
    report: &mut Report,
) -> BTreeSet<&'a str> {
    let mut provided = BTreeSet::new();
    definitions.retain(|(name, field)| {
        let provider = field.as_object().and_then(|service| service.field("provider"));
        if let Some(provider) = &provider {
            let hint =
                "Wharf does not run providers: create the resource yourself, and set the variables that services need";
            provider.warn(report, "providers are not supported, so the service is ignored", hint);
            provided.insert(*name);
        }
        provider.is_none()
    });
    provided
}

/// Returns the entries of a top-level section that have valid names.
fn parse_named_entries<'a>(
    session: &mut Session<'_>,
    root: &Object<'a>,
    section: &str,
) -> Vec<(&'a str, Field<'a>)> {
    let Some(section_field) = root.field(section) else { return Vec::new() };
    let Some(object) = section_field.parse_object(&mut session.report) else { return Vec::new() };
    let mut definitions = Vec::new();
    for (key, key_pos, field) in object.entries() {
        if is_valid_name(key) {
            definitions.push((key, field));
        } else {
            session.report.error_hint(
                key_pos,
                format!("{section}: {key:?} is not a valid name"),
                "names consist of at most 63 letters, digits, -, _ and ., and start with a letter or digit",
            );
        }
    }
    definitions
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// Rejects the keys that configure a new object, because an external object already exists.
fn reject_with_external(object: &Object<'_>, keys: &[&str], report: &mut Report) {
    for key in keys {
        if let Some(field) = object.field(key).filter(|field| !field.is_empty_value()) {
            field.error(report, "cannot be combined with external: true");
        }
    }
}
