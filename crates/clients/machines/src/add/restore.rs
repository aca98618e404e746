//! Part of `wharf machine add --restore`: brings a cluster back from its repository, on new machines.
//!
//! 1. Give the first machine the registry's images, and start its controller from the backup of the state.
//! 2. Remove the lost nodes, and let the new registry stand in for the lost one.
//! 3. Start the registry and the agent. The caller then adds the other machines.
//! 4. Restore the volumes, and wait for the services.
//!
//! A repetition finds its place from the machine and the cluster: step 1 is done if the controller has its
//! identity, step 2 if the agent or the registry has, and a volume is done if it has a node.
//!
//! The restored cluster is silent, and no step logs in to a machine of the original or writes to the
//! repository. So the command is also a drill.

mod original;
mod source;

use super::{Addition, first};
use crate::{
    client::{Api, Client, into_volumes, list_request, request_id},
    client_addresses::format_address,
    cluster_steps::ClusterSteps,
    contexts::{Contexts, DEFAULT_CONTEXT},
    facts::{AGENT, CONTROLLER, Machine, REGISTRY},
    failure::{Failure, Result},
    login::GlobalOptions,
    members::{Members, fetch_node_token, fetch_proxy, label_node},
    operations::{
        registry_roles::plan_settings, removal::remove_object, state_backups::activate,
        volume_jobs::follow_job,
    },
    options::RestoreOnMachine,
    output::{
        print_line, print_sentence,
        time::{format_age, format_timestamp},
    },
    prompts::confirm,
    proof::prove_node,
    registries::Registries,
};
use source::Source;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    time::Duration,
};
use wharf_model::{NodeState, can_copy_volume};
use wharf_proto::{
    kinds::REGISTRIES,
    v1::{
        Kind, ListRoutesRequest, Node, RegistryMirrors, RemoveNodeRequest, SavedCopy, Service,
        SetRegistryRequest, Volume, VolumeJobRequest, volume_job_request::What,
    },
};
use wharf_replicated::{state::ACTIVATE_COMMAND, trust::TRUST_LABEL};
use wharf_units::CommandLine;
use wharf_units::text::clean_message_line;

/// Name of the new context, if the user has others.
const RESTORED_CONTEXT: &str = "restored";
/// Time after which the nodes that still run have connected, and the others are no longer ready.
const RECONNECT_TIME: Duration = Duration::from_secs(30);

/// Restore that the user has requested.
pub(super) struct Restore<'a> {
    args: &'a RestoreOnMachine,
    source: Source,
    /// Backup of the state, once it is chosen. A repetition that has restored it earlier does not know it.
    state: OnceLock<SavedCopy>,
    /// Warnings about volumes with backups that this state does not know, for the end of the output.
    unknown_volumes: OnceLock<Vec<String>>,
}

/// Volume whose data has not returned, so that its services wait.
struct MissingVolume {
    /// Cause and remedy.
    message: String,
    /// True if it has no backup, so that another attempt would not help.
    lacks_backup: bool,
}

/// Checks that the first machine can get a restored cluster, and returns the name of its context. The context
/// of the original has the same cluster id, so only one that an earlier attempt has saved is used again.
pub(super) async fn choose_context(first: &Addition, options: GlobalOptions<'_>) -> Result<String> {
    let Machine { shell, facts } = &first.machine;
    if facts.is_member() && !facts.has("feature", "restored") {
        return Err(Failure::failed(format!(
            "{}: it belongs to a cluster, and a restore needs a new machine; nothing was changed",
            shell.name
        )));
    }
    if first.address.is_empty() {
        return Err(Failure::usage(format!(
            "{}: its address is unknown; name it with --address",
            shell.name
        )));
    }
    let host = shell.find_host().await.unwrap_or_else(|| first.address.clone());
    let address = format_address(&host, first::CONTROLLER_PORT);
    let contexts = Contexts::open()?;
    let is_from_earlier_attempt = |name: &str| {
        contexts.load(name).is_ok_and(|context| {
            let cluster = context.credentials().ok().map(|found| found.identity().cluster.clone());
            context.addresses.contains(&address)
                && facts.list_clusters().any(|own| Some(own) == cluster.as_deref())
        })
    };
    let names = contexts.names()?;
    let name = match options.context {
        Some(name) => name,
        None if names.is_empty() => DEFAULT_CONTEXT,
        None => {
            // The original's context also matches if the machine has the address of a lost one.
            let mut candidates = [RESTORED_CONTEXT].into_iter().chain(names.iter().map(String::as_str));
            candidates.find(|name| is_from_earlier_attempt(name)).unwrap_or(RESTORED_CONTEXT)
        }
    };
    if contexts.contains(name)? && !is_from_earlier_attempt(name) {
        return Err(Failure::usage(format!(
            "the context {name} exists, and the restored cluster needs its own; name a new one with --context"
        )));
    }
    Ok(name.to_owned())
}

impl<'a> Restore<'a> {
    /// Reads the password and the secrets. Returns `None` without `--restore`.
    pub(super) fn prepare(args: &'a RestoreOnMachine) -> Result<Option<Self>> {
        let Some(location) = &args.restore else { return Ok(None) };
        let source = Source::open(location, args)?;
        Ok(Some(Restore { args, source, state: OnceLock::new(), unknown_volumes: OnceLock::new() }))
    }

    /// Chooses the backup of the state, and prints its age, unless that is done. The machine needs restic.
    async fn choose_state(&self, first: &Addition) -> Result<&SavedCopy> {
        if let Some(chosen) = self.state.get() {
            return Ok(chosen);
        }
        let chosen = self.source.choose_state(&first.machine.shell, self.args.backup.as_deref()).await?;
        print_line(&format!(
            "the backup of the state is from {}, and {} old; stacks, volumes and settings of a later time do not return",
            format_timestamp(chosen.created),
            format_age(chosen.created)
        ))?;
        Ok(self.state.get_or_init(|| chosen))
    }

    /// Asks for consent to the age of the state, if the plan could not show it.
    pub(super) async fn confirm_state(&self, first: &Addition, yes: bool) -> Result<()> {
        if first.machine.facts.find_id(CONTROLLER).is_some() || self.state.get().is_some() {
            return Ok(());
        }
        self.choose_state(first).await?;
        let asked = confirm("Restore it?", yes).await;
        asked.map_err(|failure| Failure {
            message: "cancelled; Wharf is installed, but nothing was restored".to_owned(),
            ..failure
        })
    }

    pub(super) async fn print_plan(&self, first: &Addition) -> Result<()> {
        print_line(&format!(
            "restore its state, images and volumes from {}, without the nodes that it had",
            self.source.location
        ))?;
        let facts = &first.machine.facts;
        if facts.find_id(CONTROLLER).is_none() {
            if facts.has("missing_tool", "restic") {
                print_line(
                    "once restic is installed, it shows the age of the state's backup, and asks again",
                )?;
            } else {
                self.choose_state(first).await?;
            }
        }
        print_line(&format!(
            "then: open {}/tcp of the controllers for the addresses of its users and tokens (--allow), which can be everybody",
            first::CONTROLLER_PORT
        ))?;
        print_line(if self.args.original_is_gone {
            "then: take over the channels, schedules, DNS records and repositories of the original"
        } else {
            "it stays silent, as in a drill: it starts no writer of shared storage, and its containers reach nothing \
             outside"
        })
    }

    /// Takes the steps 1 to 3, and returns a client of the restored cluster.
    pub(super) async fn start_cluster(
        &self,
        first: &Addition,
        context: &str,
        options: GlobalOptions<'_>,
    ) -> Result<Client> {
        let Machine { shell, facts } = &first.machine;
        if facts.find_id(CONTROLLER).is_none() {
            self.restore_controller(first).await?;
        }
        shell.call(&["await_restored_controller"]).await?;
        first::save_context(first, context, /* is_founder */ true).await?;
        let client = Client::open(Some(context), &[], options.timeout)?;
        Members::fetch(&client).await.map_err(first::explain_unreachable)?;
        if facts.find_id(AGENT).is_none() && facts.find_id(REGISTRY).is_none() {
            // An expired token would only show in the log of the agent.
            fetch_node_token(&client).await?;
            remove_lost_nodes(&client, &first.address).await?;
            replace_registry(&client, &format_address(&first.address, first::REGISTRY_PORT)).await?;
        }
        eprintln!("{}: starting the registry and the agent", shell.name);
        shell.call(&["create_cluster", &first.address]).await?;
        let warnings = self.describe_unknown_volumes(&client, first).await?;
        self.unknown_volumes.get_or_init(|| warnings);
        Ok(client)
    }

    /// Returns a warning for each volume that the restored state does not know, and that was saved after it.
    /// A volume with only earlier backups was deleted.
    async fn describe_unknown_volumes(&self, client: &Client, first: &Addition) -> Result<Vec<String>> {
        let shell = &first.machine.shell;
        let Some(stored) = self.source.list_volumes(shell).await else {
            eprintln!(
                "cannot list {}/volumes; if it has a volume that is newer than the state, {}",
                self.source.location.trim_end_matches('/'),
                advise_on_unknown_volume("NAME", &client.context)
            );
            return Ok(Vec::new());
        };
        let known = into_volumes(client.get(&list_request(Kind::Volume)).await?);
        let since = original::fetch_state_time(client, self.state.get()).await?;
        let mut warnings = Vec::new();
        for name in stored {
            if known.iter().all(|volume| volume.name != name)
                && let Some(time) = self.source.find_last_backup(shell, &name).await
                && time > since
            {
                warnings.push(clean_message_line(&format!(
                    "volume {name} has a backup of {}, but the restored state does not know it; {}",
                    format_timestamp(time),
                    advise_on_unknown_volume(&name, &client.context)
                )));
            }
        }
        Ok(warnings)
    }

    async fn restore_controller(&self, first: &Addition) -> Result<()> {
        let shell = &first.machine.shell;
        let chosen = self.choose_state(first).await?;
        let state = self.source.read_state(shell, &chosen.id).await?;
        match self.source.restore_registry(shell, chosen).await? {
            Some(images) => {
                print_line(&format!("restored the images as of {}", format_timestamp(images.created)))?;
            }
            None => eprintln!(
                "warning: the repository has no images; build or push those of the lost registry again"
            ),
        }
        let size = state.len().to_string();
        shell.call_with_input(&["restore_controller", &first.address, &size], state.as_slice()).await?;
        print_sentence(&format!(
            "restoring the state as of {} (backup {})",
            format_timestamp(chosen.created),
            chosen.id
        ))
    }

    /// Takes step 4. `nodes` are those of the named machines, and the first gets the volumes.
    pub(super) async fn finish(
        &self,
        client: &Client,
        nodes: &[Node],
        cluster: &dyn ClusterSteps,
    ) -> Result<()> {
        let context = &client.context;
        if self.args.original_is_gone && original::is_current(&Contexts::open()?, context) {
            Contexts::open()?.update_settings(|settings| settings.current = Some(context.clone()))?;
            print_line(&format!("{context} is now your current context"))?;
        } else {
            print_line(&format!(
                "to make the restored cluster your default, run: {}",
                CommandLine::wharf(["context", "use", context])
            ))?;
        }
        let missing = match nodes.first() {
            Some(node) => restore_volumes(client, node).await?,
            None => Vec::new(),
        };
        // The other services need their backups and notifications, also while a volume is missing.
        if self.args.original_is_gone {
            activate(client, /* yes */ true).await?;
        }
        let unknown = self.unknown_volumes.get().map_or(&[][..], Vec::as_slice);
        for warning in unknown {
            eprintln!("warning: {warning}");
        }
        if !missing.is_empty() {
            return report_missing_volumes(&missing, self.args.original_is_gone);
        }
        let services = client.list::<Service>(&list_request(Kind::Service)).await?;
        let names: Vec<String> =
            services.into_iter().filter(|service| !service.removing).map(|service| service.name).collect();
        let has_services = !names.is_empty();
        if has_services {
            cluster.wait_until_running(client, names).await?;
        }
        print_line(&if lacks_proxy(client).await? {
            format!(
                "the cluster is restored, but its sites are down: no node runs a proxy; to see why: {}",
                CommandLine::wharf(["proxy", "show"]).format(Some(&client.context))
            )
        } else {
            describe_result(has_services, /* lacks_volumes */ !unknown.is_empty()).to_owned()
        })?;
        if !self.args.original_is_gone {
            print_line(&format!(
                "it is silent; if the original is gone for good, and this is no drill, run: {ACTIVATE_COMMAND} --context {context}"
            ))?;
        }
        Ok(())
    }
}

/// Returns the last line of a restore that has brought back all that its state knows.
fn describe_result(has_services: bool, lacks_volumes: bool) -> &'static str {
    match (has_services, lacks_volumes) {
        (true, false) => "the cluster is restored, and its services run",
        (true, true) => {
            "the cluster is restored, and its services run, but it lacks the volumes that are named above"
        }
        (false, false) => "the cluster is restored, but its state has no services",
        (false, true) => {
            "the cluster is restored, but its state has no services, and lacks the volumes that are named above"
        }
    }
}

/// Returns the way to the data of a volume that the restored state does not know.
fn advise_on_unknown_volume(name: &str, context: &str) -> String {
    let create_command =
        CommandLine::wharf(["volume", "create", name, "--node", "NODE"]).format(Some(context));
    let restore_command =
        CommandLine::wharf(["volume", "restore", name, "--backup", "latest"]).format(Some(context));
    format!("before you apply its stack again, run: {create_command}, and then: {restore_command}")
}

/// Ends a restore that lacks volumes. A real restore has succeeded if it has brought back all that was saved.
/// A drill also fails for a volume without a backup, because it exists to find those in time.
fn report_missing_volumes(missing: &[MissingVolume], original_is_gone: bool) -> Result<()> {
    let messages = Vec::from_iter(missing.iter().map(|volume| volume.message.as_str()));
    if !original_is_gone || missing.iter().any(|volume| !volume.lacks_backup) {
        return Err(Failure::failed(messages.join("\nerror: ")));
    }
    for message in messages {
        eprintln!("warning: {message}");
    }
    print_line("the cluster is restored, but the services of the volumes without a backup wait")
}

/// Labels the nodes of the machines with controllers, if the original has trusted only labelled nodes. Those
/// are lost. Other machines stay untrusted, because they may be rented ones that return.
pub(super) async fn trust_machines(client: &Client, own: Vec<(&Addition, &Node)>) -> Result<()> {
    for (addition, node) in own {
        if node.untrusted && !node.labels.contains_key(TRUST_LABEL) {
            let Machine { shell, facts } = &addition.machine;
            let proven = prove_node(client, shell, facts).await?;
            label_node(client, &proven, TRUST_LABEL, "true".to_owned()).await?;
            print_line(&format!(
                "node {} is trusted; as in the original, other nodes need the label {TRUST_LABEL}=true",
                node.name
            ))?;
        }
    }
    Ok(())
}

/// Returns whether the cluster has routes, and no proxy listens for them.
async fn lacks_proxy(client: &Client) -> Result<bool> {
    let Some(proxy) = fetch_proxy(client).await else { return Ok(false) };
    let request = ListRoutesRequest::default();
    let routes = client.call_proxy(async |mut api| api.list_routes(request.clone()).await).await?;
    Ok(!routes.routes.is_empty() && proxy.nodes.iter().all(|node| node.ports.is_empty()))
}

/// Removes the nodes of the backup, before the first new node joins.
async fn remove_lost_nodes(client: &Client, address: &str) -> Result<()> {
    let mut nodes = Members::fetch(client).await?.nodes;
    // Nodes that have survived find the controller if it has the address of a lost machine. They keep their
    // place, because their volumes are newer than any backup.
    if nodes.iter().filter_map(|node| node.description.as_ref()).any(|machine| machine.address == address) {
        eprintln!("waiting {} s for nodes that still run", RECONNECT_TIME.as_secs());
        tokio::time::sleep(RECONNECT_TIME).await;
        nodes = Members::fetch(client).await?.nodes;
        nodes.retain(|node| node.state() != Some(NodeState::Ready));
    }
    for node in nodes {
        let request = RemoveNodeRequest {
            request_id: request_id(),
            node: node.id,
            force: true,
            accepted_losses: Vec::new(),
        };
        client.write(request, async |mut api, request| api.remove_node(request).await).await?;
        print_sentence(&format!("removed node {} from the restored cluster", node.name))?;
        if node.labels.get(TRUST_LABEL).is_some_and(|value| value != "true") {
            eprintln!(
                "warning: {} had {TRUST_LABEL}=false; if its machine joins again, label it again",
                node.name
            );
        }
    }
    Ok(())
}

/// Makes the registry at `new`, which has not started yet, serve the image names of the lost one.
async fn replace_registry(client: &Client, new: &str) -> Result<()> {
    let registries = Registries::fetch(client).await?;
    let own = registries.list().filter(|found| found.cache || (found.default && !found.primary.is_empty()));
    let Some(lost) = own.max_by_key(|found| found.cache) else { return Ok(()) };
    let requests = if lost.host != new {
        plan_settings(&registries, &lost.host, new)
    } else if lost.primary.is_empty() {
        Vec::new()
    } else {
        // The cluster would wait for the lost replicas, and refuse a new identity at this address.
        remove_object(client, &REGISTRIES, new).await?;
        vec![SetRegistryRequest {
            request_id: request_id(),
            host: new.to_owned(),
            mirrors: Some(RegistryMirrors { hosts: lost.mirrors.clone() }),
            default: Some(lost.default),
            cache: Some(lost.cache),
            ..Default::default()
        }]
    };
    for request in requests {
        client.write(request, async |mut api, request| api.set_registry(request).await).await?;
    }
    Ok(())
}

/// Returns whether no node of the cluster has the data of a volume, and a backup could have it.
fn needs_restore(volume: &Volume) -> bool {
    let can_copy = volume.spec.as_ref().is_some_and(|spec| can_copy_volume(&spec.driver, &spec.options));
    can_copy
        && volume.csi.is_none()
        && !volume.removing
        && volume.homes.iter().all(|home| home.state == "gone")
}

/// Groups the volumes whose backups are made at the same moments: those of a stack with one schedule. With
/// other schedules, the last common moment could be long ago.
fn group_by_schedule(volumes: Vec<Volume>) -> Vec<Vec<Volume>> {
    let mut groups: BTreeMap<_, Vec<Volume>> = BTreeMap::new();
    for volume in volumes {
        let declared = volume.spec.as_ref().and_then(|spec| spec.backup.as_ref());
        let schedule =
            volume.default_backups.as_deref().or(declared).and_then(|policy| policy.schedule.as_ref());
        let schedule = schedule.map(|schedule| (schedule.cron.clone(), schedule.time_zone.clone()));
        // A volume without a backup would leave its group without a common moment.
        let stack = find_saving_stack(&volume).to_owned();
        let is_alone = stack.is_empty() || volume.last_backup.is_none();
        let key = (stack, schedule, is_alone.then(|| volume.name.clone()));
        groups.entry(key).or_default().push(volume);
    }
    groups.into_values().collect()
}

/// Returns the stack with whose volumes a volume is saved. The default backups save an external volume with
/// its last writer.
fn find_saving_stack(volume: &Volume) -> &str {
    match &volume.last_writer {
        Some(writer) if volume.stack.is_empty() && volume.default_backups.is_some() => {
            let stack = writer.service.split_once('/').map(|(stack, _)| stack);
            stack.filter(|stack| *stack != wharf_model::RUN_STACK).unwrap_or_default()
        }
        _ => &volume.stack,
    }
}

/// Restores each group of volumes from its newest common moment, or else each volume from its newest backup.
/// The state does not know the backups that were made after it, so each volume is tried. One that fails does
/// not keep the others from returning.
async fn restore_volumes(client: &Client, node: &Node) -> Result<Vec<MissingVolume>> {
    let mut volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    volumes.retain(needs_restore);
    let mut results = Vec::new();
    for group in group_by_schedule(volumes) {
        // After a failure, the attempts for the single volumes tell which of them is the cause.
        let common = if group.len() > 1 { restore_together(client, &group, node).await.ok() } else { None };
        for volume in group {
            let result = match common {
                Some(time) => Ok(time),
                None => restore_together(client, std::slice::from_ref(&volume), node).await,
            };
            if result.is_ok() {
                print_sentence(&format!("restored volume {} on {}", volume.name, node.name))?;
            }
            results.push((volume, result));
        }
    }
    let mut missing = Vec::new();
    let mut times: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for (volume, result) in results {
        let name = &volume.name;
        match result {
            Ok(time) => times.entry(volume.stack.clone()).or_default().extend(time),
            Err(failure) if failure.cause.keeps_files => {
                let message = format!("the services of volume {name} wait: {}", failure.message);
                missing.push(MissingVolume { message, lacks_backup: false });
            }
            Err(failure) if volume.homes.is_empty() => {
                let cause = explain_failure(&volume, &failure);
                eprintln!("leaving out {name}, which had no data: {cause}");
            }
            Err(failure) => {
                let message = clean_message_line(&format!(
                    "volume {name} was not restored, and its services wait: {}; to start with an empty one: {}",
                    explain_failure(&volume, &failure),
                    CommandLine::wharf(["volume", "use", name, "--node", &node.name])
                        .format(Some(&client.context))
                ));
                missing.push(MissingVolume { message, lacks_backup: lacks_backup(&volume, &failure) });
            }
        }
    }
    for (stack, times) in times.iter().filter(|(stack, _)| !stack.is_empty()) {
        if let Some((first, last)) = times.first().zip(times.last()).filter(|(first, last)| first != last) {
            let command = CommandLine::wharf(["volume", "restore", "--stack", stack, "--backup", "latest"])
                .format(Some(&client.context));
            eprintln!(
                "warning: the volumes of stack {stack} are from different times, {} to {}; if they have older \
                 backups of one moment, and must fit together: {command}",
                format_timestamp(*first),
                format_timestamp(*last)
            );
        }
    }
    Ok(missing)
}

/// Returns whether a restore has failed because the volume was never saved. Its repository is only created by
/// the first backup.
fn lacks_backup(volume: &Volume, failure: &Failure) -> bool {
    volume.last_backup.is_none() && (failure.cause.lacks_repository || failure.cause.lacks_backup)
}

/// Returns why a volume was not restored.
fn explain_failure<'a>(volume: &Volume, failure: &'a Failure) -> &'a str {
    if lacks_backup(volume, failure) { "it has no backup" } else { &failure.message }
}

/// Restores the newest backups of one moment, and returns their time. The node keeps a directory with files.
async fn restore_together(client: &Client, volumes: &[Volume], node: &Node) -> Result<Option<u64>> {
    let request = VolumeJobRequest {
        names: volumes.iter().map(|volume| volume.name.clone()).collect(),
        node: node.name.clone(),
        what: Some(What::RestoreBackup("latest".to_owned())),
        ..VolumeJobRequest::default()
    };
    let call = |mut api: Api, request| async move { api.run_volume_job(request).await };
    let result = follow_job(client.write(request, call).await?).await?;
    Ok(result.copies.first().map(|backup| backup.created))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{BackupPolicy, BackupResult, Schedule, VolumeSpec};

    #[test]
    fn the_volumes_of_a_stack_with_one_schedule_return_together() {
        let create = |stack: &str, name: &str, cron: &str| {
            let schedule = Some(Schedule { cron: cron.to_owned(), ..Schedule::default() });
            let backup = Some(BackupPolicy { schedule, ..BackupPolicy::default() });
            Volume {
                name: name.to_owned(),
                stack: stack.to_owned(),
                spec: Some(VolumeSpec { backup, ..VolumeSpec::default() }),
                last_backup: Some(BackupResult::default()),
                ..Volume::default()
            }
        };
        let groups = group_by_schedule(vec![
            create("blog", "posts", "@daily"),
            create("shop", "db", "@daily"),
            Volume { last_backup: None, ..create("shop", "new", "@daily") },
            create("shop", "orders", "@hourly"),
            create("shop", "uploads", "@daily"),
        ]);
        let names = groups.iter().map(|group| Vec::from_iter(group.iter().map(|volume| &*volume.name)));
        let names = Vec::from_iter(names.map(|names| names.join(" ")));
        assert_eq!(names, ["posts", "db uploads", "new", "orders"]);
    }

    #[test]
    fn the_result_claims_only_what_has_returned() {
        assert!(!describe_result(false, false).contains("services run"));
        assert!(describe_result(true, true).contains("lacks the volumes"));
        assert!(describe_result(false, true).contains("lacks the volumes"));
    }

    #[test]
    fn a_volume_without_a_backup_fails_only_a_drill() {
        let create = |lacks_backup| MissingVolume { message: "volume data".to_owned(), lacks_backup };
        assert!(report_missing_volumes(&[create(true)], /* original_is_gone */ true).is_ok());
        assert!(report_missing_volumes(&[create(true)], /* original_is_gone */ false).is_err());
        assert!(report_missing_volumes(&[create(true), create(false)], /* original_is_gone */ true).is_err());
    }

    #[test]
    fn only_a_repository_that_never_existed_means_no_backup() {
        let (mut missing, denied) = (Failure::failed("no repository"), Failure::failed("permission denied"));
        missing.cause.lacks_repository = true;
        assert_eq!(explain_failure(&Volume::default(), &missing), "it has no backup");
        assert_eq!(explain_failure(&Volume::default(), &denied), denied.message);
        let saved = Volume { last_backup: Some(BackupResult::default()), ..Volume::default() };
        assert_eq!(explain_failure(&saved, &missing), missing.message);
    }
}
