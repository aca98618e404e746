//! A user who is no admin builds, names and pushes images, with `wharf`, with `docker`, and directly at the
//! registry.

use std::{fs, process::Output};
use wharf_tests::{Cluster, Docker, Options, import_busybox, wait_until};

/// User with the role `deploy:shop`.
struct Ann<'a> {
    cluster: &'a Cluster,
    docker: Docker<'a>,
}

impl Ann<'_> {
    fn wharf(&self, line: &str) -> Output {
        let mut command = self.cluster.client_command(&split(line));
        command
            .env("WHARF_CONFIG_DIR", self.cluster.path("ann"))
            .env("DOCKER_CONFIG", self.cluster.path("docker"));
        command.output().expect("nsenter can be run")
    }

    fn docker(&self, line: &str) -> Output {
        self.docker.command(&split(line)).env("DOCKER_CONTEXT", "ann").output().expect("nsenter can be run")
    }
}

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn succeed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("the output is UTF-8").trim().to_owned()
}

#[track_caller]
fn refuse(output: Output, reason: &str) {
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success() && text.contains(reason), "{text}");
}

#[test]
fn a_user_writes_only_the_images_of_the_own_stacks() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let registry = cluster.registry_address();
    cluster.run_ok(&["registry", "set", &registry, "--cache", "--default"]);
    let base = import_busybox(&cluster, "1");
    let file = cluster.path("ann.json");
    cluster.run_ok(&["user", "add", "ann", "--role", "deploy:shop", "--context-file", &file]);
    let ann = Ann { cluster: &cluster, docker: cluster.docker().with_buildkit() };
    succeed(ann.wharf(&format!("context add {file}")));
    succeed(ann.wharf(&format!("context set ann --registry {registry}")));
    succeed(ann.wharf("context docker --as ann"));

    let shop = cluster.path("shop");
    fs::create_dir(&shop).expect("a directory can be created");
    cluster.write_file(
        "shop/Dockerfile",
        &format!("FROM {base}\nRUN echo built >/built\nCMD [\"cat\", \"/built\"]\n"),
    );
    cluster.write_file("shop/compose.yaml", "services: {web: {build: .}}");
    cluster.write_file(
        "shop/stack.yaml",
        "name: shop\nservices: {api: {build: ., command: sleep 1000, init: true}}",
    );
    cluster.write_file("shop/host", &format!("FROM {base}\nRUN --network=host true\n"));
    use_docker(&ann, &shop);
    use_wharf(&ann, &shop, &base);
    use_registry(&ann, &registry);
}

fn use_docker(ann: &Ann<'_>, shop: &str) {
    let admin = &ann.docker;
    let printed =
        succeed(ann.docker(&format!("compose --project-directory {shop} up --build --no-log-prefix")));
    assert!(printed.contains("built"), "{printed}");
    succeed(ann.docker(&format!("compose --project-directory {shop} down")));
    refuse(ann.docker(&format!("build -t blog-web {shop}")), "you may not write blog-web");
    refuse(ann.docker("tag shop-web base"), "push:base");

    // An archive gives no names that the user could not give.
    admin.run_ok(&["tag", "shop-web", "base"]);
    let own = format!("{shop}.tar");
    let foreign = format!("{shop}-base.tar");
    succeed(ann.docker(&format!("save -o {own} shop-web")));
    succeed(ann.docker(&format!("save -o {foreign} base")));
    refuse(ann.docker("rmi base"), "you may not write base");
    assert_eq!(succeed(ann.docker("rmi shop-web")), "Untagged: shop-web:latest");
    assert_eq!(succeed(ann.docker(&format!("load -i {own}"))), "Loaded image: shop-web:latest");
    admin.run_ok(&["rmi", "base"]);
    refuse(ann.docker(&format!("load -i {foreign}")), "you may not write base");
    assert_eq!(admin.run_ok(&["images", "-q", "base"]), "");

    refuse(admin.run(&["build", "-f", &format!("{shop}/host"), shop]), "--allow network.host");
    refuse(ann.docker(&format!("build --network host {shop}")), "host-network");
}

fn use_wharf(ann: &Ann<'_>, shop: &str, base: &str) {
    succeed(ann.wharf(&format!("apply --yes --build -f {shop}/stack.yaml")));
    // The test reads the node's rules, and sends nothing to a metadata service.
    let blocks_metadata = || {
        let mut nft = ann.cluster.agent_host(0).command("nft");
        succeed(nft.arg("list set inet wharf0 no_metadata").output().expect("nft can be run"))
            .contains("elements")
    };
    assert!(blocks_metadata(), "the task of a user without a permit");
    refuse(ann.wharf(&format!("build -t blog/web {shop}")), "deploy:blog");
    refuse(ann.wharf(&format!("build -t shop/web --cache-to blog/cache {shop}")), "deploy:blog");
    // A build that is not pushed must not replace the node's copy of an image either.
    succeed(ann.wharf(&format!("build -t {base} -o type=oci,dest={shop}.oci {shop}")));
    let on_node = ann.cluster.docker_on_node(0);
    assert!(!on_node.run_ok(&["history", "--no-trunc", base]).contains("built"));

    // The node has this image already, because it has built it.
    let of_bank = format!("{}/bank/web", ann.cluster.registry_address());
    ann.cluster.run_ok(&["build", "-t", &of_bank, shop]);
    ann.cluster.apply(&format!(
        "name: bank\nservices: {{web: {{image: '{of_bank}', command: sleep 1000, init: true}}}}"
    ));
    ann.cluster.write_file("shop/foreign", &format!("FROM {base}\nCOPY --from={of_bank} /built /taken\n"));
    let from_bank = format!("build -t shop/web -f {shop}/foreign {shop}");
    refuse(ann.wharf(&from_bank), "pull:bank/web");
    ann.cluster.run_ok(&["permit", "add", "shop", "pull:bank/*"]);
    succeed(ann.wharf(&from_bank));

    let with_host_network = format!("build -t shop/web -f {shop}/host --allow network.host {shop}");
    refuse(ann.wharf(&with_host_network), "host-network");
    ann.cluster.run_ok(&["permit", "add", "shop", "host-network"]);
    succeed(ann.wharf(&with_host_network));
    succeed(ann.wharf("restart shop/api --detach"));
    wait_until("the next task has the permit", 60, blocks_metadata, |blocks| !blocks);
}

fn use_registry(ann: &Ann<'_>, registry: &str) {
    let cluster = ann.cluster;
    succeed(ann.wharf("image tag shop/web shop/web:2"));
    refuse(ann.wharf("image tag shop/web blog/web"), "deploy:blog");
    let token = cluster.run_ok(&["auth", "token", "add", "ci", "--role", "deploy:shop"]);
    let start_upload = |password: &str, repository: &str| {
        let login = format!("x:{}", password.trim());
        let url = format!("https://{registry}/v2/{repository}/blobs/uploads/");
        let mut curl = cluster.client_host().command("curl");
        curl.args(["-s", "-o", "/dev/null", "-w", "%{http_code}", "-X", "POST", "-u", &login, &url]);
        curl.args(["--cacert", &cluster.path("registry/identity/ca.pem")]);
        succeed(curl.output().expect("curl can be run"))
    };
    let password = succeed(ann.wharf("registry password"));
    for (password, removal) in [(password, "user rm ann"), (token, "auth token rm ci")] {
        assert_eq!(
            [start_upload(&password, "shop/web"), start_upload(&password, "blog/web")],
            ["202", "403"]
        );
        cluster.run_ok(&split(removal));
        wait_until(
            "the registry refuses the login",
            30,
            || start_upload(&password, "shop/web"),
            |status| status == "401",
        );
    }
}
