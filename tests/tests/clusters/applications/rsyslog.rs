//! The log server of the manual, with Debian's rsyslog.

use wharf_tests::{Cluster, Options};

const PAGE: &str = include_str!("../../../../docs/log-server.md");

/// Returns a block of YAML on the page.
fn find_block(index: usize) -> &'static str {
    let blocks = PAGE.split("```yaml\n").skip(1);
    blocks.filter_map(|rest| rest.split("```").next()).nth(index).expect("the page has the block")
}

#[test]
fn the_logs_of_all_nodes_outlive_their_machines() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let archive = format!("{}/../target/applications/rsyslog.tar", env!("CARGO_MANIFEST_DIR"));
    let image = format!("{}/rsyslog:1", cluster.registry_address());
    cluster.run_ok(&["image", "load", &archive, &image]);
    // No test reaches Debian's image, so the build is replaced by the files of the same package.
    let (before, rest) = find_block(0).split_once("    build:").expect("the server is built");
    let (_, after) = rest.split_once("    command:").expect("its command follows");
    let placement = "deploy: {placement: {constraints: [node.hostname == a1]}}";
    cluster.apply(&format!("{before}    image: {image}\n    {placement}\n    command:{after}"));
    cluster.apply(&format!(
        "name: shop
{}    command: [sh, -c, 'while echo order of $$NODE; do sleep 1; done']
    environment: {{NODE: '{{{{.Node.Hostname}}}}'}}
    stop_signal: SIGKILL
    deploy: {{mode: global}}
",
        find_block(1).replace("nginx:1.27", &image)
    ));
    let search = "exec logs/rsyslog -- grep -r order /logs";
    cluster.wait_for_output(search, &["/shop_web.", "order of a1", "order of a2"]);
    cluster.kill_agent(1);
    cluster.run_line("node rm a2 --force --yes");
    assert!(cluster.run_line(search).contains("order of a2"));
}
