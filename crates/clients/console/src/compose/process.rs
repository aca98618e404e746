//! Runs the parser in a process of its own. Variables, anchors and ranges let a short file stand for a huge
//! stack, and that must not take the memory or the time of a controller.

use std::io;

use prost::Message;
use tokio::sync::Semaphore;
use tonic::Status;
use wharf_client::apply::Stack;

use super::{
    draft::{Draft, Edit, Finding},
    load::{load_draft, load_stack},
};
use crate::{
    api::Result,
    parser_process::{MAX_STACK_BYTES, answer_parent, ask_child},
};

/// Subcommand of the controller's executable that calls [`run_parser`].
pub const PARSER_COMMAND: &str = "parse-compose";

/// One parser runs at a time.
static PARSER_SLOT: Semaphore = Semaphore::const_new(1);

/// Reads the editor's form and its project from standard input, and writes its stack to standard output.
///
/// # Errors
/// If the limits cannot be set, the input cannot be read or decoded, or the output cannot be written.
pub fn run_parser() -> io::Result<()> {
    answer_parent(|input| {
        Ok(load_draft(Edit::decode(input)?).unwrap_or_else(Draft::from_errors).encode_to_vec())
    })
}

/// Parses an edit in a child process. If that exceeds a limit of time, memory or output, the draft has only
/// an error.
pub(super) async fn parse_edit(edit: &Edit) -> Result<Draft> {
    let _permit = PARSER_SLOT.acquire().await;
    let answer =
        ask_child(PARSER_COMMAND, &edit.encode_to_vec(), MAX_STACK_BYTES).await.map_err(|error| {
            Status::internal(format!("cannot run the parser of Compose files: {error}; use: wharf apply"))
        })?;
    let parsed = answer.and_then(|answer| Draft::decode(answer.as_slice()).ok());
    Ok(parsed.unwrap_or_else(|| {
        Draft::from_errors(vec![Finding::error(
            "this stack is too large to be parsed by a controller; use: wharf apply",
        )])
    }))
}

/// Loads a stack within this process, because decryption needs the whole `Stack`, and the child returns only
/// a `Draft`. Call it only after [`parse_edit`] has shown that the stack stays within the limits.
pub(super) async fn load_checked(edit: Edit) -> Result<Stack> {
    let permit = PARSER_SLOT.acquire().await;
    let loaded = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        load_stack(edit).ok()
    });
    let loaded = loaded.await.ok().flatten();
    loaded
        .map(|(stack, _)| stack)
        .ok_or_else(|| Status::internal("cannot load the stack again; use: wharf apply"))
}
