//! Checks that the modules of a crate are the layers that its README shows.
//!
//! The diagram is the first code block below the heading "Layers". Each row has names of modules, then `|`
//! and a description. A module may import only modules of lower rows. A heading "Layers of `MODULE`" begins
//! such a diagram for the children of one module.

use crate::sources::{find_rust_files, read};
use anyhow::{Result, ensure};
use cargo_metadata::Metadata;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// Crates that must have a diagram.
const LAYERED_CRATES: [&str; 8] = [
    "wharf-agent",
    "wharf-leader",
    "wharf-model",
    "wharf-replicated",
    "wharf-controller",
    "wharf-ctl",
    "wharf-ctl-base",
    "wharf-machines",
];
/// Modules without a diagram whose children must not import each other in a cycle: sources and path.
const ACYCLIC_MODULES: [(&str, &str); 8] = [
    ("agent/src", "network"),
    ("agent/src", "worker"),
    ("crates/clients/machines/src", "add"),
    ("ctl/src", "commands/adopt"),
    ("ctl/src", "commands/compose"),
    ("ctl/src", "steps/images"),
    ("ctl/src", "steps/nodes"),
    ("ctl/src", "steps/stacks"),
];

/// Modules with the rules of older feature levels. They use every part that calls them, so they have no row.
const OUTSIDE_OF_LAYERS: [&str; 2] = ["migrate", "replay"];

/// Layers of the children of one module.
struct Diagram<'a> {
    /// Path of the module, from the root of the crate.
    parent: Vec<&'a str>,
    /// Row of each child, counted from the top.
    rows: BTreeMap<&'a str, usize>,
}

/// Returns a message for each import that does not point downwards, and for each fault of a diagram.
pub fn check(metadata: &Metadata) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for package in &metadata.packages {
        let readme = package.manifest_path.with_file_name("README.md");
        let text = if readme.exists() { read(readme.as_std_path())? } else { String::new() };
        let diagrams = parse_diagrams(&text);
        if diagrams.is_empty() && LAYERED_CRATES.contains(&package.name.as_str()) {
            problems.push(format!("{readme}: has no diagram below a heading \"Layers\"; add it"));
        }
        for diagram in diagrams {
            problems.extend(diagram.check_sources(readme.as_std_path())?);
        }
    }
    for (sources, parent) in ACYCLIC_MODULES {
        let imports = read_child_imports(metadata.workspace_root.join(sources).as_std_path(), parent)?;
        let cycles = keep_cycles(imports);
        if !cycles.is_empty() {
            problems.push(format!("{sources}/{parent}: break the import cycle among {cycles:?}"));
        }
    }
    Ok(problems)
}

/// Names that each module imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// Returns the imports between the children of the module `parent`, without unit tests.
fn read_child_imports(sources: &Path, parent: &str) -> Result<ImportGraph> {
    let mut imports = ImportGraph::new();
    let parent_path: Vec<&str> = parent.split('/').collect();
    for file in find_rust_files(&sources.join(parent))?.iter().filter(|file| !file.ends_with("tests.rs")) {
        let path = file.strip_prefix(sources)?.with_extension("");
        let module: Vec<&str> = path.iter().filter_map(|name| name.to_str()).collect();
        let Some(&child) = module.get(parent_path.len()) else { continue };
        let code = remove_comments(read(file)?.split("mod tests {").next().unwrap_or_default());
        for import in list_imports(&module, &code) {
            if let Some(&[sibling, ..]) = import.strip_prefix(parent_path.as_slice())
                && sibling != child
            {
                imports.entry(child.to_owned()).or_default().insert(sibling.to_owned());
            }
        }
    }
    ensure!(!imports.is_empty(), "found no imports between the parts of {parent}; correct ACYCLIC_MODULES");
    Ok(imports)
}

/// Removes modules from the bottom up, so that only cycles and their importers remain.
fn keep_cycles(mut imports: ImportGraph) -> ImportGraph {
    loop {
        let remaining: BTreeSet<String> = imports.keys().cloned().collect();
        imports.retain(|_, names| !names.is_disjoint(&remaining));
        if imports.len() == remaining.len() {
            return imports;
        }
    }
}

fn remove_comments(source: &str) -> String {
    source.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn parse_diagrams(readme: &str) -> Vec<Diagram<'_>> {
    readme.split("\n#").filter_map(Diagram::parse).collect()
}

impl<'a> Diagram<'a> {
    /// Returns the diagram in a section of a README, if the section is about layers.
    fn parse(section: &'a str) -> Option<Self> {
        let parent = match section.lines().next()?.trim_start_matches(['#', ' ']) {
            "Layers" => Vec::new(),
            heading => heading.strip_prefix("Layers of `")?.strip_suffix('`')?.split("::").collect(),
        };
        let lines = section.split("```").nth(1)?.lines().filter_map(|line| line.split_once('|'));
        let mut rows = BTreeMap::new();
        for (row, (names, _)) in lines.enumerate() {
            rows.extend(names.split_whitespace().map(|name| (name, row)));
        }
        Some(Diagram { parent, rows })
    }

    fn check_sources(&self, readme: &Path) -> Result<BTreeSet<String>> {
        let sources = readme.with_file_name("src");
        let readme = readme.display();
        let mut problems = BTreeSet::new();
        let mut unseen = self.rows.clone();
        for file in find_rust_files(&sources)? {
            let path = file.strip_prefix(&sources)?.with_extension("");
            let module: Vec<&str> = path.iter().filter_map(|name| name.to_str()).collect();
            let Some(child) = self.find_child(&module).filter(|name| !["lib", "main"].contains(name)) else {
                continue;
            };
            unseen.remove(child);
            if !self.rows.contains_key(child) && !OUTSIDE_OF_LAYERS.contains(&child) {
                problems.insert(format!("{readme}: the layers lack the module {child}; add it"));
            }
            for name in self.list_forbidden_imports(&module, &read(&file)?) {
                problems.insert(format!(
                    "{}: imports {name}, which is not below {child}; move what both need to a lower layer",
                    file.display()
                ));
            }
        }
        problems.extend(unseen.keys().map(|name| format!("{readme}: there is no module {name}; remove it")));
        Ok(problems)
    }

    /// Returns the child of the diagram's module through which a path leads.
    fn find_child<'p>(&self, path: &[&'p str]) -> Option<&'p str> {
        let (parent, rest) = path.split_at_checked(self.parent.len())?;
        if self.parent == parent { rest.first().copied() } else { None }
    }

    /// Returns the modules of the same or a higher row that the source of `module` imports.
    fn list_forbidden_imports(&self, module: &[&str], source: &str) -> Vec<&'a str> {
        let find_row = |path: &[&str]| self.rows.get_key_value(self.find_child(path)?);
        let Some((own_name, own_row)) = find_row(module) else { return Vec::new() };
        let code = remove_comments(source);
        let imported = list_imports(module, &code).into_iter().filter_map(|path| find_row(&path));
        imported.filter(|(name, row)| *name != own_name && *row <= own_row).map(|(name, _)| *name).collect()
    }
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the paths in `code` that begin with `crate` or `super`, as paths from the root of the crate. In an
/// inline module such as `tests`, `super` is resolved one level too high, where it hardly names a layer.
fn list_imports<'a>(module: &[&'a str], code: &'a str) -> Vec<Vec<&'a str>> {
    let mut paths = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..start].ends_with(is_in_name) && !code[..start].ends_with("::") {
            expand_tree(&code[start..], module.to_vec(), &mut paths);
        }
    }
    paths
}

/// Adds the paths of the tree at the start of `text`, such as `a::{b, c::d}`. Returns the text after it.
fn expand_tree<'a>(text: &'a str, mut path: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    let mut rest = text.trim_start();
    if rest.starts_with('{') {
        while let Some(branch) = rest.strip_prefix(['{', ',']) {
            // Skips `*` and `as NAME`.
            rest = expand_tree(branch, path.clone(), paths).trim_start_matches(|c| c != ',' && c != '}');
        }
        return rest.strip_prefix('}').unwrap_or(rest);
    }
    let (name, rest) = rest.split_at(rest.find(|c| !is_in_name(c)).unwrap_or(rest.len()));
    match name {
        "crate" => path.clear(),
        "super" => path.truncate(path.len().saturating_sub(1)),
        _ => path.push(name),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return expand_tree(rest, path, paths);
    }
    paths.push(path);
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_is_found_and_a_chain_is_not() {
        let edges = [("a", "b"), ("b", "a"), ("c", "d"), ("d", "e")];
        let imports = edges.map(|(from, to)| (from.to_owned(), BTreeSet::from([to.to_owned()])));
        assert_eq!(Vec::from_iter(keep_cycles(imports.into()).into_keys()), ["a", "b"]);
    }

    #[test]
    fn all_forms_of_upward_and_sideways_imports_are_found() {
        let diagrams = parse_diagrams(
            "# Crate\n## Layers\n```text\na b c d |\nown e |\nlow |\n```\n\
             ### Layers of `own`\n```text\nx y |\nfile |\nz |\n```",
        );
        let source = "use crate::a::T;\nuse crate::{\n low::{c, d as f},\n b::*, own::{x, z},\n};\n\
                      use super::y;\n/// [`crate::c`]\nfn run() { super::super::e::run(1, d) }";
        assert_eq!(diagrams[0].list_forbidden_imports(&["own", "file"], source), ["a", "b", "e"]);
        assert_eq!(diagrams[1].list_forbidden_imports(&["own", "file"], source), ["x", "y"]);
    }
}
