//! Returns a stack to one of its releases, or a service to one of its versions.

use maud::html;
use tonic::Code;
use wharf_client::{request_id, rollout::list_releases};
use wharf_proto::{
    remarks::list_remarks,
    v1::{PlanUndoRequest, UndoRolloutRequest},
};

use super::{Reply, parse_number};
use crate::{
    api::{Result, Visitor},
    html::render_notice,
    pages::releases::{render_refusal, render_risky_undo, render_undo_plan},
    route::Fields,
};

pub(super) async fn plan_undo(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = form.get("name");
    let number: u64 = parse_number(form, "release")?;
    let with_data = !form.get("with-data").is_empty();
    let request = PlanUndoRequest {
        stack: stack.to_owned(),
        to: Some(number),
        with_data,
        ..PlanUndoRequest::default()
    };
    Ok(Reply::Show(match visitor.api().plan_undo(request).await {
        Ok(undo) => render_undo_plan(stack, undo.get_ref()),
        Err(status) if status.code() == Code::FailedPrecondition => {
            let releases = list_releases(&visitor.client(), stack).await?;
            render_refusal(stack, &releases, number, with_data, status.message())
        }
        Err(status) => return Err(status),
    }))
}

pub(super) async fn undo(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = form.get("name");
    let release: u64 = parse_number(form, "release")?;
    let request = UndoRolloutRequest {
        request_id: request_id(),
        stack: stack.to_owned(),
        to: Some(release),
        expected_version: Some(parse_number(form, "version")?),
        with_data: !form.get("with-data").is_empty(),
        accepts_loss: !form.get("accept-loss").is_empty(),
        ..UndoRolloutRequest::default()
    };
    visitor.api().undo_rollout(request).await?;
    let text = format!("Returning {stack} to release {release}.");
    // The empty element replaces the plan.
    Ok(Reply::Show(html! { (render_notice(Ok(&text))) div id={ "undo-" (release) } {} }))
}

/// Returns a service to a version. If its plan has a loss or a warning, it only shows the plan,
/// whose button sends the form again with the version of the stack in `accepted`.
pub(super) async fn roll_back(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let service = form.get("name");
    let version: u64 = parse_number(form, "version")?;
    let accepted: Option<u64> =
        if form.get("accepted").is_empty() { None } else { Some(parse_number(form, "accepted")?) };
    let request = PlanUndoRequest { service: service.to_owned(), to: Some(version), ..Default::default() };
    // A cluster without releases has no plan. The undo itself reports any other error.
    let undo = visitor.api().plan_undo(request).await.map(tonic::Response::into_inner).unwrap_or_default();
    let plan = undo.plan.unwrap_or_default();
    let is_risky = plan.has_unshown_loss || list_remarks(&plan).iter().any(|remark| remark.kind.is_harmful());
    if is_risky && accepted.is_none() {
        return Ok(Reply::Show(render_risky_undo(service, version, &plan)));
    }
    let request = UndoRolloutRequest {
        request_id: request_id(),
        service: service.to_owned(),
        to: Some(version),
        expected_version: accepted,
        accepts_loss: accepted.is_some(),
        ..UndoRolloutRequest::default()
    };
    visitor.api().undo_rollout(request).await?;
    Ok(Reply::done(&format!("Returning {service} to version {version}.")))
}
