//! Gives projects back to Docker, with the data that was written on Wharf. Each step can be repeated, and
//! works at every stage of an adoption.

use super::{
    checks,
    records::{Adoption, Stage},
    return_plan::{ReturnPlan, is_in_place, is_of_plugin, is_unwritten_upload},
    steps,
};
use crate::{
    cli::Adopt,
    client::{Client, list_request, request_id},
    failure::{Failure, NOT_FOUND, Result, UNREACHABLE},
    operations::removal::request_removal,
    output::{advise_wharf, print_line, service_image},
    prompts::confirm,
    steps::{
        follow::{self, Scope},
        routes::{fetch_proxy, fetch_routes},
    },
};
use std::{
    collections::BTreeSet,
    io::{IsTerminal, stdin},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use wharf_model::ImageParts;
use wharf_proto::{
    kinds::{NETWORKS, STACKS},
    v1::{AdoptionPhase, Kind, RemoveVolumeRequest, Service, StackSpec, Volume, adoption_request::Step},
};
use wharf_units::text::{clean_output_line, escape_value};

/// Ports that a replaced proxy needs again.
const WEB_PORTS: [u32; 2] = [80, 443];
/// Longest wait until the nodes have deleted Wharf's volumes. They continue without the client.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `wharf adopt --undo`. The groups are independent, so one that cannot return holds up no other.
pub(super) async fn undo(
    client: &Client,
    adoptions: &[&Adoption],
    args: &Adopt,
    wait_timeout: Duration,
) -> Result<()> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    // A replaced proxy needs its ports, which the routes of the other groups hold until these have returned.
    let mut ordered = adoptions.to_vec();
    ordered.sort_by_key(|adoption| !adoption.intent.proxy_nodes.is_empty());
    let mut leaving: Vec<&Adoption> = Vec::new();
    let mut failures = Vec::new();
    let mut is_sure = true;
    for (position, adoption) in ordered.iter().copied().enumerate() {
        let plan = ReturnPlan { adoption, services: &services, volumes: &volumes };
        if let Err(failure) =
            check_return(client, &plan, &[&leaving[..], &ordered[position..]].concat()).await
        {
            add_failure(&mut failures, failure)?;
            continue;
        }
        print_line(&describe_return(&plan))?;
        if adoption.stage() == Stage::Adopted {
            let lines = checks::describe_own_files(client, &adoption.parts).await?;
            lines.iter().try_for_each(|line| print_line(line))?;
        }
        let removed =
            if adoption.stage() == Stage::Adopted { plan.list_removed_writers() } else { Vec::new() };
        if !removed.is_empty() {
            print_line(&format!(
                "Take care: the images of removed services are unknown: {}. If one has had a newer image, \
                 Docker's old program may damage the data.",
                escape_value(&removed.join(", "))
            ))?;
            if !args.plan && !stdin().is_terminal() {
                failures.push(format!(
                    "{}: --yes does not accept that risk; answer the question in a terminal, or first apply the \
                     files that you have used last, so that the images can be compared",
                    adoption.describe()
                ));
                continue;
            }
            is_sure = false;
        }
        leaving.push(adoption);
    }
    if args.plan || leaving.is_empty() {
        if failures.is_empty() {
            return Ok(());
        }
        return Err(Failure::failed(format!("{}\nnothing was changed", failures.join("\n"))));
    }
    if !failures.is_empty() {
        print_line(&format!("The other projects stay on Wharf:\n{}", failures.join("\n")))?;
    }
    confirm("Remove these stacks from Wharf, and run them in Docker?", args.yes && is_sure).await?;
    for (position, adoption) in leaving.iter().enumerate() {
        let names = adoption.describe();
        // An earlier group may have failed to return, and so still have its routes.
        let mut result = Ok(());
        if adoption.stage() != Stage::Returning && !failures.is_empty() {
            result = check_ports(client, adoption, &leaving[position..]).await;
        }
        if result.is_ok() {
            result = give_back(client, adoption, wait_timeout).await;
        }
        match result {
            Ok(()) => print_line(&format!("{names}: running in Docker"))?,
            Err(failure) => {
                let message =
                    format!("{}\n{names}: not back in Docker yet; run this command again", failure.message);
                add_failure(&mut failures, Failure { message, ..failure })?;
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("\n"))) }
}

/// Notes the failure of one group. Fails with all of them if the cluster is out of reach for the others too.
fn add_failure(failures: &mut Vec<String>, failure: Failure) -> Result<()> {
    failures.push(failure.message.clone());
    if failure.exit_code == UNREACHABLE {
        return Err(Failure { message: failures.join("\n"), ..failure });
    }
    Ok(())
}

/// Fails if a group cannot return now. `leaving` are all that may return with it.
async fn check_return(client: &Client, plan: &ReturnPlan<'_>, leaving: &[&Adoption]) -> Result<()> {
    let adoption = plan.adoption;
    adoption.check_nodes()?;
    if let Some(part) = adoption.find_lost_part() {
        return Err(Failure::failed(format!(
            "{}: node {} has lost its record, so there is no way back; to end the adoption: {}",
            adoption.describe(),
            part.node,
            advise_wharf(["adopt", "--finish", &part.record.name])
        )));
    }
    plan.check_places()?;
    if matches!(adoption.stage(), Stage::Switching | Stage::Adopted) {
        plan.check_mounts()?;
        check_images(client, adoption).await?;
        check_ports(client, adoption, leaving).await?;
    }
    Ok(())
}

/// Returns the part of the plan for one group.
fn describe_return(plan: &ReturnPlan<'_>) -> String {
    let adoption = plan.adoption;
    let heading = format!("Back to Docker, with the settings from before: {}", adoption.describe());
    if adoption.stage() == Stage::Copying {
        return format!(
            "{heading}\n  The containers have never stopped, so only the unfinished copies are deleted."
        );
    }
    let mut lines = plan.describe_volumes();
    for spec in adoption.list_specs().into_iter().filter(|spec| !spec.services.is_empty()) {
        for service in plan.services.iter().filter(|service| service.stack == spec.name) {
            if find_adopted_image(spec, service).is_none() {
                lines.push(format!("{} is new, so Docker will not run it.", service.name));
            }
        }
    }
    let lines = lines.iter().map(|line| format!("  {}", clean_output_line(line)));
    Vec::from_iter(std::iter::once(heading).chain(lines)).join("\n")
}

/// Returns the image with which a service was adopted.
fn find_adopted_image<'a>(spec: &'a StackSpec, service: &Service) -> Option<&'a str> {
    let adopted = spec.services.get(service.name.split_once('/')?.1)?;
    Some(&adopted.template.as_ref()?.container.as_ref()?.image)
}

/// Fails if a service has got another image, which may have converted the data.
async fn check_images(client: &Client, adoption: &Adoption) -> Result<()> {
    for spec in adoption.list_specs() {
        for service in follow::list_stack_services(client, &spec.name).await? {
            let present = service_image(&service);
            if let Some(adopted) = find_adopted_image(spec, &service)
                && ImageParts::split(adopted).digest != ImageParts::split(&present).digest
            {
                return Err(Failure::failed(format!(
                    "{name} has got another image, so Docker's old program would meet new data; if it can \
                     read that, first run: {}",
                    advise_wharf(["update", &service.name, "--image", adopted, "--accept-loss"]),
                    name = service.name
                )));
            }
        }
    }
    Ok(())
}

/// Fails if Wharf's proxy would keep the ports of a replaced one, for stacks that are not in `leaving`.
async fn check_ports(client: &Client, adoption: &Adoption, leaving: &[&Adoption]) -> Result<()> {
    let nodes = &adoption.intent.proxy_nodes;
    if nodes.is_empty() || adoption.stage() == Stage::Copying {
        return Ok(());
    }
    let proxies = fetch_proxy(client).await?.nodes;
    let holder = proxies
        .iter()
        .find(|proxy| nodes.contains(&proxy.name) && proxy.ports.iter().any(|port| WEB_PORTS.contains(port)));
    let routes = fetch_routes(client, /* stack */ "").await?.routes;
    let staying = routes.iter().find(|route| !leaving.iter().any(|other| other.has_project(&route.stack)));
    let (Some(holder), Some(route)) = (holder, staying) else { return Ok(()) };
    Err(Failure::failed(format!(
        "Docker's proxy needs the ports 80 and 443 of {}, which the route {}/{} keeps; remove that route, \
         or first run: {}",
        holder.name,
        route.stack,
        route.name,
        advise_wharf(["proxy", "set", "--http-port", "8080", "--https-port", "8443"])
    )))
}

/// Removes the stacks, gives Docker's volumes their data, and starts the old containers.
pub(super) async fn give_back(client: &Client, adoption: &Adoption, wait_timeout: Duration) -> Result<()> {
    adoption.check_nodes()?;
    let adoption = adoption.read_again(client).await?;
    if adoption.parts.is_empty() {
        return Ok(());
    }
    // Before a delivery, no stack of these names is ours.
    let has_stacks = adoption.parts.iter().any(|part| {
        matches!(
            part.record.phase(),
            AdoptionPhase::Delivered | AdoptionPhase::Adopted | AdoptionPhase::Returning
        )
    });
    if has_stacks {
        check_images(client, &adoption).await?;
        // Most of the data travels while the stacks still run. The nodes then record the direction.
        steps::run_on_all(client, &adoption.parts, Step::CopyBack).await?;
        remove_stacks(client, &adoption, wait_timeout).await?;
    }
    steps::run_on_all(client, &adoption.parts, Step::GiveBack).await?;
    // Docker's volumes now have the verified data. `Resume` deletes the records, also if this client
    // vanishes, and then no repeated command would know what is left to remove.
    let adoption = adoption.read_again(client).await?;
    let removed = match remove_leftovers(client, &adoption).await {
        Err(failure) if failure.exit_code == UNREACHABLE => return Err(failure),
        result => result,
    };
    steps::run_with_manager_last(client, &adoption.parts, Step::Resume).await?;
    let deleted = match removed {
        Ok(names) => wait_until_deleted(client, names).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = deleted {
        eprintln!("warning: {}; to see what remains: {}", failure.message, advise_wharf(["volume", "ls"]));
    }
    Ok(())
}

/// Removes the stacks, and waits until no node runs their tasks.
async fn remove_stacks(client: &Client, adoption: &Adoption, wait_timeout: Duration) -> Result<()> {
    let mut removed = Vec::new();
    // A stack may use the networks of an earlier one.
    for spec in adoption.list_specs().into_iter().rev() {
        match request_removal(client, &STACKS, &spec.name).await {
            Err(failure) if failure.exit_code != NOT_FOUND => return Err(failure),
            _ => removed.push(&spec.name),
        }
    }
    for name in removed {
        let scope = Scope::Stack { name: name.clone(), services: Vec::new() };
        follow::wait_until_removed(client, &scope, &format!("stack {name}"), wait_timeout).await?;
    }
    Ok(())
}

/// Removes what would hinder another adoption: the volumes whose data Docker has now, those that only stand
/// for a directory of the node, and the created networks. Volumes that the stacks have got since then stay.
/// Returns the names of the volumes, which the nodes delete in the background.
async fn remove_leftovers(client: &Client, adoption: &Adoption) -> Result<Vec<String>> {
    // An adoption that has stopped nothing has created nothing.
    if adoption.stage() == Stage::Copying {
        return Ok(Vec::new());
    }
    let mut delivered = BTreeSet::new();
    for part in &adoption.parts {
        let copies = part.record.volumes.iter().filter(|volume| !volume.fingerprint.is_empty());
        delivered.extend(copies.map(|volume| (volume.target.as_str(), part.node.as_str())));
    }
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    let mut removed = Vec::new();
    for volume in volumes {
        let is_own = adoption.has_project(&volume.stack) && volume.used_by.is_empty();
        // Data on another node has not returned, whatever this one says.
        let is_returned = delivered.iter().any(|(name, _)| *name == volume.name)
            && volume
                .homes
                .iter()
                .all(|home| delivered.contains(&(volume.name.as_str(), home.node.as_str())));
        if is_returned || (is_own && (is_in_place(adoption, &volume) || is_unwritten_upload(&volume))) {
            removed.push(volume.name.clone());
            let request =
                RemoveVolumeRequest { request_id: request_id(), name: volume.name, ..Default::default() };
            client.write(request, async |mut api, request| api.remove_volume(request).await).await?;
        } else if is_own && !is_of_plugin(adoption, &volume) {
            eprintln!("kept volume {}, which was not copied to Docker", volume.name);
        }
    }
    for network in &adoption.intent.networks {
        // It may not exist yet, or other stacks may have joined it.
        let _ = request_removal(client, &NETWORKS, &network.name).await;
    }
    Ok(removed)
}

async fn wait_until_deleted(client: &Client, mut removed: Vec<String>) -> Result<()> {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while !removed.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let remaining: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
        removed.retain(|name| remaining.iter().any(|volume| volume.name == *name));
    }
    Ok(())
}
