//! Projects move together, stay in Docker, or are refused, and their data is copied once.

use serde_json::{Value, json};
use wharf_adopt::{Plan, Usage};

use crate::fixtures::{
    assert_mentions, container, host, load_written, plan_named, plan_stack, read, volume_mount,
};

fn list_groups(plan: &Plan) -> Vec<Vec<&str>> {
    plan.groups.iter().map(|group| group.stacks.iter().map(|stack| stack.name.as_str()).collect()).collect()
}

fn in_network(name: &str) -> Value {
    let mut fields = json!({});
    fields["NetworkSettings"]["Networks"][name] = json!({});
    fields
}

fn with_volume(name: &str) -> Value {
    json!({"Mounts": [volume_mount(name, "/var/data")]})
}

#[test]
fn projects_that_share_a_network_move_together_and_its_owner_comes_first() {
    let host = host(vec![
        container("blog", "web", in_network("shop_default")),
        container("shop", "web", in_network("edge")),
        container("wiki", "web", json!({})),
    ]);
    let plan = plan_named(&host, &["blog"]);
    assert_eq!(list_groups(&plan), [["shop", "blog"]], "{plan}");
    assert_eq!(Vec::from_iter(plan.groups[0].networks.iter().map(|network| network.name.as_str())), ["edge"]);
    let text = plan.to_string();
    assert!(text.contains("shop, blog move together: they share the network shop_default."), "{text}");
    assert!(text.contains("wiki: you have not named it"), "{text}");
    assert_mentions(&plan_named(&host, &["blg"]).refusals, "no project blg");
}

#[test]
fn a_shared_volume_is_copied_once_for_the_project_that_has_created_it() {
    let host = host(vec![
        container("backup", "job", with_volume("shop_data")),
        container("shop", "db", with_volume("shop_data")),
    ]);
    let plan = plan_named(&host, &[]);
    assert_eq!(list_groups(&plan), [["shop", "backup"]], "{plan}");
    let stacks = &plan.groups[0].stacks;
    assert_eq!((stacks[0].volumes.len(), stacks[1].volumes.len()), (1, 0));
    assert_eq!(load_written(&stacks[0])["volumes"]["data"], json!({"name": "shop_data"}));
    assert_eq!(load_written(&stacks[1])["volumes"]["shop_data"]["external"], true);
}

#[test]
fn anonymous_volumes_get_the_names_of_their_slots() {
    let mut second = container("shop", "db", with_volume(&"b".repeat(64)));
    second["Id"] = json!("second");
    second["Config"]["Labels"]["com.docker.compose.container-number"] = json!("10");
    let stack = plan_stack(&host(vec![second, container("shop", "db", with_volume(&"a".repeat(64)))]));
    let copies = Vec::from_iter(stack.volumes.iter().map(|copy| (&copy.source[..1], copy.name.as_str())));
    assert_eq!(copies, [("a", "shop_db_var_data-1"), ("b", "shop_db_var_data-2")]);
    assert_eq!(load_written(&stack)["services"]["db"]["deploy"]["replicas"], 2);

    let shared = "c".repeat(64);
    let services = ["db", "web"].map(|service| container("shop", service, with_volume(&shared)));
    let stack = plan_stack(&host(services.to_vec()));
    assert_eq!(stack.volumes.len(), 1);
    let written = load_written(&stack);
    assert_eq!(written["services"]["web"]["volumes"][0]["source"], "anonymous-cccccccccccc");
}

#[test]
fn a_volume_on_a_device_is_declared_again_and_not_copied() {
    let mut host = host(vec![container("shop", "db", with_volume("shop_data"))]);
    let options = json!({"type": "none", "o": "bind", "device": "/srv/data"});
    host.volumes[0].options = read(options.clone());
    let stack = plan_stack(&host);
    assert!(stack.volumes.is_empty());
    assert_eq!(load_written(&stack)["volumes"]["data"]["driver_opts"], options);
}

#[test]
fn a_single_container_moves_and_a_tool_for_docker_stays() {
    let mut single =
        container("shop", "web", json!({"Name": "/My.Site", "HostConfig": {"NetworkMode": "bridge"}}));
    // An image that Compose has built leaves these labels.
    single["Config"]["Labels"] =
        json!({"com.docker.compose.project": "shop", "com.docker.compose.service": "web"});
    single["NetworkSettings"]["Networks"] = json!({"bridge": {}});
    let tool = container("tools", "update", json!({"Config": {"Image": "containrrr/watchtower"}}));
    let old = container("old", "web", json!({"State": {"Running": false}}));
    let plan = plan_named(&host(vec![single, tool, old]), &[]);
    assert_eq!(list_groups(&plan), [["my-site"]], "{plan}");
    assert_eq!(load_written(&plan.groups[0].stacks[0])["services"]["my-site"]["network_mode"], "bridge");
    assert_eq!(plan.groups[0].stacks[0].notes, [""; 0], "the written file has no warning");
    let text = plan.to_string();
    assert!(text.contains("tools-update-1: it is Watchtower"), "{text}");
    assert!(text.contains("old: none of its containers runs"), "{text}");
}

#[test]
fn unsafe_hosts_and_projects_are_refused_by_name() {
    let plain = host(vec![container("shop", "db", with_volume("shop_data"))]);
    let check = |change: &dyn Fn(&mut wharf_adopt::Host), part: &str| {
        let mut host = plain.clone();
        change(&mut host);
        assert_mentions(&plan_named(&host, &[]).refusals, part);
    };
    check(&|host| host.info.security_options.push("name=userns".into()), "uses user namespaces");
    check(&|host| host.info.security_options.push("name=rootless".into()), "is rootless");
    check(&|host| host.volumes[0].driver = "rexray".into(), "needs the plugin rexray");
    check(&|host| host.networks[0].driver = "macvlan".into(), "has the driver macvlan");
    check(&|host| host.containers[0].host_config.auto_remove = true, "without --rm");
    check(
        &|host| {
            host.volume_usage.insert("shop_data".to_owned(), Usage { bytes: 10 << 30, last_write: None });
            host.free_bytes = Some(10 << 30);
        },
        "needs 10.5GiB for the copies",
    );
    let tool = |fields: Value| {
        let mut tool = container("tools", "update", fields);
        tool["Config"]["Image"] = json!("containrrr/watchtower");
        read::<wharf_adopt::api::Container>(tool)
    };
    check(&|host| host.containers.push(tool(with_volume("shop_data"))), "uses the volume shop_data");
    check(
        &|host| host.containers.push(tool(json!({"Config": {"Cmd": ["--revive-stopped"]}}))),
        "starts stopped",
    );
}

#[test]
fn a_refused_project_stays_unless_it_is_named() {
    let host = host(vec![
        container("blog", "web", json!({"State": {"Restarting": true}})),
        container("shop", "web", json!({})),
    ]);
    let plan = plan_named(&host, &[]);
    assert_eq!(list_groups(&plan), [["shop"]]);
    assert!(plan.refusals.is_empty() && plan.blocked[0].reason.contains("keeps failing"), "{plan}");
    assert!(plan.to_string().starts_with("Cannot move yet:\n  blog: "), "{plan}");
    assert_mentions(&plan_named(&host, &["blog", "shop"]).refusals, "blog-web-1 keeps failing");
}
