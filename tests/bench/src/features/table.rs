//! Types of `features/rows.yaml`. Scripts are for bash, with the functions of `features/run.sh`.

use anyhow::{Context, Result};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Floor of a row without a peer: the start of the client, its connection, and one small request.
const ONE_REQUEST: Way<'static> =
    Way { name: "one request", script: "wharf get nodes", is_peer: true, is_checked: false };

/// Rows with a common set-up, which run once for each input.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    pub name: String,
    /// Inputs without a delay.
    #[serde(default)]
    pub near: Vec<String>,
    /// Inputs with the delay.
    #[serde(default)]
    pub far: Vec<String>,
    /// Script that runs first, without the delay.
    #[serde(default)]
    pub setup: String,
    /// Script that runs beside the rows. It must `exec` its program, which is killed afterwards.
    pub background: Option<String>,
    pub rows: Vec<Row>,
}

/// One job, with its script for each interface and peer.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Row {
    pub name: String,
    /// True if the scripts change the state, so that they cannot be repeated, and later rows need them.
    pub once: bool,
    /// Untimed script before each measured one.
    pub before: String,
    /// Script that reads and checks the output of each measured one.
    pub output: String,
    /// Untimed script that checks the effect of each measured one.
    pub after: String,
    wharf: Option<String>,
    /// Script for both Wharf's endpoint and dockerd.
    docker: Option<String>,
    console: Option<String>,
    grpc: Option<String>,
    /// Other programs for the same job, by their names.
    peers: BTreeMap<String, String>,
    /// Parts of the job that no program can leave out. They run without `before`, `output` and `after`.
    floors: BTreeMap<String, String>,
}

/// Script of a row for one interface, peer or floor.
pub struct Way<'a> {
    pub name: &'a str,
    pub script: &'a str,
    /// True for a peer or floor.
    pub is_peer: bool,
    /// True if the row's `before`, `output` and `after` apply.
    pub is_checked: bool,
}

impl Row {
    /// Returns its scripts, of which at least one is a peer or floor.
    pub fn list_ways(&self) -> Vec<Way<'_>> {
        let named = [
            ("wharf", &self.wharf, false),
            ("docker", &self.docker, false),
            ("console", &self.console, false),
            ("grpc", &self.grpc, false),
            ("dockerd", &self.docker, true),
        ];
        let mut ways = Vec::new();
        for (name, script, is_peer) in named {
            ways.extend(script.as_deref().map(|script| Way { name, script, is_peer, is_checked: true }));
        }
        for (scripts, is_checked) in [(&self.peers, true), (&self.floors, false)] {
            ways.extend(scripts.iter().map(|(name, script)| Way { name, script, is_peer: true, is_checked }));
        }
        if !ways.iter().any(|way| way.is_peer) {
            ways.push(ONE_REQUEST);
        }
        ways
    }
}

/// Returns the path of a file in `features`. They are read in each run, so a new row needs no build.
pub fn locate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("features").join(name)
}

/// Reads all groups.
pub fn load() -> Result<Vec<Group>> {
    let path = locate("rows.yaml");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_saphyr::from_str(&text).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))
}
