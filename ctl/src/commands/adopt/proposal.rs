//! Tries the plan of an adoption on the cluster, so that what it would refuse is known before anything stops.
//! Changes nothing.

use super::{
    files::{self, NewFiles},
    images::{Finder, Source},
    records::{Adoption, Stage},
    untrusted,
};
use crate::{
    client::{Client, list_request},
    decryption::decrypt_stack,
    failure::{Failure, Result, UNREACHABLE},
    output::{advise_wharf, print_line},
    registries::Registries,
};
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_adopt::{Choices, ExternalNetwork, Files, Group, Plan, Survey, VolumeCopy};
use wharf_client::apply::Stack;
use wharf_compose::{LoadInput, MountFrom, MountKind, Project};
use wharf_model::{ALLOW_LABEL, format_slot_volume_name, keywords::Keyword};
use wharf_proto::remarks::NoteKind;
use wharf_proto::v1::{
    self, Kind, Network, NetworkSpec, PlanStackResponse, StackSpec, Volume, offered_mount::Meaning,
};
use wharf_units::{CommandLine, text::clean_output_line};

/// Largest stack with its files. A record holds 2 MiB, and has more than the stack.
const MAX_SPEC_BYTES: usize = 1_900_000;

/// Plan that the user is asked about.
pub(super) struct Proposal {
    pub(super) plan: Plan,
    /// Stacks by name. A project that had only a replaced proxy has none.
    pub(super) stacks: BTreeMap<String, TriedStack>,
    /// Networks that the cluster has already.
    pub(super) networks: BTreeSet<String>,
    pub(super) registries: Registries,
}

/// Stack that the cluster would accept.
pub(super) struct TriedStack {
    /// Its spec, with the images as the files name them.
    pub(super) spec: StackSpec,
    pub(super) project: Project,
    /// Images by service.
    pub(super) sources: BTreeMap<String, Source>,
    /// Nodes on which its tasks would start, by the full name of the service.
    pub(super) nodes: BTreeMap<String, BTreeSet<String>>,
    pub(super) kept: KeptFiles,
    /// Sentences for the plan, on what is done and on what differs.
    actions: Vec<String>,
    notes: Vec<String>,
}

/// Files with which the user continues.
pub(super) enum KeptFiles {
    Own { node: String, input: LoadInput },
    New { directory: PathBuf, files: NewFiles },
}

/// Facts of the cluster for the trial of stacks.
struct Trial<'a> {
    client: &'a Client,
    survey: &'a Survey,
    finder: Finder<'a>,
    networks: &'a BTreeSet<String>,
    /// Names of the cluster's stacks, and of those that move.
    stack_names: BTreeSet<String>,
}

/// Plans the adoption. The images whose ids are `withheld` are taken from Docker.
pub(super) async fn create(
    client: &Client,
    survey: &Survey,
    choices: &Choices,
    adoptions: &[Adoption],
    withheld: &BTreeSet<String>,
) -> Result<Proposal> {
    let registries = Registries::fetch(client).await?;
    let networks: Vec<Network> = client.list(&list_request(Kind::Network)).await?;
    let networks = BTreeSet::from_iter(networks.into_iter().map(|network| network.name));
    let mut plan = wharf_adopt::plan(survey, choices);
    untrusted::confine_plan(survey, &mut plan)?;
    let present: Vec<v1::Stack> = client.list(&list_request(Kind::Stack)).await?;
    let taken = list_taken_names(client, &plan, &present, adoptions).await?;
    plan.refusals.extend(taken);
    let mut stacks = BTreeMap::new();
    if plan.refusals.is_empty() {
        let mut finder = Finder::new(client, &registries, &plan, adoptions, withheld).await?;
        finder.is_trusted = untrusted::find_constraint(survey).is_none();
        let moving = plan.groups.iter().flat_map(|group| &group.stacks).map(|stack| stack.name.clone());
        let stack_names = present.into_iter().map(|stack| stack.name).chain(moving).collect();
        let trial = Trial { client, survey, finder, networks: &networks, stack_names };
        for group in &mut plan.groups {
            match trial.try_group(group).await {
                Ok(tried) => stacks.extend(tried),
                Err(failure) if failure.exit_code == UNREACHABLE => return Err(failure),
                Err(failure) => plan.refusals.push(clean_output_line(&failure.message)),
            }
        }
    }
    Ok(Proposal { plan, stacks, networks, registries })
}

/// Returns a refusal for each stack and volume whose name the cluster uses already.
async fn list_taken_names(
    client: &Client,
    plan: &Plan,
    stacks: &[v1::Stack],
    adoptions: &[Adoption],
) -> Result<Vec<String>> {
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    let mut refusals = Vec::new();
    for stack in plan.groups.iter().flat_map(|group| &group.stacks) {
        let name = &stack.name;
        if adoptions.iter().any(|adoption| adoption.stage() != Stage::Copying && adoption.has_project(name)) {
            refusals.push(format!("{name}: a project of this name is adopted already; name only the others"));
        } else if stacks.iter().any(|known| known.name == *name) {
            refusals.push(format!(
                "{name}: the cluster has a stack of this name; remove it, or name only the other projects"
            ));
        }
        for known in volumes.iter().filter(|known| stack.volumes.iter().any(|copy| copy.name == known.name)) {
            let volume = &known.name;
            refusals.push(match known.used_by.first() {
                Some(service) => format!(
                    "{name}: the cluster has a volume {volume} with the data of {service}; to share that data, \
                     add the container to the Compose file of that service instead"
                ),
                None => format!(
                    "{name}: the cluster has a volume {volume}; if its data is not needed: {}",
                    advise_wharf(["volume", "rm", volume])
                ),
            });
        }
    }
    Ok(refusals)
}

impl Trial<'_> {
    /// Tries the stacks of a group, and adds the findings to it. A stack whose own files would not do gets
    /// new ones.
    async fn try_group(&self, group: &mut Group) -> Result<BTreeMap<String, TriedStack>> {
        let mut stacks = BTreeMap::new();
        let mut earlier: Vec<StackSpec> = Vec::new();
        for position in 0..group.stacks.len() {
            let mut result = self.try_stack(group, &group.stacks[position], &earlier).await;
            if let Err(failure) = &result
                && failure.exit_code != UNREACHABLE
                && matches!(group.stacks[position].files, Files::Own { .. })
            {
                let stack = &mut group.stacks[position];
                stack.files = Files::Written(std::mem::take(&mut stack.fallback));
                stack.file_differences.push(clean_output_line(&failure.message));
                result = self.try_stack(group, &group.stacks[position], &earlier).await;
            }
            let stack = &mut group.stacks[position];
            let add_name = |failure: Failure| Failure {
                message: format!("{}: {}", stack.name, failure.message),
                ..failure
            };
            if let Some(mut tried) = result.map_err(add_name)? {
                stack.actions.append(&mut tried.actions);
                stack.notes.append(&mut tried.notes);
                earlier.push(tried.spec.clone());
                stacks.insert(stack.name.clone(), tried);
            }
        }
        Ok(stacks)
    }

    /// Loads a stack, and has the cluster plan it. `earlier` are the stacks of its group that precede it.
    async fn try_stack(
        &self,
        group: &Group,
        stack: &wharf_adopt::Stack,
        earlier: &[StackSpec],
    ) -> Result<Option<TriedStack>> {
        let client = self.client;
        let mut sources = BTreeMap::new();
        for (service, image) in &stack.images {
            sources.insert(service.clone(), self.finder.find(image).await?);
        }
        let Some((loaded, kept)) = self.load(stack, &sources)? else { return Ok(None) };
        let claimed_routes = untrusted::check_stack(client, self.survey, &loaded).await?;
        let Stack { mut spec, project, intent, .. } = decrypt_stack(client, loaded).await?;
        // The name comes from a node, and is part of a path. The loader gives only valid ones.
        if spec.name != stack.name {
            return Err(Failure::failed(format!("its files give the stack the name {}", spec.name)));
        }
        client.check_stack_level(&spec).await?;
        for (name, paths) in stack.own_directories.iter().filter(|(_, paths)| !paths.is_empty()) {
            if let Some(service) = spec.services.get_mut(name) {
                let (label, value) = wharf_model::ServiceSpec::create_adopted_files_label(paths);
                service.labels.insert(label, value);
            }
        }

        let mut tried = StackSpec { skips_point: true, ..spec.clone() };
        self.declare_awaited(&mut tried, group, earlier);
        remove_settled_labels(&mut tried, group);
        admit_present_clients(&mut tried);
        let mut plan = client.plan_stack(&tried, &intent, /* show_values */ false).await?.plan;
        if let KeptFiles::Own { node, .. } = &kept {
            if use_in_place(&mut tried, &plan, node) {
                plan = client.plan_stack(&tried, &intent, /* show_values */ false).await?.plan;
            }
            check_mounts(&tried, &project, node, stack)?;
            spec.project = tried.project;
        }
        check_plan(&plan)?;
        if spec.encoded_len() > MAX_SPEC_BYTES {
            return Err(Failure::failed("its files are too large for the record of an adoption"));
        }

        let pushed = sources.values().filter(|source| source.digest.is_none());
        let pushed = pushed.map(|source| match &source.image.name {
            name if *name == source.name => {
                format!("the image {name} is pushed to its registry, because it cannot be pulled from there")
            }
            name => format!("the image {name} is pushed as {}", source.name),
        });
        let mut actions = Vec::from_iter(BTreeSet::from_iter(pushed));

        if let KeptFiles::New { directory, .. } = &kept {
            actions.push(format!("its new files go to {}", directory.display()));
        }
        // Docker runs these very images on the data. The cluster only remembers the digests of an earlier
        // adoption, which the trial does not have yet.
        let new_images = plan.data_effects.iter().filter(|effect| effect.kind == "another-image");
        let mut untrue = BTreeSet::from_iter(new_images.map(|effect| effect.text.clone()));
        // So no restore point is missing either. Docker's data is the way back.
        untrue.extend(plan.point.iter().flat_map(|point| point.gap_warnings.iter().cloned()));
        // The volumes get Docker's data, so none starts empty. A deleted one is from an undone adoption.
        let warnings = plan.notes.iter().filter(|note| {
            note.is_warning && !untrue.contains(&note.text) && note.kind != NoteKind::DeletedVolume.keyword()
        });
        let mut notes = Vec::from_iter(warnings.map(|note| format!("{}: {}", note.service, note.text)));
        notes.extend(claimed_routes);
        let mut nodes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for placement in plan.placements {
            nodes.entry(placement.service).or_default().insert(placement.node);
        }
        Ok(Some(TriedStack { spec, project, sources, nodes, kept, actions, notes }))
    }

    /// Loads the files of a stack, if it has any.
    fn load(
        &self,
        stack: &wharf_adopt::Stack,
        sources: &BTreeMap<String, Source>,
    ) -> Result<Option<(Stack, KeptFiles)>> {
        let new_names = sources
            .iter()
            .filter_map(|(service, source)| Some((service.as_str(), source.new_name.as_deref()?)));
        let new_names = BTreeMap::from_iter(new_names);
        match &stack.files {
            Files::None => Ok(None),
            Files::Own { node, input } => {
                let host = self.survey.hosts.iter().find(|host| host.node == *node);
                let loaded = files::load_own(host.ok_or_else(|| Failure::missing("node", node))?, input)?;
                self.check_image_volumes(stack, &loaded.project)?;
                for (service, name) in new_names {
                    let is_in_registry = sources.get(service).is_some_and(|source| source.digest.is_some());
                    if !is_in_registry || !keeps_image(&loaded, service) {
                        return Err(Failure::failed(format!(
                            "{service}: with these files, Wharf might pull another image than the one that runs, \
                             so the new file names that one as {name}"
                        )));
                    }
                }
                Ok(Some((loaded, KeptFiles::Own { node: node.clone(), input: input.clone() })))
            }
            Files::Written(written) => {
                let mut new_files = written.clone();
                files::rename_images(&mut new_files, &new_names)?;
                let directory = files::choose_directory(&std::env::current_dir()?, &stack.name, &new_files);
                let loaded = files::load_new(&stack.name, &directory, &new_files)?;
                Ok(Some((loaded, KeptFiles::New { directory, files: new_files })))
            }
        }
    }

    /// Fails unless the services would find the copies of the anonymous volumes that their files do not
    /// mount. They find those at a `VOLUME` of their image only by the name.
    fn check_image_volumes(&self, stack: &wharf_adopt::Stack, project: &Project) -> Result<()> {
        let is_mounted = |copy: &VolumeCopy| {
            project.services.values().any(|service| {
                let mut names = (service.volumes.iter())
                    .map(|mount| format_slot_volume_name(&stack.name, &service.name, &mount.target, ""));
                names.any(|start| copy.name.starts_with(&start))
            })
        };
        let prefix = format!("{}_", stack.name);
        let is_ambiguous = self.stack_names.iter().any(|other| other.starts_with(&prefix));
        match stack.volumes.iter().find(|copy| copy.is_anonymous() && !is_mounted(copy)) {
            Some(copy) if is_ambiguous => Err(Failure::failed(format!(
                "without a mount, its service would not get the volume {}",
                copy.name
            ))),
            _ => Ok(()),
        }
    }

    /// Lets a spec itself declare the external networks and volumes that will exist only when it is applied.
    fn declare_awaited(&self, spec: &mut StackSpec, group: &Group, earlier: &[StackSpec]) {
        for (name, network) in &mut spec.networks {
            if !network.external || self.networks.contains(name) {
                continue;
            }
            let created =
                group.networks.iter().find(|created| created.name == *name).map(create_network_spec);
            let mut declared = earlier.iter().filter_map(|other| other.networks.get(name));
            if let Some(awaited) = created.or_else(|| declared.find(|other| !other.external).cloned()) {
                *network = awaited;
            }
        }
        for (name, volume) in &mut spec.volumes {
            let mut copies = group.stacks.iter().flat_map(|stack| &stack.volumes);
            let mut declared = earlier.iter().filter_map(|other| other.volumes.get(name));
            if copies.any(|copy| copy.name == *name) || declared.any(|other| !other.external) {
                volume.external = false;
            }
        }
    }
}

/// Removes the labels that the cluster would misjudge, because it has neither the files of the group's
/// Traefik nor the group's other stacks yet.
fn remove_settled_labels(spec: &mut StackSpec, group: &Group) {
    for service in spec.services.values_mut() {
        let container = service.template.as_mut().and_then(|template| template.container.as_mut());
        for labels in
            container.map(|container| &mut container.labels).into_iter().chain([&mut service.labels])
        {
            labels.retain(|name, _| !group.proxies.iter().any(|proxy| proxy.settles_label(name)));
        }
    }
}

/// Opens the ports that Docker has opened past the firewall. The cluster does that for an adoption, which it
/// does not know of yet, and would refuse them.
fn admit_present_clients(spec: &mut StackSpec) {
    for service in spec.services.values_mut() {
        // The plan reports an invalid spec.
        let parsed = wharf_model::ServiceSpec::try_from(service.clone());
        if parsed.is_ok_and(|parsed| !parsed.list_unlimited_ports().is_empty()) {
            service.labels.insert(ALLOW_LABEL.to_owned(), "everybody".to_owned());
        }
    }
}

pub(super) fn create_network_spec(network: &ExternalNetwork) -> NetworkSpec {
    NetworkSpec {
        internal: network.is_internal,
        attachable: true,
        subnet: network.subnet.clone().unwrap_or_default(),
        ..NetworkSpec::default()
    }
}

/// Returns whether an apply keeps the image of a service although its tag has moved, because it writes data.
fn keeps_image(stack: &Stack, service: &str) -> bool {
    let found = stack.project.services.get(service).filter(|found| found.pull_policy.is_none());
    let mut mounts = found.into_iter().flat_map(|found| &found.volumes);
    stack.intent.outside_services.iter().any(|name| name == service)
        && mounts.any(|mount| !mount.read_only && matches!(mount.kind, MountKind::Volume { .. }))
}

/// Leaves the directories of which `plan` allows it in place on `node`. Returns whether there are any. Unlike
/// an apply, an adoption knows the node that has them, so the client may run anywhere.
fn use_in_place(spec: &mut StackSpec, plan: &PlanStackResponse, node: &str) -> bool {
    let mut has_any = false;
    for offer in spec.project.iter_mut().flat_map(|project| &mut project.mounts) {
        let mut directories = plan.uploads.iter().chain(&plan.copied_directories);
        if directories.any(|directory| directory.can_stay && directory.source == offer.source) {
            node.clone_into(&mut offer.node);
            has_any = true;
        }
    }
    has_any
}

/// Fails unless each relative mount stays where it is on `node`, or only gives files to read. A copy would
/// miss what the old containers write until they stop.
fn check_mounts(spec: &StackSpec, project: &Project, node: &str, stack: &wharf_adopt::Stack) -> Result<()> {
    for offer in spec.project.iter().flat_map(|files| &files.mounts) {
        let mut mounts =
            project.services.get(&offer.service).into_iter().flat_map(|service| &service.volumes);
        let needs_no_place = mounts.any(|mount| {
            let is_upload =
                matches!(&mount.kind, MountKind::Bind { source, .. } if stack.uploads_path(Path::new(source)));
            mount.target == offer.target && (mount.from == Some(MountFrom::Node)
                    || (is_upload && offer.meaning() == Meaning::Project))
        });
        if offer.node != node && !needs_no_place {
            return Err(Failure::failed(format!(
                "{}: {} would become a copy, instead of staying where it is",
                offer.service, offer.source
            )));
        }
    }
    Ok(())
}

/// Fails if the stack would not run as a whole, or only after an upload.
fn check_plan(plan: &PlanStackResponse) -> Result<()> {
    if let Some(upload) = plan.uploads.first() {
        return Err(Failure::failed(format!("{} would have to be uploaded", upload.source)));
    }
    match plan.unplaced.iter().find(|failure| !failure.awaits_dependency) {
        Some(failure) => {
            Err(Failure::failed(format!("no node can run {}: {}", failure.service, failure.reason)))
        }
        None => Ok(()),
    }
}

impl Proposal {
    /// Prints the plan, and fails if it has refusals.
    pub(super) fn print(&self) -> Result<()> {
        let text = self.plan.to_string();
        if !text.is_empty() {
            print_line(text.trim_end())?;
        }
        if !self.plan.refusals.is_empty() {
            return Err(Failure::failed(
                "the adoption is refused for the reasons above; nothing was changed",
            ));
        }
        if self.plan.groups.is_empty() {
            print_line("There is nothing more to adopt.")?;
        }
        Ok(())
    }

    /// Returns a line for each stack of a group that says how to apply it from now on.
    pub(super) fn describe_files(&self, group: &Group) -> Vec<String> {
        let describe = |(name, stack): (&String, &TriedStack)| {
            let command = match &stack.kept {
                KeptFiles::New { directory, .. } => {
                    format!("in {}: {}", directory.display(), advise_wharf(["apply"]))
                }
                KeptFiles::Own { node, input } => {
                    let mut command = CommandLine::wharf(["apply", "-p", name]);
                    let files = input.files.iter().map(|file| ("-f", file));
                    let env_files = input.env_files.iter().flatten().map(|file| ("--env-file", file));
                    for (option, file) in files.chain(env_files) {
                        command = command.arg(option).arg(file.to_string_lossy());
                    }
                    for profile in &input.profiles {
                        command = command.arg("--profile").arg(profile);
                    }
                    // The command is for that node, which does not have this computer's contexts.
                    format!("on {node}: {command}")
                }
            };
            format!("To change {name}, run {command}")
        };
        group.stacks.iter().filter_map(|stack| self.stacks.get_key_value(&stack.name)).map(describe).collect()
    }
}
