//! Converts the container spec of a service's tasks to the format of Docker's API.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use wharf_model::{APPARMOR_UNCONFINED, ENVIRONMENT_TARGET, FileKind, keywords::Keyword};
use wharf_proto::v1::{self, mount::Kind};

use super::{to_nanos, to_signed};
use crate::{
    containers::{BindOptions, Healthcheck, MountRequest, TmpfsOptions, Ulimit, VolumeOptions},
    images::short_name,
    swarm::{
        references::References,
        schema::{AppArmor, ContainerSpec, Dns, FileReference, FileTarget, Privileges, Seccomp},
    },
};

/// Directory of secrets in containers. Docker shows their names relative to it.
pub(in crate::swarm) const SECRETS_DIRECTORY: &str = "/run/secrets/";

pub(super) fn convert_container(container: &v1::ContainerSpec, references: &References) -> ContainerSpec {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let words = |list: &Option<v1::StringList>| {
        list.as_ref().map(|list| list.items.clone()).filter(|words| !words.is_empty())
    };
    let terminal = container.terminal.unwrap_or_default();
    let files = |kind: &str| {
        // The secret with `ENVIRONMENT_TARGET` is not a file: it holds the encrypted values of environment
        // variables. Clients do not see it.
        let files =
            container.files.iter().filter(|file| file.kind == kind && file.target != ENVIRONMENT_TARGET);
        files.map(|file| convert_file(file, references)).collect()
    };
    ContainerSpec {
        image: short_name(&container.image),
        labels: container.labels.clone(),
        command: words(&container.entrypoint),
        args: words(&container.command),
        hostname: text(&container.hostname),
        env: container.environment.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        dir: text(&container.working_dir),
        user: text(&container.user),
        groups: container.group_add.clone(),
        privileges: convert_privileges(container.isolation.as_ref()),
        init: container.init.then_some(true),
        stop_signal: text(&container.stop_signal),
        tty: terminal.tty,
        open_stdin: terminal.stdin_open,
        read_only: container.read_only,
        mounts: container.mounts.iter().map(convert_mount).collect(),
        stop_grace_period: Some(to_nanos(container.stop_grace_period)),
        healthcheck: container.healthcheck.as_ref().map(convert_health_check),
        hosts: container.extra_hosts.iter().map(|host| format!("{} {}", host.address, host.name)).collect(),
        dns_config: container.dns.as_ref().map(|dns| Dns {
            nameservers: dns.servers.clone(),
            search: dns.search.clone(),
            options: dns.options.clone(),
        }),
        secrets: files("secret"),
        configs: files("config"),
        isolation: String::new(),
        sysctls: container.sysctls.clone(),
        capability_add: container.cap_add.clone(),
        capability_drop: container.cap_drop.clone(),
        ulimits: container
            .ulimits
            .iter()
            .map(|(name, limit)| Ulimit { name: name.clone(), hard: limit.hard, soft: limit.soft })
            .collect(),
        oom_score_adj: container.kernel_settings.as_ref().map_or(0, |settings| settings.oom_score_adj.into()),
    }
}

fn convert_privileges(isolation: Option<&v1::Isolation>) -> Option<Privileges> {
    let isolation = isolation.cloned().unwrap_or_default();
    let seccomp = isolation.seccomp.map(|seccomp| match seccomp.profile {
        None => Seccomp { mode: "unconfined".to_owned(), profile: String::new() },
        Some(profile) => Seccomp { mode: "custom".to_owned(), profile: BASE64_STANDARD.encode(profile) },
    });
    let no_new_privileges = isolation.no_new_privileges.unwrap_or(false);
    let app_armor =
        (isolation.apparmor == APPARMOR_UNCONFINED).then(|| AppArmor { mode: "disabled".to_owned() });
    let privileges = Privileges { seccomp, app_armor, no_new_privileges, ..Privileges::default() };
    (privileges != Privileges::default()).then_some(privileges)
}

fn convert_health_check(check: &v1::HealthCheck) -> Healthcheck {
    Healthcheck {
        test: Some(check.test.clone()).filter(|test| !test.is_empty()),
        interval: to_nanos(check.interval),
        timeout: to_nanos(check.timeout),
        start_period: to_nanos(check.start_period),
        start_interval: to_nanos(check.start_interval),
        retries: check.retries.into(),
    }
}

fn convert_mount(mount: &v1::Mount) -> MountRequest {
    let common =
        MountRequest { target: mount.target.clone(), read_only: mount.read_only, ..MountRequest::default() };
    match &mount.kind {
        None => common,
        // These two kinds mount paths of a Compose project. Docker's API has no such kinds, so they are shown
        // as bind mounts. `change::mounts` recognizes them when a client sends them back.
        Some(Kind::Project(files)) => {
            MountRequest { kind: "bind".to_owned(), source: files.source.clone(), ..common }
        }
        Some(Kind::Directory(directory)) => {
            MountRequest { kind: "bind".to_owned(), source: directory.source.clone(), ..common }
        }
        Some(Kind::Bind(bind)) => {
            let options = BindOptions {
                propagation: bind.propagation.clone().unwrap_or_default(),
                create_mountpoint: bind.create_host_path,
                non_recursive: bind.recursive == "disabled",
                read_only_non_recursive: bind.recursive == "writable",
                read_only_force_recursive: bind.recursive == "readonly",
            };
            MountRequest {
                kind: "bind".to_owned(),
                source: bind.source.clone(),
                bind_options: Some(options).filter(|options| *options != BindOptions::default()),
                ..common
            }
        }
        Some(Kind::Volume(volume)) => {
            let options = VolumeOptions {
                no_copy: volume.nocopy,
                subpath: volume.subpath.clone().unwrap_or_default(),
                ..VolumeOptions::default()
            };
            MountRequest {
                kind: "volume".to_owned(),
                source: volume.name.clone().unwrap_or_default(),
                volume_options: Some(options).filter(|options| *options != VolumeOptions::default()),
                ..common
            }
        }
        Some(Kind::Tmpfs(tmpfs)) => {
            // `uid=5` becomes `["uid", "5"]`.
            let words =
                |option: &String| -> Vec<String> { option.splitn(2, '=').map(str::to_owned).collect() };
            let options = TmpfsOptions {
                size_bytes: tmpfs.size.map_or(0, to_signed),
                mode: tmpfs.mode.unwrap_or(0),
                options: (!tmpfs.options.is_empty()).then(|| tmpfs.options.iter().map(words).collect()),
            };
            MountRequest {
                kind: "tmpfs".to_owned(),
                tmpfs_options: Some(options).filter(|options| *options != TmpfsOptions::default()),
                ..common
            }
        }
    }
}

fn convert_file(file: &v1::FileUse, references: &References) -> FileReference {
    let is_secret = file.kind == FileKind::Secret.keyword();
    let relative_path = if is_secret { file.target.strip_prefix(SECRETS_DIRECTORY) } else { None };
    let target = FileTarget {
        name: relative_path.unwrap_or(&file.target).to_owned(),
        uid: file.uid.to_string(),
        gid: file.gid.to_string(),
        mode: file.mode,
    };
    let id = references.file_id(&file.kind, &file.source);
    let name = file.source.clone();
    let reference = FileReference { file: Some(target), ..FileReference::default() };
    if is_secret {
        FileReference { secret_id: id, secret_name: name, ..reference }
    } else {
        FileReference { config_id: id, config_name: name, ..reference }
    }
}
