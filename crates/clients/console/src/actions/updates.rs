//! Installs the new images of a stack's tags, as `wharf update STACK` does.

use std::time::Duration;

use maud::html;
use tokio::time::{Instant, sleep};
use tonic::Status;
use wharf_client::outdated::{Timeouts, warn_of_pins};
use wharf_proto::v1::ServiceImages;

use super::{Reply, parse_number, stacks::apply_changes};
use crate::{
    api::{Result, Visitor},
    html::render_notice,
    pages::updates::{MAX_AGE, render_plan, render_updates},
    route::Fields,
};

/// Longest wait for the registries.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Shows the updates of a stack, from earlier answers of the registries where there are some.
pub(super) async fn list(visitor: &Visitor, stack: &str) -> Result<Reply> {
    let (client, deadline) = (visitor.client(), Instant::now() + TIMEOUT);
    let mut rows = client.list_new_images(stack, MAX_AGE).await?;
    while rows.iter().any(|row| row.is_pending) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        rows = client.list_new_images(stack, MAX_AGE).await?;
    }
    Ok(Reply::Show(render_updates(stack, &rows, &visitor.rights)))
}

pub(super) async fn check(visitor: &Visitor, stack: &str) -> Result<Reply> {
    let rows = visitor.client().check_new_images(stack, Timeouts { images: TIMEOUT, tags: TIMEOUT }).await?;
    Ok(Reply::Show(render_updates(stack, &rows, &visitor.rights)))
}

pub(super) async fn plan(visitor: &Visitor, stack: &str) -> Result<Reply> {
    let client = visitor.client();
    let rows = client.list_new_images(stack, MAX_AGE).await?;
    let changes = client.prepare_new_images(stack, &rows).await?;
    if changes.services.is_empty() {
        return Err(Status::failed_precondition(format!("{stack} has no new image to install; check again")));
    }
    let mut plan = client.plan_changes(&changes, /* show_values */ false).await?;
    plan.notes.extend(warn_of_pins(&rows));
    Ok(Reply::Show(render_plan(stack, &join_new_images(&rows), &plan)))
}

pub(super) async fn apply(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = form.get("name");
    let version = parse_number(form, "version")?;
    let client = visitor.client();
    let rows = client.list_new_images(stack, MAX_AGE).await?;
    if join_new_images(&rows) != form.get("images") {
        return Err(Status::aborted("the new images have changed since the plan; show it again"));
    }
    let changes = client.prepare_new_images(stack, &rows).await?;
    apply_changes(visitor, changes, version, !form.get("accept-loss").is_empty()).await?;
    let notice = render_notice(Ok(&format!("Updating {stack}.")));
    // The empty element replaces the plan.
    Ok(Reply::Show(html! { (notice) div #update-plan {} }))
}

fn join_new_images(rows: &[ServiceImages]) -> String {
    Vec::from_iter(rows.iter().filter(|row| row.is_installable).map(|row| row.new_image.as_str())).join(" ")
}
