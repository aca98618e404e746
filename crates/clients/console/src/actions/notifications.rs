//! Adds, tests and removes the targets (channels) of notifications, and silences problems.

use tonic::{Code, Status};
use wharf_client::request_id;
use wharf_proto::{
    history::HOUR,
    v1::{AddTargetRequest, Cause, SetSilenceRequest, TargetRequest},
};

use super::{Reply, describe_unknown_stacks, parse_number};
use crate::{
    api::{Result, Visitor, describe_error},
    html::{count, render_notice},
    route::Fields,
};

/// Sets a silence, which suppresses the notifications about a problem, a stack or a node for some hours. With
/// 0 hours, it ends the silence.
pub(super) async fn set_silence(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let hours: u64 = parse_number(form, "hours")?;
    let [problem, stack, node] = ["problem", "stack", "node"].map(|name| form.get(name).trim().to_owned());
    if hours > 0 && problem.is_empty() && stack.is_empty() && node.is_empty() {
        return Err(Status::invalid_argument(
            "name a problem, a stack or a node; to silence everything, use: wharf notify silence --all",
        ));
    }
    let duration = hours.saturating_mul(HOUR);
    let unknown = if hours > 0 { describe_unknown_stacks(visitor, &stack).await? } else { None };
    let request = SetSilenceRequest { request_id: request_id(), problem, stack, node, duration };
    visitor.notify_api().set_silence(request).await?;
    if let Some(unknown) = unknown {
        return Ok(Reply::Show(render_notice(Err(&format!("The silence is stored, but {unknown}.")))));
    }
    Ok(Reply::done(&match hours {
        0 => "The silence has ended.".to_owned(),
        _ => format!("Silenced for {}.", count(hours, "hour")),
    }))
}

pub(super) async fn add_target(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let name = form.get("name").trim();
    let skip_test = !form.get("skip-test").is_empty();
    let request = AddTargetRequest {
        request_id: request_id(),
        name: name.to_owned(),
        url: form.get("url").trim().to_owned(),
        critical_only: form.get("severity") == "critical",
        skip_test,
        ..AddTargetRequest::default()
    };
    visitor.notify_api().add_target(request).await.map_err(|status| match status.code() {
        // The cluster's message suggests a command-line option.
        Code::Aborted => {
            Status::already_exists(format!("there is already a target {name}; choose another name"))
        }
        _ if !Cause::read(&status).option_advice.is_empty() && status.code() == Code::FailedPrecondition => {
            Status::failed_precondition(format!(
                "{}; the target was not stored. To store it anyway, tick \"Skip the test\"",
                describe_error(&status)
            ))
        }
        _ => status,
    })?;
    let test = if skip_test { "" } else { ", and has accepted a test message" };
    Ok(Reply::done(&format!("Target {name} is stored{test}.")))
}

pub(super) async fn test_target(visitor: &Visitor, name: &str) -> Result<Reply> {
    visitor
        .notify_api()
        .test_target(TargetRequest { request_id: request_id(), name: name.to_owned() })
        .await?;
    Ok(Reply::done(&format!("Target {name} has accepted the test.")))
}

pub(super) async fn remove_target(visitor: &Visitor, name: &str) -> Result<Reply> {
    visitor
        .notify_api()
        .remove_target(TargetRequest { request_id: request_id(), name: name.to_owned() })
        .await?;
    Ok(Reply::done(&format!("Target {name} is removed.")))
}
