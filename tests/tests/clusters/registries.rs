//! Tests registries: one with a password, accounts in the cluster's registry, the cache, and a registry that
//! runs as a service. The cluster stores the password, and only nodes that need it receive it.
//! `PasswordRegistry` serves one image under every name. The client exits with 2 for wrong arguments, 4 if an
//! object does not exist, and 5 for conflicts.

use std::{fs, path::Path, process::Command};
use wharf_tests::{
    Cluster, Options, PasswordRegistry, busybox_rootfs, directory_contains, import_busybox,
    program_directory, wait_until,
};

const PASSWORD: &str = "hunter2-that-nobody-else-sees";

/// Returns a stack with a task on the node a1.
fn stack(name: &str, image: &str) -> String {
    format!(
        "name: {name}\nservices:\n  main:\n    image: {image}\n    command: [sleep, '1000000']\n    init: true\n    \
         stop_grace_period: 1s\n    deploy:\n      placement: {{ constraints: [node.hostname == a1] }}\n      \
         restart_policy: {{ condition: none }}\n"
    )
}

#[test]
fn only_nodes_that_need_a_registry_receive_its_password() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let registry = PasswordRegistry::start(&cluster, &image, "ann", PASSWORD);
    let host = &*registry.address;
    cluster.run_ok(&["registry", "set", host, "--plain-http", "--default"]);

    // The client itself takes a password from a variable, and plain HTTP from the cluster's settings.
    let private = format!("{host}/team/app:1");
    let archive = cluster.path("app.tar");
    for (verb, password, is_accepted) in [
        (&["inspect"][..], "wrong", false),
        (&["inspect", "--plain-http"][..], PASSWORD, true),
        (&["inspect"][..], PASSWORD, true),
        (&["pull"][..], PASSWORD, true),
        (&["save", "-o", archive.as_str()][..], PASSWORD, true),
    ] {
        let words = [&["image"][..], verb, &["--user-name", "ann", private.as_str()][..]].concat();
        let mut command = cluster.client_command(&words);
        command.env("WHARF_REGISTRY_PASSWORD", password).env("XDG_DATA_HOME", cluster.path("data"));
        let output = command.output().expect("the client can be run");
        assert_eq!(output.status.success(), is_accepted, "{output:?}");
    }

    // A wrong password is rejected and not stored.
    let log_in = |password: &str| {
        let output = cluster.run_with_input(&["login", "-u", "ann", "--password-stdin"], password.as_bytes());
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (is_accepted, error) = log_in("wrong");
    assert!(!is_accepted && error.contains("nothing was stored"), "{error}");
    let (is_accepted, error) = log_in(&format!("{PASSWORD}\n"));
    assert!(is_accepted && error.is_empty(), "{error}");
    let listed = cluster.run_ok(&["registry", "ls"]);
    assert!(listed.contains(host) && listed.contains("ann"), "{listed}");

    // The short name refers to the default registry. A node has resolved its tag.
    cluster.apply(&stack("private", "team/app:1"));
    cluster.wait_for_running("private/main", 1, 60);
    let services = cluster.run_ok(&["get", "services", "private/main", "-o", "json"]);
    assert!(services.contains(&format!("{host}/team/app:1@sha256:")), "{services}");

    // Only the node with the task has the password, in its run directory (`agent_dirs(…).0`). That is in
    // memory. The other node can still pull and build images on request.
    cluster.run_ok(&["image", "pull", "team/other:1", "--node", "a2"]);
    let out = cluster.path("built");
    let output = format!("type=local,dest={out}");
    let build = ["image", "build", "-t", "made:1", "--node", "a2", "--output", &output, "-"];
    let built = cluster.run_with_input(&build, b"FROM team/base:1\nRUN echo built > /result\n");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    assert!(Path::new(&out).join("result").exists());
    let has_password = |index| directory_contains(&cluster.agent_dirs(index).0.join("secrets"), PASSWORD);
    assert!(has_password(0) && !has_password(1));
    let cluster_dir = cluster.path(".");
    assert!(!directory_contains(Path::new(&cluster_dir), PASSWORD), "the password is in a file or log");

    // After the logout, new images cannot be pulled. Running tasks continue.
    cluster.run_ok(&["logout", host]);
    wait_until("the node has deleted the password", 30, || has_password(0), |has_password| !has_password);
    let file = cluster.write_file("late.yaml", &stack("late", "team/late:1"));
    let (_, error) = cluster.run_err(&["apply", "--yes", "--detach", "-f", &file]);
    assert!(error.contains(&format!("wharf login {host}")), "{error}");
    cluster.run_ok(&["apply", "--yes", "--detach", "--resolve-image", "never", "-f", &file]);
    wait_until(
        "the task reports the next step",
        60,
        || cluster.tasks("late/main"),
        |tasks| tasks.iter().any(|task| task.message.contains(&format!("wharf login {host}"))),
    );
    cluster.wait_for_running("private/main", 1, 10);
    let (code, error) = cluster.run_err(&["logout", host]);
    assert!(code == 4 && error.contains("not logged in"), "{error}");

    // The advised login. The options answer its questions.
    let output =
        cluster.run_with_input(&["login", host, "-u", "ann", "--password-stdin"], PASSWORD.as_bytes());
    assert!(output.status.success(), "{output:?}");
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    cluster.wait_for_running("late/main", 1, 60);
}

#[test]
fn the_client_manages_accounts_of_the_clusters_registry() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let host = cluster.registry_address();
    let user = |args: &[&str]| cluster.run_ok(&[&["registry", "user"], args].concat());
    let password = user(&["add", "ci", "--push", "shop/*", "--pull", "*"]).trim_end().to_owned();
    let listed = user(&["ls"]);
    assert!(listed.contains("ci") && listed.contains("shop/*"), "{listed}");
    let (code, error) = cluster.run_err(&["registry", "user", "add", "ci", "--pull", "*"]);
    assert!(code == 5 && error.contains("exists already"), "{error}");

    // The password is checked although the client has a certificate of the cluster.
    let log_in = |password: &str| {
        let args = ["login", &*host, "-u", "ci", "--password-stdin"];
        cluster.run_with_input(&args, password.as_bytes()).status.success()
    };
    assert!(!log_in("wrong-password") && log_in(&password));
    let new_password = user(&["password", "ci"]);
    assert!(!log_in(&password) && log_in(new_password.trim_end()));
    // With the password of a user of the cluster, the name does not matter.
    assert!(log_in(cluster.run_ok(&["registry", "password"]).trim_end()));

    // In the URL of a request, `ci?x` would mean the account `ci`. The client rejects such a name.
    assert_eq!(cluster.run_err(&["registry", "user", "rm", "ci?x"]).0, 2);
    user(&["set", "ci", "--pull", "shop/*"]);
    assert!(user(&["ls", "-o", "json"]).contains("\"push\": []"));
    user(&["rm", "ci"]);
    let (code, error) = cluster.run_err(&["registry", "user", "rm", "ci"]);
    assert!(code == 4 && error.contains("there is no account ci"), "{error}");
}

#[test]
fn images_stay_available_without_their_registry() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let registry = PasswordRegistry::start(&cluster, &image, "ann", PASSWORD);
    let host = registry.address.clone();
    cluster.run_ok(&["registry", "set", &host, "--plain-http"]);
    let login = ["login", &*host, "-u", "ann", "--password-stdin"];
    assert!(cluster.run_with_input(&login, PASSWORD.as_bytes()).status.success());
    // The cluster's own registry becomes the cache for all nodes.
    let cache = cluster.registry_address();
    cluster.run_ok(&["registry", "set", &cache, "--cache"]);
    // Agents store the settings of registries together with the passwords.
    let knows_cache = |index| directory_contains(&cluster.agent_dirs(index).0.join("secrets"), &cache);
    wait_until("the nodes use the cache", 30, || knows_cache(0) && knows_cache(1), |are_ready| *are_ready);

    let name = format!("{host}/team/app:1");
    cluster.run_ok(&["image", "pull", &name, "--node", "a1"]);
    // The users of a node's socket get neither the cluster's login nor the copy in the cache.
    let (_, refused) = cluster.docker_on_node(1).run_err(&["pull", &name]);
    assert!(refused.contains(&host), "{refused}");
    drop(registry);
    cluster.run_ok(&["image", "pull", &name, "--node", "a2"]);
    let (_, error) = cluster.run_err(&["image", "pull", &format!("{host}/team/other:1"), "--node", "a2"]);
    assert!(error.contains(&host), "{error}");
    cluster.run_ok(&["registry", "set", &cache, "--cache=false"]);
    assert!(!cluster.run_ok(&["registry", "ls"]).contains(&cache));
}

/// Imports an image with the program `wharf-registry` and the libraries that it needs.
fn import_registry(cluster: &Cluster) -> String {
    let root = tempfile::tempdir().expect("a directory can be created");
    busybox_rootfs(root.path());
    let program = program_directory().join("wharf-registry");
    fs::copy(&program, root.path().join("bin/wharf-registry")).expect("the program can be copied");
    let libraries = Command::new("ldd").arg(&program).output().expect("ldd can be run").stdout;
    for file in String::from_utf8_lossy(&libraries).split_whitespace().filter(|word| word.starts_with('/')) {
        let target = root.path().join(file.trim_start_matches('/'));
        fs::create_dir_all(target.parent().expect("the path has a directory")).expect("it can be created");
        fs::copy(file, target).expect("a library can be copied");
    }
    let name = format!("{}/wharf/registry:1", cluster.registry_address());
    let path = root.path().to_str().expect("temporary paths are UTF-8");
    cluster.run_ok(&["image", "import", path, &name, "--cmd", "/bin/sh"]);
    name
}

#[test]
fn the_registry_runs_as_a_service() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_registry(&cluster);
    let busybox = import_busybox(&cluster, "1");
    let token = cluster.run_ok(&["token", "show", "--role", "registry"]);
    // The systemd unit of the package reads its settings from such a file. The controller has the address
    // 10.88.0.11, and the node a1 10.88.0.31.
    let settings = format!(
        "WHARF_TOKEN={}\nWHARF_REGISTRY_ARGS=--join 10.88.0.11:7400 --advertise 10.88.0.31\n",
        token.trim()
    );
    let settings = cluster.write_file("registry.env", &settings);
    cluster.run_ok(&["node", "label", "a1", "registry=true"]);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/registry.yaml");
    let mut apply = cluster.client_command(&["apply", "--yes", "-f", &file.to_string_lossy()]);
    apply.env("REGISTRY_IMAGE", image).env("REGISTRY_ENV", settings);
    let applied = apply.env("REGISTRY_DATA", cluster.path("registry-service")).output();
    let applied = applied.expect("the client can be run");
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    cluster.wait_for_running("registry/registry", 1, 60);

    let copy = "10.88.0.31:5000/busybox:1";
    wait_until(
        "the service accepts images",
        60,
        || cluster.run(&["image", "tag", &busybox, copy]).status.success(),
        |is_copied| *is_copied,
    );
    cluster.run_ok(&["image", "pull", copy, "--node", "a2"]);
}
