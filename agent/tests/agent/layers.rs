//! Checks that the agent's modules are the layers that its README shows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

/// Returns the row of each module in the diagram, counted from the top.
fn read_rows() -> BTreeMap<&'static str, usize> {
    let (_, section) = include_str!("../../README.md").split_once("## Layers").unwrap();
    let diagram = section.split("```").nth(1).unwrap();
    let rows = diagram.lines().filter_map(|line| Some(line.split_once('|')?.0));
    rows.enumerate().flat_map(|(row, names)| names.split_whitespace().map(move |name| (name, row))).collect()
}

fn list_files(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries.flat_map(|entry| list_files(entry.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

/// Returns the names that a file imports from the root of the crate. `depth` is the number of modules in the file's path.
fn find_imports(source: &str, depth: usize) -> BTreeSet<String> {
    static PREFIX: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?-u)\bcrate::|\b(super::)+").unwrap());
    let code = Vec::from_iter(source.lines().filter(|line| !line.trim_start().starts_with("//"))).join("\n");
    let mut names = BTreeSet::new();
    for prefix in PREFIX.find_iter(&code) {
        // In a module inside the file, `super` leads less far. Its names are then hardly those of layers.
        if prefix.as_str() != "crate::" && prefix.as_str().matches("super").count() < depth {
            continue;
        }
        names.extend(list_first_names(&code[prefix.end()..]));
    }
    names
}

/// Returns the first name of the path at the start of `text`, or of each path in a group such as `{a::b, c::{d, e}}`.
fn list_first_names(text: &str) -> Vec<String> {
    let read_name =
        |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let (mut names, mut open_groups) = (vec![read_name(text)], 0);
    for (index, character) in text.char_indices() {
        open_groups += i32::from(character == '{') - i32::from(character == '}');
        if open_groups == 0 {
            break;
        }
        if open_groups == 1 && matches!(character, '{' | ',') {
            names.push(read_name(&text[index + 1..]));
        }
    }
    names.retain(|name: &String| !name.is_empty());
    names
}

#[test]
fn modules_import_only_lower_layers() {
    let (rows, sources) = (read_rows(), Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let (mut modules, mut violations) = (BTreeSet::new(), Vec::new());
    for file in list_files(sources.clone()) {
        let path = file.strip_prefix(&sources).unwrap().with_extension("");
        let module = path.iter().next().unwrap().to_str().unwrap();
        if ["lib", "main"].contains(&module) {
            continue;
        }
        let (module, row) =
            rows.get_key_value(module).unwrap_or_else(|| panic!("add {module} to the layers in README.md"));
        modules.insert(module);
        for name in find_imports(&fs::read_to_string(&file).unwrap(), path.iter().count()) {
            if name != *module && rows.get(name.as_str()).is_some_and(|imported| imported <= row) {
                violations.push(format!("{} imports {name}", file.display()));
            }
        }
    }
    assert!(violations.is_empty(), "move what both need to a lower layer (README.md): {violations:#?}");
    assert_eq!(modules, rows.keys().collect(), "README.md shows a module that does not exist");
}

#[test]
fn all_forms_of_imports_are_found() {
    let source = "use crate::a::b;\nuse crate::{\n c::{d, e},\n f,\n};\nuse super::g;\n\
                  /// [`crate::h`]\nfn run() { super::super::i::run(1, j) }";
    assert_eq!(Vec::from_iter(find_imports(source, 2)), ["a", "c", "f", "i"]);
}

/// Returns, for each child of the module `parent`, the other children that its files import. Unit tests and
/// the items of the parent itself are left out.
fn read_child_imports(parent: &str) -> BTreeMap<String, BTreeSet<String>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(parent);
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in list_files(directory.clone()).into_iter().filter(|file| !file.ends_with("tests.rs")) {
        let path = file.strip_prefix(&directory).unwrap().with_extension("");
        let child = path.iter().next().unwrap().to_str().unwrap();
        let source = fs::read_to_string(&file).unwrap();
        let code = source.split("mod tests {").next().unwrap();
        // Makes the parent look like the root of the crate.
        let code = code.replace("crate::", "root::").replace(&format!("root::{parent}::"), "crate::");
        let names = find_imports(&code, path.iter().count());
        imports.entry(child.to_owned()).or_default().extend(names.into_iter().filter(|name| name != child));
    }
    imports
}

#[test]
fn the_parts_of_network_and_worker_form_no_import_cycle() {
    for (parent, importer, imported) in [("network", "router", "netlink"), ("worker", "steps", "runner")] {
        let mut imports = read_child_imports(parent);
        assert!(imports[importer].contains(imported), "a known import is not found");
        // Removes modules from the bottom up. Only cycles and their importers remain.
        while let Some(lowest) = imports
            .iter()
            .find(|(_, names)| names.iter().all(|name| !imports.contains_key(name)))
            .map(|(child, _)| child.clone())
        {
            imports.remove(&lowest);
        }
        assert!(imports.is_empty(), "{parent} has an import cycle among: {imports:#?}");
    }
}
