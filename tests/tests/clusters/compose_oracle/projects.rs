//! Generates the project of a seed from the parts in `features.yaml`.

use super::Event;
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, path::Path};

/// The seeds from 1 to this one have the parts that name them, and no others.
pub const FIXED_SEEDS: u64 = 8;
const FEATURES: &str = include_str!("features.yaml");
const SEPARATOR: &str = "\n--- # ";
const SERVICES: [&str; 14] = [
    "db", "web", "seed", "late", "solo", "side", "inner", "edge", "extra", "app", "former", "tuned",
    "worker", "debug",
];

/// Files beside each Compose file.
const FILES: [(&str, &str); 11] = [
    ("app.conf", "mounted"),
    ("app.env", "PLAIN=a b # comment\nQUOTED=\"c\\t${WORD}\"\nLITERAL='$d'\n"),
    ("app.labels", "filed=two\n"),
    ("common.yaml", "services: {common: {environment: {INHERITED: 'yes'}}}\n"),
    ("conf/site.conf", "from the project"),
    ("included.yaml", "configs: {included: {content: '${PLAIN}'}}\n"),
    ("key.txt", "secret"),
    ("raw.env", "RAW=\"$a\" # b\n"),
    ("shared.env", "SHARED=1\nDROPPED=1\n"),
    ("tuned.conf", "first"),
    ("tuned.d/part.conf", "first"),
];

/// Files that the user writes before an event.
const EDITS: [(Event, &str, &str); 4] = [
    (Event::Edit, "shared.env", "SHARED=2\nADDED=2\n"),
    (Event::Configure, "tuned.conf", "second"),
    (Event::Configure, "tuned.d/part.conf", "second"),
    (Event::Configure, "tuned.d/new.conf", "added"),
];

/// Text that a fact must contain on Docker's side after an event.
#[derive(Debug)]
pub struct Effect<'a> {
    /// Service and fact.
    pub key: (String, String),
    pub text: &'a str,
}

#[derive(Debug)]
pub struct Project {
    pub seed: u64,
    pub name: String,
    /// The Compose file.
    pub text: String,
    /// Tags of its parts.
    pub tags: BTreeSet<&'static str>,
}

impl Project {
    pub fn generate(seed: u64) -> Self {
        let mut documents = FEATURES.split(SEPARATOR);
        let mut parts = documents.next().expect("there is a first document").to_owned();
        let mut features = Vec::from_iter(documents);
        let mut rng = fastrand::Rng::with_seed(seed);
        let is_fixed = (1..=FIXED_SEEDS).contains(&seed);
        if !is_fixed {
            rng.shuffle(&mut features);
        }
        let mut tags = BTreeSet::new();
        for feature in features {
            let header = Vec::from_iter(feature.lines().next().unwrap_or_default().split(' '));
            let fits = header[2..].iter().all(|tag| !tags.contains(tag));
            let is_chosen = if is_fixed { header[1] == seed.to_string() } else { fits && rng.u8(..5) == 0 };
            if is_chosen {
                assert!(fits, "{} has the tag of another part of seed {seed}", header[0]);
                tags.extend(header[2..].iter().copied());
                parts = [parts.trim_end(), feature.trim_end()].join(SEPARATOR);
            }
        }
        let name = format!("s{seed}");
        let parts = parts
            .replace("@STACK", &name)
            .replace("@ANY", if seed.is_multiple_of(2) { "db" } else { "web" })
            .replace("@N", &(100 + seed % 150).to_string());
        let services = SERVICES
            .into_iter()
            .chain([name.as_str()])
            .filter(|service| parts.contains(&format!("{service}: {{")));
        let common = r#"image: "${IMAGES}/plain:1", volumes: ["${SIDE}/hub.sock:/hub.sock:ro"]"#;
        let services = Vec::from_iter(
            services
                .map(|service| format!("{service}: {{{common}, environment: {{PROBE: {name} {service}}}}}")),
        );
        let text = format!("name: {name}\nservices: {{{}}}\n---\n{parts}\n", services.join(",\n  "));
        Project { seed, name, text, tags }
    }

    /// Returns the rest of each line that begins with `start`.
    pub fn list_directives(&self, start: &str) -> Vec<&str> {
        self.text.lines().filter_map(|line| line.strip_prefix(start)).collect()
    }

    /// Returns the effects that an event must have.
    pub fn list_effects(&self, event: Event) -> Vec<Effect<'_>> {
        let lines = self.list_directives(&format!("#expect {event:?}: "));
        Vec::from_iter(lines.into_iter().map(|line| {
            let (key, text) = line.split_once(" = ").expect("an effect has a text");
            let (service, fact) = key.split_once('/').expect("an effect has a service and a fact");
            Effect { key: (service.to_owned(), fact.to_owned()), text }
        }))
    }

    /// Changes its files in `directory`, as the user does before an event.
    pub fn edit(&self, directory: &Path, event: Event) {
        for (_, name, text) in EDITS.into_iter().filter(|(other, ..)| *other == event) {
            fs::write(directory.join(name), text).expect("write a file");
        }
        if event == Event::Rename {
            let probe = format!("PROBE: {}", self.name);
            let text = self.text.replace("former: {", "latter: {");
            let text = text.replace(&format!("{probe} former"), &format!("{probe} latter"));
            fs::write(directory.join("compose.yaml"), text).expect("write a file");
        }
    }

    /// Writes its files to `directory`. `variables` is the content of `.env`.
    pub fn write(&self, directory: &Path, variables: &str) {
        let set_mode = |name: &str, mode: u32| {
            fs::set_permissions(directory.join(name), fs::Permissions::from_mode(mode)).expect("set a mode");
        };
        for name in ["conf", "inbox", "tuned.d"] {
            fs::create_dir_all(directory.join(name)).expect("create a directory");
        }
        for (name, text) in
            FILES.into_iter().chain([("compose.yaml", self.text.as_str()), (".env", variables)])
        {
            fs::write(directory.join(name), text).expect("write a file");
        }
        set_mode("inbox", 0o777);
        set_mode("key.txt", 0o444);
    }
}
