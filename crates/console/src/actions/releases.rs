//! Returns a stack to one of its releases, after showing the plan.

use maud::html;
use wharf_client::request_id;
use wharf_proto::v1::{PlanUndoRequest, UndoRolloutRequest};

use super::{Reply, parse_number};
use crate::{
    api::{Result, Visitor},
    html::render_notice,
    pages::releases::render_undo_plan,
    route::Fields,
};

pub(super) async fn plan_undo(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = form.get("name");
    let to = Some(parse_number(form, "release")?);
    let request = PlanUndoRequest { stack: stack.to_owned(), to, ..PlanUndoRequest::default() };
    let undo = visitor.api().plan_undo(request).await?.into_inner();
    Ok(Reply::Show(render_undo_plan(stack, &undo)))
}

pub(super) async fn undo(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = form.get("name");
    let release: u64 = parse_number(form, "release")?;
    let request = UndoRolloutRequest {
        request_id: request_id(),
        stack: stack.to_owned(),
        to: Some(release),
        expected_version: Some(parse_number(form, "version")?),
        ..UndoRolloutRequest::default()
    };
    visitor.api().undo_rollout(request).await?;
    let text = format!("Returning {stack} to release {release}.");
    // The empty element replaces the plan.
    Ok(Reply::Show(html! { (render_notice(Ok(&text))) div id={ "undo-" (release) } {} }))
}
