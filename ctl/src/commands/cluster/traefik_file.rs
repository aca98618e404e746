//! Reads Traefik's dynamic configuration files for `wharf proxy set --traefik-file`.

use crate::{
    failure::{Failure, Result},
    stored_files::read_text,
};
use anyhow::anyhow;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_adopt::proxies::traefik_file::{
    fill_variables, find_definition_name, parse_file, select_settings, strip_section,
};
use wharf_routes::labels::{FILE_SECTIONS, FileDeclarations, Labels};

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
/// If a file cannot be read or parsed, two files define the same name, or a path has no section that Wharf
/// reads.
pub(super) fn read_files(paths: &[String]) -> Result<String> {
    let mut all = Labels::new();
    // File that defines each name, such as `http.middlewares.secure`.
    let mut defining_files = BTreeMap::new();
    for path in paths.iter().filter(|path| !path.is_empty()) {
        let mut files = Vec::new();
        list_files(Path::new(path), &mut files)?;
        let count_before = all.len();
        for file in files {
            let fail = |cause: anyhow::Error| Failure::usage(format!("{}: {cause:#}", file.display()));
            let settings = read_file(&file, &read_text(&file)?).map_err(fail)?;
            let names: BTreeSet<_> = settings.keys().filter_map(|key| find_definition_name(key)).collect();
            for name in names {
                if let Some(other) = defining_files.insert(name.clone(), file.clone()) {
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

/// Parses one file, and returns the flattened settings that Wharf reads. Warns about sections that have no
/// effect.
fn read_file(path: &Path, text: &str) -> anyhow::Result<Labels> {
    let text = fill_variables(text, |name| std::env::var(name).ok())?;
    let all = parse_file(&text, path.extension().is_some_and(|end| end == "toml"))?;
    for (section, hint) in OTHER_SECTIONS {
        if all.keys().any(|key| strip_section(key, section).is_some()) {
            eprintln!("warning: {}: {section} has no effect; {hint}", path.display());
        }
    }
    select_settings(all, |named| read_beside(path, named))
}

/// Reads the file `named`, to which the configuration file `config_file` refers. That path was meant for
/// Traefik's container, so a file of the same name in the directory of `config_file` is tried first.
fn read_beside(config_file: &Path, named: &str) -> anyhow::Result<String> {
    let beside = config_file.with_file_name(Path::new(named).file_name().unwrap_or_default());
    std::fs::File::open(&beside)
        .or_else(|_| std::fs::File::open(named))
        .and_then(|file| wharf_units::read_text(file, wharf_units::MAX_TEXT_BYTES))
        .map_err(|error| anyhow!("cannot read {named}: {error}; copy it to {}", beside.display()))
}
