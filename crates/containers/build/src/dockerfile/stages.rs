//! Parses a complete Dockerfile.

use super::error::{DockerfileError, DockerfileResult};
use super::instruction::{Instruction, LocatedInstruction};
use super::parse::{self, ParsedInstruction};
use super::source;

/// Largest number of stages.
const MAX_STAGES: usize = 500;

/// Parsed Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dockerfile {
    /// Escape character.
    pub escape: char,
    /// `ARG` instructions before the first `FROM`.
    pub args: Vec<LocatedInstruction>,
    /// Stages in order. There is at least one.
    pub stages: Vec<Stage>,
    /// Notes for the user.
    pub notes: Vec<String>,
}

/// Stage of a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// `FROM` instruction.
    pub from: From,
    /// Other instructions.
    pub instructions: Vec<LocatedInstruction>,
}

/// `FROM` instruction of a stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct From {
    /// Line, counted from 1.
    pub line: usize,
    /// Text as written.
    pub text: String,
    /// Image, `scratch` or earlier stage, before variables are replaced.
    pub image: String,
    /// Name of the stage in lower case.
    pub name: Option<String>,
    /// Value of `--platform` before variables are replaced.
    pub platform: Option<String>,
}

impl Dockerfile {
    /// Parses a Dockerfile.
    ///
    /// # Errors
    /// Returns the first error.
    pub fn parse(text: &str) -> DockerfileResult<Self> {
        let source = source::split_instructions(text)?;
        let mut file =
            Dockerfile { escape: source.escape, args: Vec::new(), stages: Vec::new(), notes: source.notes };
        for line in &source.lines {
            match parse::parse_instruction(line, source.escape)? {
                ParsedInstruction::From(from) => {
                    if file.stages.len() == MAX_STAGES {
                        return Err(DockerfileError::new(
                            from.line,
                            format!("the Dockerfile has more than {MAX_STAGES} stages"),
                        ));
                    }
                    file.stages.push(Stage { from, instructions: Vec::new() });
                }
                ParsedInstruction::Other(located) => match (file.stages.last_mut(), &located.instruction) {
                    (Some(stage), _) => stage.instructions.push(located),
                    (None, Instruction::Arg(_)) => file.args.push(located),
                    (None, _) => {
                        let message = "only ARG is allowed before the first FROM";
                        return Err(DockerfileError::new(located.line, message));
                    }
                },
            }
        }
        if file.stages.is_empty() {
            let message = "FROM is missing: start with FROM IMAGE or FROM scratch";
            return Err(DockerfileError::new(text.lines().count().max(1), message));
        }
        Ok(file)
    }
}
