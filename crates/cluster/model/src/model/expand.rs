//! Expands Swarm's template placeholders, such as `{{.Node.Hostname}}`, in the settings of containers.

use super::{ContainerSpec, MountKind, Node, Service, ServiceName, Slot};
use crate::ids::{ServiceId, TaskId};
use std::{borrow::Cow, collections::BTreeMap};

/// Label that `docker stack deploy` gives each service, with the name of its stack.
pub const NAMESPACE_LABEL: &str = "com.docker.stack.namespace";

const OPEN: &str = "{{";
const CLOSE: &str = "}}";

/// Placeholder that Swarm supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    /// `.Service.ID`: the id of the service.
    ServiceId,
    /// `.Service.Name`: `shop_web`, as in Swarm and in the cluster's names of networks and volumes.
    ServiceName,
    /// `.Service.Labels.KEY`, or `index .Service.Labels "KEY"`
    ServiceLabel(&'a str),
    /// `.Node.ID`: the id of the task's node.
    NodeId,
    /// `.Node.Hostname`: the host name of the task's node.
    NodeHostname,
    /// `.Node.Platform.OS`: the operating system of the task's node.
    NodeOs,
    /// `.Node.Platform.Architecture`: the CPU architecture of the task's node.
    NodeArchitecture,
    /// `.Task.ID`: the id of the task.
    TaskId,
    /// `.Task.Name`: `shop_web.1.ID`
    TaskName,
    /// `.Task.Slot`: the node's id for a global service
    TaskSlot,
}

/// Part of a string with placeholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    /// Literal text.
    Text(&'a str),
    /// Placeholder, which is replaced by its value.
    Field(Field<'a>),
}

/// Task whose values replace placeholders.
#[derive(Clone, Copy, Debug)]
pub struct TaskContext<'a> {
    /// Id of the task's service.
    pub service: ServiceId,
    /// Name of the service.
    pub name: &'a ServiceName,
    /// Labels of the service.
    pub labels: &'a BTreeMap<String, String>,
    /// Slot of the task.
    pub slot: Slot,
    /// Node, if known.
    pub node: Option<&'a Node>,
    /// Id of the task, if it has been created.
    pub task: Option<TaskId>,
}

impl<'a> TaskContext<'a> {
    /// Describes a task of `service` that may not exist yet.
    #[must_use]
    pub fn new(service: &'a Service, slot: Slot, node: Option<&'a Node>) -> Self {
        let Service { id, name, spec, .. } = service;
        TaskContext { service: *id, name, labels: &spec.labels, slot, node, task: None }
    }

    /// Returns the value of a placeholder; `None` if the task does not have it yet.
    fn find_value(&self, field: Field<'_>) -> Option<String> {
        let service_name = || format!("{}_{}", self.name.stack, self.name.service);
        Some(match field {
            Field::ServiceId => self.service.to_string(),
            Field::ServiceName => service_name(),
            Field::ServiceLabel(key) => self.labels.get(key)?.clone(),
            Field::NodeId => self.node?.id.to_string(),
            Field::NodeHostname => self.node?.description.hostname.clone(),
            Field::NodeOs => self.node?.description.platform.os.clone(),
            // The kernel's names, as in Docker.
            Field::NodeArchitecture => match self.node?.description.platform.architecture.as_str() {
                "amd64" => "x86_64".to_owned(),
                "arm64" => "aarch64".to_owned(),
                other => other.to_owned(),
            },
            Field::TaskId => self.task?.to_string(),
            Field::TaskName => format!("{}.{}.{}", service_name(), self.slot, self.task?),
            Field::TaskSlot => self.slot.to_string(),
        })
    }
}

/// Splits a string into literal parts and placeholders.
///
/// # Errors
/// Returns the first placeholder that Swarm does not support, as written.
pub fn parse_parts(text: &str) -> Result<Vec<Part<'_>>, &str> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find(OPEN) {
        let (before, placeholder) = rest.split_at(start);
        if !before.is_empty() {
            parts.push(Part::Text(before));
        }
        let end = find_end(placeholder).ok_or(placeholder)?;
        let (written, after) = placeholder.split_at(end + CLOSE.len());
        parts.push(parse_placeholder(written[OPEN.len()..end].trim()).ok_or(written)?);
        rest = after;
    }
    if !rest.is_empty() {
        parts.push(Part::Text(rest));
    }
    Ok(parts)
}

/// Returns the position of the closing braces of the placeholder at the beginning of `text`. Braces in quotes
/// do not count.
fn find_end(text: &str) -> Option<usize> {
    let mut quoted = false;
    text.char_indices().find_map(|(position, c)| {
        quoted ^= c == '"';
        (!quoted && text[position..].starts_with(CLOSE)).then_some(position)
    })
}

/// Parses the text between the braces. Returns `None` for a placeholder that Swarm does not support.
fn parse_placeholder(placeholder: &str) -> Option<Part<'_>> {
    // A quoted string stands for itself: `{{"{{"}}` is a way to write literal braces.
    if let Some(literal) = strip_quotes(placeholder) {
        return Some(Part::Text(literal));
    }
    if let Some(key) = placeholder.strip_prefix("index").filter(|rest| rest.starts_with(char::is_whitespace))
    {
        let key = key.trim_start().strip_prefix(".Service.Labels")?.trim_start();
        return strip_quotes(key).map(|key| Part::Field(Field::ServiceLabel(key)));
    }
    let is_word = |text: &str| text.chars().all(|c| c.is_alphanumeric() || c == '_') && !text.is_empty();
    Some(Part::Field(match placeholder {
        ".Service.ID" => Field::ServiceId,
        ".Service.Name" => Field::ServiceName,
        ".Node.ID" => Field::NodeId,
        ".Node.Hostname" => Field::NodeHostname,
        ".Node.Platform.OS" => Field::NodeOs,
        ".Node.Platform.Architecture" => Field::NodeArchitecture,
        ".Task.ID" => Field::TaskId,
        ".Task.Name" => Field::TaskName,
        ".Task.Slot" => Field::TaskSlot,
        other => Field::ServiceLabel(other.strip_prefix(".Service.Labels.").filter(|key| is_word(key))?),
    }))
}

/// Returns the text between quotes. Escaped characters are not supported.
fn strip_quotes(text: &str) -> Option<&str> {
    let literal = text.strip_prefix('"')?.strip_suffix('"')?;
    (!literal.contains(['"', '\\'])).then_some(literal)
}

/// Returns whether a string may contain placeholders.
#[must_use]
pub fn has_placeholder(text: &str) -> bool {
    text.contains(OPEN)
}

/// Returns whether a string contains the id of its task, so that it differs between the tasks of a slot.
#[must_use]
pub fn names_task(text: &str) -> bool {
    let is_task = |part: &Part<'_>| matches!(part, Part::Field(Field::TaskId | Field::TaskName));
    has_placeholder(text) && parse_parts(text).is_ok_and(|parts| parts.iter().any(is_task))
}

/// Expands the placeholders in a string. If one of them is unsupported or has no value, the whole string
/// stays unchanged, because it may be a template of the container's program.
#[must_use]
pub fn expand<'a>(text: &'a str, context: &TaskContext<'_>) -> Cow<'a, str> {
    if !has_placeholder(text) {
        return Cow::Borrowed(text);
    }
    let expand_part = |part: &Part<'_>| match part {
        Part::Text(text) => Some((*text).to_owned()),
        Part::Field(field) => context.find_value(*field),
    };
    let expanded =
        parse_parts(text).ok().and_then(|parts| parts.iter().map(expand_part).collect::<Option<String>>());
    expanded.map_or(Cow::Borrowed(text), Cow::Owned)
}

/// Expands the name of a volume. Characters that volume names cannot contain become dashes, so that no label
/// can make a path outside the volume directory.
#[must_use]
pub fn expand_volume_name<'a>(name: &'a str, context: &TaskContext<'_>) -> Cow<'a, str> {
    let Cow::Owned(name) = expand(name, context) else { return Cow::Borrowed(name) };
    let replace_invalid = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '-' };
    let valid_name: String = name.chars().map(replace_invalid).collect();
    // Volume names start with a letter or digit.
    let name = valid_name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    Cow::Owned(if name.is_empty() { "volume".to_owned() } else { name.to_owned() })
}

/// Returns the names of a container's named volumes, expanded if there is a task context.
pub fn expand_volume_names<'a>(
    container: &'a ContainerSpec,
    context: Option<TaskContext<'a>>,
) -> impl Iterator<Item = Cow<'a, str>> {
    container.volume_names().map(move |name| match &context {
        Some(context) => expand_volume_name(name, context),
        None => Cow::Borrowed(name),
    })
}

/// Returns whether a volume name with placeholders may expand to `volume`. Only the text before the first
/// placeholder and after the last one is compared, so `db-{{.Task.Slot}}-data` matches `db-*-data`.
///
/// `allow_empty` is true if the placeholders may expand to nothing, as the placeholder for an empty label
/// does. Callers pass false below feature level 4.
#[must_use]
pub fn may_expand_to(name: &str, volume: &str, allow_empty: bool) -> bool {
    let (Some(first), Some(last)) = (name.find(OPEN), name.rfind(CLOSE)) else { return name == volume };
    let before = &name[..first];
    // `max` prevents an overlap if closing braces come before the first opening ones.
    let mut after = &name[(last + CLOSE.len()).max(first)..];
    if allow_empty && before.is_empty() {
        // With empty placeholders, `after` begins the name, and `expand_volume_name` removes these characters
        // there.
        after = after.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    }
    let min_length = before.len() + after.len() + usize::from(!allow_empty);
    volume.len() >= min_length && volume.starts_with(before) && volume.ends_with(after)
}

/// Returns the text with which all expansions of `name` begin, or `None` if it has no placeholder.
#[must_use]
pub fn find_fixed_prefix(name: &str) -> Option<&str> {
    let (before, _) = name.split_once(OPEN)?;
    name.contains(CLOSE).then_some(before)
}

/// Returns the labels of the service that fill placeholders of a container.
pub fn list_used_labels(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    let parts = list_expanded_texts(spec).flat_map(|text| parse_parts(text).unwrap_or_default());
    parts.filter_map(
        |part| if let Part::Field(Field::ServiceLabel(label)) = part { Some(label) } else { None },
    )
}

/// Returns whether the settings of a container contain the number of its slot.
#[must_use]
pub fn names_slot(spec: &ContainerSpec) -> bool {
    let mut parts = list_expanded_texts(spec).flat_map(|text| parse_parts(text).unwrap_or_default());
    parts.any(|part| part == Part::Field(Field::TaskSlot))
}

/// Returns the texts with placeholders in those fields of a container where Swarm supports them.
fn list_expanded_texts(spec: &ContainerSpec) -> impl Iterator<Item = &String> {
    let mounts = spec.mounts.iter().flat_map(|mount| {
        let source = match &mount.kind {
            MountKind::Bind { source, .. } => Some(source),
            MountKind::Volume { name, .. } => name.as_ref(),
            MountKind::Tmpfs { .. } | MountKind::Project { .. } | MountKind::Directory(_) => None,
        };
        source.into_iter().chain([&mount.target])
    });
    spec.environment.values().chain(&spec.hostname).chain(mounts).filter(|text| has_placeholder(text))
}

/// Expands all fields of a container in which Swarm supports placeholders: environment variables, host name
/// and mounts. Standalone containers have none.
#[must_use]
pub fn expand_container<'a>(
    spec: Cow<'a, ContainerSpec>,
    context: &TaskContext<'_>,
) -> Cow<'a, ContainerSpec> {
    // Docker expands no placeholders in containers.
    if spec.is_standalone() || list_expanded_texts(&spec).next().is_none() {
        return spec;
    }
    let mut spec = spec.into_owned();
    let expand_text = |text: &mut String| {
        if let Cow::Owned(expanded) = expand(text, context) {
            *text = expanded;
        }
    };
    for text in spec.environment.values_mut().chain(&mut spec.hostname) {
        expand_text(text);
    }
    for mount in &mut spec.mounts {
        expand_text(&mut mount.target);
        match &mut mount.kind {
            MountKind::Bind { source, .. } => expand_text(source),
            MountKind::Volume { name: Some(name), .. } => {
                *name = expand_volume_name(name, context).into_owned();
            }
            MountKind::Volume { name: None, .. }
            | MountKind::Tmpfs { .. }
            | MountKind::Project { .. }
            | MountKind::Directory(_) => {}
        }
    }
    Cow::Owned(spec)
}
