//! Progress events of a build.

use serde::{Deserialize, Serialize};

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
