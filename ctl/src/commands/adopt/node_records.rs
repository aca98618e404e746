//! Takes over the adoptions that only their nodes know: those from below feature level 9, and those that a
//! restored cluster lacks. Nothing proves that an admin has written such a record, so no command acts on it
//! before its user has seen what it names.

use super::records::{Adoption, Stage};
use crate::{
    cli::Adopt,
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_sentence},
    prompts::confirm,
    steps::adoptions,
};
use std::{
    collections::BTreeSet,
    io::{IsTerminal, stdin},
};
use wharf_model as model;
use wharf_proto::v1::{AdoptionRecords, Node, ServiceSpec, StackSpec, adoption_request::Step};
use wharf_replicated::access::list_service_privileges;

/// Asks about each of the `adoptions` that the cluster does not store, and then stores it. Afterwards, the
/// command may act on all of them. `nodes` are all nodes of the cluster.
pub(super) async fn take_over(
    client: &Client,
    adoptions: &[&Adoption],
    nodes: &[Node],
    args: &Adopt,
) -> Result<()> {
    let ends_adoptions = args.undo || args.finish;
    // A new plan replaces an adoption that has only copied.
    let is_open = |adoption: &&Adoption| {
        !adoption.is_replicated() && (ends_adoptions || adoption.stage() != Stage::Copying)
    };
    let open = Vec::from_iter(adoptions.iter().copied().filter(is_open));
    if open.is_empty() {
        return Ok(());
    }
    for adoption in open {
        let untrusted = nodes.iter().find(|node| {
            node.untrusted
                && adoption.parts.iter().any(|part| part.node == node.name && !part.record.is_replicated)
        });
        let yes = args.yes && untrusted.is_none();
        let can_ask = yes || stdin().is_terminal();
        // The command would apply and remove nothing, so a script need not fail.
        let is_at_rest = !ends_adoptions && adoption.stage() == Stage::Adopted;
        if is_at_rest && !can_ask && !args.plan {
            continue;
        }
        describe(adoption).iter().try_for_each(|line| print_sentence(line))?;
        if args.plan {
            continue;
        }
        if let (Some(node), false) = (untrusted, can_ask) {
            return Err(Failure::failed(format!(
                "node {} is not trusted, so --yes does not accept its record; answer the question in a \
                 terminal\nnothing was changed",
                node.name
            )));
        }
        confirm("Is this your adoption?", yes).await?;
        store(client, adoption).await?;
    }
    Ok(())
}

async fn store(client: &Client, adoption: &Adoption) -> Result<()> {
    for part in adoption.parts.iter().filter(|part| !part.record.is_replicated) {
        // The inspections stay on the node.
        let mut record = part.record.clone();
        record.networks.clear();
        record.containers.iter_mut().for_each(|container| container.inspection.clear());
        record.services.iter_mut().for_each(|service| service.inspection.clear());
        adoptions::run(client, &part.node, Step::TakeOver(AdoptionRecords { records: vec![record] })).await?;
    }
    Ok(())
}

/// Returns the lines that say what a command can apply and remove because of the records.
fn describe(adoption: &Adoption) -> Vec<String> {
    let nodes = Vec::from_iter(BTreeSet::from_iter(adoption.parts.iter().map(|part| part.node.as_str())));
    let effect = match adoption.stage() {
        Stage::Copying => "It has only begun to copy".to_owned(),
        Stage::Switching => {
            "It was interrupted. Continuing applies these stacks, and going back removes them".to_owned()
        }
        Stage::Adopted => format!(
            "It is complete. {} would remove these stacks and volumes",
            advise_wharf(["adopt", "--undo"])
        ),
        Stage::Returning => "It is on its way back. Continuing removes these stacks and volumes".to_owned(),
    };
    let mut lines = vec![
        format!(
            "The adoption of {} is recorded only on {}, not in the cluster.",
            adoption.describe(),
            nodes.join(", ")
        ),
        format!("{effect}:"),
    ];
    for spec in adoption.list_specs() {
        lines.extend(describe_stack(spec));
    }
    for part in &adoption.parts {
        lines.extend(
            part.record.volumes.iter().map(|volume| format!("  volume {} on {}", volume.target, part.node)),
        );
    }
    lines.extend(adoption.intent.networks.iter().map(|network| format!("  network {}", network.name)));
    lines
}

fn describe_stack(spec: &StackSpec) -> Vec<String> {
    let mut lines = vec![format!("  stack {}", spec.name)];
    lines.extend(
        spec.services
            .iter()
            .map(|(name, service)| format!("    service {name}: {}", describe_service(service))),
    );
    for (kind, names) in [
        ("secrets", Vec::from_iter(spec.secrets.keys().cloned())),
        ("configs", Vec::from_iter(spec.configs.keys().cloned())),
        ("volumes", Vec::from_iter(spec.volumes.keys().cloned())),
        ("networks", Vec::from_iter(spec.networks.keys().cloned())),
    ] {
        if !names.is_empty() {
            lines.push(format!("    {kind}: {}", names.join(", ")));
        }
    }
    lines
}

/// Names the image, the privileges and the constraints of a service.
fn describe_service(message: &ServiceSpec) -> String {
    let Ok(spec) = model::ServiceSpec::try_from(message.clone()) else { return "invalid".to_owned() };
    let mut text = spec.template.container.image.clone();
    let privileges = BTreeSet::from_iter(list_service_privileges(&spec).iter().map(ToString::to_string));
    if !privileges.is_empty() {
        text = format!("{text}, with the privileges {}", Vec::from_iter(privileges).join(" "));
    }
    let placement = message.template.as_ref().and_then(|template| template.placement.as_ref());
    match placement.map(|placement| placement.constraints.join(" and ")).filter(|all| !all.is_empty()) {
        Some(constraints) => format!("{text}, where {constraints}"),
        None => format!("{text}, on any node"),
    }
}
