//! Declares which replies each request to an agent can have, and what they may concern. It is for streams
//! what `message_rules` is for sessions. [`confine_reply`] runs before any feature sees a reply, and a new
//! kind of request or of reply does not compile without its rule.

use wharf_leader::routing::runs_proxy;
use wharf_model::{
    Node,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::{
    Kind, NodeUsage, node_images_reply::Reply, node_images_request::What as ImageRequest, open_stream::What,
    stream_data::Data,
};
use wharf_replicated::state::State;

/// What the leader has asked an agent for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Log of a task.
    Log,
    /// Frames of an interaction.
    Interaction,
    /// Digest of a tag, as this node sees it. The leader names an untrusted node only if its client does.
    Digest,
    /// Answer of a registry from which the cluster decides about images or data.
    Registry,
    /// Images that the node itself has, pulls, copies or deletes.
    OwnImages,
    /// Steps of a job with a volume, or of the move of a task.
    Job,
    /// Content of a volume, in a move of the older kind.
    VolumeContent,
    /// Bytes that the leader only passes on.
    Bytes,
    /// Result of a call to a CSI driver.
    Csi,
    /// Present counters.
    Usage,
    /// Past measurements of nodes or services.
    History,
    /// Past measurements of routes.
    RouteHistory,
    /// Logs that the node has kept of removed tasks.
    RemovedLogs,
    /// Steps of an adoption.
    Adoption,
}

impl From<&What> for Question {
    fn from(request: &What) -> Self {
        match request {
            What::Logs(_) => Question::Log,
            What::Interaction(_) | What::LimitedInteraction(_) => Question::Interaction,
            What::Images(request) => match request.what {
                Some(ImageRequest::Resolve(_)) => Question::Digest,
                Some(ImageRequest::Probe(_) | ImageRequest::Volumes(_)) => Question::Registry,
                Some(
                    ImageRequest::List(_)
                    | ImageRequest::Pull(_)
                    | ImageRequest::Prune(_)
                    | ImageRequest::Copy(_)
                    | ImageRequest::Refill(_),
                )
                | None => Question::OwnImages,
            },
            What::Volume(_) | What::TaskMove(_) => Question::Job,
            What::VolumeOut(_) | What::VolumeIn(_) => Question::VolumeContent,
            What::ProxyLog(_) | What::Blob(_) | What::Standby(_) => Question::Bytes,
            What::Csi(_) => Question::Csi,
            What::Usage(_) => Question::Usage,
            What::UsageHistory(query) if query.kind() == Kind::Route => Question::RouteHistory,
            What::UsageHistory(_) => Question::History,
            What::RemovedLogs(_) => Question::RemovedLogs,
            What::Adoption(_) => Question::Adoption,
        }
    }
}

/// Returns a reply of `node` without the parts that this node may not report, or `None` if it is no answer to
/// the question.
#[must_use]
pub fn confine_reply(state: &State, node: NodeId, question: Question, mut reply: Data) -> Option<Data> {
    let sender = || state.node(node);
    let is_answer = match &mut reply {
        Data::Error(_) => true,
        // The first message has named the stream, and only the leader sends the other two.
        Data::StreamId(_) | Data::Client(_) | Data::VolumeStep(_) => false,
        // These concern only the task, volume or node of the request, whose names their readers fill in.
        Data::Log(_) => question == Question::Log,
        Data::Server(_) => question == Question::Interaction,
        Data::Bytes(_) => matches!(question, Question::Bytes | Question::VolumeContent),
        Data::Volume(_) => question == Question::VolumeContent,
        Data::VolumeReply(_) => question == Question::Job,
        Data::CsiReply(_) => question == Question::Csi,
        Data::Adoption(_) | Data::AdoptionDone(_) => question == Question::Adoption,
        Data::Images(images) => {
            // A node can lose its trust while it is being asked.
            let is_trusted = sender().is_some_and(|node| state.is_trusted(node));
            match (&images.reply, question) {
                (None | Some(Reply::Error(_)), _) => {
                    matches!(question, Question::Digest | Question::Registry | Question::OwnImages)
                }
                (Some(Reply::Resolved(_)), Question::Digest) => true,
                (Some(Reply::Resolved(_) | Reply::Tags(_) | Reply::Variants(_) | Reply::Volumes(_)), _) => {
                    question == Question::Registry && is_trusted
                }
                (
                    Some(
                        Reply::Images(_)
                        | Reply::Pruned(_)
                        | Reply::Progress(_)
                        | Reply::Pulled(_)
                        | Reply::Copied(_),
                    ),
                    _,
                ) => question == Question::OwnImages,
            }
        }
        Data::Usage(usage) => {
            confine_usage(state, sender()?, usage);
            question == Question::Usage
        }
        Data::UsageHistory(history) => {
            let sender = sender()?;
            // Only proxies see requests. A trusted node may have run one at that time.
            if question == Question::RouteHistory && !state.is_trusted(sender) && !runs_proxy(state, sender) {
                history.series.clear();
                history.marks.clear();
            }
            history.missing_nodes.clear();
            matches!(question, Question::History | Question::RouteHistory)
        }
        Data::RemovedLogs(removed) => {
            // A task that is still in the state is not removed, although its node no longer has it.
            removed.logs.retain(|log| log.task_id.parse::<TaskId>().is_ok_and(|id| state.task(id).is_none()));
            removed.missing_nodes.clear();
            question == Question::RemovedLogs
        }
    };
    is_answer.then_some(reply)
}

/// Keeps the counters of the node's own tasks, standby copies and proxy.
fn confine_usage(state: &State, node: &Node, usage: &mut NodeUsage) {
    usage.containers.retain(|id, _| {
        id.parse().ok().and_then(|id| state.task(id)).is_some_and(|task| task.node == Some(node.id))
    });
    usage.standby_ages.retain(|name, _| {
        let record = state.volume(name).and_then(|volume| volume.standby.as_ref());
        record.is_some_and(|record| record.order.standby == Some(node.id))
    });
    if !runs_proxy(state, node) {
        usage.proxy.clear();
    }
}
