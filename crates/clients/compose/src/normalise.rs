//! Expands the short forms of services and of top-level declarations, so that later steps have to handle only
//! one form. It also makes relative paths absolute, because after the merge it is unknown from which file a
//! path came.
//!
//! A value of an unexpected type is usually left as it is, and `parse` reports it later. A parameter `path`
//! is the key of a value for messages, such as `services.web.build`, and not a path of a file.

mod devices;
mod hosts;
mod mounts;
mod pairs;
mod ports;

use std::path::Path;

use crate::interpolate::Variables;
use crate::literal_values::{protect_value, protect_variables};
use crate::model::BuildContext;
use crate::parse::build::{is_remote, parse_context};
use crate::paths::resolve_host_path;
use crate::report::{Pos, Report};
use crate::schema::join_path;
use crate::tree::{Budget, Entry, Map, MergeTag, Node, Value};
use crate::variable_uses::Lookup;

pub(crate) use pairs::convert_pairs_to_map;

/// Error if the directories that were put in front of paths exceed the budget.
pub(crate) const TOO_LARGE_WITH_PATHS: &str = "the project is too large after making its paths absolute";

/// Directory and variables of a file, for expanding its short forms.
pub(crate) struct FileSettings<'a> {
    /// Directory for relative paths.
    pub(crate) dir: &'a Path,
    /// Variables for the home directory and for environment entries without a value.
    pub(crate) variables: &'a Variables,
    /// Limits the size of the result. A short range can stand for thousands of ports, and a name for a large
    /// variable.
    pub(crate) budget: &'a Budget,
}

impl FileSettings<'_> {
    fn find_home(&self) -> Option<&str> {
        self.variables.get("HOME").map(String::as_str)
    }

    /// Charges the budget for the directory that is put in front of the path `text`.
    fn spend_on_path(&self, text: &str) -> bool {
        self.budget.spend_on_directory(match self.find_home() {
            Some(home) if text.starts_with('~') => Path::new(home),
            _ => self.dir,
        })
    }
}

/// Expands the short forms of a service.
pub(crate) fn expand_service(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    let Some(map) = node.as_map_mut() else { return };
    for name in ["annotations", "environment", "labels", "sysctls"] {
        if let Some(entry) = map.get_mut(name) {
            convert_pairs_to_map(&mut entry.value, &join_path(path, name), report);
        }
    }
    if let Some(environment) = map.get_mut("environment") {
        expand_environment(&mut environment.value, settings, report);
    }
    if let Some(entry) = map.get_mut("build") {
        expand_build(&mut entry.value, &join_path(path, "build"), settings, report);
    }
    if let Some(labels) = get_nested_value(map, "deploy", "labels") {
        convert_pairs_to_map(labels, &format!("{path}.deploy.labels"), report);
    }
    if let Some(entry) = map.get_mut("gpus") {
        expand_gpus(&mut entry.value);
    }
    if let Some(entry) = map.get_mut("extends")
        && let Value::Scalar(_) = entry.value.value
    {
        // `extends: base` becomes `extends: {service: base}`.
        let name = entry.value.clone();
        entry.value = Node::object(name.pos, [("service", name)]);
    }
    if let Some(entry) = map.get_mut("extra_hosts") {
        hosts::expand_short_forms(&mut entry.value, &join_path(path, "extra_hosts"), report);
    }
    if let Some(entry) = map.get_mut("env_file") {
        expand_env_files(&mut entry.value, &join_path(path, "env_file"), settings, report);
    }
    for name in ["secrets", "configs"] {
        if let Some(entry) = map.get_mut(name) {
            expand_file_references(&mut entry.value);
        }
    }
    if let Some(entry) = map.get_mut("depends_on") {
        expand_dependencies(&mut entry.value, &join_path(path, "depends_on"), report);
    }
    if let Some(entry) = map.get_mut("networks") {
        expand_networks(&mut entry.value, &join_path(path, "networks"), report);
    }
    for name in ["post_start", "pre_start", "pre_stop"] {
        if let Some(entry) = map.get_mut(name) {
            expand_hooks(&mut entry.value, &join_path(path, name), settings, report);
        }
    }
    for name in ["dns", "dns_opt", "dns_search", "label_file", "tmpfs"] {
        if let Some(entry) = map.get_mut(name) {
            wrap_in_list(&mut entry.value);
        }
    }
    if let Some(Value::List(files)) = map.get_mut("label_file").map(|entry| &mut entry.value.value) {
        for file in files {
            make_absolute(file, &join_path(path, "label_file"), settings, report);
        }
    }
    if let Some(entry) = map.get_mut("security_opt") {
        resolve_seccomp_profiles(&mut entry.value, &join_path(path, "security_opt"), settings, report);
    }
    if let Some(entry) = map.get_mut("devices") {
        devices::expand_short_forms(&mut entry.value, &join_path(path, "devices"), report);
    }
    if let Some(entry) = map.get_mut("ports") {
        ports::expand_short_forms(&mut entry.value, &join_path(path, "ports"), report, settings.budget);
    }
    if let Some(entry) = map.get_mut("volumes") {
        mounts::expand_short_forms(&mut entry.value, &join_path(path, "volumes"), settings, report);
    }
}

/// Expands the short forms of a volume, network, secret or config of the project.
pub(crate) fn expand_declaration(
    node: &mut Node,
    path: &str,
    settings: &FileSettings<'_>,
    report: &mut Report,
) {
    let Some(map) = node.as_map_mut() else { return };
    for name in ["driver_opts", "labels"] {
        if let Some(entry) = map.get_mut(name) {
            convert_pairs_to_map(&mut entry.value, &join_path(path, name), report);
        }
    }
    if let Some(entry) = map.get_mut("file") {
        make_absolute(&mut entry.value, &join_path(path, "file"), settings, report);
    }
    if let Some(options) = map.get_mut("driver_opts").and_then(|entry| entry.value.as_map_mut()) {
        resolve_bind_device(options, &join_path(path, "driver_opts.device"), settings, report);
    }
}

/// Makes the option `device` of a volume absolute if it is a directory, as in `driver_opts: {o: bind, device:
/// ./data}`.
fn resolve_bind_device(options: &mut Map, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    let option = |key: &str| options.get(key).and_then(|entry| entry.value.as_text()).unwrap_or_default();
    if !option("o").split(',').any(|flag| matches!(flag.trim(), "bind" | "rbind")) {
        return;
    }
    if let Some(device) = options.get_mut("device").filter(|entry| entry.value.as_text() != Some("")) {
        make_absolute(&mut device.value, path, settings, report);
    }
}

/// Converts each name in a list of secrets or configs to `{source: NAME}`.
fn expand_file_references(node: &mut Node) {
    let Value::List(items) = &mut node.value else { return };
    for item in items {
        if let Value::Scalar(_) = item.value {
            let name = item.clone();
            *item = Node::object(name.pos, [("source", name)]);
        }
    }
}

/// Converts a list of dependencies to a mapping.
fn expand_dependencies(node: &mut Node, path: &str, report: &mut Report) {
    expand_names(node, path, "a service name", report, |pos| {
        Node::object(pos, [("condition", Node::text(pos, "service_started"))])
    });
}

/// Converts a list of networks to a mapping.
fn expand_networks(node: &mut Node, path: &str, report: &mut Report) {
    expand_names(node, path, "a network name", report, |pos| Node::new(pos, Value::Null));
}

/// Converts a list of names to a mapping in which each name has the same value.
fn expand_names(
    node: &mut Node,
    path: &str,
    expected: &str,
    report: &mut Report,
    value: impl Fn(Pos) -> Node,
) {
    let Value::List(items) = &mut node.value else { return };
    let mut map = Map::new();
    for item in std::mem::take(items) {
        match item.as_text() {
            Some(name) => {
                map.insert(name.to_owned(), Entry { key_pos: item.pos, value: value(item.pos) });
            }
            None => {
                let found = item.describe();
                report.error(item.pos, format!("{path}: expected {expected}, found {found}"));
            }
        }
    }
    node.value = Value::Map(map);
}

/// Completes the environment of a service, and escapes the placeholders that variables have brought.
fn expand_environment(environment: &mut Node, settings: &FileSettings<'_>, report: &mut Report) {
    let Some(entries) = environment.as_map() else { return };
    let inherited = Vec::from_iter(entries.values().map(|entry| entry.value.is_null()));
    inherit_variables(environment, settings, report);
    let Some(entries) = environment.as_map_mut() else { return };
    for (entry, is_inherited) in entries.values_mut().zip(inherited) {
        let written = report.hidden_values.find_written(entry.value.pos);
        let Value::Scalar(scalar) = &mut entry.value.value else { continue };
        let protected = if is_inherited {
            protect_value(&scalar.text)
        } else {
            written.and_then(|written| protect_variables(&scalar.text, written, settings.variables))
        };
        if let Some(text) = protected {
            scalar.text = text;
        }
    }
}

/// Expands the environments of hooks.
fn expand_hooks(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    let Value::List(items) = &mut node.value else { return };
    for (index, item) in items.iter_mut().enumerate() {
        let Some(entry) = item.as_map_mut().and_then(|map| map.get_mut("environment")) else { continue };
        convert_pairs_to_map(&mut entry.value, &format!("{path}[{index}].environment"), report);
        inherit_variables(&mut entry.value, settings, report);
    }
}

fn get_nested_value<'a>(map: &'a mut Map, outer: &str, key: &str) -> Option<&'a mut Node> {
    map.get_mut(outer)?.value.as_map_mut()?.get_mut(key).map(|entry| &mut entry.value)
}

/// Sets environment entries without a value to the value of the variable with their name. Entries without
/// such a variable stay null.
fn inherit_variables(environment: &mut Node, settings: &FileSettings<'_>, report: &mut Report) {
    let Some(entries) = environment.as_map_mut() else { return };
    for (name, entry) in entries {
        if entry.value.is_null() {
            report.variable_uses.add(entry.value.pos, Lookup::new(name, settings.variables.get(name)));
        }
        if entry.value.is_null()
            && let Some(value) = settings.variables.get(name)
        {
            if !settings.budget.spend_on_copy(value) {
                report.error(entry.value.pos, "the project is too large after replacing variables");
                report.suppress(entry.value.pos);
                return;
            }
            let tag = entry.value.tag;
            entry.value = Node { tag, ..Node::text(entry.value.pos, value.as_str()) };
        }
    }
}

/// Converts `build` to a mapping with an absolute context.
fn expand_build(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    if let Value::Scalar(_) = node.value {
        let context = node.clone();
        *node = Node::object(context.pos, [("context", context)]);
    }
    let Some(map) = node.as_map_mut() else { return };
    for name in ["additional_contexts", "args", "labels"] {
        if let Some(entry) = map.get_mut(name) {
            convert_pairs_to_map(&mut entry.value, &join_path(path, name), report);
        }
    }
    if let Some(secrets) = map.get_mut("secrets") {
        expand_file_references(&mut secrets.value);
    }
    if let Some(entry) = map.get_mut("extra_hosts") {
        hosts::expand_short_forms(&mut entry.value, &join_path(path, "extra_hosts"), report);
    }
    if let Some(entry) = map.get_mut("ssh") {
        expand_ssh(&mut entry.value, &join_path(path, "ssh"), settings, report);
    }
    if let Some(args) = map.get_mut("args") {
        inherit_variables(&mut args.value, settings, report);
    }
    if let Some(context) = map.get_mut("context")
        && !context.value.as_text().is_some_and(|text| text.is_empty() || is_remote(text))
    {
        make_absolute(&mut context.value, &join_path(path, "context"), settings, report);
    }
    let Some(contexts) = map.get_mut("additional_contexts").and_then(|entry| entry.value.as_map_mut()) else {
        return;
    };
    for (name, context) in contexts {
        let is_directory = |text| matches!(parse_context(text), Some(BuildContext::Directory(_)));
        if context.value.as_text().is_some_and(is_directory) {
            make_absolute(
                &mut context.value,
                &format!("{path}.additional_contexts.{name}"),
                settings,
                report,
            );
        }
    }
}

/// Converts `build.ssh` to a mapping from ids to absolute paths, of which each id can have several.
fn expand_ssh(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    wrap_in_list(node);
    convert_pairs_to_map(node, path, report);
    for (_, entry) in node.as_map_mut().into_iter().flatten() {
        let Some(text) = entry.value.as_text().filter(|text| !text.is_empty()) else { continue };
        let resolve = |key: &str| {
            if !settings.spend_on_path(key) {
                report.error(entry.value.pos, TOO_LARGE_WITH_PATHS);
                return String::new();
            }
            // A path such as `~/key` is no error where there is no home directory, because nothing there uses
            // keys.
            resolve_host_path(settings.dir, key, settings.find_home()).unwrap_or_else(|_| key.to_owned())
        };
        let keys: Vec<String> = text.split(',').map(resolve).collect();
        entry.value = Node::text(entry.value.pos, keys.join(","));
    }
}

/// Converts `gpus: all` to `gpus: [{count: all}]`.
fn expand_gpus(node: &mut Node) {
    if let Value::Scalar(_) = node.value {
        let request = Node::object(node.pos, [("count", node.clone())]);
        *node = Node { tag: node.tag, ..Node::new(node.pos, Value::List(vec![request])) };
    }
}

/// Converts a scalar to a list with one item. An empty string is not changed, because it means that the key
/// is not set.
fn wrap_in_list(node: &mut Node) {
    if let Value::Scalar(scalar) = &node.value
        && !scalar.text.is_empty()
    {
        let tag = node.tag;
        let pos = node.pos;
        // A tag such as `!override` applies to the whole value, so it moves from the item to the list.
        let item = Node { tag: MergeTag::None, ..node.clone() };
        *node = Node { tag, ..Node::new(pos, Value::List(vec![item])) };
    }
}

/// Converts `env_file` to a list of mappings with absolute paths.
fn expand_env_files(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    wrap_in_list(node);
    let Value::List(items) = &mut node.value else { return };
    for (index, item) in items.iter_mut().enumerate() {
        if let Value::Scalar(_) = item.value {
            let name = item.clone();
            *item = Node::object(name.pos, [("path", name)]);
        }
        if let Some(entry) = item.as_map_mut().and_then(|map| map.get_mut("path")) {
            make_absolute(&mut entry.value, &format!("{path}[{index}]"), settings, report);
        }
    }
}

/// Makes the paths of seccomp profiles in `security_opt` absolute: `seccomp:./a.json` becomes
/// `seccomp=/project/a.json`.
fn resolve_seccomp_profiles(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    let Value::List(items) = &mut node.value else { return };
    for item in items {
        let file = item.as_text().and_then(|text| text.strip_prefix("seccomp")?.strip_prefix(['=', ':']));
        let Some(file) = file.filter(|file| !matches!(*file, "" | "unconfined" | "builtin")) else {
            continue;
        };
        let mut file_node = Node::text(item.pos, file);
        make_absolute(&mut file_node, path, settings, report);
        if let Some(file) = file_node.as_text() {
            *item = Node::text(item.pos, format!("seccomp={file}"));
        }
    }
}

/// Makes the file path in `node` absolute. A relative path starts at the directory in `settings`, and `~` is
/// the user's home directory.
fn make_absolute(node: &mut Node, path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    let Some(text) = node.as_text() else { return };
    if !settings.spend_on_path(text) {
        report.error(node.pos, TOO_LARGE_WITH_PATHS);
        return;
    }
    match resolve_host_path(settings.dir, text, settings.find_home()) {
        Ok(absolute) => *node = Node::text(node.pos, absolute),
        Err(reason) => report.error(node.pos, format!("{path}: {reason}")),
    }
}
