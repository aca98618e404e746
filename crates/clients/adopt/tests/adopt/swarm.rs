//! Stacks of Swarm become Compose projects.

use std::path::Path;

use serde_json::{Value, json};
use wharf_adopt::{
    COMPOSE_FILE, Choices, ContainerFile, Content, Files, Host, Stack, Survey, Usage,
    list_wanted_container_files, swarm::translate,
};
use wharf_compose::{LoadInput, convert::to_stack_spec, load};

use crate::fixtures::{bare_container, read, volume_mount};

/// Returns a swarm of the nodes `a1` and `a2`, with the service `shop_db`. `a1` is the manager.
fn create_swarm(container: &Value, mode: &Value) -> Survey {
    let mut hosts = ["1", "2"].map(|number| Host {
        node: format!("a{number}"),
        info: read(json!({
            "Name": "machine", "DockerRootDir": "/var/lib/docker",
            "Swarm": {"NodeID": format!("n{number}"), "ControlAvailable": number == "1"}
        })),
        ..Host::default()
    });
    let manager = &mut hosts[0];
    manager.swarm_nodes = vec![
        read(json!({"ID": "n1", "Description": {"Hostname": "one"}, "Spec": {"Role": "manager"}})),
        read(json!({"ID": "n2", "Description": {"Hostname": "two"}, "Spec": {"Labels": {"disk": "ssd"}}})),
    ];
    let labels = json!({"com.docker.stack.namespace": "shop"});
    manager.networks = vec![read(json!({
        "Id": "net", "Name": "shop_back", "Driver": "overlay", "Scope": "swarm", "Internal": false, "Labels": labels
    }))];
    let mut container = container.clone();
    container["Image"] = "postgres:17@sha256:1234".into();
    let template = json!({"ContainerSpec": container, "Networks": [{"Target": "net", "Aliases": ["db"]}]});
    let spec = json!({"Name": "shop_db", "Labels": labels, "Mode": mode, "TaskTemplate": template});
    manager.services = vec![read(json!({"ID": "s1", "Version": {"Index": 1}, "Spec": spec}))];
    Survey { hosts: hosts.into(), cluster_nodes: 2, ..Survey::default() }
}

fn replicated(replicas: u64) -> Value {
    json!({"Replicated": {"Replicas": replicas}})
}

/// Runs a task on a host, with volumes by their paths.
fn run(survey: &mut Survey, host: usize, slot: &str, volumes: &[(&str, &str)]) {
    let mounts = volumes.iter().map(|(path, name)| volume_mount(name, path));
    let labels = json!({
        "com.docker.swarm.service.id": "s1",
        "com.docker.swarm.service.name": "shop_db",
        "com.docker.swarm.task.name": format!("shop_db.{slot}.task"),
        "com.docker.stack.namespace": "shop",
    });
    let fields = json!({"Config": {"Labels": labels}, "Mounts": mounts.collect::<Vec<_>>()});
    survey.hosts[host].containers.push(read(bare_container(&format!("c{slot}"), fields)));
    let task = json!({"ServiceID": "s1", "NodeID": format!("n{}", host + 1), "DesiredState": "running"});
    survey.hosts[0].tasks.push(read(task));
    for (_, name) in volumes {
        store(survey, host, name, 1000);
    }
}

fn store(survey: &mut Survey, host: usize, name: &str, last_write: i64) {
    let host = &mut survey.hosts[host];
    host.volumes.push(read(json!({"Name": name, "Driver": "local", "Mountpoint": ""})));
    host.volume_usage.insert(name.to_owned(), Usage { bytes: 5 << 20, last_write: Some(last_write) });
}

fn mount(source: &str) -> Value {
    json!({"Mounts": [{"Type": "volume", "Source": source, "Target": "/data"}]})
}

fn translate_one(survey: &Survey) -> Stack {
    translate(survey, &Choices::default(), &[]).remove(0)
}

/// Returns the Compose file of a stack, after checking that it can be applied.
fn read_file(stack: &Stack) -> Value {
    let Files::Written(files) = &stack.files else { panic!("no files: {:?}", stack.refusals) };
    let text = &files[COMPOSE_FILE].0;
    let source = |path: &Path| -> std::io::Result<Vec<u8>> {
        let found = files.iter().find(|(name, _)| path.ends_with(name));
        found.map(|(_, content)| content.0.clone()).ok_or_else(|| std::io::ErrorKind::NotFound.into())
    };
    let input = LoadInput {
        files: vec![COMPOSE_FILE.into()],
        working_dir: "/srv/shop".into(),
        env_files: Some(Vec::new()),
        ..LoadInput::default()
    };
    let project = load(&input, &source).expect("the file loads").project;
    to_stack_spec(&project).expect("the cluster supports it");
    serde_saphyr::from_str(&String::from_utf8_lossy(text)).expect("it is YAML")
}

fn list_copies(stack: &Stack) -> Vec<String> {
    stack.volumes.iter().map(|copy| format!("{}:{} {}", copy.node, copy.source, copy.name)).collect()
}

#[test]
fn a_service_keeps_its_settings_names_and_assigned_ports() {
    let container = json!({
        "Command": ["run"],
        "Args": ["--price", "$5"],
        "Env": ["A=b=c", "EMPTY="],
        "Hosts": ["10.0.0.1 x y"],
        "Healthcheck": {"Test": ["CMD", "true"], "Interval": 2_000_000_000_u64, "Timeout": 0},
        "Ulimits": [{"Name": "nofile", "Soft": 10, "Hard": 20}],
        "Mounts": [{"Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": {"SizeBytes": 4096}}],
    });
    let mut survey = create_swarm(&container, &replicated(1));
    let service = &mut survey.hosts[0].services[0];
    service.endpoint =
        read(json!({"Ports": [{"TargetPort": 80, "PublishedPort": 30001, "PublishMode": "ingress"}]}));
    service.spec.update_config =
        read(json!({"Parallelism": 0, "Order": "start-first", "MaxFailureRatio": 0}));
    service.spec.task_template.resources =
        read(json!({"Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 67_108_864}}));
    service.spec.task_template.placement = read(json!({"Constraints": ["node.labels.disk == SSD"]}));
    run(&mut survey, 1, "1", &[]);
    let stack = translate_one(&survey);
    let file = read_file(&stack);
    let db = &file["services"]["db"];
    assert_eq!(db["image"], "postgres:17");
    assert_eq!(
        (stack.images["db"].node.as_str(), stack.images["db"].digest.as_deref()),
        ("a2", Some("sha256:1234"))
    );
    assert_eq!((&db["entrypoint"], &db["command"]), (&json!(["run"]), &json!(["--price", "$$5"])));
    assert_eq!(db["environment"], json!({"A": "b=c", "EMPTY": ""}));
    assert_eq!(db["extra_hosts"], json!(["x=10.0.0.1", "y=10.0.0.1"]));
    assert_eq!(db["healthcheck"], json!({"test": ["CMD", "true"], "interval": "2s"}));
    assert_eq!(db["ports"][0]["published"], 30001);
    assert_eq!(db["networks"], json!({"back": {"aliases": ["shop_db"]}}));
    assert_eq!(db["deploy"]["restart_policy"]["condition"], "any");
    assert_eq!(db["deploy"]["update_config"], json!({"parallelism": 0, "order": "start-first"}));
    assert_eq!(db["deploy"]["placement"]["constraints"], json!(["node.hostname==a2"]));
    assert_eq!((stack.swarm_services[0].manager.as_str(), stack.swarm_services[0].id.as_str()), ("a1", "s1"));
    assert!(stack.used_networks.contains("shop_back") && stack.external_networks.is_empty());
}

#[test]
fn the_user_chooses_between_the_data_of_several_nodes() {
    let mut survey = create_swarm(&mount("shop_data"), &replicated(1));
    run(&mut survey, 1, "1", &[("/data", "shop_data")]);
    let stack = translate_one(&survey);
    assert_eq!(list_copies(&stack), ["a2:shop_data shop_data"]);
    assert_eq!(read_file(&stack)["volumes"], json!({"data": {"name": "shop_data"}}));

    store(&mut survey, 0, "shop_data", 940);
    let refusal = "the volume shop_data has data on a1 (5MiB, written 1m0s earlier) and a2 (5MiB, in use, \
                   written last); choose with --volume shop_data=NODE";
    assert_eq!(translate_one(&survey).refusals, [refusal]);
    let choose = |node: &str| {
        let choices =
            Choices { volumes: [("shop_data".to_owned(), node.to_owned())].into(), ..Choices::default() };
        translate(&survey, &choices, &[]).remove(0)
    };
    assert_eq!(list_copies(&choose("a1")), ["a1:shop_data shop_data"]);
    // The data returns to the chosen node, so the task must not return to its former one.
    assert_eq!(choose("a1").swarm_services[0].home, "n1");
    assert_eq!(choose("a3").refusals, [refusal]);
}

#[test]
fn each_task_keeps_its_own_data() {
    let mut global = create_swarm(&mount("cache"), &json!({"Global": {}}));
    run(&mut global, 0, "n1", &[("/data", "cache")]);
    run(&mut global, 1, "n2", &[("/data", "cache")]);
    let stack = translate_one(&global);
    assert_eq!(list_copies(&stack), ["a1:cache cache-a1", "a2:cache cache-a2"]);
    assert_eq!(read_file(&stack)["volumes"]["cache"]["name"], "cache-{{.Node.Hostname}}");

    let mut slots = create_swarm(&mount("d-{{.Task.Slot}}"), &replicated(2));
    run(&mut slots, 1, "1", &[("/data", "d-1")]);
    let mut spread = slots.clone();
    run(&mut spread, 0, "2", &[("/data", "d-2")]);
    assert!(translate_one(&spread).refusals[0].contains("has data on a1 and a2"));
    run(&mut slots, 1, "2", &[("/data", "d-2")]);
    let stack = translate_one(&slots);
    assert_eq!(list_copies(&stack), ["a2:d-1 d-1", "a2:d-2 d-2"]);
    assert_eq!(stack.swarm_services[0].home, "n2");
    assert_eq!(read_file(&stack)["volumes"]["d-slot"]["name"], "d-{{.Task.Slot}}");

    // The third slot is left after a service has shrunk.
    let mut gaps = create_swarm(&mount("d-{{.Task.Slot}}"), &replicated(1));
    run(&mut gaps, 0, "3", &[("/data", "d-3")]);
    assert!(translate_one(&gaps).refusals[0].contains("would not find their data"));
    let mut of_image = create_swarm(&json!({}), &replicated(1));
    run(&mut of_image, 1, "3", &[("/var/db", "0123abcd")]);
    let stack = translate_one(&of_image);
    assert_eq!(list_copies(&stack), ["a2:0123abcd shop_db_var_db-1"]);
    let way_back = &stack.swarm_services[0];
    assert_eq!((way_back.home.as_str(), way_back.anonymous_volumes["/var/db"].as_str()), ("n2", "0123abcd"));
    assert_eq!(read_file(&stack)["volumes"]["db_db"]["name"], "shop_db_var_db-{{.Task.Slot}}");
}

#[test]
fn a_bind_mount_keeps_its_service_on_the_node() {
    let container = json!({"Mounts": [{"Type": "bind", "Source": "/srv/db", "Target": "/data"}]});
    let mut survey = create_swarm(&container, &replicated(1));
    run(&mut survey, 1, "1", &[]);
    let stack = translate_one(&survey);
    let constraints = &read_file(&stack)["services"]["db"]["deploy"]["placement"]["constraints"];
    assert_eq!(*constraints, json!(["node.hostname==a2"]));
    assert_eq!(stack.in_place, ["/srv/db"]);
}

#[test]
fn a_service_with_binds_on_several_nodes_cannot_return_to_another() {
    let container = json!({"Mounts": [{"Type": "bind", "Source": "/srv/db", "Target": "/data"}]});
    let mut survey = create_swarm(&container, &replicated(2));
    run(&mut survey, 0, "1", &[]);
    run(&mut survey, 1, "2", &[]);
    assert_eq!(translate_one(&survey).refusals, [""; 0]);
    survey.hosts[0]
        .swarm_nodes
        .push(read(json!({"ID": "n3", "Spec": {}, "Description": {"Hostname": "three"}})));
    assert!(translate_one(&survey).refusals[0].contains("could start a task on three"));
    survey.hosts[0].services[0].spec.task_template.placement =
        read(json!({"Constraints": ["node.hostname != three"]}));
    assert_eq!(translate_one(&survey).refusals, [""; 0]);
}

#[test]
fn secrets_come_from_a_running_task_and_configs_from_the_manager() {
    let file = |name: &str| json!({"Name": name, "UID": "70", "GID": "0", "Mode": 256});
    let container = json!({
        "Secrets": [{"SecretID": "x", "SecretName": "shop_password", "File": file("pw")}],
        "Configs": [{"ConfigID": "y", "ConfigName": "settings", "File": file("/etc/db.conf")}],
    });
    let mut survey = create_swarm(&container, &replicated(1));
    survey.hosts[0].configs = vec![read(json!({"ID": "y", "Spec": {"Data": "YT0x"}}))];
    assert!(translate_one(&survey).refusals[0].contains("shop_password of shop_db cannot be read"));

    run(&mut survey, 1, "1", &[]);
    let wanted = list_wanted_container_files(&survey);
    let places: Vec<_> =
        wanted.iter().map(|file| format!("{} {} {}", file.node, file.container, file.path)).collect();
    assert_eq!(places, ["a2 c1 /run/secrets/pw"]);
    let value = Content(vec![0, 255, b'\n']);
    let key = ("c1".to_owned(), "/run/secrets/pw".to_owned());
    survey.hosts[1].container_files.insert(key, ContainerFile::File(value.clone()));
    assert!(list_wanted_container_files(&survey).is_empty());
    let stack = translate_one(&survey);
    let secret = &read_file(&stack)["services"]["db"]["secrets"][0];
    assert_eq!((&secret["source"], &secret["target"]), (&json!("password"), &json!("/run/secrets/pw")));
    let Files::Written(files) = &stack.files else { panic!("no files") };
    assert_eq!(files["secrets/shop_password"], value);
    assert_eq!(files["configs/settings"].0, b"a=1");
}

#[test]
fn a_stack_needs_a_manager_and_all_nodes_with_its_tasks() {
    let mut survey = create_swarm(&json!({}), &replicated(1));
    run(&mut survey, 1, "1", &[]);
    let only = |host: usize| Survey { hosts: vec![survey.hosts[host].clone()], ..survey.clone() };
    assert!(translate_one(&only(0)).refusals[0].contains("has a task on two"));
    assert!(translate_one(&only(1)).refusals[0].contains("only a manager"));
}

#[test]
fn the_own_files_of_a_task_are_named() {
    let mut survey = create_swarm(&json!({}), &replicated(1));
    run(&mut survey, 1, "1", &[]);
    let host = &mut survey.hosts[1];
    let directory = wharf_adopt::layers::OwnDirectory { path: "/var/lib/app".to_owned(), bytes: None };
    host.surroundings.own_directories.insert(host.containers[0].id.clone(), vec![directory]);
    let warnings = translate_one(&survey).warnings.join("\n");
    assert!(warnings.contains("on a2 has files outside of its volumes: /var/lib/app."), "{warnings}");
}
