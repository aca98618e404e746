//! The steps that show a plan. They call the client library in the order in which `wharf` does.

use crate::{script::Deployment, text};
use std::path::Path;
use wharf_client::{
    Client, Error, ErrorKind, LoadInput, Result,
    apply::{ApplyError, Stack},
    project::Loader,
    request_id,
};
use wharf_proto::{
    display::describe_kept,
    v1::{PlanDrainRequest, PlanStackResponse, PlanUndoRequest, StackSpec, UndoRolloutRequest},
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

/// Loads the project in a directory, and prints its plan. Returns the spec to apply, and the plan.
pub async fn plan(
    client: &Client,
    directory: &Path,
    options: &Deployment,
    output: &mut String,
) -> Result<(StackSpec, PlanStackResponse)> {
    let Stack { mut spec, completing_services, has_swarm_keys, outside_services, warnings, .. } =
        load_stack(directory, options).map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
    output.extend(warnings.iter().map(|warning| format!("{warning}\n")));
    let problems = client.pin_stack(&mut spec).await?;
    if !problems.is_empty() {
        return Err(Error::new(ErrorKind::Invalid, ApplyError::MissingImages(problems).to_string()));
    }
    client.keep_restart_policies(&mut spec, &completing_services, has_swarm_keys).await?;
    let mut notes = Vec::new();
    if options.resolve_image.is_none() {
        notes.extend(client.keep_builds(&mut spec, &outside_services, /* has_built */ false).await?);
        notes.extend(client.keep_data_images(&mut spec, &outside_services).await?);
    }
    let mut plan = client.plan_stack(&spec, &completing_services).await?;
    client.add_image_volume_notes(&mut plan, &spec).await;
    plan.notes.extend(notes);
    if !options.quiet {
        *output += &text::format_plan(&spec.name, &plan);
    }
    Ok((spec, plan))
}

/// Prints the plan for the undo of a stack or of a service, and makes that change.
pub async fn undo(client: &Client, name: &str, to: Option<u64>, output: &mut String) -> Result<()> {
    let (stack, service) = if name.contains('/') { ("", name) } else { (name, "") };
    let (stack, service) = (stack.to_owned(), service.to_owned());
    // `wharf` shows no plan for a single service.
    if service.is_empty() {
        let request = &PlanUndoRequest { stack: stack.clone(), service: String::new(), to };
        let undo = client.call(|mut api| async move { api.plan_undo(request.clone()).await }).await?;
        *output += &format!("Returning to release {}, which takes back: {:?}\n", undo.to, undo.undoes);
        *output += &text::format_plan(name, &undo.plan.unwrap_or_default());
        output.extend(undo.kept.iter().map(|kept| describe_kept(kept) + "\n"));
    }
    let request = UndoRolloutRequest { request_id: request_id(), stack, service, to, expected_version: None };
    client.write(request, |mut api, request| async move { api.undo_rollout(request).await }).await.map(drop)
}

/// Prints what the drain of a node will do to its tasks.
pub async fn plan_drain(client: &Client, node: &str, output: &mut String) -> Result<()> {
    let request = &PlanDrainRequest { node: node.to_owned(), ..PlanDrainRequest::default() };
    let plan = client.call(|mut api| async move { api.plan_drain(request.clone()).await }).await?;
    output.extend(plan.tasks.iter().map(text::format_fate));
    Ok(())
}
