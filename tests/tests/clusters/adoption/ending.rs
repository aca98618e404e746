//! The two ends of an adoption, `--finish` and `--undo`, and what Wharf keeps until then.

use super::server::{SHOP, Server};
use std::{fs, os::unix::fs::MetadataExt, path::Path, process::Command};
use wharf_tests::{Engine, wait_for};

const MARKER: &str = "marker-7c1f09d2";
const SIMPLE: &str =
    "services: {web: {image: 'ledger:1', restart: always, volumes: [data:/data]}}\nvolumes: {data: {}}\n";

/// Returns the files below a directory that contain the marker.
fn find_marker(directory: &Path) -> String {
    assert!(directory.is_dir(), "{}", directory.display());
    let mut grep = Command::new("grep");
    let output =
        grep.args(["--recursive", "--files-with-matches", "--devices=skip", MARKER]).arg(directory).output();
    let output = output.expect("run grep");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_secret_reaches_its_task_but_not_the_disk_of_its_node() {
    let server = Server::start(Engine::Debian13);
    server.write("shop/token", MARKER);
    let text = SHOP.replace("restart: always", "restart: always\n    secrets: [token]");
    let _writer = server.start_shop(&format!("{text}secrets: {{token: {{file: ./token}}}}\n"));
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    assert_eq!(server.read(0, 8000, "/run/secrets/token"), MARKER);
    assert!(server.cluster.run_line("secret ls").contains("shop_token"));
    assert!(!find_marker(Path::new(&server.cluster.path("shop"))).is_empty());
    let data = server.cluster.agent_dirs(0).1;
    assert!(data.join("adoptions/shop.record").exists());
    assert_eq!(find_marker(&data), "");
}

#[test]
fn variables_are_recorded_only_for_root_and_only_for_the_way_back() {
    let server = Server::start(Engine::Debian13);
    server.up("blog", &SIMPLE.replace("restart: always", &format!("environment: [KEY={MARKER}]")));
    let records = server.cluster.agent_dirs(0).1.join("adoptions");
    server.expect("adopt --yes", 0, &["blog: adopted"]);
    assert_eq!(fs::metadata(records.join("blog.record")).unwrap().mode() & 0o077, 0);
    server.dockerds[0].run_line("container prune --force");
    server.expect("adopt --undo --yes", 0, &["blog: running in Docker"]);
    assert!(server.dockerds[0].run_line("exec blog-web-1 env").contains(MARKER));
    assert_eq!(find_marker(&records), "");

    server.expect("adopt --yes", 0, &["blog: adopted"]);
    assert_ne!(find_marker(&records), "");
    server.expect("adopt --finish --yes", 0, &["blog: finished"]);
    assert_eq!(find_marker(&records), "");
}

#[test]
fn an_adoption_is_open_until_dockers_side_is_removed() {
    let server = Server::start(Engine::Debian13);
    let text = SHOP.replace("[data:/data]", "[data:/data, logs:/logs, ./data:/data-bound]");
    let writer = server.start_shop(&text.replace("{data: {}}", "{data: {}, logs: {}}"));
    server.up("gone", &SIMPLE.replace("{web:", "{idle: {image: 'ledger:1', init: true}, web:"));
    // A task takes the files of the first container. The second gets no task.
    for line in [
        "exec shop-web-1 dd if=/dev/zero of=/moved count=1",
        "exec gone-idle-1 dd if=/dev/zero of=/notes count=1",
        "stop gone-idle-1",
    ] {
        server.dockerds[0].run_line(line);
    }
    server.expect("adopt --yes", 0, &["shop: adopted", "gone: adopted", "wharf adopt --finish"]);
    let status = || server.run_in(".", "status").1;
    wait_for("the notice", 15, || status().contains("wharf adopt --finish gone shop").then_some(()));
    server.expect("node rm a1 --force", 2, &["wharf adopt --undo shop", "wharf adopt --finish shop"]);

    // Docker now has the only copy of one volume, and newer files in another.
    server.expect("down gone --volumes --yes", 0, &[]);
    let dockerd = &server.dockerds[0];
    dockerd.run_line("run --rm --network none -v shop_logs:/logs ledger:1 touch /logs/late");
    dockerd.run_line("create --name other ledger:1");
    let before = dockerd.run_line("ps --all --quiet");
    let plan = [
        "volumes: shop_data",
        "gone-idle-1 stays, because Wharf lacks its own files",
        "shop_logs stays, because it has changed",
        "gone_data stays, because Wharf no longer",
    ];
    server.expect("adopt --finish --plan", 0, &plan);
    server.expect("adopt --finish", 2, &["Confirm with --yes"]);
    assert_eq!(dockerd.run_line("ps --all --quiet"), before);

    server.expect("adopt --finish --yes", 0, &["shop: finished", "gone: finished"]);
    let names = dockerd.run_line("ps --all --format {{.Names}}");
    assert!(
        names.lines().count() == 2 && names.contains("other") && names.contains("gone-idle-1"),
        "{names}"
    );
    let volumes = dockerd.run_line("volume ls --quiet");
    assert!(
        volumes.contains("gone_data") && volumes.contains("shop_logs") && !volumes.contains("shop_data"),
        "{volumes}"
    );
    server.expect_shop_on_wharf(&writer);
    writer.check(|| fs::read_to_string(server.cluster.path("shop/data/log")).unwrap());
    wait_for("the notice ends", 15, || (!status().contains("adopt --finish")).then_some(()));
    server.expect("adopt --undo --yes", 0, &["No project is adopted."]);
}

#[test]
fn a_reader_of_dockers_volume_holds_up_the_end_also_after_a_prune() {
    let server = Server::start(Engine::Debian13);
    server.up("blog", SIMPLE);
    server.expect("adopt --yes", 0, &["blog: adopted"]);
    let dockerd = &server.dockerds[0];
    dockerd.run_line("container prune --force");
    let directory = dockerd.run_line("volume inspect --format {{.Mountpoint}} blog_data");
    // This process now has the volume open, like a program for backups.
    let _reader = fs::File::open(directory.trim()).expect("open the volume");

    let expected = ["still reads the volume blog_data: end it", "nothing was changed", "--accept-loss"];
    server.expect("adopt --finish --yes", 1, &expected);
    assert!(dockerd.run_line("volume ls --quiet").contains("blog_data"));
    server.expect("adopt --finish --yes --accept-loss", 0, &["blog: finished"]);
    assert!(!dockerd.run_line("volume ls --quiet").contains("blog_data"));
}

#[test]
fn a_project_that_cannot_return_holds_up_no_other() {
    let server = Server::start(Engine::Debian13);
    server.write("rows/log", "");
    let options =
        format!("{{driver_opts: {{type: none, o: bind, device: {}}}}}", server.cluster.path("rows"));
    let writer = server.start_shop(&SHOP.replace("{data: {}}", &format!("{{data: {options}}}")));
    server.up("blog", SIMPLE);
    server.expect("adopt --yes", 0, &["shop: adopted", "blog: adopted"]);
    server.write("blog/compose.yaml", &SIMPLE.replace("data:/data", "new:/data").replace("{data:", "{new:"));
    let (code, printed) = server.run_in("blog", "apply --yes --timeout 60s");
    assert_eq!(code, 0, "{printed}");
    server.dockerds[0].run_line("system prune --force --all");

    let printed =
        server.expect("adopt --undo --yes", 1, &["shop: running in Docker", "blog/web now has the data"]);
    assert!(!printed.contains("shop_data stays in Wharf"), "{printed}");
    server.cluster.wait_for_running("blog/web", 1, 30);
    writer.check(|| server.dockerds[0].run_line("exec shop-web-1 cat /data/log"));
    assert_eq!(server.dockerds[0].run_line("inspect --format {{.Config.Image}} shop-web-1"), "ledger:1\n");
    let has_volume = || server.cluster.run_line("volume ls").contains("shop_data");
    wait_for("no empty volume stays", 30, || (!has_volume()).then_some(()));
}

#[test]
fn without_the_record_of_its_node_an_adoption_can_only_be_finished() {
    let mut server = Server::start(Engine::Debian13);
    server.up("blog", SIMPLE);
    server.expect("adopt --yes", 0, &["blog: adopted"]);
    server.cluster.kill_agent(0);
    fs::remove_file(server.cluster.agent_dirs(0).1.join("adoptions/blog.record")).unwrap();
    server.cluster.start_agent(0);
    server.cluster.wait_for_exit("adopt --undo --yes", 1, &["has lost its record", "nothing was changed"]);
    server.expect("adopt --finish --yes", 0, &["nothing but the record", "blog: finished"]);
    server.cluster.wait_for_running("blog/web", 1, 30);
    assert!(server.dockerds[0].run_line("volume ls --quiet").contains("blog_data"));
}
