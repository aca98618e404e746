//! Progress events of a build.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of bytes at the end of a failed step's output that users see.
const KEPT_OUTPUT_BYTES: usize = 1200;

/// Progress event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A step has started.
    Started {
        /// Number of the step.
        step: u32,
        /// Description of the step.
        name: String,
        /// Action of the step. It is not serialized, so it is `None` outside the node.
        #[serde(skip)]
        work: Option<StepWork>,
    },
    /// A step has written output.
    Log {
        /// Number of the step.
        step: u32,
        /// Output that the step has written.
        bytes: Vec<u8>,
    },
    /// A step has finished.
    Done {
        /// Number of the step.
        step: u32,
        /// Set if the result was in the cache.
        cached: bool,
        /// Duration in milliseconds.
        millis: u64,
    },
    /// A step has failed.
    Failed {
        /// Number of the step.
        step: u32,
        /// Reason why the step has failed.
        message: String,
    },
    /// Note for the user.
    Note(String),
}

/// Action of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepWork {
    /// Pulls the image with this name.
    Pull(String),
    /// Executes an instruction.
    Instruction {
        /// Position of the stage in the Dockerfile.
        stage: usize,
        /// Number of instructions that follow in the stage. It identifies the instruction better than a
        /// position would, because the `ONBUILD` instructions of the base image are inserted at the start of
        /// the stage.
        remaining: usize,
    },
}

/// Receives events, from several threads.
pub trait EventHandler: Send + Sync + 'static {
    /// Handles an event. Must not block for long.
    fn handle_event(&self, event: Event);
}

impl<F: Fn(Event) + Send + Sync + 'static> EventHandler for F {
    fn handle_event(&self, event: Event) {
        self(event);
    }
}

/// Collects the end of the output of the step that fails first.
#[derive(Default)]
pub struct FailedOutput {
    by_step: BTreeMap<u32, Vec<u8>>,
    failed_step: Option<u32>,
}

impl FailedOutput {
    /// Takes the next event of the build.
    pub fn record(&mut self, event: &Event) {
        match event {
            Event::Log { step, bytes } => {
                let output = self.by_step.entry(*step).or_default();
                output.extend(bytes);
                output.drain(..output.len().saturating_sub(KEPT_OUTPUT_BYTES));
            }
            Event::Failed { step, .. } => self.failed_step = self.failed_step.or(Some(*step)),
            Event::Started { .. } | Event::Done { .. } | Event::Note(_) => {}
        }
    }

    /// Returns the cause of the build's failure, followed by the output.
    #[must_use]
    pub fn describe(&self, cause: &str) -> String {
        let output = self.failed_step.and_then(|step| self.by_step.get(&step));
        format!("{cause}\n{}", String::from_utf8_lossy(output.map_or(&[][..], Vec::as_slice)))
    }
}
