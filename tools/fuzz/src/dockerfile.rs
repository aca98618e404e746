//! Fuzz target for Dockerfiles and `.dockerignore` files. They are parsed and evaluated, but no step is
//! executed.

use std::str;

use wharf_build::dockerfile::Dockerfile;
use wharf_build::graph::evaluate::Evaluation;
use wharf_build::graph::{BuildGraph, GraphOptions};
use wharf_build::ignore::IgnorePatterns;
use wharf_image::ImageConfig;

/// Processes the text as a build does before its first step.
pub fn check(data: &[u8]) {
    let Ok(text) = str::from_utf8(data) else { return };
    let _ = IgnorePatterns::parse(text);
    let Ok(file) = Dockerfile::parse(text) else { return };
    let Ok(graph) = BuildGraph::new(&file, &GraphOptions::host()) else { return };
    for stage in &graph.needed {
        // Fake base image with a variable and a trigger, so that instructions can use both.
        let base = ImageConfig {
            env: vec!["PATH=/bin".into()],
            on_build: vec!["RUN trigger $PATH".into()],
            ..ImageConfig::default()
        };
        let mut evaluation = Evaluation::new(&graph, *stage, base);
        let Ok(triggers) = evaluation.take_triggers() else { return };
        for instruction in triggers.iter().chain(&graph.stages[*stage].instructions) {
            if evaluation.apply(instruction).is_err() {
                return;
            }
        }
    }
}

/// Returns the first inputs, which the fuzzer modifies: published Dockerfiles and an ignore file.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = crate::read_files("crates/containers/build/tests/corpus");
    seeds.push(b"*\n!src/**/*.rs\n[a-z]?.txt\n# comment\n".to_vec());
    seeds
}
