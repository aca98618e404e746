//! `wharf adopt` on real dockerds, each of which shares its machine with an agent. The tests here have one
//! small project.

mod ending;
mod generated;
mod goal;
mod host;
mod interruptions;
mod rate_limit;
pub mod server;
mod swarm;
mod untrusted;

use crate::firewalls::Firewalls;
use server::{SHOP, Server};
use std::{fs, path::Path};
use wharf_tests::{Engine, Options, ledger::Writer, wait_for, wait_until};

#[test]
fn a_project_moves_with_its_volume_and_back() {
    let server = Server::start(Engine::Debian13);
    let writer = server.start_shop(SHOP);
    let before = server.list_containers(0);

    server.expect("adopt --plan", 0, &["Stack shop: web", "copies the volume shop_data"]);
    assert_eq!(server.list_containers(0), before);
    server.expect_nothing_on_wharf();
    assert!(!server.cluster.run_line("image ls").contains("ledger"));
    assert!(!server.cluster.agent_dirs(0).1.join("adoptions").exists());

    let printed = server.expect("adopt --yes", 0, &["shop: adopted"]);
    server.expect_shop_on_wharf(&writer);
    server.check_files_change_nothing(&printed, 1);
    server.expect("adopt --yes", 0, &["shop: adopted already"]);

    server.expect("adopt --undo --yes", 0, &["shop: running in Docker"]);
    server.expect_shop_in_docker(&writer);
    server.expect_nothing_on_wharf();
    let entries = fs::read_dir(server.cluster.path("dockerd-a1/data/volumes/shop_data")).unwrap().flatten();
    let kept = entries.map(|entry| entry.path()).filter(|path| path.join("log").exists());
    assert_eq!(kept.count(), 2, "Docker's former data stays beside the present one");
    assert!(printed.contains("keeps its files"), "{printed}");
}

#[test]
fn an_adoption_closes_no_port_that_passed_ufw_under_docker() {
    let server = Server::start(Engine::Debian13);
    let firewalls = Firewalls::prepare(&server.cluster);
    firewalls.run("ufw --force enable");
    let writer = server.start_shop(SHOP);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    let describe = || format!("{:?}", server.cluster.list_problems());
    wait_until("the port is a problem", 60, describe, |text| text.contains("until you decide: 8000/tcp"));
    server.expect_shop_on_wharf(&writer);
}

#[test]
fn the_way_back_knows_what_has_become_of_the_data() {
    let mut server =
        Server::start_with(Options { controllers: 1, ..Options::with_real_timeouts() }, &[Engine::Debian13]);
    let text =
        "services: {web: {image: 'ledger:1', restart: always, volumes: [/data, ./data:/data-bound]}}\n";
    server.up("shop", text);
    server.expect("adopt --yes", 0, &["shop: adopted", "keeps its files"]);
    let line = "the anonymous volume of shop/web at /data on a1 gets the data of shop_web_data-1";
    server.expect("adopt --undo --plan", 0, &[line]);

    // The registry has this image already, under the name in the file.
    server.up("kv", "services: {web: {image: 'ledger:1', restart: always}}\n");
    server.expect("adopt kv --plan", 0, &["keeps its files"]);

    let apply = |text: &str| {
        server.write("shop/compose.yaml", text);
        server.run_in("shop", "apply --yes --timeout 60s")
    };
    let (code, printed) = apply(&format!("{text}volumes: {{dir.data: {{x-wharf-standby: {{}}}}}}\n"));
    assert!(code != 0 && printed.contains("is used in place, so it cannot have"), "{printed}");
    let (code, printed) = apply(&(text.replace("[/data,", "[new:/data,") + "volumes: {new: {}}\n"));
    assert_eq!(code, 0, "{printed}");
    server.expect("adopt --undo --yes", 1, &["shop/web now has the data of shop_new at /data"]);

    server.expect("down shop --yes", 0, &["kept volumes", "shop_web_data-1"]);
    server.expect("adopt shop", 0, &["shop runs nowhere", "wharf adopt --undo shop"]);
    server.expect("adopt --undo --yes", 1, &["shop_new stays in Wharf", "--yes does not accept"]);
    server.expect("volume rm shop_web_data-1 --yes", 0, &[]);
    server.expect("adopt --undo --plan", 0, &["shop_web_data-1 no longer exists"]);

    server.cluster.kill_agent(0);
    let is_down = || server.cluster.run_line("get nodes").contains("down").then_some(());
    wait_for("the node is down", 60, is_down);
    for line in ["adopt --undo shop --plan", "adopt --plan"] {
        server.expect(line, 1, &["node a1 does not answer"]);
    }
}

#[test]
fn debian_12_revives_nothing_and_gets_pruned_containers_back() {
    check_engine(Engine::Debian12, "system prune --force --volumes --all");
}

#[test]
fn containerds_store_revives_nothing_and_gets_pruned_containers_back() {
    check_engine(Engine::ContainerdStore, "system prune --force --volumes --all");
}

/// Adopts a project with a built image, an anonymous volume and a directory, and gives it back after `prune`.
fn check_engine(engine: Engine, prune: &str) {
    let mut server = Server::start(engine);
    server.write("shop/Dockerfile", "FROM ledger:1\nCOPY Dockerfile /built\n");
    let text = SHOP.replace("image: ledger:1", "build: .");
    let text = text.replace("[data:/data]", "[data:/data, /data-anonymous, ./data:/data-bound]");
    let writer = server.start_shop(&text);
    let check_mounts = |server: &Server, writer: &Writer| {
        writer.check(|| server.read(0, 8000, "/data-anonymous/log"));
        writer.check(|| fs::read_to_string(server.cluster.path("shop/data/log")).expect("read the log"));
        assert!(server.read(0, 8000, "/built").starts_with("FROM"));
    };

    let container = server.dockerds[0].run_line("ps --quiet");
    let printed = server.expect("adopt --yes", 0, &["copies the anonymous volume", "/shop/data in place"]);
    server.check_files_change_nothing(&printed, 1);
    // dockerd answers only after it has started the containers that restart always.
    server.dockerds[0].reboot();
    server.expect_shop_on_wharf(&writer);
    let line = format!("inspect -f {{{{.HostConfig.RestartPolicy.Name}}}} {}", container.trim());
    let state = server.dockerds[0].run_line(&line);
    assert_eq!(state.trim(), "no");
    assert_eq!(server.find_problem("docker-revived"), None, "the agent had to stop the container");
    check_mounts(&server, &writer);

    server.dockerds[0].run_line(prune);
    wait_for_placeholder(&server, "shop-web-1");
    let list_images = || server.dockerds[0].run_line("image ls --format {{.Repository}}");
    let images = list_images();
    assert!(!images.contains("ledger") && !images.contains("shop"), "the prune has freed no space: {images}");
    server.expect("adopt --undo --yes", 0, &["shop: running in Docker"]);
    server.expect_shop_in_docker(&writer);
    check_mounts(&server, &writer);
    assert!(!list_images().contains("adopted-by-wharf"));
}

/// Waits until Docker has no container but the placeholder that the agent creates after a prune. Its image
/// is not compared, because the same prune can remove that while the placeholder is created.
fn wait_for_placeholder(server: &Server, name: &str) {
    let list = || server.dockerds[0].run_line("ps --all --format {{.Names}}");
    wait_until("the placeholder returns", 30, list, |names| names.trim() == name);
}

/// Starts the project `jobs` in Docker. That takes a prune while the agent is down.
fn revive_jobs(server: &mut Server) {
    server.cluster.kill_agent(0);
    server.dockerds[0].run_line("container prune --force");
    let output = server.compose("jobs", "up --detach");
    assert!(output.status.success(), "{output:?}");
    server.cluster.start_agent(0);
}

#[test]
fn a_revived_container_is_stopped_and_is_a_critical_problem() {
    let mut server = Server::start(Engine::Debian13);
    let text = "services: {worker: {image: 'ledger:1', restart: always, volumes: [data:/data]}}\n\
                volumes: {data: {}}\n";
    server.up("jobs", text);
    server.expect("adopt --yes", 0, &["jobs: adopted"]);
    let task = server.cluster.wait_for_running("jobs/worker", 1, 30).remove(0);

    // A cron job would do this. Docker itself refuses, so there is no second writer even for a moment.
    for line in ["up --detach", "up --detach --force-recreate", "down", "up --detach"] {
        let output = server.compose("jobs", line);
        assert_eq!(output.status.success(), line == "down", "{line}: {output:?}");
    }
    // Another cron job would do this.
    server.dockerds[0].run_line("system prune --force");
    wait_for_placeholder(&server, "jobs-worker-1");
    let output = server.compose("jobs", "up --detach");
    assert!(!output.status.success(), "{output:?}");
    assert_eq!(server.find_problem("docker-revived"), None);

    revive_jobs(&mut server);
    let problem = wait_for("the revival is a problem", 30, || server.find_problem("docker-revived"));
    assert_eq!(problem["severity"], "critical", "{problem}");
    assert!(problem["reason"].to_string().contains("docker rm jobs-worker-1"), "{problem}");
    wait_for("the agent stops it", 30, || server.list_containers(0).is_empty().then_some(()));
    server.dockerds[0].run_line("rm jobs-worker-1");
    wait_for("the problem ends", 30, || server.find_problem("docker-revived").is_none().then_some(()));
    assert_eq!(server.cluster.wait_for_running("jobs/worker", 1, 30)[0].id, task.id);

    // The other remedy lets Docker have the project.
    revive_jobs(&mut server);
    let problem = wait_for("the revival is a problem again", 30, || server.find_problem("docker-revived"));
    assert!(problem["remedies"].to_string().contains("wharf adopt --undo"), "{problem}");
    server.expect("adopt --undo --yes", 0, &["jobs: running in Docker"]);
    wait_for("the undo ends it", 30, || server.find_problem("docker-revived").is_none().then_some(()));
    assert_eq!(server.list_containers(0).len(), 1);
}

#[test]
fn a_stack_that_stays_unhealthy_returns_to_docker() {
    let server = Server::start(Engine::Debian13);
    // Only Wharf sets this variable.
    let check = "CMD-SHELL, 'test -z $$WHARF_TASK_NAME'";
    let writer = server.start_shop(&SHOP.replace("CMD, test, -e, /bin/ledger", check));
    let expected = ["shop/web", "shop: not adopted, and running in Docker as before"];
    server.expect("adopt --yes --timeout 20s", 1, &expected);
    server.expect_shop_in_docker(&writer);
    server.expect_nothing_on_wharf();
}

#[test]
fn an_abandoned_adoption_is_a_critical_problem_and_can_be_undone() {
    let server = Server::start(Engine::Debian13);
    // The container ignores this signal, so its stop leaves time to kill the client.
    let slow = "restart: always\n    stop_signal: SIGWINCH\n    stop_grace_period: 10s";
    let writer = server.start_shop(&SHOP.replace("restart: always", slow));
    let mut client = server.spawn(".", "adopt --yes");
    wait_for("the stop begins", 60, || {
        assert!(!client.has_exited(), "the command has ended");
        client.output().contains("stopping shop in Docker").then_some(())
    });
    client.kill();

    let find_incomplete = || server.find_problem("adoption-incomplete");
    let problem = wait_for("the outage is a problem at once", 5, find_incomplete);
    assert!(problem["remedies"].to_string().contains("wharf adopt --undo shop"), "{problem}");
    let status = server.run_in(".", "status").1;
    assert!(status.contains("is not complete") && !status.contains("all right"), "{status}");
    let problem = wait_for("the standstill is a problem", 45, || server.find_problem("adoption-stalled"));
    assert_eq!(problem["severity"], "critical", "{problem}");
    server.expect("adopt --undo --yes", 0, &["shop: running in Docker"]);
    server.expect_shop_in_docker(&writer);
    wait_for("the problem ends", 30, || server.find_problem("adoption-stalled").is_none().then_some(()));
    wait_for("the other one ends", 30, || find_incomplete().is_none().then_some(()));
}

#[test]
fn what_is_unsafe_is_refused_before_anything_stops() {
    let options = Options { controllers: 1, agent_disk_size: Some(128 << 20), ..Options::default() };
    let server = Server::start_with(options, &[Engine::Debian13, Engine::UserNamespaces]);
    let dockerd = &server.dockerds[0];
    dockerd.run_line("run --detach --name large -v large:/data ledger:1");
    dockerd.run_line("exec large dd if=/dev/zero of=/data/file bs=1M count=150");
    dockerd.run_line("run --detach --name fleeting --rm ledger:1");
    dockerd.run_line("tag ledger:1 containrrr/watchtower");
    dockerd.run_line("run --detach --name updater containrrr/watchtower");
    server.dockerds[1].run_line("run --detach --name remapped ledger:1");
    let before = [0, 1].map(|node| server.list_containers(node));

    for (project, reason) in [
        ("large", "for the copies, but has"),
        ("fleeting", "start it again without --rm"),
        ("updater", "it is Watchtower"),
        ("remapped", "Docker on a2 uses user namespaces"),
        ("unknown", "Docker has no project unknown"),
    ] {
        server.expect(&format!("adopt {project} --yes"), 1, &[reason, "nothing was changed"]);
    }
    // This size is free, but only by using the reserve.
    dockerd.run_line("exec large dd if=/dev/zero of=/data/file bs=1M count=113");
    server.expect("adopt large --plan", 1, &["for the copies, but has room for"]);
    assert_eq!([0, 1].map(|node| server.list_containers(node)), before);
    server.expect_nothing_on_wharf();
    assert!(!Path::new(&server.cluster.path("adopted")).exists());
}
