//! Parses the secrets and configs of the project, and their use by services.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use wharf_model::{FileKind, keywords::Keyword};

use super::field::{Field, Object};
use super::names::has_placeholder;
use super::{is_valid_name, mounts, parse_named_entries};
use crate::interpolate::Variables;
use crate::model::{FileUse, Origin, StoredFile};
use crate::report::Report;
use crate::schema::find_similar;
use crate::session::Session;
use crate::tree::Budget;

/// Returns the top-level key that declares secrets or configs.
fn section(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Secret => "secrets",
        FileKind::Config => "configs",
    }
}

/// Returns the directory in the container for relative targets, and for files without a target.
pub(super) fn default_directory(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Secret => "/run/secrets/",
        FileKind::Config => "/",
    }
}

/// Variables from which contents can be copied, with the budget for these copies.
struct Environment<'a> {
    variables: &'a Variables,
    budget: &'a Budget,
    /// False if a variable that is not set counts as empty.
    is_required: bool,
}

/// Parses the project's secrets or configs.
pub(super) fn parse_files(
    session: &mut Session<'_>,
    root: &Object<'_>,
    kind: FileKind,
    project: &str,
    variables: &Variables,
) -> IndexMap<String, StoredFile> {
    let mut files = IndexMap::new();
    for (key, field) in parse_named_entries(session, root, section(kind)) {
        let report = &mut session.report;
        let environment =
            Environment { variables, budget: &session.budget, is_required: session.needs_contents };
        let object = field.parse_object(report);
        let file =
            object.and_then(|object| parse_file(&field, &object, key, kind, project, &environment, report));
        // A config is not kept secret, so its content must not come from an encrypted variable.
        if kind == FileKind::Config
            && let Some(StoredFile { origin: Origin::Environment { value, .. }, .. }) = &file
        {
            session.encrypted.reject_mark(value, field.pos(), field.path(), report);
        }
        // An invalid entry is declared anyway, so that references to it cause no further errors.
        let create_dummy =
            || StoredFile { name: key.to_owned(), origin: Origin::External, labels: BTreeMap::new() };
        files.insert(key.to_owned(), file.unwrap_or_else(create_dummy));
    }
    files
}

/// Parses the secret or config `key`. `object` is `field` as a mapping.
fn parse_file(
    field: &Field<'_>,
    object: &Object<'_>,
    key: &str,
    kind: FileKind,
    project: &str,
    variables: &Environment<'_>,
    report: &mut Report,
) -> Option<StoredFile> {
    let external = object.field("external").map(|field| parse_external(&field, report)).unwrap_or_default();
    // `raw_field` also returns an empty text, which is valid as `content`.
    let content_sources = ["file", "environment", "content"].map(|name| object.raw_field(name));
    let mut given_sources = content_sources.iter().flatten();
    let first = given_sources.next();
    if let Some(second) = given_sources.next() {
        second.error(report, "only one of file, environment and content can be set");
    }
    let origin = match (external.is_external, first) {
        (true, None) => Origin::External,
        (true, Some(first)) => {
            return first.reject(report, "cannot be combined with external: true");
        }
        (false, None) => {
            let hint = "set file, environment, content or external: true";
            return field.reject_with_hint(report, "the content is missing", hint);
        }
        (false, Some(_)) => parse_content_source(&content_sources, variables, report)?,
    };
    // The size of a `file` is checked when the client reads it.
    if let Origin::Environment { value: text, .. } | Origin::Content(text) = &origin
        && text.len() > kind.max_size()
    {
        let limit = kind.max_size() >> 10;
        return field.reject(report, format_args!("a {} can have at most {limit} KiB", kind.keyword()));
    }
    let name = match parse_name(object, kind.keyword(), report).or(external.name) {
        Some(name) => name,
        None if external.is_external => key.to_owned(),
        None => {
            let name = format_default_name(project, key);
            // The key is valid. If the project's name is valid too, the combination can only be too long.
            if is_valid_name(project) && !is_valid_name(&name) {
                let message = format!("the name {name:?} is longer than 63 characters");
                field.error_hint(report, message, "add a shorter one with the key name");
            }
            name
        }
    };
    let labels = object.field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default();
    Some(StoredFile { name, origin, labels })
}

/// Returns the default name of a secret or config, `PROJECT_KEY`.
///
/// In a preview (a temporary copy of a stack, recognised by `PREVIEW_MARK` in its name), a name that is too
/// long is shortened to a prefix of the key and a hash. Wharf has chosen the preview's name, so the user
/// could not avoid the error.
fn format_default_name(project: &str, key: &str) -> String {
    let name = format!("{project}_{key}");
    if is_valid_name(&name) || !project.contains(wharf_model::PREVIEW_MARK) {
        return name;
    }
    // An FNV-1a hash of the whole key keeps keys with the same prefix apart.
    let hash =
        key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    // Of the 63 characters of a name, the underscore takes 1 and the hash takes 8.
    let kept = 54_usize.saturating_sub(project.len());
    format!("{project}_{key:.kept$}{hash:08x}")
}

/// Parses the first of the keys `file`, `environment` and `content` that is set.
fn parse_content_source(
    [file, environment, content]: &[Option<Field<'_>>; 3],
    Environment { variables, budget, is_required }: &Environment<'_>,
    report: &mut Report,
) -> Option<Origin> {
    if let Some(field) = file {
        return field.parse_non_empty_text(report).map(Origin::File);
    }
    if let Some(field) = environment {
        let variable = field.parse_non_empty_text(report)?;
        let Some(value) = variables.get(&variable) else {
            if !*is_required {
                return Some(Origin::Environment { variable, value: String::new() });
            }
            let message = format!("the variable {variable:?} is not set");
            return field.reject_with_hint(report, message, "set it in the environment or in the file .env");
        };
        if !budget.spend_on_copy(value) {
            return field.reject(report, "the project is too large after replacing variables");
        }
        return Some(Origin::Environment { variable, value: value.clone() });
    }
    content.as_ref()?.parse_text(report).map(Origin::Content)
}

/// Value of `external`.
#[derive(Default)]
pub(super) struct External {
    pub(super) is_external: bool,
    pub(super) name: Option<String>,
}

/// Parses `external`: a boolean, or the old form `{name: NAME}`.
pub(super) fn parse_external(field: &Field<'_>, report: &mut Report) -> External {
    if !field.is_map() {
        return External { is_external: field.parse_boolean(report).unwrap_or(false), name: None };
    }
    let name = field.parse_object(report).and_then(|object| object.field("name"));
    External { is_external: true, name: name.and_then(|name| name.parse_non_empty_text(report)) }
}

/// Parses the key `name`, the name in the cluster, if it is set. `what` is the kind of object, such as
/// `volume`.
pub(super) fn parse_name(object: &Object<'_>, what: &str, report: &mut Report) -> Option<String> {
    let field = object.field("name")?;
    let name = field.parse_text(report)?;
    // Only the name of a volume may contain a placeholder such as {{.Task.Slot}}, which is expanded for each
    // task.
    if is_valid_name(&name) || (what == "volume" && has_placeholder(&name)) {
        return Some(name);
    }
    field.reject(report, format_args!("{name:?} is not a valid name for a {what}"))
}

/// Parses the secrets or configs that a service uses. `declared` contains the declarations of the project,
/// and `targets` the mount points that the service already uses.
pub(super) fn parse_references(
    field: &Field<'_>,
    kind: FileKind,
    declared: &IndexMap<String, StoredFile>,
    targets: &mut BTreeSet<String>,
    report: &mut Report,
) -> Vec<FileUse> {
    let mut uses = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        let Some(source_field) = object.field("source") else {
            item.error(report, "the key source is missing");
            continue;
        };
        let Some(source) = source_field.parse_non_empty_text(report) else { continue };
        if !declared.contains_key(&source) {
            let word = kind.keyword();
            let section = section(kind);
            let hint = match find_similar(&source, declared.keys().map(String::as_str)) {
                Some(near) => format!("did you mean {near:?}?"),
                None => format!("declare it at the top level: {section}: {{{source}: {{file: ./{source}}}}}"),
            };
            item.error_hint(report, format_args!("the {word} {source:?} is not declared"), hint);
        }
        let target = match object.field("target") {
            Some(field) => field.parse_non_empty_text(report),
            None => Some(source.clone()),
        };
        let Some(target) = target else { continue };
        let target =
            if target.starts_with('/') { target } else { format!("{}{target}", default_directory(kind)) };
        if let Err(message) = mounts::check_target(&target) {
            item.error(report, message);
            continue;
        }
        mounts::reserve_target(&item, &target, targets, report);
        let id = |key: &str, report: &mut Report| {
            // `u32::MAX` is not a valid ID, because it means "do not change" in system calls.
            let number = object.field(key)?.parse_integer(report, 0..=i64::from(u32::MAX - 1))?;
            u32::try_from(number).ok()
        };
        let uid = id("uid", report);
        let gid = id("gid", report);
        let mode = object.field("mode").and_then(|field| mounts::parse_mode(&field, report));
        uses.push(FileUse { source, target, uid, gid, mode });
    }
    uses
}
