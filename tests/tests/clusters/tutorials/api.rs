//! Follows the page about the API with `grpcurl` and Python, at a controller that is not the leader.

use super::{
    FILES, assert_contains,
    reader::{Computer, Reader},
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_tests::{Cluster, Options, import_busybox};

/// Computer with `grpcurl` and Python's libraries.
struct Workstation<'a> {
    cluster: &'a Cluster,
    controller: String,
}

impl Computer for Workstation<'_> {
    fn create_bash(&self) -> Command {
        let tools = format!("{FILES}/../../target/api-clients");
        assert!(Path::new(&tools).exists(), "deploy/test all creates {tools}");
        let mut bash = self.cluster.create_bash();
        let path = bash.get_envs().find(|(name, _)| *name == "PATH").unwrap().1.unwrap();
        let path = format!("{tools}/grpcurl/bin:{tools}/python/bin:{}", path.to_str().unwrap());
        bash.env("PATH", path).env("CONTROLLER", &self.controller);
        for name in ["grpc_proxy", "http_proxy", "https_proxy", "HTTPS_PROXY"] {
            bash.env_remove(name);
        }
        bash
    }

    fn find_directory(&self) -> PathBuf {
        self.cluster.find_directory()
    }

    fn find_public_registry(&self) -> Option<String> {
        self.cluster.find_public_registry()
    }
}

fn add_images(cluster: &Cluster) {
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    let base = import_busybox(cluster, "1");
    for tag in ["1.27-alpine", "1.28-alpine"] {
        let dockerfile =
            format!("FROM {base}\nENV VERSION={tag}\nSTOPSIGNAL SIGKILL\nCMD [\"sleep\", \"1d\"]");
        let built =
            cluster.run_with_input(&["build", "-t", &format!("nginx:{tag}"), "-"], dockerfile.as_bytes());
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    }
}

#[test]
fn programs_in_other_languages_deploy_with_a_token() {
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::with_real_timeouts() });
    add_images(&cluster);
    let controller = cluster.controller_addresses().remove((cluster.leader() + 1) % 3);
    let computer = Workstation { cluster: &cluster, controller };
    let read_authority = format!("jq -r .ca_pem {}", cluster.path("admin.json"));
    let protos = format!("{FILES}/../../proto/proto");
    let replacements = [
        ("sudo cat /var/lib/wharf/controller/identity/ca.pem", read_authority.as_str()),
        ("/usr/share/wharf/proto", protos.as_str()),
    ];
    let mut reader = Reader::open(&computer, "docs/api.md", &replacements);

    reader.follow("Log in with a token");
    let printed = reader.follow("Apply, scale, list and watch");
    for expected in ["create shop/web", "shop/web needs 3", "shop/web runs 3"] {
        assert_contains(&printed, expected);
    }
    let printed = reader.follow("The same in Python");
    for expected in ["update shop/web", " running ", "nginx:1.28-alpine@sha256:"] {
        assert_contains(&printed, expected);
    }
    let audit = cluster.run_line("audit");
    assert!(audit.lines().any(|line| line.contains("stack.apply") && line.contains("robot")), "{audit}");

    let grpcurl = "grpcurl -cacert ca.pem -authority controller.wharf.internal";
    assert_contains(
        &reader.run(&format!("{grpcurl} -cert cert.pem -key key.pem $CONTROLLER list")),
        "ControlApi",
    );
    assert_contains(&reader.run(&format!("! {grpcurl} $CONTROLLER list")), "Unauthenticated");
    check_refusals(&reader);
    assert_eq!(cluster.run_line("get stacks -o name").lines().count(), 1);
}

fn check_refusals(reader: &Reader<'_>) {
    let refuse = |text: &str, options: &str, expected: &[&str]| {
        fs::write(reader.directory.join("refused.yaml"), text).unwrap();
        let request = format!("{{request_id: $id, compose: {{text: $text}}, {options}}}");
        let printed = reader.run(&format!(
            "! jq -n --arg id $(openssl rand -base64 16) --rawfile text refused.yaml '{request}' | sh call.sh ApplyStack"
        ));
        for part in expected {
            assert_contains(&printed, part);
        }
    };
    let write = |stack: &str, settings: &str| {
        format!("name: {stack}\nservices:\n  web: {{image: 'nginx:1.28-alpine', {settings}}}\n")
    };
    let consent = "accepts_loss: true";
    refuse(&write("shop", "imgae: a"), consent, &["InvalidArgument", "line 3, column "]);
    refuse(
        &write("shop", "env_file: /etc/hostname"),
        consent,
        &["InvalidArgument", "only this file was sent"],
    );
    refuse(&write("shop", "user: '${PATH:?is not given}'"), consent, &["InvalidArgument", "is not given"]);
    refuse(&"#".repeat((1 << 20) + 1), consent, &["InvalidArgument", "larger than 1 MiB"]);
    refuse(&write("blog", "init: true"), consent, &["PermissionDenied"]);
    refuse(&write("shop", "privileged: true"), consent, &["PermissionDenied", "privileged"]);
    refuse(&write("shop", "init: true"), "accepts_loss: true, expected_version: 0", &["Aborted"]);
    refuse(&write("shop", "init: true"), "spec: {name: \"shop\"}", &["cannot be combined"]);
}
