//! The upgrade of a whole cluster with data, under requests.

use crate::{
    ledger::{self, Ledger},
    office::{self, Office},
    output::list_facts,
    programs::{TIMEOUT, find_previous, list_containers, replace_agent, start_previous, upgrade_controllers},
    requests::Requests,
    shop::{self, Shop, read_file, wait_until_healthy, write_file},
};
use nix::sys::signal::Signal;
use wharf_tests::{Cluster, import_hello, program_directory, wait_until};

#[test]
fn an_upgrade_keeps_containers_requests_data_and_output() {
    let mut cluster = start_previous(3, 2);
    cluster.run_line(&format!("registry set {} --default --cache", cluster.registry_address()));
    let standby_host = cluster.add_host("standby", 21);
    let mut standby = cluster.start_standby_registry(&standby_host, "standby");
    let image = import_hello(&cluster, "1");
    let ledger = Ledger::create(&mut cluster, &image);
    let shop = Shop::create(&cluster, &image);
    let office = Office::create(&cluster, &image);
    shop.expect_data(&cluster);
    office.expect_data(&cluster);
    wait_for_registry_standby(&cluster);
    wait_until_healthy(&cluster);
    let facts = list_facts(&cluster, &shop.edited_file);
    let services = [&shop::SERVICES[..], &office::SERVICES, &[ledger::SERVICE]].concat();
    let containers = list_containers(&cluster, &services);
    assert_eq!(containers.len(), 10, "{containers:?}");
    let requests = Requests::start(&cluster);
    let (served, failed) = count_calls(&cluster);

    upgrade_controllers(&mut cluster);
    expect_no_plan(&mut cluster, &shop);
    for index in 0..2 {
        replace_agent(&mut cluster, index, program_directory());
    }
    standby.signal(Signal::SIGTERM);
    standby.wait();
    let _standby = cluster.start_standby_registry(&standby_host, "standby");
    cluster.restart_registry();
    wait_for_registry_standby(&cluster);
    wait_until_healthy(&cluster);

    assert_eq!(list_containers(&cluster, &services), containers, "containers were restarted");
    expect_no_plan(&mut cluster, &shop);
    for client in [find_previous(), program_directory()] {
        cluster.use_programs(client.clone());
        shop.expect_data(&cluster);
        office.expect_data(&cluster);
        // Some fields, such as the age of a standby's copy, return a moment after a restart.
        let list_missing =
            || Vec::from_iter(facts.difference(&list_facts(&cluster, &shop.edited_file)).cloned());
        wait_until(
            &format!("the client in {} prints all as before", client.display()),
            30,
            list_missing,
            Vec::is_empty,
        );
    }
    requests.expect_no_failure();
    let calls = count_calls(&cluster);
    assert!(calls.0 > served && calls.1 == failed, "calls by name: {calls:?}, before: ({served}, {failed})");
    assert_eq!(list_containers(&cluster, &services), containers, "containers were restarted later");

    office.expect_deployment(&cluster);
    expect_undo(&cluster);
    expect_handover(&cluster);
    ledger.expect_former_copy(&cluster);
    expect_restores(&mut cluster, &shop);
}

fn wait_for_registry_standby(cluster: &Cluster) {
    let read = || cluster.read_json(&["get", "registries"])[0].take();
    wait_until("the registry has a standby", TIMEOUT, read, |registry| registry["standbys"][0].is_string());
}

/// Returns how many requests from containers to the name `web` were served, and how many have failed.
fn count_calls(cluster: &Cluster) -> (usize, usize) {
    let log = cluster.run_line("logs shop/caller");
    (log.matches("served").count(), log.matches("failed").count())
}

/// Checks that the unchanged files plan no change with both clients.
fn expect_no_plan(cluster: &mut Cluster, shop: &Shop) {
    for client in [find_previous(), program_directory()] {
        cluster.use_programs(client.clone());
        let plan = cluster.run_ok(&["plan", "-f", &shop.file]);
        assert!(plan.contains("Nothing changes"), "the client in {}: {plan}", client.display());
    }
}

/// Checks that a change of the previous programs can be taken back, and that the image's volume stays.
fn expect_undo(cluster: &Cluster) {
    cluster.run_line("rollout undo shop/site");
    assert_eq!(cluster.run_line("exec shop/site cat /www/index.html /cache/page"), "draft/cache/page");
}

/// Checks that the standby, whose store the previous agent has created, takes over with old and new data.
fn expect_handover(cluster: &Cluster) {
    write_file(cluster, "shop/orders", "/data/new", "new");
    let standby = if cluster.running_tasks("shop/orders")[0].node == "a1" { "a2" } else { "a1" };
    cluster.run_line(&format!("volume move shop_orders --to {standby}"));
    assert_eq!(cluster.wait_for_running("shop/orders", 1, TIMEOUT)[0].node, standby);
    assert_eq!(cluster.run_line("exec shop/orders cat /data/orders /data/new"), "/data/ordersnew");
}

/// Restores the snapshot and the backups that the previous programs have made.
fn expect_restores(cluster: &mut Cluster, shop: &Shop) {
    for source in ["--snapshot old", "--backup latest"] {
        write_file(cluster, "shop/db", "/data/rows", "changed");
        cluster.run_line(&format!("volume restore shop_data {source} --yes"));
        cluster.wait_for_running("shop/db", 1, TIMEOUT);
        assert_eq!(read_file(cluster, "shop/db", "/data/rows"), "/data/rows", "{source}");
    }
    for index in 0..3 {
        cluster.kill_controller(index);
        cluster.delete_controller_data(index);
    }
    cluster.start_controller_with_args(0, &["--restore", &shop.backup]);
    // The task of the backup was replaced above, so a new one needs the secret and the volumes.
    let read =
        || cluster.run(&["exec", "shop/db", "cat", "/run/secrets/password", "/data/rows", "/project/rows"]);
    wait_until("the restored cluster runs the service", TIMEOUT, read, |output| {
        output.stdout == b"open sesame/data/rows/project/rows"
    });
}
