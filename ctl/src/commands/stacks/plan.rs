//! `wharf plan`: shows what `wharf apply` would change.

use super::node_loss;
use crate::{
    cli::{Format, Plan},
    client::Client,
    failure::Result,
    output, project,
    steps::{
        follow::list_stack_services,
        restarts::has_failed_for_good,
        stacks::{
            directories, image_names, pin,
            plan::{add_choices, add_restarts, mention_unbuilt_code, print_plan},
            pulled_images,
        },
    },
};
use wharf_client::{apply::Stack, plan::PlannedStack};

/// Shows the changes that `wharf apply` would make. Calls `open_client` only if the Compose files are valid,
/// so that errors in them are reported even without a cluster.
///
/// # Errors
/// If the Compose files are invalid, or a request fails.
pub(crate) async fn plan<'a>(open_client: impl Fn() -> Result<&'a Client>, args: &Plan) -> Result<()> {
    let lost = &args.without_node;
    if !lost.is_empty() && !args.files.is_given() {
        return node_loss::print(
            &node_loss::fetch(open_client()?, lost, /* stack */ None).await?,
            lost,
            args.output,
        );
    }
    let stack = project::load_stack(&args.files, &[], project::Warnings::Shown)?;
    let client = open_client()?;
    let Stack { mut spec, project, mut intent, .. } = crate::decryption::decrypt_stack(client, stack).await?;
    let (registries, current) = pin::read_cluster(client, &spec).await?;
    // A move means that an image name without a registry now leads to another registry than before.
    let moves = image_names::resolve_image_names(
        client,
        &registries,
        &current,
        &mut spec,
        &project,
        /* builds_now */ false,
    )
    .await?;
    image_names::warn_about_moves(&moves);
    // Like `wharf apply`, sends the digests to which the tags of the images refer now.
    let pin::UnpinnedImages { mut missing, mut notes } =
        pin::pin_stack(client, &registries, &current, &mut spec, args.resolve_image).await?;
    let unbuilt = pin::take_buildable(&mut missing, &project);
    notes.extend(unbuilt.iter().map(|service| pin::announce_build(&spec.name, service)));
    if let Err(failure) = pin::reject_missing(&missing, &project) {
        eprintln!("warning: wharf apply would reject this stack:\n{}", failure.message);
    }
    pulled_images::add_to_intent(client, &mut spec, &mut intent)?;
    let intent = add_choices(intent, args.resolve_image, /* has_built */ false);
    let (planned, present) = tokio::join!(
        directories::plan_in_place(client, &spec, &intent, args.show_values),
        list_stack_services(client, &spec.name)
    );
    let PlannedStack { mut plan, spec: final_spec } = planned?;
    plan.notes.extend(notes);
    add_restarts(&present?, &spec, &mut plan, has_failed_for_good);
    if !lost.is_empty() {
        let loss = node_loss::fetch(client, lost, Some(final_spec)).await?;
        if matches!(args.output, Format::Table | Format::Wide) {
            print_plan(&spec.name, &plan)?;
            output::print_line("")?;
        }
        return node_loss::print(&loss, lost, args.output);
    }
    match args.output {
        Format::Table | Format::Wide => {
            print_plan(&spec.name, &plan).map(|()| mention_unbuilt_code(&plan, &project))
        }
        Format::Json | Format::Yaml => output::print_value(&plan, args.output),
        Format::Name => plan.changes.iter().try_for_each(|change| output::print_name(&change.service)),
    }
}
