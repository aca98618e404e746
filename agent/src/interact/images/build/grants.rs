//! Credentials, secrets and SSH agents that the client grants to a build while it runs.

use std::collections::BTreeSet;
use std::io::{self, Read};

use prost::Message as _;
use tonic::codegen::Bytes;
use wharf_build::dockerfile::{CopyInstructionSource, Instruction, Mount, MountKind};
use wharf_build::graph::BuildGraph;
use wharf_build::ssh::DEFAULT_ID;
use wharf_build::wire::Message;
use wharf_image::ImageName;
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::{AgentData, BuildAnswers, BuildNeeds};

use super::super::super::frames::ClientFrames;
use super::super::Action;
use crate::images::{ImageResult, UserImageError};

/// Largest size of a message of the client in bytes.
const MAX_MESSAGE_BYTES: u64 = 16 << 20;

impl Action<'_> {
    /// Asks the client for what a build needs.
    pub(super) async fn ask_client(
        &self,
        needs: BuildNeeds,
        client: &mut ClientFrames,
    ) -> ImageResult<BuildAnswers> {
        self.reply(Reply::Needs(needs)).await;
        receive_message(client).await
    }
}

/// Receives a message that the client sends as one input.
pub(super) async fn receive_message<T: prost::Message + Default>(
    client: &mut ClientFrames,
) -> ImageResult<T> {
    let received = client.receive_input(|input| {
        tokio::task::spawn_blocking(move || {
            let mut encoded = Vec::new();
            input.take(MAX_MESSAGE_BYTES).read_to_end(&mut encoded)?;
            io::Result::Ok(encoded)
        })
    });
    let encoded = received.await?.map_err(UserImageError::internal)?.map_err(UserImageError::internal)?;
    T::decode(encoded.as_slice()).map_err(UserImageError::invalid)
}

/// Returns what a build needs from the client: logins for registries, secrets and SSH agents. `images` are
/// the names of the images that the build pulls or pushes.
pub(super) fn find_needs<'a>(graph: &BuildGraph, images: impl IntoIterator<Item = &'a String>) -> BuildNeeds {
    let mut secrets = BTreeSet::new();
    let mut agents = BTreeSet::new();
    // Only the stages that the target depends on are built.
    let stages = graph.needed.iter().filter_map(|index| graph.stages.get(*index));
    for located in stages.flat_map(|stage| &stage.instructions) {
        match &located.instruction {
            Instruction::Run(run) => {
                for mount in run.mounts.iter().filter_map(|text| Mount::parse(text).ok()) {
                    match mount.kind {
                        MountKind::Secret { id, .. } => drop(secrets.insert(id)),
                        MountKind::Ssh { id, .. } => drop(agents.insert(id)),
                        MountKind::Bind { .. } | MountKind::Cache { .. } | MountKind::Tmpfs { .. } => {}
                    }
                }
            }
            // Git repositories can require an SSH agent.
            Instruction::Add(add) => {
                let is_repository = |source: &CopyInstructionSource| {
                    matches!(source, CopyInstructionSource::Path(path)
                        if path.starts_with("git@") || path.starts_with("ssh://"))
                };
                if add.sources.iter().any(is_repository) {
                    agents.insert(DEFAULT_ID.to_owned());
                }
            }
            _ => {}
        }
    }
    let names = images.into_iter().filter_map(|name| name.parse::<ImageName>().ok());
    let registries: BTreeSet<String> = names.map(|name| name.registry().to_owned()).collect();
    BuildNeeds {
        registries: registries.into_iter().collect(),
        secrets: secrets.into_iter().collect(),
        agents: agents.into_iter().collect(),
    }
}

/// Converts a message of the builder for an SSH agent of the client. Returns `None` for other messages.
pub(super) fn to_agent_data(message: Message) -> Option<AgentData> {
    let data = |connection| AgentData { connection, ..AgentData::default() };
    match message {
        Message::SshOpen(connection, agent) => Some(AgentData { agent, ..data(connection) }),
        Message::SshData(connection, bytes) => Some(AgentData { data: bytes.into(), ..data(connection) }),
        Message::SshClose(connection) => Some(AgentData { closed: true, ..data(connection) }),
        _ => None,
    }
}

/// Converts a message of the client's SSH agent for the builder.
pub(super) fn from_agent_data(encoded: Bytes) -> ImageResult<Message> {
    let message = AgentData::decode(encoded).map_err(UserImageError::invalid)?;
    Ok(if message.closed {
        Message::SshClose(message.connection)
    } else {
        Message::SshData(message.connection, message.data.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_build::dockerfile::Dockerfile;
    use wharf_build::graph::GraphOptions;

    #[test]
    fn only_needed_stages_are_considered() {
        let text = "FROM a AS unused\nRUN --mount=type=secret,id=unused true\nFROM b\n\
                    RUN --mount=type=secret,target=/run/secrets/token --mount=type=ssh,id=key true\nADD git@h:r /r\n";
        let graph = BuildGraph::new(&Dockerfile::parse(text).unwrap(), &GraphOptions::host()).unwrap();
        let needs = find_needs(&graph, &["busybox".to_owned(), "r.io/a:1".to_owned()]);
        assert_eq!(needs.registries, ["docker.io", "r.io"]);
        assert_eq!(needs.secrets, ["token"]);
        assert_eq!(needs.agents, ["default", "key"]);
    }
}
