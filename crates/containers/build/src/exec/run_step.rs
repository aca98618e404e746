//! Runs the `RUN` instructions of a Dockerfile, each in a container.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use wharf_files::run_blocking;

use super::emulation::{EMULATORS_DIRECTORY, check_platform};
use super::job::{BuildState, RunningStep};
use super::mount_points::{MountPoints, TargetKind};
use super::run_mounts::{self, PreparedMounts};
use super::stage::{EarlierLayers, StageBuild, StepResult};
use super::{Container, ContainerMount, MountSource, NAME_PREFIX};
use crate::dockerfile::RunNetwork;
use crate::graph::evaluate::RunStep;

/// Path at which the script of a `RUN` instruction is mounted. `/dev` is a mount itself, so the image keeps
/// no trace of it.
const SCRIPT_PATH: &str = "/dev/wharf-script";

/// Error for a command whose exit code is not 0.
#[derive(Debug, thiserror::Error)]
#[error("the command failed with exit code {0}")]
pub(super) struct CommandFailed(pub(super) i32);

/// Runs a command, unless its result is cached. Its output is reported for the step `running`.
pub(super) async fn execute_run(
    stage: &StageBuild,
    step: &RunStep,
    running: &RunningStep,
) -> Result<StepResult> {
    let mut key = stage.new_key("run", EarlierLayers::Used);
    key.add_texts(&step.args).add_text(step.script.as_deref().unwrap_or_default());
    let network = select_network(stage, step);
    // Permissions are checked before the cache lookup, so that a forbidden step fails even if its result is
    // cached.
    stage.state.spec.check_network(network)?;
    stage.state.spec.check_ulimits()?;
    // The additional entries of `/etc/hosts`, as one list of names and addresses.
    let hosts = stage.state.spec.command_settings.hosts.iter();
    let hosts: Vec<&String> = hosts.flat_map(|(name, address)| [name, address]).collect();
    // `step.proxies`, the variables such as `HTTP_PROXY`, is not part of the key, so a step stays cached when
    // only the proxies change.
    key.add_texts(&step.env)
        .add_text(&step.user)
        .add_text(&step.cwd)
        .add_text(network.name())
        .add_texts(&hosts);
    run_mounts::add_to_key(stage, &step.mounts, &mut key).await?;
    let state = &stage.state;
    let output = state.step_output(running);
    stage
        .run_cached(&[key.finish()], EarlierLayers::Used, |rootfs| async move {
            let platform = &state.spec.graph.stages[stage.index].platform;
            check_platform(platform, Path::new(EMULATORS_DIRECTORY))?;
            let prepared = PreparedMounts::prepare(stage, &step.mounts).await?;
            run_container(state, step, network, &rootfs, prepared, output).await
        })
        .await
}

/// Returns the network of a command: its own, or the default of the build.
fn select_network(stage: &StageBuild, step: &RunStep) -> RunNetwork {
    match step.network {
        RunNetwork::Default => stage.state.spec.command_settings.network,
        own => own,
    }
}

/// Runs the command of a step in the root file system `rootfs`. `prepared` are its mounts.
async fn run_container(
    state: &BuildState,
    step: &RunStep,
    network: RunNetwork,
    rootfs: &Path,
    prepared: PreparedMounts,
    output: super::Output,
) -> Result<()> {
    let mut mounts = prepared.mounts.clone();
    let mut args = step.args.clone();
    if let Some(script) = &step.script {
        // The instruction is a heredoc that runs as a script. Its file is stored next to the root file
        // system, because that place allows programs to be executed, and is mounted into the container.
        let path = rootfs.parent().unwrap_or(rootfs).join("script");
        let file = path.clone();
        let text = script.clone();
        run_blocking(move || write_script(&file, &text).context("cannot write the script")).await?;
        args = vec![SCRIPT_PATH.to_owned()];
        let source = MountSource::Path(path);
        mounts.push(ContainerMount { source, target: SCRIPT_PATH.to_owned(), read_only: true });
    }
    let targets = list_mount_targets(&mounts);
    let root = rootfs.to_owned();
    let mount_points = run_blocking(move || anyhow::Ok(MountPoints::create(&root, &targets)?)).await?;
    let env = list_environment(step, &prepared);
    let container = Container {
        id: format!("{NAME_PREFIX}{:016x}", fastrand::u64(..)),
        rootfs: rootfs.to_owned(),
        args,
        env,
        cwd: step.cwd.clone(),
        user: step.user.clone(),
        mounts,
        network,
        blocks_metadata: !state.spec.may_use_host_network(),
        command_settings: state.spec.command_settings.clone(),
    };
    let containers = Arc::clone(&state.inner.containers);
    let code = containers.run(container, output).await?;
    // The sources of the mounts had to exist until the end of the command.
    drop(prepared);
    // Empty mount points that were created for this command must not become part of the image.
    run_blocking(move || anyhow::Ok(mount_points.remove_unused()?)).await?;
    match code {
        0 => Ok(()),
        code => Err(CommandFailed(code).into()),
    }
}

/// Returns the mount point of each mount, and whether it has to be a file or a directory.
fn list_mount_targets(mounts: &[ContainerMount]) -> Vec<(String, TargetKind)> {
    let targets = mounts.iter().map(|mount| {
        let kind = match &mount.source {
            // The socket of an SSH agent is mounted on a file, too.
            MountSource::Path(path) if !path.is_dir() => TargetKind::File,
            _ => TargetKind::Directory,
        };
        (mount.target.clone(), kind)
    });
    targets.collect()
}

/// Returns the environment of a command: the variables of the step, the proxy variables, the secrets, and the
/// socket of the first SSH agent unless `SSH_AUTH_SOCK` is already set.
fn list_environment(step: &RunStep, prepared: &PreparedMounts) -> Vec<String> {
    let mut env = step.env.clone();
    env.extend(step.proxies.iter().cloned());
    env.extend(prepared.env.iter().cloned());
    if let Some(socket) = &prepared.agent
        && !env.iter().any(|entry| entry.starts_with("SSH_AUTH_SOCK="))
    {
        env.push(format!("SSH_AUTH_SOCK={socket}"));
    }
    env
}

fn write_script(path: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(path, text)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))
}
