//! Helpers for the network test in `probe`: run a script in a task, import an image into a node, and run a
//! build on a node. Each collects the whole output, within limits of time and size.

use crate::{
    client::Client,
    failure::{Failure, Result},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;
use wharf_build::{
    events::Event,
    settings::{CacheMode, CommandSettings},
    wire::{BuildRequest, Decoder, ImageOutput, Message},
};
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{
        Build, BuildPushes, EndOfInput, Exec, ImageAction, ImportImage, Node, Task, client_frame,
        image_action, interaction::What, server_frame::Frame,
    },
};

/// Longest time of one request to a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest output that is accepted from a node. The largest expected output is the archive of busybox with
/// its libraries.
const MAX_OUTPUT_BYTES: usize = 32 << 20;

/// Result of a request.
#[derive(Default)]
pub(super) struct Reply {
    pub(super) code: i32,
    pub(super) output: Vec<u8>,
    pub(super) errors: Vec<u8>,
}

impl Reply {
    pub(super) fn to_text(&self) -> String {
        String::from_utf8_lossy(&[&self.output[..], &self.errors].concat()).into_owned()
    }
}

/// Runs a script with the shell of busybox in a task. It gets the arguments as `$1` and so on.
pub(super) async fn run_script(
    client: &Client,
    task: &Task,
    script: &str,
    arguments: &[&str],
) -> Result<Reply> {
    let words = ["busybox", "sh", "-c", script, "sh"].into_iter().chain(arguments.iter().copied());
    let exec = Exec { command: words.map(str::to_owned).collect(), ..Exec::default() };
    let run = || interact(client, &task.id, What::Exec(exec.clone()), Vec::new());
    // Retry once. A busy node can fail to start a command, which says nothing about its network, but would
    // end the whole test.
    match run().await {
        Err(_) => run().await.map_err(blame(&task.node)),
        reply => reply,
    }
}

/// Imports an image into a node unless it has it. `create` returns the tar archive of its files.
pub(super) async fn provide_image(
    client: &Client,
    node: &Node,
    name: &str,
    create: impl AsyncFnOnce() -> Result<Vec<u8>>,
) -> Result<()> {
    let to_action = |what| What::Image(ImageAction { what: Some(what), store: String::new() });
    let inspect = to_action(image_action::What::Inspect(name.to_owned()));
    if interact(client, &node.id, inspect, Vec::new()).await.is_ok() {
        return Ok(());
    }
    let import = ImportImage { name: name.to_owned(), ..ImportImage::default() };
    let mut input = split_input(&create().await?);
    input.push(client_frame::Frame::EndOfInput(EndOfInput {}));
    let import = to_action(image_action::What::Import(import));
    interact(client, &node.id, import, input).await.map(drop).map_err(blame(&node.name))
}

/// Builds a Dockerfile without a context on a node, and returns the output of its steps. No image is pushed.
pub(super) async fn run_build(
    client: &Client,
    node: &Node,
    name: &str,
    dockerfile: String,
) -> Result<String> {
    let request = BuildRequest {
        dockerfile,
        names: vec![name.to_owned()],
        args: BTreeMap::new(),
        target: None,
        platforms: Vec::new(),
        labels: BTreeMap::new(),
        secrets: BTreeMap::new(),
        ssh: Vec::new(),
        command_settings: CommandSettings::default(),
        contexts: BTreeMap::new(),
        no_cache: true,
        pull: false,
        epoch: None,
        created: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        output: ImageOutput::Files,
        credentials: BTreeMap::new(),
        cache_from: Vec::new(),
        cache_to: None,
        cache_mode: CacheMode::default(),
    };
    let mut input = Vec::new();
    // The build has no context, so the list of its files ends at once.
    for message in [Message::Request(Box::new(request)), Message::EndOfEntries] {
        input.extend(message.encode().map_err(Failure::failed)?);
    }
    let build = Build { name: name.to_owned(), pushes: Some(BuildPushes::default()), ..Build::default() };
    let reply = interact(client, &node.name, What::Build(build), split_input(&input)).await?;
    let mut decoder = Decoder::default();
    let mut log = Vec::new();
    decoder.push(&reply.output);
    while let Some(message) = decoder.next().map_err(Failure::failed)? {
        if let Message::Event(Event::Log { bytes, .. }) = message {
            log.extend(bytes);
        }
    }
    Ok(String::from_utf8_lossy(&log).into_owned())
}

fn split_input(bytes: &[u8]) -> Vec<client_frame::Frame> {
    bytes.chunks(FRAME_DATA_SIZE).map(|chunk| client_frame::Frame::Input(chunk.to_vec().into())).collect()
}

/// Returns a function that adds the node's name to a failure.
fn blame(node: &str) -> impl FnOnce(Failure) -> Failure {
    move |failure| Failure::failed(format!("cannot test node {node}: {}", failure.message))
}

/// Opens a session with a task or a node, sends `input`, and collects the output until the session ends.
async fn interact(
    client: &Client,
    target: &str,
    what: What,
    input: Vec<client_frame::Frame>,
) -> Result<Reply> {
    let run = async {
        let mut session = client.interact(target, what).await?;
        let send = async {
            for frame in input {
                // Sending fails if the session has ended. `receive` then reports the cause.
                let _ = session.sender.send(frame.into()).await;
            }
            // Never finish, so that only `receive` ends the `select!`.
            std::future::pending().await
        };
        let receive = async {
            let mut reply = Reply::default();
            while reply.output.len() + reply.errors.len() < MAX_OUTPUT_BYTES {
                match session.frames.next().await? {
                    Some(Frame::Output(bytes)) => reply.output.extend_from_slice(&bytes),
                    Some(Frame::ErrorOutput(bytes)) => reply.errors.extend_from_slice(&bytes),
                    Some(Frame::Ended(ended)) => return Ok(Reply { code: ended.code, ..reply }),
                    Some(_) => {}
                    None => return Err(Failure::failed("the connection has ended")),
                }
            }
            Err(Failure::failed("it sends too much output"))
        };
        tokio::select! {
            reply = receive => reply,
            never = send => never,
        }
    };
    timeout(NODE_TIMEOUT, run).await.unwrap_or_else(|_| Err(Failure::failed("it does not respond")))
}
