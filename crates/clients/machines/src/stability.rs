//! Waits until the programs of a machine work again, after an upgrade or a reboot.
//!
//! `Facts` are what a machine reports about its programs. A program is *wanted* if systemd runs it or tries
//! to.

use crate::{
    checks,
    client::Client,
    facts::{AGENT, CONTROLLER, Facts, REGISTRY},
    failure::Result,
    members::Members,
    shell::Shell,
    steps::START_TIMEOUT,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use wharf_model::NodeState;
use wharf_proto::v1::{DescribeNode, NodeDetails, interaction::What, server_frame::Frame};

/// Time for which a restarted machine must stay healthy. The leader notices a silent controller within half
/// of this time.
const STABLE_TIME: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Controllers that have to be healthy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Controllers {
    All,
    /// Only that of the machine, if it has one.
    Own,
}

/// Waits until the programs of a machine have worked for [`STABLE_TIME`] without a break. Fails at once if
/// one of them crashes or is restarted.
pub(super) async fn wait_until_stable(client: &Client, shell: &Shell, scope: Controllers) -> Result<()> {
    let started = Facts::read(shell, &[]).await?;
    let deadline = Instant::now() + START_TIMEOUT;
    let mut healthy_since = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let facts = Facts::read(shell, &[]).await?;
        let mut programs = facts.programs.iter().zip(&started.programs);
        if let Some((program, _)) =
            programs.find(|(now, first)| now.is_failing() || now.process != first.process)
        {
            return Err(shell
                .fail_with_log(program.role, &format!("its {} has ended after the restart", program.role))
                .await);
        }
        if let Some((role, trouble)) = find_trouble(client, &facts, scope).await {
            if Instant::now() >= deadline {
                return Err(shell.fail_with_log(role, &trouble).await);
            }
            healthy_since = None;
        } else {
            let since = healthy_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= STABLE_TIME {
                return Ok(());
            }
        }
    }
}

/// Returns the role of a program that does not work yet, and why.
pub(super) async fn find_trouble(
    client: &Client,
    facts: &Facts,
    scope: Controllers,
) -> Option<(&'static str, String)> {
    let mut members = match Members::fetch(client).await {
        Ok(members) => members,
        Err(failure) => return Some((CONTROLLER, failure.message)),
    };
    if scope == Controllers::Own {
        members.controllers.retain(|controller| facts.find_id(CONTROLLER) == Some(&controller.id));
    }
    if let Some(problem) = checks::check_controllers(&members, /* except */ None).into_iter().next() {
        return Some((CONTROLLER, problem.text));
    }
    // A node counts as ready for some seconds after its agent has stopped, so the new agent has to answer
    // itself.
    if facts.is_wanted(AGENT)
        && let Some(node) = members.find_node(facts)
    {
        let is_working = node.state() == Some(NodeState::Ready)
            && describe_node(client, &node.id, DescribeNode::default()).await.is_some();
        if !is_working {
            return Some((AGENT, "its agent does not answer".to_owned()));
        }
    }
    (facts.is_wanted(REGISTRY) && !facts.has("port", "5000/tcp"))
        .then(|| (REGISTRY, "its registry does not listen".to_owned()))
}

/// Asks a node's agent for its details. Returns `None` if it does not answer.
pub(super) async fn describe_node(client: &Client, node: &str, request: DescribeNode) -> Option<NodeDetails> {
    let ask = async {
        let mut session = client.interact(node, What::DescribeNode(request)).await.ok()?;
        while let Ok(Some(frame)) = session.frames.next().await {
            if let Frame::NodeDetails(details) = frame {
                return Some(details);
            }
        }
        None
    };
    timeout(ANSWER_TIMEOUT, ask).await.ok().flatten()
}
