//! Tests of files that were written for Docker Compose or Swarm, and rely on how these read them.

use crate::common::{Files, load_all, load_diagnostics, load_project};
use wharf_compose::{Loaded, NetworkMode};

fn load(text: &str) -> Loaded {
    load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"])
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the warnings as text.
fn warnings(loaded: &Loaded) -> String {
    loaded.warnings.iter().map(|warning| format!("{warning}\n")).collect()
}

#[test]
fn scalars_become_the_text_that_docker_compose_passes_on() {
    let loaded = load(
        "services:
  shop:
    image: a
    environment: {DEBUG: True, VERSION: 1.10, ON: on, QUOTED: 'True', JSON: '${JSON:-{\"a\":{}}}'}
    labels: {enabled: TRUE}",
    );
    let shop = &loaded.project.services["shop"];
    let environment: Vec<_> =
        shop.container.environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(environment, ["DEBUG=true", "JSON={\"a\":{}}", "ON=on", "QUOTED=True", "VERSION=1.10"]);
    assert_eq!(shop.container.labels["enabled"], "true");
    // Docker Compose passes on another text only for the version.
    assert_eq!(loaded.warnings.len(), 1);
    assert!(
        warnings(&loaded)
            .contains("environment.VERSION: stays 1.10, but Docker Compose changes this number to 1.1")
    );
}

#[test]
fn a_whole_number_can_have_a_point() {
    let write = |number: &str| format!("services: {{a: {{image: a, deploy: {{replicas: {number}}}}}}}");
    for number in ["20.0", "20.", "2e1", "2.0E+1"] {
        assert_eq!(load_project(&write(number)).services["a"].deploy.replicas, Some(20), "{number}");
    }
    for number in ["2.5", "1e99", ".inf", "089"] {
        assert!(load_diagnostics(&write(number)).contains("expected a whole number"), "{number}");
    }
}

#[test]
fn an_extra_host_can_have_several_addresses() {
    let write = |host: &str| format!("services: {{a: {{image: a, extra_hosts: ['{host}']}}}}");
    let project = load_project(&write("db=192.0.2.7,[2001:db8::8]"));
    let hosts = &project.services["a"].container.extra_hosts;
    let hosts = Vec::from_iter(hosts.iter().map(|(name, address)| format!("{name} {address}")));
    assert_eq!(hosts, ["db 192.0.2.7", "db 2001:db8::8"]);
    assert!(load_diagnostics(&write("db=192.0.2.7,b")).contains("is not an IP address"));
}

#[test]
fn project_names_in_files_are_normalised() {
    for (name, expected) in [("myShop", "myshop"), ("My Shop!", "myshop"), ("_a.b", "ab")] {
        assert_eq!(load_project(&format!("name: {name}\nservices: {{a: {{image: a}}}}")).name, expected);
    }
}

#[test]
fn node_attributes_are_not_case_sensitive_and_every_node_can_replace_a_manager() {
    let loaded = load(
        "services:
  db: {image: a, deploy: {placement: {constraints: ['node.Labels.Disk == ssd', 'Node.Hostname!=a1']}}}
  proxy: {image: a, deploy: {placement: {constraints: [node.role == manager, node.role != worker, node.role == worker]}}}",
    );
    let constraints = |service: &str| -> Vec<String> {
        let placement = &loaded.project.services[service].deploy.placement;
        placement.constraints.iter().map(ToString::to_string).collect()
    };
    assert_eq!(constraints("db"), ["node.labels.Disk==ssd", "node.hostname!=a1"]);
    assert_eq!(constraints("proxy"), ["node.role==worker"]);
    assert!(warnings(&loaded).contains("constraints[0]: has no effect"), "{}", warnings(&loaded));
}

#[test]
fn container_names_are_host_names() {
    let loaded = load(
        "services:
  db: {image: a, container_name: shop-db, networks: {back: {aliases: [sql]}, front: }}
  app: {image: a, container_name: app}
  other: {image: a, container_name: app}
networks: {back: , front: }",
    );
    let aliases = |service: &str| -> Vec<String> {
        let NetworkMode::Networks(networks) = &loaded.project.services[service].network else { panic!() };
        networks.values().map(|network| network.aliases.join(" ")).collect()
    };
    assert_eq!(aliases("db"), ["sql shop-db", "shop-db"]);
    // The own name needs no alias, and the name of another service belongs to that one.
    assert_eq!((aliases("app"), aliases("other")), (vec![String::new()], vec![String::new()]));
    assert!(warnings(&loaded).contains("other.container_name: has no effect"), "{}", warnings(&loaded));
}

#[test]
fn requested_ipv6_addresses_and_image_mounts_cause_warnings() {
    let loaded = load(
        "services:
  vpn:
    image: a
    networks: {wg: {ipv4_address: 10.42.42.42, ipv6_address: 'fd00:42::2a'}}
    volumes: [{type: image, source: themes:2, target: /themes, image: {subpath: a}}, 'data:/data']
networks: {wg: {enable_ipv6: true, ipam: {config: [{subnet: 10.42.42.0/24}, {subnet: 'fd00:42::/64'}]}}}
volumes: {data: }",
    );
    assert_eq!(loaded.project.services["vpn"].volumes.len(), 1);
    let warnings = warnings(&loaded);
    for part in ["ipv6_address: has no effect", "volumes[0]: is left out"] {
        assert!(warnings.contains(part), "{warnings}");
    }
}

#[test]
fn keys_of_swarm_are_found() {
    let has_keys = |deploy: &str| {
        load(&format!(
            "services:
  db: {{image: a, deploy: {{{deploy}}}}}"
        ))
        .has_swarm_keys
    };
    for deploy in [
        "resources: {limits: {cpus: 1}}",
        "x-wharf-scale: {max: 2, cpus: 1}",
        "x-wharf-canary: 10%",
        "placement: {x-wharf-priority: 1}",
    ] {
        assert!(!has_keys(deploy), "{deploy}");
    }
    for deploy in ["replicas: 2", "placement: {x-wharf-priority: 1, max_replicas_per_node: 1}"] {
        assert!(has_keys(deploy), "{deploy}");
    }
}

#[test]
fn messages_show_no_value_of_an_env_file() {
    for (settings, env, expected) in [
        ("environment: ['PW:${PW}']", "PW=s3cret", "is ignored"),
        ("environment: 'PW=${PW}'", "PW=s3cret", "found the string \"PW=${PW}\""),
        ("environment: ['PW: ${PW}']", "PW=s3cret", "write PW=${PW}"),
        ("environment: [{PW: '${PW}'}]", "PW=s3cret", "write \"PW=${PW}\""),
        ("healthcheck: {test: [CMD-SHELL, check, '-p${PW}']}", "PW=s3cret", "only the first entry"),
        ("user: a", "export PW=s3cret$UNSET", "| export PW=…"),
        ("user: a", "PW=\"s3cret", "| PW=…"),
        ("user: a", "PW=ab${s3cret!}cd", "malformed expression"),
        ("user: a", "PW=\ns3cret!", "2 | …"),
        ("user: a", "KEY=a\ns3cret+def/ghi==", "2 | …"),
    ] {
        let text = format!("services:\n  shop:\n    image: a\n    {settings}\n");
        let loaded =
            load_all(&Files::new([("compose.yaml", text.as_str()), (".env", env)]), &["compose.yaml"]);
        let printed = loaded.map_or_else(|errors| errors, |loaded| warnings(&loaded));
        assert!(printed.contains(expected) && !printed.contains("s3cret"), "{printed}");
    }
}
