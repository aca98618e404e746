//! Applies Dockerfile instructions that only change an image's config, for `wharf commit -c`.
//!
//! The changes are put into a generated Dockerfile after `FROM scratch`, which is then parsed and evaluated
//! like the Dockerfile of a build. So change 1 is in line 2, and errors are converted back from line numbers.

use thiserror::Error;
use wharf_image::ImageConfig;

use crate::dockerfile::{Dockerfile, DockerfileError, Instruction};
use crate::graph::evaluate::{Evaluation, Step};
use crate::graph::{BuildGraph, GraphOptions};

/// Error in one of the instructions, with its position in the list.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("change {number}: {message}")]
pub struct ChangeError {
    number: usize,
    message: String,
}

/// Returns the image config after applying these instructions.
///
/// # Errors
/// If a change is not an instruction, or changes more than the config.
pub fn change_config(config: ImageConfig, changes: &[String]) -> Result<ImageConfig, ChangeError> {
    apply_changes(config, changes)
        // An error without a line of its own, or in the line of `FROM`, is attributed to the first change.
        .map_err(|error| ChangeError { number: error.line.saturating_sub(1).max(1), message: error.message })
}

fn apply_changes(config: ImageConfig, changes: &[String]) -> Result<ImageConfig, DockerfileError> {
    if changes.is_empty() {
        return Ok(config);
    }
    let mut text = String::from("FROM scratch\n");
    for (index, change) in changes.iter().enumerate() {
        if change.contains('\n') {
            return Err(DockerfileError::new(index + 2, "a change must be a single line"));
        }
        text.push_str(change);
        text.push('\n');
    }
    let file = Dockerfile::parse(&text)?;
    let graph = BuildGraph::new(&file, &GraphOptions::host())?;
    let [stage] = graph.stages.as_slice() else {
        return Err(DockerfileError::new(2, "FROM is not allowed: changes can only affect the config"));
    };
    // Evaluates the only stage, which has the index 0, starting from the image's config.
    let mut evaluation = Evaluation::with_config(&graph, 0, config);
    for located in &stage.instructions {
        if matches!(located.instruction, Instruction::Maintainer(_)) {
            let message = "MAINTAINER does not affect the config: use --author";
            return Err(DockerfileError::new(located.line, message));
        }
        match evaluation.apply(located)? {
            // A build would also create the directory of `WORKDIR`. Here, only the config gets its path.
            Step::Config | Step::Workdir(_) => {}
            Step::Run(_) | Step::Copy(_) => {
                let message =
                    format!("{:.100?} changes files, but changes can only affect the config", located.text);
                return Err(DockerfileError::new(located.line, message));
            }
        }
    }
    Ok(evaluation.config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(changes: &[&str]) -> Result<ImageConfig, String> {
        let base = ImageConfig { env: vec!["A=1".to_owned()], ..ImageConfig::default() };
        let changes: Vec<String> = changes.iter().map(|change| (*change).to_owned()).collect();
        change_config(base, &changes).map_err(|error| error.to_string())
    }

    #[test]
    fn only_config_changes_are_allowed() {
        let config =
            changed(&["ENV B=$A", "CMD [\"serve\", \"-v\"]", "EXPOSE 80", "WORKDIR /srv", "LABEL a=b"])
                .unwrap();
        assert_eq!(config.env, ["A=1", "B=1"]);
        assert_eq!(config.cmd, ["serve", "-v"]);
        assert_eq!((config.working_dir.as_str(), config.labels["a"].as_str()), ("/srv", "b"));
        assert!(changed(&[]).unwrap().cmd.is_empty());
        for bad in ["RUN true", "COPY a b", "FROM scratch", "MAINTAINER x", "NONSENSE x", "ENV A=1\nRUN true"]
        {
            assert!(changed(&[bad]).is_err(), "{bad}");
        }
    }
}
