//! Parts of the client's output that scripts rely on: exit codes, and the names and types of JSON fields.

use serde_json::{Deserializer, Value};
use std::collections::BTreeSet;
use wharf_tests::Cluster;

/// Commands that print JSON about the shop.
const QUERIES: [&str; 31] = [
    "get stacks",
    "get services",
    "get tasks --all",
    "get jobs",
    "get nodes",
    "get controllers",
    "get events",
    "get images",
    "get secrets",
    "get configs",
    "get volumes",
    "get networks",
    "get registries",
    "get routes",
    "get certificates",
    "status",
    "inspect service/shop/db",
    "inspect task/shop/db.1",
    "inspect node/a1",
    "rollout history shop",
    "rollout history shop/web",
    "volume snapshots shop_data",
    "volume backups shop_data",
    "image ls",
    "proxy show",
    "certificate ls",
    "user ls",
    "auth token ls",
    "auth whoami",
    "audit",
    "context ls",
];

/// Fields that the present programs omit on purpose. The changelog names each of them.
const REMOVED_FIELDS: [&str; 8] = [
    ".services.db.deploy.restart_policy",
    ".services.orders.deploy.restart_policy",
    ": .amendments.completing_services ",
    ": .builds_to_keep ",
    ": .images_to_keep ",
    ": .new_images ",
    ".dismissal.action ",
    ".remedies[].action ",
];

/// Commands that fail, each for another reason.
const MISTAKES: [&str; 6] = [
    "get services shop/missing",
    "get nothing",
    "rm shop",
    "volume rm shop_data --yes",
    "user add ann",
    "exec shop/db missing",
];

/// Runs all commands, and returns one line for each exit code and each field. `file` is the shop's.
pub fn list_facts(cluster: &Cluster, file: &str) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    let of_file = ["config", "plan"].map(|command| format!("{command} -f {file}"));
    for query in QUERIES.into_iter().chain(of_file.iter().map(String::as_str)) {
        // `inspect` prints only JSON.
        let format = if query.starts_with("inspect") { "" } else { " -o json" };
        let printed = cluster.run_line(&format!("{query}{format}"));
        assert!(!printed.trim().is_empty(), "wharf {query} prints nothing");
        for value in Deserializer::from_str(&printed).into_iter::<Value>() {
            let value = value.unwrap_or_else(|error| panic!("wharf {query}: {error}: {printed}"));
            add_fields(&mut facts, &format!("wharf {query}: "), &value);
        }
    }
    for mistake in MISTAKES {
        let (code, _) = cluster.run_err(&Vec::from_iter(mistake.split(' ')));
        facts.insert(format!("wharf {mistake}: exit code {code}"));
    }
    facts.retain(|fact| !REMOVED_FIELDS.iter().any(|field| fact.contains(field)));
    facts
}

/// Adds the path and the type of a value, and of all values in it. The items of a list share one path.
fn add_fields(facts: &mut BTreeSet<String>, path: &str, value: &Value) {
    facts.insert(format!("{path} exists"));
    let kind = match value {
        // A field without a value may get one of any type.
        Value::Null => return,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(items) => {
            items.iter().for_each(|item| add_fields(facts, &format!("{path}[]"), item));
            "a list"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(name, field)| add_fields(facts, &format!("{path}.{name}"), field));
            "an object"
        }
    };
    facts.insert(format!("{path} is {kind}"));
}
