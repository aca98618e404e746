//! Generates the project of a seed from the parts in `features.yaml`.

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, path::Path};

/// The seeds from 1 to this one have the parts that name them, and no others.
pub const FIXED_SEEDS: u64 = 6;
const FEATURES: &str = include_str!("features.yaml");
const SEPARATOR: &str = "\n--- # ";
const SERVICES: [&str; 9] = ["db", "web", "seed", "late", "solo", "side", "inner", "edge", "extra"];

/// Files beside each Compose file.
const FILES: [(&str, &str); 8] = [
    ("app.conf", "mounted"),
    ("app.env", "PLAIN=a b # comment\nQUOTED=\"c\\t${WORD}\"\nLITERAL='$d'\n"),
    ("app.labels", "filed=two\n"),
    ("common.yaml", "services: {common: {environment: {INHERITED: 'yes'}}}\n"),
    ("conf/site.conf", "from the project"),
    ("included.yaml", "configs: {included: {content: '${PLAIN}'}}\n"),
    ("key.txt", "secret"),
    ("raw.env", "RAW=\"$a\" # b\n"),
];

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
        let parts = parts
            .replace("@ANY", if seed.is_multiple_of(2) { "db" } else { "web" })
            .replace("@N", &(100 + seed % 150).to_string());
        let name = format!("s{seed}");
        let services = SERVICES.iter().filter(|service| parts.contains(&format!("{service}: {{")));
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

    /// Writes its files to `directory`. `variables` is the content of `.env`.
    pub fn write(&self, directory: &Path, variables: &str) {
        let set_mode = |name: &str, mode: u32| {
            fs::set_permissions(directory.join(name), fs::Permissions::from_mode(mode)).expect("set a mode");
        };
        for name in ["conf", "inbox"] {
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
