//! The steps that show a plan. They call the client library in the order in which `wharf` does.

use crate::{script::Deployment, text};
use std::path::Path;
use wharf_client::{
    Client, Error, ErrorKind, LoadInput, Result,
    apply::{ApplyError, Stack},
    plan::PlannedStack,
    project::Loader,
    request_id,
};
use wharf_proto::{
    display::describe_kept,
    plan_text::{PlainStyle, format_plan},
    v1::{PlanDrainRequest, PlanIntent, PlanUndoRequest, PlannedNote, UndoRolloutRequest},
};

fn load_stack(directory: &Path, options: &Deployment) -> Result<Stack, ApplyError> {
    let mut input = LoadInput {
        files: options.files.clone(),
        project_name: options.project_name.clone(),
        working_dir: directory.to_owned(),
        profiles: options.profiles.clone(),
        ..LoadInput::default()
    };
    let loader = Loader::local();
    if input.files.is_empty() {
        let found = loader
            .find_files(&input)
            .ok_or_else(|| Error::new(ErrorKind::Invalid, "there is no Compose file"))?;
        input.files = found.files;
        input.env_files = found.env_files;
    }
    loader.load_stack(&input)
}

/// Loads the project in a directory, and prints its plan. Returns it with the spec to apply.
pub async fn plan(
    client: &Client,
    directory: &Path,
    options: &Deployment,
    output: &mut String,
) -> Result<PlannedStack> {
    let Stack { mut spec, intent, warnings, .. } =
        load_stack(directory, options).map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
    output.extend(warnings.iter().map(|warning| format!("{warning}\n")));
    let problems = client.pin_stack(&mut spec).await?;
    if !problems.is_empty() {
        return Err(Error::new(ErrorKind::Invalid, ApplyError::MissingImages(problems).to_string()));
    }
    let is_chosen = options.resolve_image.is_some();
    let intent =
        PlanIntent { takes_rolled_back_builds: is_chosen, takes_new_data_images: is_chosen, ..intent };
    let planned = client.plan_stack(&spec, &intent, options.show_values).await?;
    if !options.quiet {
        *output += &format_plan(&PlainStyle, &spec.name, &planned.plan);
    }
    Ok(planned)
}

/// Prints the plan for the undo of a stack or of a service, and makes that change. Returns the notes of
/// the plan.
pub async fn undo(
    client: &Client,
    name: &str,
    to: Option<u64>,
    with_data: bool,
    output: &mut String,
) -> Result<Vec<PlannedNote>> {
    let (stack, service) = if name.contains('/') { ("", name) } else { (name, "") };
    let (stack, service) = (stack.to_owned(), service.to_owned());
    let request = &PlanUndoRequest {
        stack: stack.clone(),
        service: service.clone(),
        to,
        with_data,
        ..Default::default()
    };
    let planned = client.call(|mut api| async move { api.plan_undo(request.clone()).await }).await;
    // A cluster without releases has no plan for a service.
    let mut undo = if service.is_empty() { planned? } else { planned.unwrap_or_default() };
    if service.is_empty() {
        *output += &format!("Returning to release {}, which takes back: {:?}\n", undo.to, undo.undoes);
    }
    // Like `wharf rollout undo --yes`, and with `--accept-loss` if the plan needs it.
    let accepts_loss = undo.plan.as_mut().is_some_and(|plan| std::mem::take(&mut plan.has_unshown_loss));
    if let Some(plan) = &undo.plan {
        *output += &format_plan(&PlainStyle, name.split('/').next().unwrap_or(name), plan);
    }
    output.extend(undo.kept.iter().map(|kept| describe_kept(kept) + "\n"));
    let request = UndoRolloutRequest {
        request_id: request_id(),
        stack,
        service,
        to,
        with_data,
        accepts_loss,
        ..Default::default()
    };
    client.write(request, |mut api, request| async move { api.undo_rollout(request).await }).await?;
    Ok(undo.plan.map(|plan| plan.notes).unwrap_or_default())
}

/// Prints what the drain of a node will do to its tasks.
pub async fn plan_drain(client: &Client, node: &str, output: &mut String) -> Result<()> {
    let request = &PlanDrainRequest { node: node.to_owned(), volumes: false, is_paced: true };
    let plan = client.call(|mut api| async move { api.plan_drain(request.clone()).await }).await?;
    output.extend(plan.tasks.iter().map(text::format_fate));
    output.extend(
        plan.outages.iter().map(|outage| format!("{} has an outage: {}\n", outage.service, outage.reason)),
    );
    Ok(())
}
