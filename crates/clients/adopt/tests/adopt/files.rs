//! The user's files stay wherever they give the same result, and nothing in them gains a privilege unseen.

use std::path::PathBuf;

use serde_json::{Value, json};
use wharf_adopt::{COMPOSE_FILE, FileFacts, Files, Host, Stack, list_wanted_files};

use crate::fixtures::{
    add_file, assert_mentions, bind_mount, container, host, plan_named, plan_stack, volume_mount,
};

const FILE: &str = "/srv/shop/compose.yaml";
const PROFILES: &str = "services:
  web: {image: 'app:1', restart: always}
  admin: {image: 'app:1', restart: always, profiles: [everything, tools]}
  nightly:
    image: 'app:1'
    profiles: [cron, everything]
    depends_on: [web]
    volumes: ['dumps:/dumps', './scripts:/scripts:ro']
    secrets: [key]
volumes: {dumps: {}}
secrets: {key: {file: ./key}}
";
/// 2026-01-01T00:00:00Z, in nanoseconds.
const START: i64 = 1_767_225_600_000_000_000;

fn create_web(fields: Value, keys: &str) -> Host {
    let mut host = host(vec![container("shop", "web", fields)]);
    add_file(&mut host, FILE, &format!("services:\n  web: {{image: 'app:1', restart: always, {keys}}}\n"));
    host
}

fn create_with_profiles(containers: Vec<Value>) -> Host {
    let mut host = host(containers);
    add_file(&mut host, FILE, PROFILES);
    add_file(&mut host, "/srv/shop/key", "a secret");
    host
}

#[track_caller]
fn read_profiles(stack: &Stack) -> &[String] {
    let Files::Own { input, .. } = &stack.files else { panic!("{:#?}", stack.file_differences) };
    &input.profiles
}

#[test]
fn the_active_profiles_follow_from_what_runs() {
    let [web, admin] = ["web", "admin"].map(|name| container("shop", name, json!({})));
    assert_eq!(read_profiles(&plan_stack(&create_with_profiles(vec![web.clone()]))), [""; 0]);
    assert_eq!(
        read_profiles(&plan_stack(&create_with_profiles(vec![web.clone(), admin.clone()]))),
        ["tools"]
    );

    let mut ended = container("shop", "nightly", json!({"State": {"Running": false}}));
    let stack = plan_stack(&create_with_profiles(vec![web.clone(), admin.clone(), ended.clone()]));
    assert_eq!(read_profiles(&stack), ["tools"]);
    assert_eq!(stack.services, ["admin", "web"]);
    // The user's files would not bring this data.
    ended["Mounts"] = json!([volume_mount("shop_dumps", "/dumps")]);
    let stack = plan_stack(&create_with_profiles(vec![web, admin, ended]));
    assert_eq!(stack.file_differences, ["nightly: it has data, but its profile is not active"]);
}

#[test]
fn a_written_file_keeps_the_services_of_inactive_profiles_or_names_them() {
    let mut host = create_with_profiles(vec![container("shop", "web", json!({"Config": {"Tty": true}}))]);
    let stack = plan_stack(&host);
    let Files::Written(files) = &stack.files else { panic!("{stack:?}") };
    let written: Value = serde_saphyr::from_str(&String::from_utf8_lossy(&files[COMPOSE_FILE].0)).unwrap();
    let nightly = &written["services"]["nightly"];
    assert_eq!(nightly["profiles"], json!(["cron", "everything"]), "{written:#}");
    assert_eq!(nightly["volumes"][1]["x-wharf-from"], "node", "{written:#}");
    assert_eq!(written["volumes"]["dumps"]["name"], "shop_dumps");
    assert_eq!(files["secrets/key"].0, b"a secret");
    assert_eq!((stack.services, stack.lost_keys), (vec!["web".to_owned()], Vec::new()));

    add_file(&mut host, FILE, &PROFILES.replace("dumps: {}", "dumps: {external: true}"));
    let text = plan_named(&host, &[]).to_string();
    assert!(text.contains("the new file lacks the service nightly:"), "{text}");
}

#[test]
fn the_volume_of_an_image_needs_no_mount_if_the_service_takes_it_by_name() {
    let fields = json!({"Mounts": [volume_mount(&"a".repeat(64), "/data")]});
    for (keys, is_kept) in [("pull_policy: missing", true), ("x-wharf-disposable: [/data]", false)] {
        let mut host = create_web(fields.clone(), keys);
        host.images[0].config.volumes.insert("/data".to_owned(), json!({}));
        let stack = plan_stack(&host);
        assert_eq!(matches!(stack.files, Files::Own { .. }), is_kept, "{keys}: {:?}", stack.file_differences);
        assert_eq!(stack.volumes[0].name, "shop_web_data-1");
    }
}

#[test]
fn a_writable_file_is_uploaded_unless_its_container_may_have_written_it() {
    let path = "/srv/shop/Caddyfile";
    let fields = json!({"Mounts": [bind_mount(path, "/etc/Caddyfile")], "State": {"StartedAt": "2026-01-01T00:00:00Z"}});
    let mut host = create_web(fields, "volumes: ['./Caddyfile:/etc/Caddyfile']");
    assert!(list_wanted_files(&host).contains(&PathBuf::from(path)));
    host.file_facts.insert(path.into(), FileFacts { mode: 0o644, modified: START - 1, entries: None });
    let stack = plan_stack(&host);
    assert!(stack.uploads_path(path.as_ref()), "{:?}", stack.file_differences);
    host.file_facts.insert(path.into(), FileFacts { mode: 0o644, modified: START + 1, entries: None });
    assert_mentions(&plan_stack(&host).file_differences, "would become a copy");
}

#[test]
fn a_client_on_another_machine_fetches_a_read_only_directory() {
    let (directory, file) = ("/srv/shop/conf", "/srv/shop/conf/site.conf");
    let mut mount = bind_mount(directory, "/conf");
    mount["RW"] = json!(false);
    let mut host = create_web(json!({"Mounts": [mount]}), "volumes: ['./conf:/conf:ro']");
    host.directories.insert(directory.to_owned());
    let entries = Some(vec!["site.conf".to_owned()]);
    host.file_facts.insert(directory.into(), FileFacts { mode: 0o755, modified: 0, entries });
    assert!(list_wanted_files(&host).contains(&PathBuf::from(file)));
    assert_mentions(&plan_stack(&host).file_differences, "only by a client on a1");
    host.file_facts.insert(file.into(), FileFacts::default());
    assert!(plan_stack(&host).uploads_path(directory.as_ref()));
}

#[test]
fn a_privileged_step_is_named_and_is_refused_if_a_container_can_have_added_it() {
    let step = "pre_start: [{command: ['true'], privileged: true}]";
    let text = plan_named(&create_web(json!({}), step), &[]).to_string();
    for part in
        ["only its files say web.pre_start", "privileges: web has privileged", "confirm: web.pre_start"]
    {
        assert!(text.contains(part), "{part}:\n{text}");
    }

    let mounted = json!({"Mounts": [bind_mount("/srv/shop", "/app")]});
    let plan = plan_named(&create_web(mounted.clone(), &format!("volumes: ['.:/app'], {step}")), &[]);
    assert_mentions(&plan.refusals, "the container shop-web-1 can write /srv/shop/");
    // A container gains nothing by a hook of its own service, but it does by one of a privileged service.
    let hook = "post_start: [{command: ['true']}]";
    let mut host = create_web(mounted.clone(), &format!("volumes: ['.:/app'], {hook}"));
    assert_eq!(plan_stack(&host).unconfirmed_keys, ["web.post_start"]);
    host = create_web(json!({"HostConfig": {"Privileged": true}}), &format!("privileged: true, {hook}"));
    host.containers.push(crate::fixtures::read(container("editor", "web", mounted)));
    assert_mentions(&plan_named(&host, &["shop"]).refusals, "web.post_start would need a permit");
}

#[test]
fn nested_settings_of_the_files_are_compared() {
    assert_eq!(plan_stack(&create_web(json!({}), "")).file_differences, [""; 0]);
    for (keys, difference) in [
        ("deploy: {resources: {limits: {memory: 64m}}}", "web: limits memory is 67108864 in the files"),
        ("deploy: {replicas: 2}", "web: replicas is 2 in the files, but 1 in Docker"),
        ("logging: {driver: journald}", "web: logging driver is journald in the files"),
        ("volumes: ['/etc/app:/app:ro']", "web: volumes /app is /etc/app, ro in the files"),
        ("networks: {default: {aliases: [www]}}", "alias www in the files"),
    ] {
        let differences = plan_stack(&create_web(json!({}), keys)).file_differences;
        assert!(differences.iter().any(|line| line.contains(difference)), "{keys}: {differences:#?}");
    }
}
