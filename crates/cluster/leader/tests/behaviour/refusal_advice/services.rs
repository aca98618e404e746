//! Causes of refusals that concern services, with their files and networks.

use super::{Case, run, settings::fill};
use crate::world::{
    World,
    spec::{host_port, job, modify, replicated},
};
use std::sync::Arc;
use wharf_model::{
    AllowedSources, FileKind, FileSpec, FileUse, Mount, MountKind, NetworkSpec, NetworkUse, Run, Schedule,
    ServiceName, ServiceSpec, SourceRule, StackSpec, Submounts,
};
use wharf_replicated::command::{Command, DirectoryReport};

fn name_service() -> ServiceName {
    ServiceName::new("shop", "app")
}

/// Returns the command that applies a stack with one service, and with what `declare` adds.
pub(super) fn apply_with(service: ServiceSpec, declare: impl FnOnce(&mut StackSpec)) -> Command {
    let services = [("app".to_owned(), service)].into();
    let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    declare(&mut spec);
    Command::ApplyStack { spec, expected_version: None }
}

fn apply(service: ServiceSpec) -> Command {
    apply_with(service, |_| ())
}

/// Returns the command that starts `run/once`.
pub(super) fn create_run(change: impl FnOnce(ServiceSpec) -> ServiceSpec) -> Command {
    let spec = Arc::new(ServiceSpec { run: Some(Run::default()), ..change(job("web:1", 1, 1)) });
    Command::Run { name: "once".to_owned(), spec, node: None }
}

pub(super) fn change_mode(world: &mut World) -> Case {
    run(world, apply(replicated("web:1", 1)));
    Case::prepared(apply(job("web:1", 1, 1)))
}

pub(super) fn repeat_run(world: &mut World) -> Case {
    run(world, create_run(|spec| spec));
    Case::prepared(create_run(|spec| spec))
}

pub(super) fn restart_run(world: &mut World) -> Case {
    run(world, create_run(|spec| spec));
    Case::replaced(Command::RestartService { service: ServiceName::new("run", "once") })
}

/// Its tasks do not end.
fn apply_job_with_parameter(world: &mut World) {
    run(world, apply(modify(job("web:1", 1, 1), |spec| spec.parameters = ["NAME".to_owned()].into())));
}

pub(super) fn restart_job_with_parameter(world: &mut World) -> Case {
    apply_job_with_parameter(world);
    Case::replaced(Command::RestartService { service: name_service() })
}

pub(super) fn omit_value(world: &mut World) -> Case {
    apply_job_with_parameter(world);
    Case::replaced(Command::QueueRun { service: name_service(), values: [].into() })
}

pub(super) fn fill_queue(world: &mut World) -> Case {
    apply_job_with_parameter(world);
    let queue = |value: &str| Command::QueueRun {
        service: name_service(),
        values: [("NAME".to_owned(), value.to_owned())].into(),
    };
    run(world, queue("running"));
    fill(world, queue)
}

pub(super) fn queue_plain_job(world: &mut World) -> Case {
    run(world, apply(job("job:1", 1, 1)));
    Case::replaced(Command::QueueRun { service: name_service(), values: [].into() })
}

fn apply_scheduled_job(world: &mut World, suspended: bool) {
    let schedule = Some(Schedule { cron: "@yearly".to_owned(), suspended, ..Schedule::default() });
    run(world, apply(ServiceSpec { schedule, ..job("job:1", 1, 1) }));
}

pub(super) fn start_scaled_down_job(world: &mut World) -> Case {
    apply_scheduled_job(world, /* suspended */ false);
    run(world, Command::ScaleServices { replicas: vec![(name_service(), 0)] });
    Case::prepared(Command::RestartService { service: name_service() })
}

pub(super) fn start_suspended_job(world: &mut World) -> Case {
    apply_scheduled_job(world, /* suspended */ true);
    Case::prepared(Command::RestartService { service: name_service() })
}

pub(super) fn limit_port(world: &mut World) -> Case {
    let open = modify(replicated("db:1", 1), |spec| spec.template.container.ports = vec![host_port(5432)]);
    run(world, apply(open.clone()));
    let rule = SourceRule::new(SourceRule::ALL_PORTS, ["10.0.0.0/8".parse().unwrap()].into());
    Case::prepared(apply(ServiceSpec { allowed_sources: AllowedSources::new(vec![rule]).unwrap(), ..open }))
}

pub(super) fn move_used_directory(world: &mut World) -> Case {
    let source = "/srv/db".to_owned();
    let kind =
        MountKind::Bind { source, create_host_path: true, propagation: None, submounts: Submounts::Included };
    let mount = Mount { kind, target: "/data".to_owned(), read_only: false };
    run(world, apply(modify(replicated("db:1", 1), |spec| spec.template.container.mounts.push(mount))));
    let task = world.running("shop/app").remove(0);
    let reports = vec![DirectoryReport { task: task.id, path: "/srv/db".into(), is_local: true }];
    run(world, Command::ReportDirectories { node: task.node.unwrap(), reports });
    let node = world.agents.keys().copied().find(|node| Some(*node) != task.node);
    Case::prepared(Command::UseDirectories { service: name_service(), slot: 1, node })
}

pub(super) fn declare_external_secret(stack: &mut StackSpec) {
    stack.secrets.insert("key".to_owned(), FileSpec { external: true, ..FileSpec::default() });
}

pub(super) fn use_external_secret(_: &mut World) -> Case {
    let [source, version, target] = ["key", "", "/run/secrets/key"].map(str::to_owned);
    let file = FileUse { kind: FileKind::Secret, source, version, target, uid: 0, gid: 0, mode: 0o400 };
    let service = modify(replicated("web:1", 1), |spec| spec.template.container.files.push(file));
    Case::prepared(apply_with(service, declare_external_secret))
}

fn with_network(mut spec: ServiceSpec) -> ServiceSpec {
    spec.template.container.networks.insert("lab".to_owned(), NetworkUse::default());
    spec
}

pub(super) fn use_external_network(_: &mut World) -> Case {
    Case::prepared(apply_with(with_network(replicated("web:1", 1)), |stack| {
        stack.networks.insert("lab".to_owned(), NetworkSpec { external: true, ..NetworkSpec::default() });
    }))
}

pub(super) fn use_undeclared_network(_: &mut World) -> Case {
    Case::prepared(apply(with_network(replicated("web:1", 1))))
}

pub(super) fn run_in_unknown_network(_: &mut World) -> Case {
    Case::prepared(create_run(with_network))
}

pub(super) fn connect_to_unknown_network(world: &mut World) -> Case {
    run(world, apply(replicated("web:1", 1)));
    let task = world.running("shop/app")[0].id;
    Case::prepared(Command::ConnectTask {
        task,
        network: "lab".to_owned(),
        aliases: Vec::new(),
        address: None,
    })
}
