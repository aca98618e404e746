//! Parses the Compose files and Dockerfiles of a commit in a child process, with limits on memory and time.
//!
//! By expanding variables, a short file can need gigabytes. That would crash the leader, and then each next
//! leader, which would try the same commit. The child is the controller's own program with the subcommand
//! `parse-commit`. It reads a `Question` as JSON from its standard input, and writes an `Answer`.

use std::{collections::BTreeSet, io};

use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::{AttemptError, project::ProjectRequest};
use wharf_build::wire::BuildRequest;
use wharf_client::apply::Stack;
use wharf_console::parser_process::{MAX_MEMORY_BYTES, MAX_STACK_BYTES, TIMEOUT, answer_parent, ask_child};
use wharf_files::run_blocking;

/// Subcommand with which the controller's program runs [`run_source_parser`].
pub(crate) const PARSER_COMMAND: &str = "parse-commit";
const MAX_ANSWER_BYTES: usize = 1 << 20;

/// One file is parsed at a time.
static PARSER_PERMIT: Semaphore = Semaphore::const_new(1);

#[derive(Serialize, Deserialize)]
enum Question {
    /// Does this project stay within the limits?
    Project(Box<ProjectRequest>),
    /// Which images does this build use?
    Build(Box<BuildRequest>),
    /// On which image is this build based?
    Base(Box<BuildRequest>),
    /// Can the second image replace the first in this build?
    Replacement(Box<BuildRequest>, String, String),
}

/// Images of a build (empty for a project), or the summary and the details of why the files are invalid.
type Answer = Result<BTreeSet<String>, (String, String)>;

/// Reads a question about the files of a commit from standard input, and writes the answer to standard
/// output.
///
/// # Errors
/// If the limits cannot be set, the stack is too large, or the controller has left.
pub fn run_source_parser() -> io::Result<()> {
    answer_parent(|input| Ok(serde_json::to_vec(&answer_question(serde_json::from_slice(input)?)?)?))
}

fn answer_question(question: Question) -> io::Result<Answer> {
    let result = match question {
        Question::Project(request) => match request.load() {
            // Exiting without an answer tells the parent that a limit is reached.
            Ok(stack) if stack.spec.encoded_len() > MAX_STACK_BYTES => {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            Ok(_) => Ok(BTreeSet::new()),
            Err(error) => Err(error),
        },
        Question::Build(request) => request
            .list_used_images()
            .map_err(|error| AttemptError::invalid("the Dockerfile is invalid", error)),
        Question::Base(request) => request
            .find_base_image()
            .map(BTreeSet::from_iter)
            .map_err(|error| AttemptError::invalid("the Dockerfile is invalid", error)),
        Question::Replacement(request, image, replacement) => request
            .create_graph()
            .map_err(|error| error.to_string())
            .and_then(|graph| graph.check_replacement(&image, &replacement))
            .map(|()| BTreeSet::new())
            .map_err(|error| AttemptError::invalid("the Dockerfile is invalid", error)),
    };
    Ok(result.map_err(|error| error.to_parts()))
}

/// Loads a project within this process, after the parser has shown that it stays within the limits.
pub(super) async fn load_project(request: ProjectRequest) -> Result<Stack, AttemptError> {
    ask(&Question::Project(Box::new(request.clone())), "Compose project").await?;
    // The permit moves to the thread, so that it is held until the work ends, even if this future is dropped.
    let permit = PARSER_PERMIT.acquire().await;
    run_blocking(move || {
        let _permit = permit;
        request.load()
    })
    .await
}

/// Returns the images that the Dockerfile of a build uses.
pub(super) async fn list_used_images(request: &BuildRequest) -> Result<BTreeSet<String>, AttemptError> {
    ask(&Question::Build(Box::new(request.clone())), "Dockerfile").await
}

/// Returns the image on which a build is based; empty for `scratch`.
pub(super) async fn find_base_image(request: &BuildRequest) -> Result<String, AttemptError> {
    Ok(ask(&Question::Base(Box::new(request.clone())), "Dockerfile").await?.pop_first().unwrap_or_default())
}

/// Checks that a named context for `image` would replace nothing else in a build.
pub(super) async fn check_replacement(
    request: &BuildRequest,
    image: &str,
    replacement: &str,
) -> Result<(), AttemptError> {
    let question = Question::Replacement(Box::new(request.clone()), image.to_owned(), replacement.to_owned());
    ask(&question, "Dockerfile").await.map(drop)
}

/// Runs the parser. `subject` names the parsed file in errors. A timeout counts as a reached limit.
async fn ask(question: &Question, subject: &str) -> Result<BTreeSet<String>, AttemptError> {
    let _permit = PARSER_PERMIT.acquire().await;
    match start_parser(question).await {
        Ok(Some(answer)) => answer.map_err(|(summary, details)| AttemptError::Invalid { summary, details }),
        Ok(None) => Err(AttemptError::Permanent(format!(
            "the {subject} is too large; with its variables replaced, it must be readable with {} MiB of memory in {} seconds",
            MAX_MEMORY_BYTES >> 20,
            TIMEOUT.as_secs()
        ))),
        Err(error) => {
            Err(AttemptError::Transient(format!("cannot run the parser for the {subject}: {error}")))
        }
    }
}

/// Returns `None` if the parser has ended without an answer, which means that it has reached a limit.
async fn start_parser(question: &Question) -> io::Result<Option<Answer>> {
    let answer = ask_child(PARSER_COMMAND, &serde_json::to_vec(question)?, MAX_ANSWER_BYTES).await?;
    Ok(answer.and_then(|answer| serde_json::from_slice(&answer).ok()))
}
