//! Runs the parser in a process of its own. Variables, anchors and ranges let a short file stand for a huge
//! stack, and that must not take the memory or the time of a controller.

use std::{
    io::{self, Read, Write},
    process::Stdio,
    time::Duration,
};

use prost::Message;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Command,
    sync::Semaphore,
    time::timeout,
};
use tonic::Status;
use wharf_client::apply::Stack;

use super::{
    draft::{Draft, Edit, Finding},
    load::{load_draft, load_stack},
};
use crate::api::Result;

/// Subcommand of the controller's executable that calls [`run_parser`].
pub const PARSER_COMMAND: &str = "parse-compose";
const MAX_MEMORY_BYTES: u64 = 512 << 20;
/// Largest encoded stack: the largest request that controllers accept, and the files of the largest project.
const MAX_DRAFT_BYTES: u64 = (8 + 24) << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// One parser runs at a time.
static PARSER_SLOT: Semaphore = Semaphore::const_new(1);

/// Reads the editor's form and its project from standard input, and writes its stack to standard output.
///
/// # Errors
/// If the limits cannot be set, the input cannot be read or decoded, or the output cannot be written.
pub fn run_parser() -> io::Result<()> {
    // Limit the memory, and disable core dumps, which would contain the secrets of the file.
    for (resource, limit) in [(Resource::Data, MAX_MEMORY_BYTES), (Resource::Core, 0)] {
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input)?;
    let edit = Edit::decode(input.as_slice())?;
    let mut output = io::stdout();
    output.write_all(&load_draft(edit).unwrap_or_else(Draft::from_errors).encode_to_vec())?;
    output.flush()
}

/// Parses an edit in a child process. If that exceeds a limit of time, memory or output, the draft has only
/// an error.
pub(super) async fn parse_edit(edit: &Edit) -> Result<Draft> {
    let _permit = PARSER_SLOT.acquire().await;
    let parsed = timeout(TIMEOUT, start_parser(edit)).await.unwrap_or(Ok(None));
    let parsed = parsed.map_err(|error| {
        Status::internal(format!("cannot run the parser of Compose files: {error}; use: wharf apply"))
    })?;
    Ok(parsed.unwrap_or_else(|| {
        Draft::from_errors(vec![Finding::error("this stack is too large for the console; use: wharf apply")])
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

/// Returns `None` if the parser has reached a limit.
async fn start_parser(edit: &Edit) -> io::Result<Option<Draft>> {
    // This path is the running program, also after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(PARSER_COMMAND)
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut parser = command.kill_on_drop(true).spawn()?;
    let (mut input, output) =
        parser.stdin.take().zip(parser.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(&edit.encode_to_vec()).await?;
    drop(input);
    // Dropping `output` after the limit closes the pipe, so a parser with more output fails instead of
    // blocking.
    let mut encoded = Vec::new();
    output.take(MAX_DRAFT_BYTES).read_to_end(&mut encoded).await?;
    let is_complete = parser.wait().await?.success() && (encoded.len() as u64) < MAX_DRAFT_BYTES;
    Ok(if is_complete { Draft::decode(encoded.as_slice()).ok() } else { None })
}
