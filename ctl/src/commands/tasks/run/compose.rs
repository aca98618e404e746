//! Converts the arguments of `wharf run` to a Compose file, so that they have the same syntax and meaning as
//! there.

use crate::{
    cli::Run,
    failure::{Failure, Result},
    interact::resolve_env,
    steps::generated_project::{SERVICE, env_file_entries, load_generated_project, parse_ulimit},
};
use serde_json::{Value, json};
use wharf_model::{PortMode, ServiceSpec};

/// Returns the service for the arguments of `wharf run`.
///
/// # Errors
/// If an argument is invalid.
pub(super) fn create_service(args: &Run) -> Result<ServiceSpec> {
    let mut service = json!({ "image": args.image });
    // Options that are not given are omitted, so that they have Compose's defaults.
    let mut set = |key: &str, value: Value| {
        let is_empty =
            value.is_null() || value.as_array().is_some_and(Vec::is_empty) || value == json!(false);
        if !is_empty {
            service[key] = value;
        }
    };
    set("command", json!(args.command));
    set("entrypoint", args.entrypoint.as_ref().map_or(Value::Null, |program| json!([program])));
    set("environment", json!(resolve_env(args.env.clone())));
    let mounts = args.mount.iter().map(|mount| parse_mount(mount)).collect::<Result<Vec<_>>>()?;
    set("volumes", json!(args.volume.iter().map(|volume| json!(volume)).chain(mounts).collect::<Vec<_>>()));
    set("tmpfs", json!(args.tmpfs));
    set("ports", json!(args.publish));
    set("mem_limit", json!(args.memory));
    set("cpus", json!(args.cpus));
    set("pids_limit", json!(args.pids_limit));
    set("user", json!(args.user));
    set("working_dir", json!(args.workdir));
    set("hostname", json!(args.hostname));
    set("networks", json!(args.network));
    // Without any network, Compose would connect the service to a network `default` of the generated file.
    set("network_mode", if args.network.is_empty() { json!("bridge") } else { Value::Null });
    set("labels", json!(args.label));
    set("init", json!(args.init));
    set("read_only", json!(args.read_only));
    set("cap_add", json!(args.cap_add));
    set("cap_drop", json!(args.cap_drop));
    set("runtime", json!(args.runtime));
    set("env_file", env_file_entries(&args.env_file));
    set("privileged", json!(args.privileged));
    set("devices", json!(args.device));
    set("extra_hosts", json!(args.add_host));
    set("dns", json!(args.dns));
    set("group_add", json!(args.group_add));
    set("security_opt", json!(args.security_opt));
    set("sysctls", json!(args.sysctl));
    set("shm_size", json!(args.shm_size));
    set("stop_signal", json!(args.stop_signal));
    set("pull_policy", json!(args.pull));
    set("platform", json!(args.platform));
    let ulimits =
        args.ulimit.iter().map(|limit| parse_ulimit(limit)).collect::<Result<serde_json::Map<_, _>>>()?;
    if !ulimits.is_empty() {
        set("ulimits", Value::Object(ulimits));
    }
    let node = args.node.iter().map(|node| format!("node.hostname=={node}"));
    let constraints: Vec<String> = args.constraint.iter().cloned().chain(node).collect();
    if !constraints.is_empty() {
        set("deploy", json!({ "placement": { "constraints": constraints } }));
    }
    let volumes = declare_volumes(&args.volume, &service["volumes"]);
    // The networks of `--network` exist already. The Compose parser recognises the network modes host, none
    // and bridge by their names.
    let networks = args.network.iter().map(|name| (name.clone(), json!({ "external": true })));
    let networks: serde_json::Map<String, Value> = networks.collect();
    let StoredFiles { declared: secrets, used: used_secrets } = parse_files("secret", &args.secret)?;
    if !used_secrets.is_empty() {
        service["secrets"] = json!(used_secrets);
    }
    let StoredFiles { declared: configs, used: used_configs } = parse_files("config", &args.config)?;
    if !used_configs.is_empty() {
        service["configs"] = json!(used_configs);
    }
    let services = json!({ SERVICE: service });
    let mut spec = load_service(json!({
        "name": SERVICE, "services": services, "volumes": volumes, "networks": networks, "secrets": secrets,
        "configs": configs
    }))?;
    // The single task publishes its ports on its own node.
    for port in &mut spec.template.container.ports {
        port.mode = PortMode::Host;
    }
    Ok(spec)
}

/// Returns the `volumes` section for the named volumes of `--volume` and of the service's mounts. Volumes
/// keep their names, without the prefix of a stack.
fn declare_volumes(volume_arguments: &[String], mounts: &Value) -> serde_json::Map<String, Value> {
    let sources =
        volume_arguments.iter().filter_map(|volume| volume.split_once(':')).map(|(source, _)| source);
    // A source that starts with one of these characters is a path, and not the name of a volume.
    let from_arguments = sources.filter(|source| !source.starts_with(['/', '.', '~']));
    let mounts = mounts.as_array().into_iter().flatten().filter(|mount| mount["type"] == "volume");
    let from_mounts = mounts.filter_map(|mount| mount["source"].as_str());
    from_arguments.chain(from_mounts).map(|name| (name.to_owned(), json!({ "name": name }))).collect()
}

/// Converts `--mount type=volume,source=NAME,target=PATH` to the long syntax of a Compose file. An option
/// without a value, such as `readonly`, is true.
fn parse_mount(text: &str) -> Result<Value> {
    let mut mount = json!({ "type": "volume" });
    for part in text.split(',') {
        let (key, value) = part.split_once('=').unwrap_or((part, "true"));
        let flag = || match value {
            "true" | "1" => Ok(json!(true)),
            "false" | "0" => Ok(json!(false)),
            _ => Err(Failure::usage(format!("--mount: {key} must be true or false, not {value}"))),
        };
        match key {
            "type" => mount["type"] = json!(value),
            "source" | "src" => mount["source"] = json!(value),
            "target" | "dst" | "destination" => mount["target"] = json!(value),
            "readonly" | "ro" => mount["read_only"] = flag()?,
            "bind-propagation" => mount["bind"]["propagation"] = json!(value),
            "volume-nocopy" => mount["volume"]["nocopy"] = flag()?,
            "volume-subpath" => mount["volume"]["subpath"] = json!(value),
            "tmpfs-size" => mount["tmpfs"]["size"] = json!(value),
            "tmpfs-mode" => {
                let mode = u32::from_str_radix(value, 8);
                let mode =
                    mode.map_err(|_| Failure::usage(format!("--mount: {value} is not a file mode")))?;
                // In Compose files, a mode with a leading 0 is octal.
                mount["tmpfs"]["mode"] = json!(format!("0{mode:o}"));
            }
            _ => return Err(Failure::usage(format!("--mount: unknown option {key}"))),
        }
    }
    Ok(mount)
}

/// Secrets or configs of the cluster, in the syntax of a Compose file.
struct StoredFiles {
    /// Top-level section, which declares them as external.
    declared: serde_json::Map<String, Value>,
    /// Entries of the service that mounts them.
    used: Vec<Value>,
}

/// Converts the values of `--secret` or `--config`, such as `NAME` or `source=NAME,target=PATH,mode=400`.
fn parse_files(option: &str, texts: &[String]) -> Result<StoredFiles> {
    let mut declared = serde_json::Map::new();
    let mut used = Vec::new();
    for text in texts {
        let mut file = json!({});
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("source" | "src", value)) => file["source"] = json!(value),
                Some(("target", value)) => file["target"] = json!(value),
                Some((key @ ("uid" | "gid"), value)) => file[key] = json!(value),
                Some(("mode", value)) => {
                    let mode = u32::from_str_radix(value, 8);
                    let mode =
                        mode.map_err(|_| Failure::usage(format!("--{option}: {value} is not a file mode")))?;
                    // In Compose files, a mode with a leading 0 is octal.
                    file["mode"] = json!(format!("0{mode:o}"));
                }
                Some((key, _)) => return Err(Failure::usage(format!("--{option}: unknown option {key}"))),
                None => file["source"] = json!(part),
            }
        }
        let name = file["source"].as_str().filter(|name| !name.is_empty());
        let name =
            name.ok_or_else(|| Failure::usage(format!("--{option} {text:?}: source=NAME is missing")))?;
        declared.insert(name.to_owned(), json!({ "external": true, "name": name }));
        used.push(file);
    }
    Ok(StoredFiles { declared, used })
}

/// Returns the only service of a generated Compose file.
fn load_service(document: Value) -> Result<ServiceSpec> {
    let mut stack =
        wharf_compose::convert::to_stack_spec(&load_generated_project(document)?).map_err(Failure::usage)?;
    stack.services.remove(SERVICE).ok_or_else(|| Failure::usage("the arguments define no service"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;
    use wharf_model::{MountKind, NetworkMode, Protocol};

    fn spec(line: &[&str]) -> Result<ServiceSpec> {
        let cli = Cli::try_parse_from(["wharf", "run"].iter().chain(line)).unwrap();
        let Command::Run(args) = cli.command else { panic!("the command is run") };
        create_service(&args)
    }

    #[test]
    fn arguments_have_the_same_meaning_as_in_a_compose_file() {
        let line = [
            "-e",
            "A=$HOME",
            "-v",
            "data:/data:ro",
            "-v",
            "/srv:/srv",
            "-p",
            "8080:80/udp",
            "-m",
            "64m",
            "--cpus",
            "0.5",
            "-u",
            "web",
            "-w",
            "/tmp",
            "--node",
            "a3",
            "--entrypoint",
            "/bin/x",
            "box:1",
            "-c",
            "echo $A",
        ];
        let made = spec(&line).unwrap();
        let container = &made.template.container;
        assert_eq!((container.image.as_str(), container.environment["A"].as_str()), ("box:1", "$HOME"));
        assert_eq!(container.entrypoint, Some(vec!["/bin/x".to_owned()]));
        assert_eq!(container.command, Some(vec!["-c".to_owned(), "echo $A".to_owned()]));
        let volume = MountKind::Volume { name: Some("data".to_owned()), nocopy: false, subpath: None };
        assert!(
            container.mounts[0].kind == volume && container.mounts[0].read_only,
            "{:?}",
            container.mounts
        );
        assert_eq!((container.ports[0].published, container.ports[0].protocol), (Some(8080), Protocol::Udp));
        assert_eq!(made.template.resources.limits.memory, 64 << 20);
        assert_eq!(made.template.resources.limits.nano_cpus, 500_000_000);
        assert_eq!(made.template.placement.constraints[0].to_string(), "node.hostname==a3");
        assert_eq!(spec(&["-m", "lots", "box"]).unwrap_err().exit_code, crate::failure::USAGE);
    }

    #[test]
    fn a_run_connects_to_existing_networks() {
        let network = |line: &[&str]| {
            let container = spec(&[line, &["box"]].concat())?.template.container;
            let joined: Vec<String> = container.networks.into_keys().collect();
            Ok::<_, Failure>((container.network_mode, joined.join(" ")))
        };
        assert_eq!(network(&[]).unwrap(), (NetworkMode::Bridge, String::new()));
        assert_eq!(network(&["--network", "host"]).unwrap(), (NetworkMode::Host, String::new()));
        let two = network(&["--network", "shop_back", "--network", "lan"]).unwrap();
        assert_eq!(two, (NetworkMode::Bridge, "lan shop_back".to_owned()));
        let mixed = network(&["--network", "lan", "--network", "host"]).unwrap_err();
        assert_eq!(mixed.exit_code, crate::failure::USAGE);
    }

    #[test]
    fn a_run_uses_existing_secrets_and_configs() {
        let line = "--secret site-key --config source=nginx-conf,target=/etc/nginx.conf,mode=0400,uid=7 box";
        let made = spec(&line.split(' ').collect::<Vec<_>>()).unwrap();
        let files = &made.template.container.files;
        let shown: Vec<_> = files
            .iter()
            .map(|file| (file.source.as_str(), file.target.as_str(), file.mode, file.uid))
            .collect();
        let expected =
            [("nginx-conf", "/etc/nginx.conf", 0o400, 7), ("site-key", "/run/secrets/site-key", 0o444, 0)];
        assert!(shown.len() == 2 && expected.iter().all(|file| shown.contains(file)), "{shown:?}");
        for wrong in ["--secret target=/x", "--config a,where=b", "--secret a,mode=9"] {
            let line: Vec<&str> = wrong.split(' ').chain(["box"]).collect();
            assert_eq!(spec(&line).unwrap_err().exit_code, crate::failure::USAGE, "{wrong}");
        }
    }

    #[test]
    fn options_of_docker_run_are_supported() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("variables");
        std::fs::write(&file, "A=$B 'c'\n# none\nD=1\n").unwrap();
        let file = file.to_str().unwrap();
        let line = "--privileged --device /dev/fuse --add-host db:10.0.0.1 --dns 10.0.0.2 --group-add 7 --shm-size 1m \
                    --security-opt no-new-privileges --sysctl net.core.somaxconn=9 --stop-signal INT --pull always \
                    --ulimit nofile=5:6 --mount type=volume,src=data,dst=/data,volume-nocopy,ro \
                    --mount type=tmpfs,target=/run,tmpfs-size=1m,tmpfs-mode=0700 -e D=2 --env-file";
        let made =
            spec(&[&line.split_whitespace().collect::<Vec<_>>()[..], &[file, "box"]].concat()).unwrap();
        let container = &made.template.container;
        assert_eq!(
            (container.environment["A"].as_str(), container.environment["D"].as_str()),
            ("$B 'c'", "2")
        );
        let volume = MountKind::Volume { name: Some("data".to_owned()), nocopy: true, subpath: None };
        assert!(container.mounts.iter().any(|mount| mount.kind == volume && mount.read_only));
        assert_eq!(container.mounts.len(), 2);
        assert!(container.isolation.privileged, "{container:?}");
        for wrong in
            ["--mount type=volume,where=x", "--mount readonly=perhaps", "--ulimit nofile", "--env-file none"]
        {
            let line: Vec<&str> = wrong.split(' ').chain(["box"]).collect();
            assert_eq!(spec(&line).unwrap_err().exit_code, crate::failure::USAGE, "{wrong}");
        }
    }
}
