//! The generated stacks have all keys of the model, except for those in `keys.txt`. So a new feature either
//! joins the simulation, or somebody writes down why it does not. The keys come from the types themselves.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::StackSpec;
use wharf_replicated::state::State;
use wharf_sim::{
    features::{Climate, stacks::Blueprint},
    rng::Rng,
};

const EXCEPTIONS: &str = include_str!("keys.txt");
const SAMPLES: usize = 120;

/// Keys of the samples.
#[derive(Default)]
struct Keys<'a> {
    exceptions: BTreeSet<&'a str>,
    /// Values of each field, by `Type.field`. A field is generated if it has more than one.
    fields: BTreeMap<String, BTreeSet<String>>,
    /// Variants of the enum in each field, by the field's name.
    variants: BTreeMap<String, Vec<String>>,
    /// Variants that occur, as `field: Variant`.
    used_variants: BTreeSet<String>,
}

impl Keys<'_> {
    /// Adds the fields in the output of `{:#?}`. Unlike the stored form, it also has those with their default
    /// values.
    fn add_fields(&mut self, text: &str) {
        let lines = Vec::from_iter(text.lines().map(|line| {
            let content = line.trim_start();
            (line.len() - content.len(), content)
        }));
        let mut owners: Vec<(usize, &str)> = Vec::new();
        let mut position: usize = 0;
        while let Some((indent, line)) = lines.get(position).copied() {
            owners.retain(|(outer, _)| *outer < indent);
            let inner = lines[position + 1..].iter().take_while(|(deeper, _)| *deeper > indent).count();
            let field = line.split_once(": ").filter(|(name, _)| !name.starts_with('"'));
            if let Some(((name, _), (_, owner))) = field.zip(owners.last()) {
                let key = format!("{owner}.{name}");
                let is_exception = self.exceptions.contains(key.as_str());
                let values = self.fields.entry(key).or_default();
                if values.len() < 2 {
                    values.insert(lines[position..=position + inner].iter().map(|(_, part)| *part).collect());
                }
                self.used_variants.insert(line.trim_end_matches(',').to_owned());
                position += if is_exception { inner } else { 0 };
            }
            owners.extend(
                line.strip_suffix(" {").and_then(|start| start.rsplit(' ').next()).map(|name| (indent, name)),
            );
            position += 1;
        }
    }

    /// Adds the enums in the part of a stored stack at `pointer`. The error for an unknown variant names the
    /// known variants.
    fn add_variants(&mut self, stack: &Value, pointer: &str, value: &Value) {
        let field = pointer.rsplit('/').next().unwrap_or_default();
        let name = match value {
            Value::Object(members) => {
                members
                    .iter()
                    .for_each(|(key, inner)| self.add_variants(stack, &format!("{pointer}/{key}"), inner));
                if members.len() == 1 { members.keys().next() } else { None }
            }
            Value::Array(items) => {
                for (position, item) in items.iter().enumerate() {
                    self.add_variants(stack, &format!("{pointer}/{position}"), item);
                }
                None
            }
            Value::String(text) => Some(text),
            _ => None,
        };
        let Some(name) = name.filter(|name| name.starts_with(char::is_uppercase)) else { return };
        if !self.used_variants.insert(format!("{field}: {name}")) && self.variants.contains_key(field) {
            return;
        }
        let mut changed = stack.clone();
        *changed.pointer_mut(pointer).expect("the part exists") = Value::from("?");
        let error = serde_json::from_value::<StackSpec>(changed).err().map(|error| error.to_string());
        let known =
            error.as_ref().and_then(|error| error.strip_prefix("unknown variant `?`")).unwrap_or_default();
        let all = self.variants.entry(field.to_owned()).or_default();
        all.extend(known.split('`').skip(1).step_by(2).map(str::to_owned));
    }

    fn list_missing(&self) -> BTreeSet<String> {
        let fields = self.fields.iter().filter(|(_, values)| values.len() < 2).map(|(key, _)| key.clone());
        let variants = self
            .variants
            .iter()
            .flat_map(|(field, names)| names.iter().map(move |name| format!("{field}: {name}")));
        fields.chain(variants.filter(|variant| !self.used_variants.contains(variant))).collect()
    }
}

#[test]
fn each_key_of_the_model_is_generated_or_a_known_exception() {
    let lines = EXCEPTIONS.lines().filter(|line| !line.starts_with('#'));
    let exceptions =
        lines.flat_map(|line| line.split(',')).map(str::trim).filter(|key| !key.is_empty()).collect();
    let mut keys = Keys { exceptions, ..Keys::default() };
    let mut rng = Rng::new(1);
    for _ in 0..SAMPLES {
        let project = rng.pick(["shop", "blog"]);
        let blueprint = Blueprint::draw(&mut rng, project, Climate::Troubled);
        let spec = blueprint.create_spec(&State::default(), project);
        keys.add_fields(&format!("{spec:#?}\n{:#?}", blueprint.source));
        let stored = serde_json::to_value(&spec).unwrap();
        keys.add_variants(&stored, "", &stored);
    }
    let missing = keys.list_missing();
    let new = Vec::from_iter(missing.iter().filter(|key| !keys.exceptions.contains(key.as_str())));
    let outdated = Vec::from_iter(keys.exceptions.iter().filter(|key| !missing.contains(**key)));
    assert!(
        new.is_empty() && outdated.is_empty(),
        "generate these keys in src/features/stacks, or add them to keys.txt: {new:?}\nremove these from keys.txt: {outdated:?}"
    );
}
