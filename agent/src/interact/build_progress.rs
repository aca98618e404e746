//! Runs a build while a client follows it. The client gets the events, and serves the requests for its SSH
//! agents.

use std::sync::Arc;

use tokio::sync::mpsc;
use wharf_build::exec::{BuildError, BuildSpec, Builder, BuiltImage, Event};
use wharf_build::graph::BuildGraph;
use wharf_build::wire::Message;

/// Client of a running build: `wharf build`, or a client of Docker's API.
pub(super) trait BuildClient {
    /// Error that ends the build.
    type Error;

    /// Sends an event, or a message for an SSH agent of the client.
    async fn send(&mut self, message: Message) -> Result<(), Self::Error>;

    /// Returns the next message of an SSH agent. No message is lost if the future is dropped.
    async fn receive(&mut self) -> Result<Message, Self::Error>;

    /// Converts the error of a failed build.
    fn convert_error(error: BuildError) -> Self::Error;
}

/// Runs the build. `others` has the graphs for further platforms. `to_ssh_agents` yields the messages that
/// the build's commands send to the client's SSH agents through `spec.ssh`. An error of the client, such as a
/// lost connection, cancels the build.
pub(super) async fn run_build<C: BuildClient>(
    builder: &Builder,
    spec: BuildSpec,
    others: Vec<BuildGraph>,
    mut to_ssh_agents: mpsc::Receiver<Message>,
    client: &mut C,
) -> Result<BuiltImage, C::Error> {
    let ssh_agents = spec.ssh.clone();
    // The channel can be unbounded, because the output of a command is limited.
    let (events, mut queue) = mpsc::unbounded_channel::<Event>();
    let listener = Arc::new(move |event| {
        // Sending fails after the build was cancelled.
        let _ = events.send(event);
    });
    let mut building = std::pin::pin!(builder.build_platforms(spec, others, listener));
    let result = loop {
        let message = tokio::select! {
            biased;
            Some(event) = queue.recv() => Message::Event(event),
            Some(message) = to_ssh_agents.recv() => message,
            result = &mut building => break result,
            received = client.receive() => {
                ssh_agents.receive(received?);
                continue;
            }
        };
        client.send(message).await?;
    };
    // The build may have queued its last events just before it ended.
    while let Ok(event) = queue.try_recv() {
        client.send(Message::Event(event)).await?;
    }
    result.map_err(C::convert_error)
}
