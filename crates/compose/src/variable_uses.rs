//! Records which variables a project has used, so that a cluster can notice when one has lost its value.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::report::Pos;
use crate::tree::{Map, Node, Value};

/// Names of the variables that a project uses outside of inactive services. One that is set to nothing, or to
/// the default that the file gives it, is in neither list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsedVariables {
    /// Variables with a value.
    pub set: BTreeSet<String>,
    /// Variables that are not set. An included project can add a name to both lists.
    pub unset: BTreeSet<String>,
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
    pub(crate) missing_files: BTreeSet<PathBuf>,
}

impl VariableUses {
    pub(crate) fn add(&mut self, pos: Pos, lookups: impl IntoIterator<Item = Lookup>) {
        self.lookups.extend(lookups.into_iter().map(|lookup| (pos, lookup)));
    }

    /// Forgets the lookups that only the `inactive` services of the merged files have.
    pub(crate) fn forget_inactive(&mut self, root: &Map, inactive: &[String]) {
        let services = root.get("services").and_then(|entry| entry.value.as_map());
        let Some(services) = services.filter(|_| !inactive.is_empty()) else { return };
        let (mut of_active, mut of_inactive) = (BTreeSet::new(), BTreeSet::new());
        for (name, entry) in services {
            let positions = if inactive.contains(name) { &mut of_inactive } else { &mut of_active };
            collect_positions(&entry.value, positions);
        }
        self.lookups.retain(|(pos, _)| of_active.contains(pos) || !of_inactive.contains(pos));
    }

    pub(crate) fn finish(self) -> UsedVariables {
        let mut used = UsedVariables { missing_files: self.missing_files, ..UsedVariables::default() };
        for (_, lookup) in self.lookups {
            match lookup {
                Lookup::Set(name) => used.set.insert(name),
                Lookup::Unset(name) => used.unset.insert(name),
            };
        }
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
