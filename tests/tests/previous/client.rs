//! The previous client with an upgraded cluster.

use crate::{
    programs::{TIMEOUT, find_previous, start_previous, upgrade_cluster},
    shop::{read_file, write_file, write_project},
};
use std::fs;
use wharf_tests::{import_busybox, wait_until};

const STACK: &str = "
name: site
services:
  web:
    build: .
    command: [sh, -c, 'echo started; exec sleep 1h']
    stop_signal: SIGKILL
    volumes: ['data:/data', './html:/www:ro']
    secrets: [password]
    deploy: {update_config: {monitor: 0s}}
volumes:
  data:
secrets:
  password: {file: ./password}
";

#[test]
fn the_previous_client_manages_an_upgraded_cluster() {
    let mut cluster = start_previous(1, 1);
    upgrade_cluster(&mut cluster);
    cluster.use_programs(find_previous());

    let image = import_busybox(&cluster, "1");
    let files = [
        ("compose.yaml", STACK),
        ("Dockerfile", &format!("FROM {image}\nRUN echo built >/built\n")),
        ("html/page", "first"),
        ("password", "open sesame"),
    ];
    let file = write_project(&cluster, "site", &files);
    cluster.run_line(&format!("apply --yes --build -f {file}"));
    assert_eq!(cluster.run_line("exec site/web cat /built /run/secrets/password"), "built\nopen sesame");
    wait_until(
        "the log arrives",
        TIMEOUT,
        || cluster.run_line("logs site/web"),
        |log| log.contains("started"),
    );
    assert!(cluster.run_line("top site/web").contains("sleep"));
    assert!(cluster.run_line("describe site/web").contains("/www"));
    assert_eq!(cluster.run_err(&["run", "--rm", &image, "sh", "-c", "exit 7"]).0, 7);

    write_project(&cluster, "site", &[("html/page", "second")]);
    cluster.run_line(&format!("apply --yes -f {file}"));
    assert_eq!(read_file(&cluster, "site/web", "/www/page"), "second");
    cluster.run_line("rollout undo site/web");
    assert_eq!(read_file(&cluster, "site/web", "/www/page"), "first");
    cluster.run_line("update site/web --env LEVEL=debug --yes");
    assert!(cluster.run_line("exec site/web env").contains("LEVEL=debug"));

    cluster.run_ok(&["cp", &cluster.write_file("rows", "saved"), "site/web.1:/data/rows"]);
    cluster.run_line("volume snapshot site_data --name saved");
    write_file(&cluster, "site/web", "/data/rows", "changed");
    cluster.run_line("volume restore site_data --snapshot saved --yes");
    cluster.wait_for_running("site/web", 1, TIMEOUT);
    cluster.run_ok(&["cp", "site/web.1:/data/rows", &cluster.path("copy")]);
    assert_eq!(fs::read_to_string(cluster.path("copy")).unwrap(), "saved");

    cluster.run_line("scale site/web=2");
    cluster.wait_for_running("site/web", 2, TIMEOUT);
    cluster.run_line("down site --volumes --yes");
    assert_eq!(cluster.run_line("get services -o name"), "");
}
