//! Creates the container of a *tool*: a command of another image that `wharf exec --image` runs beside a
//! task.

use std::path::{Path, PathBuf};

use wharf_image::ImageConfig;
use wharf_model::ids::TaskId;
use wharf_proto::v1::Exec;
use wharf_runtime::spec as runtime;

/// Returns the spec of a tool's container, without the paths of the namespaces that it joins. `task` is the
/// container beside which it runs, and `task_user` the user of that container's main process.
///
/// The spec starts as a copy of the task's, so that each restriction of the task also holds for the tool.
pub(crate) fn create_tool_container(
    id: TaskId,
    rootfs: &Path,
    exec: &Exec,
    image: &ImageConfig,
    task: runtime::ContainerSpec,
    task_user: runtime::User,
) -> runtime::ContainerSpec {
    let is_replaced = |variable: &String| {
        exec.env.iter().any(|other| other.split('=').next() == variable.split('=').next())
    };
    let env = image.env.iter().filter(|variable| !is_replaced(variable)).chain(&exec.env);
    let to_u16 = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    runtime::ContainerSpec {
        id: id.to_string(),
        rootfs: rootfs.to_owned(),
        args: exec.command.clone(),
        env: env.cloned().collect(),
        cwd: PathBuf::from("/").join(exec.working_dir.as_deref().unwrap_or(&image.working_dir)),
        // Only a process with the same ids can read the files of another one in `/proc/PID/root`.
        user: exec.user.clone().map_or(task_user, runtime::User::Name),
        group_add: Vec::new(),
        // The image may have set-user-id programs that the task's image lacks.
        no_new_privileges: true,
        mounts: Vec::new(),
        devices: Vec::new(),
        device_mounts: Vec::new(),
        device_hooks: Vec::new(),
        // These are properties of the namespaces, which the task has set up.
        hostname: None,
        domainname: None,
        sysctls: std::collections::BTreeMap::new(),
        init: false,
        shared_namespaces: runtime::SharedNamespaces::default(),
        tty: exec.tty,
        terminal_size: exec.size.map(|size| (to_u16(size.rows), to_u16(size.columns))),
        stdin_open: exec.input,
        awaits_client: true,
        ..task
    }
}

/// Returns the effective ids in the text of `/proc/PID/status`, as the container sees them. `first_id` is the
/// node's id of the container's root user.
pub(crate) fn parse_process_user(status: &str, first_id: u32) -> Option<runtime::User> {
    let parse_ids = |field: &str| -> Option<Vec<u32>> {
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        line.split_whitespace().map(|word| word.parse().ok()).collect()
    };
    let to_inner = |id: &u32| id.checked_sub(first_id);
    Some(runtime::User::Ids {
        uid: to_inner(parse_ids("Uid:")?.get(1)?)?,
        gid: to_inner(parse_ids("Gid:")?.get(1)?)?,
        additional_gids: parse_ids("Groups:")?.iter().filter_map(to_inner).collect(),
    })
}
