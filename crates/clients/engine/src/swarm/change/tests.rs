//! Tests that convert specs of clients to the specs of Wharf and back.

use serde_json::{Value, json};
use wharf_proto::v1::mount::Kind;

use super::*;
use crate::{
    json,
    swarm::{describe, references::tests::references},
};

const NAME: &str = "shop/web";

fn parse(spec: &Value) -> ServiceSpec {
    json::parse(spec.to_string().as_bytes()).unwrap()
}

fn context(references: &References) -> Context<'_> {
    Context { references, socket: "/run/wharf/cluster.sock", image: "docker.io/library/web:1".to_owned() }
}

/// Returns a request with all fields that Wharf supports.
fn everything() -> ServiceSpec {
    let references = references();
    let text = include_str!("everything.json")
        .replace("NODE_ID", &ids::node_id(7))
        .replace("NETWORK_ID", &references.network_id("shop_back"))
        .replace("SECRET_ID", &references.file_id("secret", "key"))
        .replace("CONFIG_ID", &references.file_id("config", "site"));
    json::parse(text.as_bytes()).unwrap()
}

fn source(mount: &v1::Mount) -> &str {
    match &mount.kind {
        Some(Kind::Bind(bind)) => &bind.source,
        Some(Kind::Volume(volume)) => volume.name.as_deref().unwrap_or_default(),
        _ => "",
    }
}

/// Converts the spec of a new service, as when a client creates it.
fn create(name: &str, posted: &ServiceSpec) -> Result<(v1::ServiceSpec, Vec<String>), ApiError> {
    let references = references();
    let mut spec = new_spec();
    let shown = describe::restore_spec(name, &spec, &references);
    let warnings = apply_changes(&mut spec, &shown, posted, &context(&references))?;
    Ok((complete_spec(name, spec, posted.clone(), &references)?, warnings))
}

#[test]
fn every_field_survives_a_round_trip() {
    let posted = everything();
    let (stored, warnings) = create(NAME, &posted).unwrap();
    assert_eq!(warnings, Vec::<String>::new());
    let read = describe::restore_spec(NAME, &stored, &references());
    assert_eq!(json!(read), json!(posted));
    // A client sends back what it has read.
    let mut updated = stored.clone();
    apply_changes(&mut updated, &read, &read, &context(&references())).unwrap();
    assert_eq!(updated, stored);
}

#[test]
fn a_label_limits_the_ports_and_its_removal_does_not_open_them() {
    let labelled = |value: &str| {
        let mut posted = everything();
        posted.labels.insert(model::ALLOW_LABEL.to_owned(), value.to_owned());
        posted
    };
    assert!(create(NAME, &labelled("")).is_err());
    let (mut stored, _) = create(NAME, &labelled("203.0.113.7")).unwrap();
    assert_eq!(stored.allowed_sources[0].sources, ["203.0.113.7"]);
    let read = describe::restore_spec(NAME, &stored, &references());
    let warnings = apply_changes(&mut stored, &read, &everything(), &context(&references())).unwrap();
    assert!(warnings.concat().contains("wharf.allow=everybody"), "{warnings:?}");
    assert_eq!(stored.allowed_sources.len(), 1);
}

#[test]
fn settings_have_their_meaning_in_wharf() {
    let (spec, _) = create(NAME, &everything()).unwrap();
    let template = spec.template.clone().unwrap();
    let container = template.container.unwrap();
    let words = |list: Option<v1::StringList>| list.unwrap().items.join(" ");
    assert_eq!(
        (words(container.entrypoint), words(container.command)),
        ("/bin/web".to_owned(), "-v 80".to_owned())
    );
    assert_eq!((container.environment["A"].as_str(), container.stop_grace_period), ("1", 1500));
    assert_eq!(container.extra_hosts.len(), 2);
    let targets: Vec<&str> = container.files.iter().map(|file| file.target.as_str()).collect();
    assert_eq!(targets, ["/run/secrets/password", "/etc/site.conf"]);
    assert_eq!(container.networks["shop_back"].aliases, ["web"]);
    // Docker's socket is replaced by the node's socket that serves the same API.
    let sources: Vec<&str> = container.mounts.iter().map(source).collect();
    assert_eq!(sources, ["/run/wharf/cluster.sock", "/etc", "shop_data", "data-{{.Task.Slot}}", ""]);
    assert_eq!(container.isolation.unwrap().seccomp.unwrap().profile.unwrap(), "{}");
    assert_eq!(container.devices.unwrap().requests.len(), 2);
    let placement = template.placement.unwrap();
    assert_eq!(
        placement.constraints,
        [format!("node.id=={}", NodeId(7)), "node.labels.disk!=hdd".to_owned()]
    );
    assert_eq!(placement.platforms[0].architecture, "amd64");
    assert_eq!((template.restarted, template.restart.unwrap().delay), (3, 1));
    assert_eq!(spec.update.unwrap().max_failure_ppm, 400_000);
    let volumes = new_volumes(&everything()).unwrap();
    assert_eq!(volumes["shop_data"].options["type"], "nfs");
}

/// Returns a spec as `wharf` creates it, with settings that clients of Docker do not know.
fn declared() -> v1::ServiceSpec {
    let mut spec = v1::ServiceSpec::from(&model::ServiceSpec::default());
    spec.local_traffic = true;
    let template = spec.template.get_or_insert_default();
    template.placement.get_or_insert_default().strategy = "binpack".to_owned();
    let container = template.container.get_or_insert_default();
    container.image = "r.io/web:1".to_owned();
    container.pull_policy = "always".to_owned();
    container
        .networks
        .insert("shop_back".to_owned(), v1::NetworkUse { priority: 5, ..v1::NetworkUse::default() });
    container.ports = vec![v1::Port {
        target: 80,
        published: Some(8080),
        host_ip: Some("127.0.0.1".to_owned()),
        protocol: "tcp".to_owned(),
        ..v1::Port::default()
    }];
    spec
}

#[test]
fn an_update_changes_only_what_the_client_changed() {
    let references = references();
    let before = declared();
    let shown = describe::restore_spec(NAME, &before, &references);
    assert_eq!(shown.labels["com.docker.stack.namespace"], "shop");
    let mut changed = shown.clone();
    changed.mode = parse(&json!({ "Mode": { "Replicated": { "Replicas": 7 } } })).mode;
    changed.task_template.placement = parse(&json!({
        "TaskTemplate": { "Placement": { "Constraints": ["node.role==worker"] } }
    }))
    .task_template
    .placement;
    changed.task_template.networks[0].aliases = vec!["www".to_owned()];
    if let Some(endpoint) = &mut changed.endpoint_spec {
        endpoint.ports.push(Port { target_port: 81, ..Port::default() });
    }
    let mut spec = before.clone();
    let unchanged_image = Context { image: String::new(), ..context(&references) };
    apply_changes(&mut spec, &shown, &changed, &unchanged_image).unwrap();
    // A forced update can find another image under the same name.
    let mut forced = before.clone();
    apply_changes(&mut forced, &shown, &shown, &context(&references)).unwrap();
    let image = forced.template.unwrap_or_default().container.unwrap_or_default().image;
    assert_eq!(image, "docker.io/library/web:1");
    let mut expected = before;
    expected.mode = Some(WharfMode::Replicated(v1::Replicated { replicas: 7 }));
    let template = expected.template.get_or_insert_default();
    template.placement.get_or_insert_default().constraints = vec!["node.role==worker".to_owned()];
    let container = template.container.get_or_insert_default();
    if let Some(network) = container.networks.get_mut("shop_back") {
        network.aliases = vec!["www".to_owned()];
    }
    let port = v1::Port {
        target: 81,
        protocol: "tcp".to_owned(),
        mode: "ingress".to_owned(),
        ..v1::Port::default()
    };
    container.ports.push(port);
    // The client has read the default mode, and sends it back with the changed ports.
    expected.endpoint_mode = "vip".to_owned();
    assert_eq!(spec, expected);
}

#[test]
fn a_small_request_gets_the_defaults_of_docker() {
    let mut posted =
        parse(&json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "web" } } }));
    let (spec, _) = create("docker/web", &posted).unwrap();
    // The mode is always shown, even if the client has not set it.
    posted.mode = parse(&json!({ "Mode": { "Replicated": { "Replicas": 1 } } })).mode;
    let read = describe::restore_spec("docker/web", &spec, &references());
    assert_eq!(json!(read), json!(posted), "clients read no other settings than they wrote");
    let complete = describe::restore_spec_with_defaults("docker/web", &spec, &references());
    assert_eq!(complete.update_config.unwrap().failure_action, "pause");
    let container = spec.template.unwrap().container.unwrap();
    assert_eq!(container.isolation.unwrap().no_new_privileges, Some(false));
    assert_eq!((container.stop_grace_period, container.entrypoint), (10_000, None));
}

#[test]
fn constraints_to_managers_are_ignored_with_a_warning() {
    let spec = |constraint: &str| {
        let placement = json!({ "Constraints": [constraint] });
        parse(&json!({ "TaskTemplate": { "ContainerSpec": { "Image": "web" }, "Placement": placement } }))
    };
    for (constraint, is_ignored) in [
        ("node.role == manager", true),
        ("node.role!=worker", true),
        ("node.role==worker", false),
        ("node.role != manager", false),
    ] {
        let (converted, warnings) = create(NAME, &spec(constraint)).unwrap();
        let constraints = converted.template.unwrap().placement.unwrap().constraints;
        assert_eq!(
            (constraints.is_empty(), warnings.len()),
            (is_ignored, usize::from(is_ignored)),
            "{constraint}"
        );
    }
    assert!(create(NAME, &spec("node.color==red")).is_err());
}

#[test]
fn unsupported_settings_are_rejected_by_name() {
    let container = |field: &str, value: Value| {
        let mut spec = json!({ "TaskTemplate": { "ContainerSpec": { "Image": "web" } } });
        spec["TaskTemplate"]["ContainerSpec"][field] = value;
        spec
    };
    let mount = |options: Value| {
        container(
            "Mounts",
            json!([{ "Type": "volume", "Source": "a", "Target": "/a", "VolumeOptions": options }]),
        )
    };
    for (spec, name) in [
        (container("Isolation", json!("hyperv")), "Isolation"),
        (container("Privileges", json!({ "CredentialSpec": { "File": "a" } })), "CredentialSpec"),
        (container("Mounts", json!([{ "Type": "npipe", "Source": "a", "Target": "/a" }])), "npipe"),
        (container("Secrets", json!([{ "SecretName": "none", "File": { "Name": "a" } }])), "none"),
        (container("Configs", json!([{ "ConfigName": "site", "Runtime": {} }])), "Runtime"),
        (json!({ "TaskTemplate": { "Runtime": "plugin", "PluginSpec": {} } }), "Runtime"),
        (json!({ "TaskTemplate": {} }), "ContainerSpec"),
        (json!({ "Mode": { "Global": {}, "Replicated": {} } }), "mode"),
        (json!({ "EndpointSpec": { "Ports": [{ "Protocol": "sctp", "TargetPort": 1 }] } }), "sctp"),
    ] {
        let error = create(NAME, &parse(&spec)).unwrap_err();
        assert!(error.message.contains(name), "{error}");
    }
    let plugin = mount(json!({ "DriverConfig": { "Name": "rexray" } }));
    assert!(new_volumes(&parse(&plugin)).unwrap().values().map(|spec| &spec.driver).eq(["rexray"]));
}

#[test]
fn volumes_with_placeholders_are_created_by_nodes() {
    let mount = |options: Value| {
        let mounts = json!([{ "Type": "volume", "Source": "data-{{.Task.Slot}}", "Target": "/a", "VolumeOptions": options }]);
        parse(&json!({ "TaskTemplate": { "ContainerSpec": { "Image": "web", "Mounts": mounts } } }))
    };
    assert!(new_volumes(&mount(json!({ "Labels": { "a": "b" } }))).unwrap().is_empty());
    let options = json!({ "DriverConfig": { "Options": { "type": "nfs" } } });
    assert!(new_volumes(&mount(options)).unwrap_err().message.contains("without placeholders"));
}
