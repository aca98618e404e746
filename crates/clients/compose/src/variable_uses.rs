//! Records which variables a project has used, so that a cluster can notice when one has lost its value.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::report::Pos;
use crate::tree::{Map, Node, Value};

/// Names of the variables that a project uses. One that is set to nothing, or to the default that the file
/// gives it, is in neither list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsedVariables {
    /// Variables with a value.
    pub set: BTreeSet<String>,
    /// Variables that are not set, each with the services that use it, or with none if anything else does.
    /// An included project can add a name to both lists.
    pub unset: BTreeMap<String, BTreeSet<String>>,
    /// Absolute paths of the services' optional env files that do not exist.
    pub missing_files: BTreeSet<PathBuf>,
}

/// Lookup of the variable with this name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lookup {
    Set(String),
    Unset(String),
}

impl Lookup {
    /// Returns `None` for an empty value, which is a choice that nothing can take away.
    pub(crate) fn new(name: &str, value: Option<&String>) -> Option<Self> {
        match value {
            None => Some(Lookup::Unset(name.to_owned())),
            Some(value) if value.is_empty() => None,
            Some(_) => Some(Lookup::Set(name.to_owned())),
        }
    }
}

/// Lookups so far, with the positions of their values.
#[derive(Debug, Default)]
pub(crate) struct VariableUses {
    lookups: BTreeSet<(Pos, Lookup)>,
    /// Services that have the value at the position of an unset variable. Anchors give it to several.
    services: BTreeMap<Pos, BTreeSet<String>>,
    pub(crate) missing_files: BTreeSet<PathBuf>,
}

impl VariableUses {
    pub(crate) fn add(&mut self, pos: Pos, lookups: impl IntoIterator<Item = Lookup>) {
        self.lookups.extend(lookups.into_iter().map(|lookup| (pos, lookup)));
    }

    /// Finds the services of the merged files that use the unset variables.
    pub(crate) fn find_services(&mut self, root: &Map) {
        let unset = self.lookups.iter().filter(|(_, lookup)| matches!(lookup, Lookup::Unset(_)));
        let unset = BTreeSet::from_iter(unset.map(|(pos, _)| *pos));
        let services = root.get("services").and_then(|entry| entry.value.as_map());
        for (name, entry) in services.into_iter().flatten() {
            let mut positions = BTreeSet::new();
            collect_positions(&entry.value, &mut positions);
            for pos in positions.intersection(&unset) {
                self.services.entry(*pos).or_default().insert(name.clone());
            }
        }
    }

    pub(crate) fn finish(self) -> UsedVariables {
        let mut used = UsedVariables { missing_files: self.missing_files, ..UsedVariables::default() };
        let mut of_project = Vec::new();
        for (pos, lookup) in self.lookups {
            match (lookup, self.services.get(&pos)) {
                (Lookup::Set(name), _) => {
                    used.set.insert(name);
                }
                (Lookup::Unset(name), Some(services)) => {
                    used.unset.entry(name).or_default().extend(services.iter().cloned());
                }
                (Lookup::Unset(name), None) => of_project.push(name),
            }
        }
        used.unset.extend(of_project.into_iter().map(|name| (name, BTreeSet::new())));
        used
    }
}

fn collect_positions(node: &Node, positions: &mut BTreeSet<Pos>) {
    if node.pos != Pos::UNKNOWN {
        positions.insert(node.pos);
    }
    match &node.value {
        Value::Null | Value::Scalar(_) => {}
        Value::List(items) => {
            for item in items {
                collect_positions(item, positions);
            }
        }
        Value::Map(map) => {
            for entry in map.values() {
                collect_positions(&entry.value, positions);
            }
        }
    }
}
