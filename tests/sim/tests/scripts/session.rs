//! Takes the steps of a script, and collects their output.
//!
//! A refusal of Wharf is output, because scripts are about such messages. A step that cannot do what it says
//! is a fault of the script, so that it cannot be stored unnoticed.

use crate::{
    access::Call,
    api::control::calls,
    cluster::Cluster,
    core::{Core, Vault},
    deploy,
    disk::{Location, Storage, list_mounts, locate},
    image_updates, remedies,
    script::{Action, Fault, Line, Step},
    text,
};
use anyhow::{Context, Result, bail, ensure};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;
use wharf_client::{Client, ErrorKind, plan::PlannedStack, request_id};
use wharf_identity::VaultKey;
use wharf_model::Switch;
use wharf_proto::v1;
use wharf_replicated::command::Command;

/// Directory in which a script begins. It gives the stack its name.
const FIRST_DIRECTORY: &str = "shop";

/// Sends a request with a new id.
macro_rules! write_request {
    ($client:expr, $call:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
        let request = v1::$request { request_id: request_id(), $($field: $value),* };
        $client.write(request, |mut api, request| async move { api.$call(request).await }).await?
    }};
}

/// Runs a script in a new cluster, and returns its output.
pub fn run(lines: &[Line]) -> Result<String, Fault> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("it needs no I/O");
    let mut session = Session::new().expect("a temporary directory can be written");
    runtime.block_on(session.run_lines(lines))?;
    Ok(session.output.replace(&*session.home.to_string_lossy(), "~"))
}

/// Running task with the place to which one of its paths leads.
struct Access {
    task: String,
    node: String,
    location: Location,
    is_writable: bool,
}

pub struct Session {
    pub cluster: Cluster,
    client: Client,
    /// Directory that contains the projects, and the current one of them.
    home: PathBuf,
    directory: PathBuf,
    pub output: String,
    /// Notes of the last plan that was applied.
    pub notes: Vec<v1::PlannedNote>,
    /// True if Wharf has refused the last step.
    pub was_refused: bool,
    _files: TempDir,
}

impl Session {
    pub fn new() -> Result<Self> {
        let files = tempfile::tempdir()?;
        let cluster = Cluster::new();
        // The versions of secrets and of a project's files depend on the key.
        let key = VaultKey::from_bytes(&[1; 32])?;
        cluster.control.execute(Command::SetVault { id: key.id().to_owned() })?;
        let vault = Vault::open_file(files.path().join("vault.key"))?;
        vault.save_key(key, /* term */ 1)?;
        let core = Core { published: cluster.control.clone(), vault, registry: cluster.registry.clone() };
        let client = calls::connect(Call { core: Arc::new(core) });
        let home = files.path().canonicalize()?;
        let directory = home.join(FIRST_DIRECTORY);
        let (output, notes, was_refused) = Default::default();
        Ok(Session { cluster, client, home, directory, output, notes, was_refused, _files: files })
    }

    pub async fn run_lines(&mut self, lines: &[Line]) -> Result<(), Fault> {
        for Line { number, text, step } in lines {
            let Some(step) = step else {
                self.output += &format!("{text}\n");
                continue;
            };
            self.output += &format!("> {text}\n");
            self.take(step).await.map_err(|error| Fault { line: *number, message: format!("{error:#}") })?;
        }
        Ok(())
    }

    async fn take(&mut self, step: &Step) -> Result<()> {
        let commands = self.cluster.control.view().index;
        self.notes.clear();
        let acted = self.act(&step.action).await;
        self.was_refused = acted.is_err();
        if let Err(error) = acted {
            let refusal: wharf_client::Error = error.downcast()?;
            self.output += &format!("error: {}\n", refusal.message.trim_end());
        }
        let has_changed = self.cluster.control.view().index != commands
            || matches!(
                step.action,
                Action::Write { .. } | Action::Lose { .. } | Action::Return { .. } | Action::Mount { .. }
            );
        if has_changed && !step.detach && !matches!(step.action, Action::Wait { .. }) {
            self.output += &self.cluster.settle()?;
        }
        Ok(())
    }

    async fn act(&mut self, action: &Action) -> Result<()> {
        let Session { cluster, client, directory, output, .. } = self;
        match action {
            Action::Node { name, labels, memory, keeps_points } => {
                cluster.add_node(name, *memory, *keeps_points)?;
                label_node(client, name, labels, &[]).await?;
            }
            Action::Label { node, set, remove } => label_node(client, node, set, remove).await?,
            Action::Image(image) => cluster.registry.push(image.clone()),
            Action::Cd { directory } => self.directory = join_inside(&self.home, directory)?,
            Action::File { path, content } => write_file(&join_inside(directory, path)?, content)?,
            Action::Edit { path, old, new } => edit_file(&join_inside(directory, path)?, old, new)?,
            Action::Plan(options) => drop(deploy::plan(client, directory, options, output).await?),
            Action::Apply(options) => {
                let PlannedStack { spec, plan } = deploy::plan(client, directory, options, output).await?;
                self.notes.clone_from(&plan.notes);
                client.apply_stack_with(spec, plan.version, options.accept_loss).await?;
            }
            Action::Undo { name, to, with_data } => {
                self.notes = deploy::undo(client, name, *to, *with_data, output).await?;
            }
            Action::Scale { replicas, accept_loss } => {
                let replicas = replicas.iter().cloned().collect();
                let response = write_request!(
                    client,
                    scale_services,
                    ScaleServicesRequest { replicas: replicas, accepts_loss: *accept_loss }
                );
                for note in response.notes {
                    *output += &format!("{}: {}: {}\n", note.severity, note.service, note.text);
                }
            }
            Action::Down { stack } => {
                write_request!(
                    client,
                    remove_stack,
                    RemoveStackRequest { stack: stack.clone(), removes_data: false }
                );
            }
            Action::RemoveVolume { name } => {
                let removed =
                    cluster.control.execute(Command::RemoveVolume { name: name.clone(), force: false });
                removed.map_err(|rejection| {
                    wharf_client::Error::new(ErrorKind::Invalid, rejection.to_string())
                })?;
            }
            Action::RemoveNode { node } => {
                let node = cluster.control.state().find_node(node).context("there is no such node")?.id;
                cluster.control.execute(Command::RemoveNode { node, force: false })?;
            }
            Action::Stop { name } => switch(client, name, Switch::Stop { timeout: None }).await?,
            Action::Start { name } => switch(client, name, Switch::Start).await?,
            Action::Restart { services } => client.restart_services(services).await?,
            Action::Follow { problem, start, node } => {
                *output += &remedies::wait_for_problem(cluster, problem, /* is_listed */ true)?;
                let command = remedies::find_command(cluster, problem, start)?;
                let command = remedies::fill_in_node(&command, node.as_deref());
                *output += &format!("$ {command}\n");
                // A refusal is a fault here, and no output.
                let followed = Box::pin(self.act(&remedies::to_action(&command)?)).await;
                followed.map_err(|error| anyhow::anyhow!("the remedy {command} fails: {error:#}"))?;
            }
            Action::Ended { problem } => {
                *output += &remedies::wait_for_problem(cluster, problem, /* is_listed */ false)?;
            }
            Action::Write { task, path, text } => self.write_data(task, path, text)?,
            Action::Read { service, path } => self.read_data(service, path)?,
            Action::Drain { node } => {
                deploy::plan_drain(client, node, output).await?;
                set_availability(client, node, "drained").await?;
            }
            Action::Cordon { node } => set_availability(client, node, "cordoned").await?,
            Action::Activate { node } => set_availability(client, node, "active").await?,
            Action::Lose { node } => {
                let now = cluster.control.now();
                let machine = cluster.find_machine(node)?;
                ensure!(machine.is_on(), "{node} is lost already");
                machine.switch_off(now);
            }
            Action::Return { node } => {
                let machine = cluster.find_machine(node)?;
                ensure!(!machine.is_on(), "{node} is not lost");
                machine.switch_on();
            }
            Action::Unmount { node } => {
                let machine = cluster.find_machine(node)?;
                ensure!(machine.unmounted.is_none(), "the disk of {node} is not mounted");
                machine.unmounted = Some(machine.disk.take(&Storage::Host));
            }
            Action::Mount { node } => {
                let machine = cluster.find_machine(node)?;
                let files = machine.unmounted.take().context("the disk is mounted")?;
                machine.disk.put_back(files);
            }
            Action::UsePath { path, node } => {
                let node = cluster.control.state().find_node(node).context("there is no such node")?.id;
                cluster.control.execute(Command::AcceptPath { path: path.clone(), node })?;
            }
            Action::UpdateImages => *output += &image_updates::update_all(cluster)?,
            Action::NewCluster { nodes } => cluster.start_anew(nodes)?,
            Action::Wait { duration } => *output += &cluster.wait(*duration)?,
            Action::Show { lists } => {
                output.extend(lists.iter().map(|list| text::format_list(cluster, *list)));
            }
        }
        Ok(())
    }

    /// Returns where a path leads for each running task of a service or of a slot.
    fn list_accesses(&self, name: &str, path: &Path) -> Result<Vec<Access>> {
        let state = self.cluster.control.state();
        let mut accesses = Vec::new();
        for (node, machine) in &self.cluster.machines {
            for (id, container) in machine.containers.iter().filter(|(_, container)| container.is_running()) {
                let Some(task) = state.task(*id) else { continue };
                let is_of_service =
                    state.service(task.service).is_some_and(|found| found.name.to_string() == name);
                if is_of_service || container.name == name {
                    let mounts = list_mounts(&state, task, &container.image);
                    let (location, is_writable) =
                        locate(&mounts, path).context("the path is not absolute")?;
                    ensure!(
                        location.storage != Storage::Project,
                        "the files of projects have no content here"
                    );
                    accesses.push(Access {
                        task: container.name.clone(),
                        node: node.clone(),
                        location,
                        is_writable,
                    });
                }
            }
        }
        accesses.sort_by(|one, other| one.task.cmp(&other.task));
        Ok(accesses)
    }

    fn write_data(&mut self, name: &str, path: &Path, text: &str) -> Result<()> {
        let accesses = self.list_accesses(name, path)?;
        let [Access { task, node, location, is_writable }] = &accesses[..] else {
            bail!("{name} has {} running tasks; name one, such as shop/web.1", accesses.len());
        };
        ensure!(is_writable, "{} is read-only for {task}", path.display());
        self.output += &format!("{task} on {node} writes to {location}\n");
        self.cluster.find_machine(node)?.disk.append(location.clone(), text);
        Ok(())
    }

    fn read_data(&mut self, name: &str, path: &Path) -> Result<()> {
        let accesses = self.list_accesses(name, path)?;
        ensure!(!accesses.is_empty(), "{name} has no running task; to store that, use: show tasks");
        for Access { task, node, location, .. } in accesses {
            let found = match self.cluster.find_machine(&node)?.disk.read(&location) {
                [] => "nothing".to_owned(),
                writes => format!("{writes:?}"),
            };
            self.output += &format!("{task} on {node} finds {found} in {location}\n");
        }
        Ok(())
    }
}

async fn label_node(client: &Client, node: &str, set: &[(String, String)], remove: &[String]) -> Result<()> {
    let set = BTreeMap::from_iter(set.iter().cloned());
    write_request!(
        client,
        set_node_labels,
        SetNodeLabelsRequest { node: node.to_owned(), set: set, remove: remove.to_vec() }
    );
    Ok(())
}

async fn set_availability(client: &Client, node: &str, availability: &str) -> Result<()> {
    write_request!(
        client,
        set_availability,
        SetAvailabilityRequest {
            node: node.to_owned(),
            availability: availability.to_owned(),
            is_paced: true
        }
    );
    Ok(())
}

/// Joins two paths, so that a script writes only in its temporary directory.
fn join_inside(directory: &Path, path: &Path) -> Result<PathBuf> {
    let is_inside = path.components().all(|part| matches!(part, std::path::Component::Normal(_)));
    ensure!(is_inside, "{} must be a relative path without . and ..", path.display());
    Ok(directory.join(path))
}

fn write_file(path: &Path, content: &str) -> Result<()> {
    fs::create_dir_all(path.parent().context("the path names no file")?)?;
    Ok(fs::write(path, content)?)
}

/// Replaces the only occurrence of a text. In both texts, `\n` is a line break.
fn edit_file(path: &Path, old: &str, new: &str) -> Result<()> {
    let [old, new] = [old, new].map(|text| text.replace("\\n", "\n"));
    let content = fs::read_to_string(path).context("cannot read the file")?;
    let count = content.matches(&old).count();
    ensure!(count == 1, "the file has {old:?} {count} times; name a text that it has once");
    Ok(fs::write(path, content.replace(&old, &new))?)
}

/// Stops or starts a stack, or one of its services.
async fn switch(client: &Client, name: &str, switch: Switch) -> Result<()> {
    let (stack, services) =
        name.split_once('/').map_or((name, Vec::new()), |(stack, service)| (stack, vec![service.to_owned()]));
    client.switch_services(stack, &services, switch).await?;
    Ok(())
}
