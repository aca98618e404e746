//! `wharf rollout undo` of a service and `wharf rollout history`, as a script without a terminal uses them.

use wharf_tests::{Cluster, Options, import_busybox};

fn write_stack(image: &str, password: &str, script: &str) -> String {
    format!(
        "name: shop
x-base: &base
  init: true
  restart: always
  stop_grace_period: 1s
  image: '{image}'
  deploy: {{update_config: {{monitor: 2s}}, rollback_config: {{monitor: 1s}}}}
services:
  db: {{<<: *base, command: [sh, -c, 'date >>/data/rows; exec sleep 1h'], volumes: ['data:/data']}}
  web: {{<<: *base, command: [sh, -c, '{script}'], environment: {{PASSWORD: {password}}}}}
volumes: {{data: }}
"
    )
}

#[test]
fn an_undo_shows_its_plan_and_guards_converted_data() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let [first, second] = ["1", "2"].map(|tag| import_busybox(&cluster, tag));
    cluster.apply(&write_stack(&first, "made-up-first", "sleep 1h"));
    cluster.apply(&write_stack(&second, "made-up-second", "sleep 1h"));

    for name in ["shop", "shop/web"] {
        for format in ["table", "wide", "json"] {
            let line = format!("rollout history {name} -o {format}");
            let hidden = cluster.run_line(&line);
            assert!(hidden.contains("PASSWORD") && !hidden.contains("made-up"), "{hidden}");
            assert!(format == "json" || hidden.contains("busybox 1 -> 2"), "{hidden}");
            let shown = cluster.run_line(&format!("{line} --show-values"));
            assert!(shown.contains("made-up-second"), "{shown}");
        }
    }

    // The cluster rolls this back, so the script's undo has nothing left to do.
    let file = cluster.write_file("failing.yaml", &write_stack(&second, "made-up-second", "exit 3"));
    cluster.run_err(&["apply", "--yes", "-f", &file]);
    assert!(cluster.run_line("rollout undo shop/web").contains("rolled back already"));
    cluster.wait_for_exit("status shop", 0, &[]);

    cluster.expect_refusal("rollout undo shop/db --yes", "wharf rollout undo shop/db --accept-loss");
    cluster.wait_for_output("exec shop/db cat /etc/version", &["2\n"]);
    let plan = cluster.run_line("rollout undo shop/db --accept-loss");
    assert!(plan.contains("converted"), "{plan}");
    cluster.wait_for_output("exec shop/db cat /etc/version", &["1\n"]);
}

#[test]
fn the_history_names_the_versions_behind_a_moved_tag() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let base = import_busybox(&cluster, "1");
    let image = format!("{}/app:latest", cluster.registry_address());
    std::fs::create_dir(cluster.path("app")).unwrap();
    for version in ["17.2", "17.4"] {
        let dockerfile = format!("FROM {base}\nLABEL org.opencontainers.image.version={version}\n");
        cluster.write_file("app/Dockerfile", &dockerfile);
        cluster.run_ok(&["image", "build", "--node", "a1", "-t", &image, &cluster.path("app")]);
        let file = cluster.write_file("stack.yaml", &write_stack(&image, "none", "sleep 1h"));
        let plan = cluster.run_ok(&["apply", "--yes", "--resolve-image", "always", "-f", &file]);
        assert_eq!(plan.contains("17.2 -> 17.4"), version == "17.4", "{plan}");
    }
    for name in ["shop", "shop/web"] {
        let history = cluster.run_line(&format!("rollout history {name} -o wide"));
        assert!(history.contains("app:latest 17.2") && history.contains("-> 17.4"), "{history}");
    }
}
