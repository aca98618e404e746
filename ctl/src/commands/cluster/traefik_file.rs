//! Reads Traefik's dynamic configuration files for `wharf proxy set --traefik-file`.
//!
//! Wharf's proxy understands Traefik's labels, so the YAML or TOML is flattened to the same form:
//!
//! ```text
//! http: { middlewares: { secure: { chain: { middlewares: [auth] } } } }
//! http.middlewares.secure.chain.middlewares[0] = auth
//! ```
//!
//! Only the sections in `FILE_SECTIONS` are kept. The proxies cannot read this machine's files, so the users
//! and CA certificates in files that the settings name are copied into the settings.

use crate::{
    failure::{Failure, Result},
    stored_files::read_text,
};
use anyhow::{Context, anyhow};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_routes::labels::{FILE_SECTIONS, FileDeclarations, Labels, parse_users_file};

/// Sections with routes or certificates that Wharf does not read, and what to do instead.
const OTHER_SECTIONS: [(&str, &str); 6] = [
    ("http.routers", "write routers as labels of their services"),
    ("http.services", "write services as labels"),
    ("tcp", "Wharf's proxy routes only HTTP; publish the port"),
    ("udp", "Wharf's proxy routes only HTTP; publish the port"),
    ("tls.certificates", "use wharf certificate add"),
    ("tls.stores", "use wharf certificate add"),
];

/// Reads files and directories, prints their problems, and returns their settings as JSON. An empty path
/// stands for no file.
///
/// # Errors
/// If a file cannot be read, or two define the same name.
pub(super) fn read_files(paths: &[String]) -> Result<String> {
    let mut all = Labels::new();
    let mut places = BTreeMap::new();
    for path in paths.iter().filter(|path| !path.is_empty()) {
        let mut files = Vec::new();
        list_files(Path::new(path), &mut files)?;
        let count_before = all.len();
        for file in files {
            let fail = |cause: anyhow::Error| Failure::usage(format!("{}: {cause:#}", file.display()));
            let settings = read_file(&file, &read_text(&file)?).map_err(fail)?;
            let names: BTreeSet<_> = settings.keys().filter_map(|key| name_definition(key)).collect();
            for name in names {
                if let Some(other) = places.insert(name.clone(), file.clone()) {
                    return Err(fail(anyhow!("{name} is also in {}; remove one", other.display())));
                }
            }
            all.extend(settings);
        }
        if all.len() == count_before {
            return Err(Failure::usage(format!(
                "{path} has none of the sections {}",
                FILE_SECTIONS.join(", ")
            )));
        }
    }
    for problem in FileDeclarations::read(&all).problems {
        eprintln!("warning: {} {}; {}", problem.label, problem.message, problem.hint);
    }
    serde_json::to_string(&all).map_err(|error| Failure::failed(error.to_string()))
}

/// Adds a file, or the files of YAML and TOML in and below a directory.
fn list_files(path: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = path.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let entries: BTreeSet<PathBuf> = entries.map_err(Failure::of_file("read", path))?;
    let is_wanted = |entry: &&PathBuf| {
        if entry.is_dir() {
            !entry.is_symlink()
        } else {
            entry.extension().is_some_and(|end| end == "yml" || end == "yaml" || end == "toml")
        }
    };
    entries.iter().filter(is_wanted).try_for_each(|entry| list_files(entry, files))
}

fn read_file(path: &Path, text: &str) -> anyhow::Result<Labels> {
    let text = fill_variables(text)?;
    let tree: Value = if path.extension().is_some_and(|end| end == "toml") {
        toml::from_str(&text)?
    } else {
        // The value `off` of a header is a text.
        let options = serde_saphyr::options! { strict_booleans: true };
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| anyhow!("{error}"))?
    };
    let mut all = Labels::new();
    flatten(String::new(), tree, &mut all);
    for (section, hint) in OTHER_SECTIONS {
        if all.keys().any(|key| find_rest(key, section).is_some()) {
            eprintln!("warning: {}: {section} has no effect; {hint}", path.display());
        }
    }
    let mut settings = Labels::new();
    for (key, value) in all.into_iter().filter(|(key, _)| name_definition(key).is_some()) {
        let name = key.to_ascii_lowercase();
        if name.ends_with(".basicauth.usersfile") {
            // `usersFile` becomes the entries `users[file 0]`, `users[file 1]` and so on. These keys cannot
            // collide with `users[0]` of a list in the same middleware.
            for (index, user) in parse_users_file(&read_beside(path, &value)?).enumerate() {
                let (user, hash) = user.map_err(|cause| anyhow!("{value}: {cause:#}"))?;
                settings.insert(
                    format!("{}[file {index}]", &key[..key.len() - "file".len()]),
                    format!("{user}:{hash}"),
                );
            }
        } else if name.contains(".clientauth.cafiles") && !value.contains("-----BEGIN") {
            let certificates = keep_certificates(&read_beside(path, &value)?);
            settings.insert(key, certificates);
        } else {
            settings.insert(key, value);
        }
    }
    Ok(settings)
}

/// Returns the certificates in a text of PEM, without a key that it may contain.
fn keep_certificates(text: &str) -> String {
    let blocks = text.split_inclusive("-----END CERTIFICATE-----");
    let blocks = blocks.filter_map(|block| Some(&block[block.rfind("-----BEGIN CERTIFICATE-----")?..]));
    blocks.collect::<Vec<_>>().join("\n")
}

/// Returns the rest of a key within a section.
fn find_rest<'a>(key: &'a str, section: &str) -> Option<&'a str> {
    let (start, rest) = key.split_at_checked(section.len())?;
    if start.eq_ignore_ascii_case(section) { rest.strip_prefix(['.', '[']) } else { None }
}

/// Returns the section and the name of the definition to which a key belongs, if Wharf reads it.
fn name_definition(key: &str) -> Option<String> {
    FILE_SECTIONS.iter().find_map(|section| {
        Some(format!("{section}.{}", find_rest(key, section)?.split('.').next()?.to_ascii_lowercase()))
    })
}

/// Reads the file `named`, to which the configuration file `other` refers. That path was meant for Traefik's
/// container, so a file of the same name in the directory of `other` is tried first.
fn read_beside(other: &Path, named: &str) -> anyhow::Result<String> {
    let beside = other.with_file_name(Path::new(named).file_name().unwrap_or_default());
    std::fs::read_to_string(&beside)
        .or_else(|_| std::fs::read_to_string(named))
        .map_err(|error| anyhow!("cannot read {named}: {error}; copy it to {}", beside.display()))
}

/// Replaces each `{{ env "NAME" }}`. Traefik's other templates need Go.
fn fill_variables(text: &str) -> anyhow::Result<String> {
    let mut filled = String::new();
    for (mut line, number) in text.split_inclusive('\n').zip(1usize..) {
        let is_comment = line.trim_start().starts_with('#');
        while !is_comment && let Some((before, rest)) = line.split_once("{{") {
            let (action, rest) = rest.split_once("}}").unwrap_or_default();
            let name = action.trim().strip_prefix("env ").map(|name| name.trim().trim_matches(['"', '`']));
            let name =
                name.filter(|name| name.chars().all(|next| next.is_ascii_alphanumeric() || next == '_'));
            let name = name.with_context(|| {
                format!("line {number}: of Go's templates, only {{{{ env \"NAME\" }}}} is supported")
            })?;
            let value = std::env::var(name).map_err(|_| anyhow!("line {number}: set the variable {name}"))?;
            filled.extend([before, &value]);
            line = rest;
        }
        filled.push_str(line);
    }
    Ok(filled)
}

fn flatten(key: String, value: Value, settings: &mut Labels) {
    let text = match value {
        // An empty object such as `compress: {}` enables a feature, which labels write as `true`. Below the
        // level of `http.middlewares.NAME.TYPE`, empty objects are dropped, except for `ipStrategy`.
        Value::Object(fields) if fields.is_empty() => {
            let key = key.to_ascii_lowercase();
            if key.split('.').count() > 4 && !key.ends_with(".sourcecriterion.ipstrategy") {
                return;
            }
            "true".to_owned()
        }
        Value::Object(fields) => {
            let join = |name| if key.is_empty() { name } else { format!("{key}.{name}") };
            for (name, value) in fields {
                flatten(join(name), value, settings);
            }
            return;
        }
        Value::Array(items) => {
            for (index, item) in items.into_iter().enumerate() {
                flatten(format!("{key}[{index}]"), item, settings);
            }
            return;
        }
        Value::Null => String::new(),
        Value::String(text) => text,
        other => other.to_string(),
    };
    settings.insert(key, text);
}
