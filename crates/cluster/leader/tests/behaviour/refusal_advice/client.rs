//! Does what `wharf` does for the command of a remedy. A placeholder gets a value that suits the cause.

use super::{
    run,
    settings::{FIRST_NAME, create_source, set_registry, store},
    volumes::VOLUME,
};
use crate::{
    standbys::{lead, report_volumes},
    world::World,
};
use std::{sync::Arc, time::Duration};
use wharf_model::{
    AccessValue, BackupHistory, BackupPolicy, ClusterRepository, FileKind, Group, NetworkSpec, NewAuthority,
    NodeDescription, NotifyChange, Principal, ProxyRecord, ServiceName, VolumeSpec, ids::NodeId,
};
use wharf_replicated::command::{Command, SourceChange};
use wharf_units::CommandLine;

pub(super) fn execute(world: &mut World, remedy: &CommandLine) {
    let words = Vec::from_iter(remedy.words().iter().map(String::as_str));
    match words[1..] {
        ["upgrade", "--from=DIR"] => {
            for node in Vec::from_iter(world.state.nodes().cloned()) {
                let description =
                    NodeDescription { limits_sources: true, ..NodeDescription::clone(&node.description) };
                run(world, Command::DescribeNode { node: node.id, description });
            }
        }
        ["volume", "rm", name, "--node", node] => {
            let node = find_node(world, node);
            run(world, Command::RemoveVolumeCopy { name: name.to_owned(), node });
            run(world, Command::ForgetVolumes { node, names: vec![name.to_owned()] });
            report_volumes(world, node, &[]);
        }
        ["volume", "use", name, "--node", node, ref options @ ..] => {
            let node = find_node(world, node);
            use_volume(world, name, node, options);
        }
        ref arguments => {
            let command = translate(world, arguments);
            run(world, command);
        }
    }
}

fn use_volume(world: &mut World, name: &str, node: NodeId, options: &[&str]) {
    let snapshot = if let ["--snapshot", snapshot] = options { *snapshot } else { "" };
    let is_forced = options == ["--force"];
    // A restored cluster may not know the volume.
    if let Some(volume) = world.state.volume(name) {
        world.state.check_copy_choice(volume, node, snapshot, is_forced, world.now).unwrap();
        if !is_forced {
            world.state.check_failover_needed(volume, node).unwrap();
        }
    }
    let name = name.to_owned();
    if snapshot.is_empty() {
        run(world, Command::UseVolume { name: name.clone(), node });
        (0..3).for_each(|_| lead(world, Duration::ZERO));
    } else {
        run(world, Command::SwitchVolume { name: name.clone(), node });
    }
    assert!(world.state.volume(&name).unwrap().data.is_on(node));
}

/// Returns the node with a name. `NODE` is the first one that the volume is not on.
fn find_node(world: &World, name: &str) -> NodeId {
    let has_volume = |id| world.state.volume(VOLUME).is_some_and(|volume| volume.data.is_on(id));
    let mut nodes = world.state.nodes();
    let found = nodes.find(|node| if name == "NODE" { !has_volume(node.id) } else { node.name == name });
    found.expect("the advice names a node").id
}

fn translate(world: &World, arguments: &[&str]) -> Command {
    let parse = |name: &str| name.parse::<ServiceName>().unwrap_or_else(|_| panic!("{name} is no service"));
    let split = |pair: &str| pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    match *arguments {
        ["rm", "service", name] => Command::RemoveService { service: parse(name), volumes: false },
        ["restart", name] => Command::RestartService { service: parse(name) },
        ["scale", pair] => {
            let (name, number) = split(&pair.replace("NUMBER", "5")).unwrap();
            Command::ScaleServices { replicas: vec![(parse(&name), number.parse().unwrap())] }
        }
        ["job", "start", name, pair] => {
            Command::QueueRun { service: parse(name), values: split(pair).into_iter().collect() }
        }
        ["node", "rm", name] => Command::RemoveNode { node: find_node(world, name), force: false },
        ["volume", "create", name] => {
            Command::CreateVolume { name: name.to_owned(), spec: VolumeSpec::default(), node: None }
        }
        ["volume", "rm", name] => Command::RemoveVolume { name: name.to_owned(), force: false },
        ["volume", "undelete", id, "--as", name] => {
            Command::UndeleteVolume { id: u64::from_str_radix(id, 16).unwrap(), name: name.to_owned() }
        }
        ["volume", "move", name, "--to", node] => {
            Command::MoveVolume { name: name.to_owned(), to: find_node(world, node) }
        }
        ["network", "create", name, ref options @ ..] => {
            let spec = NetworkSpec { attachable: options == ["--attachable"], ..NetworkSpec::default() };
            Command::CreateNetwork { name: name.to_owned(), spec }
        }
        ["secret", "create", name, "FILE"] => Command::StoreFile {
            kind: FileKind::Secret,
            name: name.to_owned(),
            labels: [].into(),
            version: "1".to_owned(),
            data: vec![1].into(),
            size: 1,
            replace: false,
        },
        ["backup", "--repository", "LOCATION", "--password-file", "FILE"] => {
            let repository = ClusterRepository {
                policy: BackupPolicy { repository: "/backups".to_owned(), ..BackupPolicy::default() },
                key: vec![1].into(),
                credentials: [].into(),
                history: BackupHistory::default(),
                node: None,
                default_backups: wharf_model::DefaultBackups::Undecided,
            };
            Command::SetClusterRepository { repository: Some(Arc::new(repository)) }
        }
        ["restore", "--original-is-gone"] => Command::ActivateCluster,
        ["proxy", "set", "--console-host", "NAME"] => {
            let mut settings = world.state.proxy_settings().clone();
            "console.test".clone_into(&mut settings.console_host);
            Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) }
        }
        ["certificate", "rotate-authority"] => {
            let [ca_cert, ca_key, hash, replaced_hash] =
                ["certificate", "key", "new", "old"].map(str::to_owned);
            Command::StartRotation {
                authority: NewAuthority { ca_cert, ca_key, hash, replaced_hash },
                tokens: [].into(),
            }
        }
        ["group", "add", name] => store(name, AccessValue::Group(Group::default())),
        ["registry", "set", host, "--cache=false", "--default=false"] => {
            set_registry(host, /* is_own */ false)
        }
        ["registry", "rm", "HOST"] => Command::RemoveRegistry { host: FIRST_NAME.to_owned() },
        ["source", "set", name] => create_source(name, world.state.source(name).unwrap().version),
        ["source", "rm", "NAME"] => SourceChange::Remove { name: FIRST_NAME.to_owned() }.into(),
        ["notify", "rm", "NAME"] => Command::Notify {
            change: NotifyChange::Remove { name: FIRST_NAME.to_owned(), owner: Principal::Admin },
        },
        _ => panic!("add {arguments:?} to this function"),
    }
}
