//! Parses Dockerfiles into stages and instructions with their line numbers.

mod error;
mod instruction;
mod mount;
mod parse;
mod source;
mod stages;
pub(crate) mod words;

pub use error::DockerfileError;
pub(crate) use error::DockerfileResult;
pub use instruction::{
    Command, CopyInstruction, CopyInstructionSource, HealthTest, HealthcheckInstruction, Instruction,
    LocatedInstruction, RunInstruction, durations,
};
pub use mount::{Mount, MountKind, RunNetwork, Sharing};
pub(crate) use parse::parse_trigger;
pub(crate) use source::is_only_heredoc;
pub use source::{Heredoc, MAX_DOCKERFILE_SIZE};
pub use stages::{Dockerfile, From, Stage};
