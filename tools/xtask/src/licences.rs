//! Lists the licences of all libraries in the programs, for the file `copyright` in the packages.

use anyhow::{Context, Result, bail};
use cargo_metadata::{DependencyKind, Metadata, Package, PackageId};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt::Write,
    fs,
    path::Path,
};

/// Crates of the installed programs.
const PROGRAMS: [&str; 6] =
    ["wharf-ctl", "wharf-controller", "wharf-agent", "wharf-runtime", "wharf-proxy", "wharf-registry"];

/// Returns a list of the libraries with the names of their licences, followed by each licence text and the
/// libraries that use it.
///
/// # Errors
/// If a library has no licence, or its files cannot be read.
pub fn list(metadata: &Metadata) -> Result<String> {
    let mut list = String::from(
        "Wharf is licensed under the Apache License 2.0. Its programs contain these libraries:\n\n",
    );
    // Many libraries have the same licence text, which is listed only once.
    let mut libraries_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in find_libraries(metadata)? {
        let name = format!("{} {}", package.name, package.version);
        // A manifest has the names of the licences, or else the path of a file with the licence text.
        let Some(licence_or_file) =
            package.license.clone().or_else(|| package.license_file.as_ref().map(ToString::to_string))
        else {
            bail!("the manifest of {name} has no licence");
        };
        writeln!(list, "{name}: {licence_or_file}")?;
        let directory = package.manifest_path.parent().context("a manifest has no parent directory")?;
        let texts = read_licence_texts(directory.as_std_path())?;
        // Some crates are published without the licence files of their repository.
        if texts.is_empty() {
            for origin in package.authors.iter().chain(&package.repository) {
                writeln!(list, "    {origin}")?;
            }
        }
        for licence_text in texts {
            libraries_by_text.entry(licence_text).or_default().push(name.clone());
        }
    }
    for (licence_text, libraries) in libraries_by_text {
        write!(list, "\n{}\n{}:\n\n{}\n", "-".repeat(80), libraries.join(", "), licence_text.trim_end())?;
    }
    Ok(list)
}

/// Returns the libraries that become part of a program, sorted by name. Libraries that only tests or build
/// scripts use are omitted.
fn find_libraries(metadata: &Metadata) -> Result<Vec<&Package>> {
    let resolved = metadata.resolve.as_ref().context("cargo did not resolve the dependencies")?;
    let nodes: HashMap<&PackageId, _> = resolved.nodes.iter().map(|node| (&node.id, node)).collect();
    let programs = metadata.workspace_packages().into_iter().filter(|p| PROGRAMS.contains(&p.name.as_str()));
    let mut remaining: Vec<&PackageId> = programs.map(|package| &package.id).collect();
    let mut seen: BTreeSet<&PackageId> = remaining.iter().copied().collect();
    while let Some(id) = remaining.pop() {
        for dependency in &nodes.get(id).context("cargo did not resolve a package")?.deps {
            let is_linked = dependency.dep_kinds.iter().any(|kind| kind.kind == DependencyKind::Normal);
            if is_linked && seen.insert(&dependency.pkg) {
                remaining.push(&dependency.pkg);
            }
        }
    }
    // Omits the crates of the workspace, which are the only packages without a source such as crates.io.
    let mut packages: Vec<&Package> =
        seen.into_iter().map(|id| &metadata[id]).filter(|package| package.source.is_some()).collect();
    packages.sort_by_key(|package| (&package.name, &package.version));
    Ok(packages)
}

/// Returns the licence texts in the directory of a library. They are in files with names such as
/// `LICENSE-MIT`.
fn read_licence_texts(directory: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_uppercase();
        let is_licence =
            ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|word| name.starts_with(word));
        if is_licence && path.is_file() {
            let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            texts.push(String::from_utf8_lossy(&bytes).replace("\r\n", "\n"));
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_packaged_programs_are_covered() {
        let list = format!("program_packages=({})", super::PROGRAMS.join(" "));
        assert!(
            include_str!("../../../deploy/lib/common.sh").contains(&list),
            "the packages have other programs"
        );
    }
}
