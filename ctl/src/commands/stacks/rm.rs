//! `wharf rm`: removes stacks, services, nodes, and other kinds of objects. Each kind has a static
//! `Description`, which says whether and with which call its objects can be removed.

use crate::{
    cli::Rm,
    client::{self, Client, into_volumes, list_request, request_id},
    failure::{Failure, Result},
    names,
    operations::removal::{remove_object, request_removal},
    output::{advise, advise_wharf, print_line},
    prompts::confirm,
    steps::{
        follow::{self, Scope},
        losses,
        nodes::removal,
        routes::warn_about_dependent_routes,
        volumes::deletion,
    },
};
use std::{collections::BTreeSet, time::Duration};
use wharf_proto::{
    kinds::{Description, SERVICES, STACKS},
    v1::{GetRequest, Kind, RemoveServiceRequest, RemoveStackRequest, RemoveVolumeRequest, Service, Volume},
};
use wharf_units::CommandLine;

/// Maximum number of volumes that are named after the removal of a stack.
const MAX_NAMED_VOLUMES: usize = 5;

/// Removes stacks, services or nodes, and waits until their tasks have stopped. With `--volumes`, removes the
/// volumes that the stacks declare or use afterwards. `wait_timeout` applies to each removal.
///
/// # Errors
/// If the cluster rejects the removal, or tasks do not stop in time.
pub(crate) async fn remove(client: &Client, args: Rm, wait_timeout: Duration) -> Result<()> {
    let targets = resolve_targets(client, &args.names).await?;
    let names: Vec<String> = targets.iter().map(ToString::to_string).collect();
    let names_of_kind =
        |kind| targets.iter().filter_map(|target| target.find_name_if_kind(kind)).collect::<Vec<_>>();
    let departure = removal::Departure::Removal { force: args.force };
    let mut accepted_losses = removal::announce(client, &names_of_kind(Kind::Node), departure).await?;
    let stacks = names_of_kind(Kind::Stack);
    warn_about_dependent_routes(client, &stacks, &names_of_kind(Kind::Service)).await;
    if args.volumes && stacks.is_empty() {
        return Err(Failure::usage(
            "--volumes applies only to stacks; to remove other volumes, use: wharf volume rm",
        ));
    }
    // List the volumes of each target before the removal, because a removed stack no longer tells which of
    // them are external.
    let mut volumes_by_target = Vec::new();
    for target in &targets {
        volumes_by_target.push(match target.find_name_if_kind(Kind::Stack) {
            Some(name) => sort_volumes(client, name, args.volumes).await?,
            None => StackVolumes::default(),
        });
    }
    let mut volumes_to_delete =
        Vec::from_iter(volumes_by_target.iter().flat_map(|volumes| volumes.deleted.iter().cloned()));
    let emptied_stacks = if args.volumes { &stacks[..] } else { &[] };
    if args.volumes {
        losses::report_stack_data(client, &stacks, &volumes_to_delete, args.erase).await?;
    } else {
        for stack in &stacks {
            losses::report_stack(client, stack).await?;
        }
    }
    losses::report_own_files(client, &names_of_kind(Kind::Service)).await;
    let data = if volumes_to_delete.is_empty() {
        String::new()
    } else {
        format!(" with the data of {}", volumes_to_delete.join(", "))
    };
    confirm(&format!("Remove {}{data}?", names.join(", ")), args.yes).await?;
    for target in &targets {
        let accepted = accepted_losses.remove(target.name.as_str()).unwrap_or_default();
        target.remove(client, &args, accepted).await?;
    }
    for (target, volumes) in targets.iter().zip(&volumes_by_target) {
        let Some(scope) = target.removal_scope() else { continue };
        let kept = if args.hides_kept_volumes {
            String::new()
        } else {
            describe_kept_volumes(&target.name, &volumes.kept)
        };
        if args.detach {
            print_line(&format!(
                "removing {}{}",
                target.name,
                if args.volumes { kept.as_str() } else { "" }
            ))?;
            continue;
        }
        follow::wait_until_removed(client, &scope, &target.to_string(), wait_timeout).await?;
        print_line(&format!("removed {}{kept}", target.name))?;
    }
    // A path that only an image declares becomes a volume with its first write, which may be part of the
    // stop. The lists from before the question decide what is new, so that no volume falls between two lists.
    let mut new_volumes = list_volumes(client, emptied_stacks).await?;
    new_volumes.retain(|name| !volumes_by_target.iter().any(|volumes| volumes.contains(name)));
    volumes_to_delete.extend(new_volumes);
    if volumes_to_delete.is_empty() {
        return Ok(());
    }
    let request = RemoveVolumeRequest { erase: args.erase, ..RemoveVolumeRequest::default() };
    deletion::delete(client, &volumes_to_delete, &request).await
}

/// Returns the objects that the arguments name, in the order in which they have to be removed.
async fn resolve_targets(client: &Client, words: &[String]) -> Result<Vec<RemovalTarget>> {
    // A service can be given without its stack. The later steps need the full name, such as `shop/web`.
    let mut targets = parse_targets(words)?;
    for target in targets.iter_mut().filter(|target| target.description.kind == Kind::Service) {
        target.name = names::resolve_service(client, &target.name).await?;
    }
    // The dependencies between services only matter if several services of a stack are removed.
    let mut services = Vec::new();
    for stack in stacks_with_several_targets(&targets) {
        services.extend(follow::list_stack_services(client, &stack).await?);
    }
    Ok(sort_dependents_first(targets, &services))
}

/// Names of the volumes that belong to a stack, by what its removal does with them.
#[derive(Default)]
struct StackVolumes {
    deleted: Vec<String>,
    kept: Vec<String>,
    external: Vec<String>,
}

impl StackVolumes {
    fn contains(&self, name: &str) -> bool {
        self.deleted.iter().chain(&self.kept).chain(&self.external).any(|listed| listed == name)
    }
}

/// Returns the volumes that belong to a stack. External volumes do not belong to it, even if the stack was
/// the first to use them. `deletes_data` concerns only those of its present file: an earlier one may have
/// gone to another stack.
///
/// Fails for an undeclared stack, which the cluster cannot remove. Such a stack has no Compose file, and only
/// groups containers by a label.
async fn sort_volumes(client: &Client, stack: &str, deletes_data: bool) -> Result<StackVolumes> {
    let request = |kind| GetRequest { stack: stack.to_owned(), ..list_request(kind) };
    let declared = client::into_stacks(client.get(&request(Kind::Stack)).await?);
    if let Some(containers) = declared.iter().find(|stack| stack.undeclared).map(|stack| &stack.services) {
        return Err(Failure::failed(format!(
            "stack {stack} consists of single containers; to remove a project of Docker Compose, use: {}; \
             for only the containers: {}",
            CommandLine::new(["docker", "compose", "-p", stack, "down"]),
            advise(&CommandLine::wharf(["rm"]).args(containers))
        )));
    }
    let find_spec = |name: &str| declared.iter().find_map(|stack| stack.volumes.get(name));
    let is_own = |service: &String| service.split_once('/').is_some_and(|(owner, _)| owner == stack);
    let is_present = |volume: &Volume| find_spec(&volume.name).is_some() || volume.used_by.iter().any(is_own);
    let mut sorted = StackVolumes::default();
    for volume in into_volumes(client.get(&request(Kind::Volume)).await?) {
        if find_spec(&volume.name).is_some_and(|spec| spec.external) {
            sorted.external.push(volume.name);
        } else if deletes_data && is_present(&volume) {
            sorted.deleted.push(volume.name);
        } else {
            sorted.kept.push(volume.name);
        }
    }
    if deletes_data {
        // What replicas have left after an earlier removal belongs to no stack.
        let all = into_volumes(client.get(&list_request(Kind::Volume)).await?);
        // A renamed project declares the volumes of its former name, which still belong to that stack.
        let foreign = all.iter().filter(|volume| {
            volume.stack != stack
                && find_spec(&volume.name).is_some_and(|spec| !spec.external)
                && volume.used_by.iter().all(is_own)
                && !sorted.deleted.contains(&volume.name)
        });
        sorted.kept.extend(foreign.map(|volume| volume.name.clone()));
        let left = all.into_iter().filter(|volume| {
            is_own(&volume.left_by) && volume.used_by.is_empty() && find_spec(&volume.name).is_none()
        });
        sorted.deleted.extend(left.map(|volume| volume.name));
    }
    Ok(sorted)
}

/// Returns the names of all volumes of these stacks.
async fn list_volumes(client: &Client, stacks: &[&str]) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for stack in stacks {
        let request = GetRequest { stack: (*stack).to_owned(), ..list_request(Kind::Volume) };
        names.extend(into_volumes(client.get(&request).await?).into_iter().map(|volume| volume.name));
    }
    Ok(names)
}

/// Names the volumes that remain after the removal of a stack, and the command that deletes them.
fn describe_kept_volumes(stack: &str, volumes: &[String]) -> String {
    let delete = || advise(&CommandLine::wharf(["volume", "rm"]).args(volumes));
    match volumes {
        [] => String::new(),
        [volume] => format!("; kept volume {volume} (delete: {})", delete()),
        _ if volumes.len() > MAX_NAMED_VOLUMES => {
            format!(
                "; kept {} volumes (list: {})",
                volumes.len(),
                advise_wharf(["volume", "ls", "--stack", stack])
            )
        }
        _ => format!("; kept volumes {} (delete: {})", volumes.join(", "), delete()),
    }
}

/// Returns the stacks with more than one service among the targets.
fn stacks_with_several_targets(targets: &[RemovalTarget]) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    let stacks = targets
        .iter()
        .filter_map(|target| Some(target.find_name_if_kind(Kind::Service)?.split_once('/')?.0.to_owned()));
    // `insert` returns false from the second service of a stack on.
    stacks.filter(|stack| !seen.insert(stack.clone())).collect()
}

/// Sorts the targets so that each service is removed before the services that it depends on. The cluster
/// stops a service only after the services that depend on it.
fn sort_dependents_first(mut targets: Vec<RemovalTarget>, services: &[Service]) -> Vec<RemovalTarget> {
    let depends_on = |dependent: &RemovalTarget, dependency: &RemovalTarget| {
        let (Some(dependent), Some(dependency)) =
            (dependent.find_name_if_kind(Kind::Service), dependency.find_name_if_kind(Kind::Service))
        else {
            return false;
        };
        let spec = services
            .iter()
            .find(|service| service.name == dependent)
            .and_then(|service| service.spec.as_ref());
        let Some((stack, short_name)) = dependency.split_once('/') else { return false };
        spec.is_some_and(|spec| spec.depends_on.contains_key(short_name))
            && dependent.starts_with(&format!("{stack}/"))
    };
    let mut sorted = Vec::with_capacity(targets.len());
    while !targets.is_empty() {
        let has_no_dependents =
            |index: &usize| !targets.iter().any(|target| depends_on(target, &targets[*index]));
        // If all remaining targets have dependents, their dependencies form a cycle, and any order is
        // possible.
        let next = (0..targets.len()).find(has_no_dependents).unwrap_or(0);
        sorted.push(targets.remove(next));
    }
    sorted
}

/// Object to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RemovalTarget {
    description: &'static Description,
    name: String,
}

impl std::fmt::Display for RemovalTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.description.name, self.name)
    }
}

impl RemovalTarget {
    fn new(description: &'static Description, name: &str) -> Self {
        RemovalTarget { description, name: name.to_owned() }
    }

    /// Returns the name if the object has this kind.
    fn find_name_if_kind(&self, kind: Kind) -> Option<&str> {
        (self.description.kind == kind).then_some(&self.name)
    }

    async fn remove(&self, client: &Client, args: &Rm, accepted_losses: Vec<String>) -> Result<()> {
        match self.description.kind {
            Kind::Node => removal::remove(client, &self.name, args.force, accepted_losses).await,
            Kind::Stack if args.volumes => {
                let request = RemoveStackRequest {
                    request_id: request_id(),
                    stack: self.name.clone(),
                    removes_data: true,
                };
                client
                    .write(request, |mut api, request| async move { api.remove_stack(request).await })
                    .await
                    .map(drop)
            }
            // The caller reports these removals when their tasks have stopped.
            Kind::Stack => request_removal(client, self.description, &self.name).await,
            Kind::Service => {
                let request = RemoveServiceRequest {
                    request_id: request_id(),
                    service: self.name.clone(),
                    volumes: false,
                };
                let response =
                    client.write(request, async |mut api, request| api.remove_service(request).await).await?;
                crate::steps::stacks::plan::print_warnings(&response.notes);
                Ok(())
            }
            _ => remove_object(client, self.description, &self.name).await,
        }
    }

    /// Returns the services whose removal to wait for. Returns `None` for an object that is removed at once.
    fn removal_scope(&self) -> Option<Scope> {
        if let Some(stack) = self.find_name_if_kind(Kind::Stack) {
            return Some(Scope::Stack { name: stack.to_owned(), services: Vec::new() });
        }
        // Select by stack, because a request for a service that is already removed would fail.
        let (stack, _) = self.find_name_if_kind(Kind::Service)?.split_once('/')?;
        Some(Scope::Stack { name: stack.to_owned(), services: vec![self.name.clone()] })
    }
}

/// Parses `[KIND] NAME...`. Without a kind, a name with a slash is a service, and any other name is a stack.
fn parse_targets(words: &[String]) -> Result<Vec<RemovalTarget>> {
    let kind = match words {
        [first, _, ..] => Description::parse(first),
        _ => None,
    };
    if let Some(refusal) = kind.and_then(|kind| kind.rm_refusal) {
        return Err(Failure::usage(refusal));
    }
    let names = words.iter().skip(usize::from(kind.is_some()));
    let names = names.map(|name| name.strip_suffix('/').unwrap_or(name));
    let guess_kind = |name: &str| if name.contains('/') { &SERVICES } else { &STACKS };
    Ok(names.map(|name| RemovalTarget::new(kind.unwrap_or_else(|| guess_kind(name)), name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Dependency, ServiceSpec};

    #[test]
    fn kept_volumes_are_named_with_the_command_that_deletes_them() {
        let describe = |count: usize| {
            let names: Vec<String> = (1..=count).map(|number| format!("shop_{number}")).collect();
            describe_kept_volumes("shop", &names)
        };
        assert_eq!(describe(0), "");
        assert_eq!(describe(1), "; kept volume shop_1 (delete: wharf volume rm shop_1)");
        assert_eq!(describe(2), "; kept volumes shop_1, shop_2 (delete: wharf volume rm shop_1 shop_2)");
        assert_eq!(describe(9), "; kept 9 volumes (list: wharf volume ls --stack shop)");
    }

    #[test]
    fn the_kind_is_given_or_derived_from_the_name() {
        let parse =
            |words: &[&str]| parse_targets(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(parse(&["stack", "shop"]).unwrap(), [RemovalTarget::new(&STACKS, "shop")]);
        assert_eq!(
            parse(&["shop", "blog"]).unwrap(),
            [RemovalTarget::new(&STACKS, "shop"), RemovalTarget::new(&STACKS, "blog")]
        );
        assert_eq!(parse(&["shop/web"]).unwrap(), [RemovalTarget::new(&SERVICES, "shop/web")]);
        assert_eq!(parse(&["svc", "web"]).unwrap(), [RemovalTarget::new(&SERVICES, "web")]);
        assert_eq!(parse(&["node", "a1"]).unwrap()[0].to_string(), "node a1");
        // A stack may have the name of a kind.
        assert_eq!(parse(&["node"]).unwrap(), [RemovalTarget::new(&STACKS, "node")]);
        assert!(parse(&["task", "shop/web.1"]).is_err());
    }

    #[test]
    fn dependents_are_removed_before_what_they_depend_on() {
        let service = |name: &str, needs: &[&str]| {
            let depends_on = needs.iter().map(|name| ((*name).to_owned(), Dependency::default())).collect();
            let spec = ServiceSpec { depends_on, ..ServiceSpec::default() };
            Service { name: name.to_owned(), spec: Some(spec), ..Service::default() }
        };
        let services = [service("a/db", &[]), service("a/api", &["db"]), service("a/web", &["api", "cache"])];
        let targets =
            || ["a/db", "b/api", "a/api", "a/web"].map(|name| RemovalTarget::new(&SERVICES, name)).to_vec();
        assert_eq!(stacks_with_several_targets(&targets()), BTreeSet::from(["a".to_owned()]));
        let sorted: Vec<String> =
            sort_dependents_first(targets(), &services).iter().map(ToString::to_string).collect();
        assert_eq!(sorted, ["service b/api", "service a/web", "service a/api", "service a/db"]);
    }
}
