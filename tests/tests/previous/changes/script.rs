//! Reads script.yaml and differences.yaml, and computes the facts that must hold after each step.

use serde::{Deserialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

/// Values by names such as `exit` and `shop/db.1: node`.
pub type Facts = BTreeMap<String, String>;

/// Facts that describe one step, unlike those of slots and volumes, which last.
const FACTS_OF_STEP: [&str; 3] = ["exit", "answer", "replaced"];

/// Version of the client that runs the script.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Client {
    Released,
    Present,
}

/// Action of the test that no command of the client can cause.
#[derive(Clone, Copy, Deserialize)]
pub enum Event {
    #[serde(rename = "upgrade")]
    Upgrade,
    #[serde(rename = "lose a1")]
    LoseNode,
    #[serde(rename = "return a1")]
    ReturnNode,
    #[serde(rename = "replace the controller")]
    ReplaceController,
}

/// Entry of script.yaml, which explains the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    #[serde(rename = "step")]
    pub name: String,
    pub event: Option<Event>,
    #[serde(default)]
    pub run: String,
    pub says: Option<String>,
    pub ask: Option<String>,
    #[serde(default)]
    expect: Changes,
}

/// Entry of differences.yaml.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Difference {
    step: String,
    reason: String,
    client: Option<Client>,
    expect: Changes,
}

#[derive(Default, Deserialize)]
struct Changes {
    exit: Option<i32>,
    answer: Option<String>,
    replaced: Option<String>,
    /// Slots and volumes with their fields. `None` removes one.
    #[serde(flatten)]
    objects: BTreeMap<String, Option<BTreeMap<String, Option<String>>>>,
}

impl Changes {
    fn apply_to(&self, facts: &mut Facts) {
        let values = [self.exit.map(|code| code.to_string()), self.answer.clone(), self.replaced.clone()];
        for (name, value) in FACTS_OF_STEP.into_iter().zip(values) {
            facts.extend(value.map(|value| (name.to_owned(), value)));
        }
        for (object, fields) in &self.objects {
            let Some(fields) = fields else {
                facts.retain(|name, _| !name.starts_with(&format!("{object}: ")));
                continue;
            };
            for (field, value) in fields {
                let name = format!("{object}: {field}");
                facts.remove(&name);
                facts.extend(value.clone().map(|value| (name, value)));
            }
        }
    }
}

/// Returns the intended differences of an upgraded cluster with this client.
pub fn read_differences(client: Client) -> Vec<Difference> {
    let mut differences: Vec<Difference> = parse("differences.yaml");
    differences.retain(|difference| difference.client.is_none_or(|only| only == client));
    differences
}

/// Returns each step with all facts that hold after it. A difference replaces facts of the script, so a run
/// fails if it does not occur.
pub fn read_steps(differences: &[Difference]) -> Vec<(Step, Facts)> {
    let steps: Vec<Step> = parse("script.yaml");
    let names = BTreeSet::from_iter(steps.iter().map(|step| &step.name));
    assert_eq!(names.len(), steps.len(), "two steps have the same name");
    for Difference { step, reason, .. } in differences {
        assert!(names.contains(step), "differences.yaml names the unknown step \"{step}\"");
        assert!(!reason.is_empty(), "the difference in \"{step}\" has no reason");
    }
    let mut facts = Facts::new();
    let add_facts = |step: Step| {
        assert!(step.expect.exit.is_none() || step.says.is_some(), "\"{}\" needs `says`", step.name);
        facts.extend(FACTS_OF_STEP.map(|name| (name.to_owned(), String::new())));
        facts.insert("exit".to_owned(), "0".to_owned());
        step.expect.apply_to(&mut facts);
        for difference in differences.iter().filter(|difference| difference.step == step.name) {
            let before = facts.clone();
            difference.expect.apply_to(&mut facts);
            assert!(facts != before, "the difference in \"{}\" is none: {}", step.name, difference.reason);
        }
        (step, facts.clone())
    };
    steps.into_iter().map(add_facts).collect()
}

/// Returns a file of this directory. It is read at run time, so that an edit of the script needs no build.
pub fn read_source(name: &str) -> String {
    let path = format!("{}/tests/previous/changes/{name}", env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

fn parse<T: DeserializeOwned>(name: &str) -> T {
    serde_saphyr::from_str(&read_source(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}
