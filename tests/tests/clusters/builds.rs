//! Builds images on the nodes of a real cluster, and uses, caches and exports them.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, import_busybox, wait_for};

/// Creates a build context with the Dockerfile and some files. Returns its directory.
fn create_context(cluster: &Cluster, dockerfile: &str) -> String {
    let directory = cluster.path("context");
    fs::create_dir_all(Path::new(&directory).join("src/deep")).expect("create a directory");
    fs::write(Path::new(&directory).join("Dockerfile"), dockerfile).expect("write a file");
    fs::write(Path::new(&directory).join("src/app.sh"), "#!/bin/sh\necho built; sleep 1000\n")
        .expect("write a file");
    fs::write(Path::new(&directory).join("src/deep/data"), "x".repeat(300_000)).expect("write a file");
    fs::write(Path::new(&directory).join(".dockerignore"), "*.log\n").expect("write a file");
    fs::write(Path::new(&directory).join("noise.log"), "not sent").expect("write a file");
    directory
}

#[test]
fn an_image_is_built_on_a_node_pushed_and_run() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_slow_link() });
    // The image's tag has no meaning here.
    let base = import_busybox(&cluster, "1");
    let registry = cluster.registry_address();
    let dockerfile = format!(
        "FROM {base} AS build\nARG WHO=nobody\nWORKDIR /out\nCOPY src/ /in/\nRUN echo \"for $WHO\" > who && cp /in/app.sh . && chmod +x app.sh && ls /in\nRUN --mount=type=secret,id=token test \"$(cat /run/secrets/token)\" = t0p\n\nFROM {base}\nCOPY --from=build /out /app\nCMD [\"/app/app.sh\"]\n"
    );
    let directory = create_context(&cluster, &dockerfile);
    let secret = cluster.write_file("token", "t0p");
    let secret = format!("id=token,src={secret}");
    let build = |extra_args: &[&str]| {
        let mut args = vec!["image", "build", "-t", "app:1", "--secret", &secret, "--build-arg", "WHO=us"];
        args.extend(extra_args);
        args.push(&directory);
        let output = cluster.run(&args);
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let (code, output) = build(&["--progress", "plain"]);
    assert_eq!(code, Some(0), "{output}");
    for expected in ["[build 3/5] COPY src/ /in/", "app.sh", &format!("{registry}/app:1 sha256:")] {
        assert!(output.contains(expected), "{expected} is missing in {output}");
    }
    assert!(!output.contains("CACHED"), "{output}");

    // Any node can run the image.
    let yaml = format!(
        "name: built\nservices:\n  app:\n    image: {registry}/app:1\n    deploy:\n      replicas: 2\n"
    );
    cluster.apply(&yaml);
    cluster.wait_for_running("built/app", 2, 120);

    // The second build uses the cache of the same node and gives the same digest.
    let (_, second_output) = build(&["--progress", "plain"]);
    // All steps come from the cache, except the pulls of base images.
    assert_eq!(
        second_output.matches("CACHED").count(),
        output.matches("DONE").count() - output.matches("pull ").count()
    );
    // The last digest in the output is the digest of the image.
    let digest = |text: &str| -> Option<String> {
        text.rsplit("sha256:").next().map(|d| d.chars().take(64).collect())
    };
    assert_eq!(digest(&output), digest(&second_output));

    // Export files instead of pushing the image.
    let out = cluster.path("out");
    let (code, output) = build(&["--target", "build", "--output", &format!("type=local,dest={out}")]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(
        fs::read_to_string(Path::new(&out).join("out/who")).expect("read the exported file"),
        "for us\n"
    );
    let archive = cluster.path("app.tar");
    let (code, output) = build(&["--output", &format!("type=oci,dest={archive}")]);
    assert_eq!(code, Some(0), "{output}");
    let list = Command::new("tar").args(["-tf", &archive]).output().expect("run tar").stdout;
    assert!(String::from_utf8_lossy(&list).contains("index.json"));

    // Another node runs the new image after a second build, unless it is told to use what it has.
    let image = format!("{registry}/fresh:1");
    let run = |pull: &[&str]| {
        cluster.run_ok(&[&["run", "--rm", "--node", "a2"][..], pull, &[image.as_str()]].concat())
    };
    for text in ["one", "two"] {
        create_context(&cluster, &format!("FROM {base}\nCMD [\"echo\", \"{text}\"]\n"));
        cluster.run_ok(&["image", "build", "--node", "a1", "-t", "fresh:1", &directory]);
        if text == "two" {
            assert_eq!(run(&["--pull", "missing"]), "one\n");
        }
        assert_eq!(run(&[]), format!("{text}\n"));
    }

    check_options_of_builds(&cluster, &base);

    // Errors contain the file and the line, whether the client or the node finds them.
    for (dockerfile, expected) in [
        ("FROM a\nRUNN x\n".to_owned(), "Dockerfile:2: unknown instruction RUNN"),
        (format!("FROM {base}\nWORKDIR /x\nCOPY noise.log /x\n"), "Dockerfile:3: noise.log does not exist"),
        (
            format!("FROM {base}\nRUN echo before; exit 3\n"),
            "Dockerfile:2: the command failed with exit code 3",
        ),
        (format!("FROM {registry}/none:1\n"), "Dockerfile:1: "),
    ] {
        create_context(&cluster, &dockerfile);
        let (code, output) = build(&["--quiet"]);
        assert_eq!(code, Some(1), "{output}");
        assert!(output.contains(expected), "{expected} is missing in {output}");
        // A quiet build shows the output of a command that fails.
        assert_eq!(output.contains("before\n"), dockerfile.contains("exit 3"), "{output}");
    }
}

/// Checks that the options for caches, platforms, SSH keys and the node's network reach the builder.
fn check_options_of_builds(cluster: &Cluster, base: &str) {
    let build = |dockerfile: &str, options: &str| {
        let mut args = vec!["build", "-t", "options:1", "--progress", "plain", "-"];
        args.extend(options.split_whitespace());
        let output = cluster.run_with_input(&args, dockerfile.as_bytes());
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    let cached = format!("FROM {base}\nRUN echo shared >/shared");
    build(&cached, "--node a1 --cache-to cache:1").expect("the cache is pushed");
    let output = build(&cached, "--node a2 --cache-from cache:1").expect("the cache is pulled");
    assert!(output.contains("CACHED"), "{output}");

    let compiled = format!(
        "FROM --platform=$BUILDPLATFORM {base} AS build\nARG TARGETARCH\nRUN echo $TARGETARCH >/app\n\
         FROM scratch\nCOPY --from=build /app /"
    );
    build(&compiled, "--platform linux/amd64,linux/arm64").expect("no emulator is needed");
    for architecture in ["amd64", "arm64"] {
        let image = cluster.run_ok(&[
            "image",
            "inspect",
            "--platform",
            &format!("linux/{architecture}"),
            "options:1",
        ]);
        assert!(image.contains(architecture), "{image}");
    }

    let key = cluster.path("key");
    let generated = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]).status();
    assert!(generated.expect("run ssh-keygen").success());
    let with_ssh = format!("FROM {base}\nRUN --mount=type=ssh,required test -S $SSH_AUTH_SOCK");
    build(&with_ssh, &format!("--ssh default={key}")).expect("the command has the SSH agent");

    let find_node = "ip address | grep 10.88.0.3";
    let plain = format!("FROM {base}\nRUN {find_node}");
    let asking = format!("FROM {base}\nRUN --network=host {find_node}");
    build(&plain, "").expect_err("commands have a network of their own");
    build(&plain, "--network host").expect("all commands are in the node's network");
    assert!(build(&asking, "").expect_err("it is not allowed").contains("--allow network.host"));
    build(&asking, "--allow network.host").expect("the command is in the node's network");
}

#[test]
fn apply_builds_the_images_of_a_stack() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let base = import_busybox(&cluster, "1");
    create_context(
        &cluster,
        &format!(
            "FROM {base}\nARG TEXT\nCOPY src/app.sh /app.sh\nRUN chmod +x /app.sh; echo $TEXT > /text\nCMD [\"/app.sh\"]\n"
        ),
    );
    let registry = cluster.registry_address();
    let directory = cluster.path("shared");
    fs::create_dir_all(&directory).expect("create a directory");
    fs::write(Path::new(&directory).join("words"), "shared words\n").expect("write a file");
    // The directory of the stack's file contains the logs of the cluster, which change during a build.
    let yaml = format!(
        r#"
name: self
services:
  derived:
    image: {registry}/derived:1
    build:
      context: ./shared
      network: host
      additional_contexts: {{web: "service:web", shared: ./shared, "base:latest": "docker-image://{base}"}}
      dockerfile_inline: |
        FROM base
        RUN ip address | grep 10.88.0.31
        COPY --from=web /text /text
        COPY --from=shared words /
        RUN --mount=type=bind,from=shared,target=/mnt cat /mnt/words >> /text
        CMD ["sleep", "1000"]
  web:
    image: {registry}/web:1
    build: {{context: ./context, args: {{TEXT: hello}}, labels: {{who: we}}}}
  plain:
    image: {registry}/plain:1
    build:
      context: ./shared
      entitlements: [network.host]
      dockerfile_inline: |
        FROM {base}
        RUN --network=host true
        CMD ["sleep", "1000"]
"#
    );
    let file = cluster.write_file("stack.yaml", &yaml);
    cluster.run_ok(&["apply", "--yes", "--build", "-f", &file]);
    for service in ["web", "plain", "derived"] {
        cluster.wait_for_running(&format!("self/{service}"), 1, 120);
    }
    let content = cluster.run_ok(&["exec", "self/derived", "cat", "/text", "/words"]);
    assert_eq!(content, "hello\nshared words\nshared words\n");

    // Without --build, only the service with `pull_policy: build` is built.
    let policy = "args: {TEXT: again}, labels: {who: we}}\n    pull_policy: build";
    cluster.write_file("stack.yaml", &yaml.replace("args: {TEXT: hello}, labels: {who: we}}", policy));
    let applied = cluster.run(&["apply", "--yes", "-f", &file]);
    let log = String::from_utf8_lossy(&applied.stderr);
    assert!(applied.status.success() && log.contains(" for self/web"), "{log}");
    assert!(!log.contains(" for self/plain") && !log.contains(" for self/derived"), "{log}");
    assert_eq!(cluster.run_ok(&["exec", "self/web", "cat", "/text"]), "again\n");

    // The error names a file that changes while it is sent. Here one changes all the time, until a build has
    // noticed it.
    let directory = PathBuf::from(cluster.path("changing"));
    fs::create_dir(&directory).expect("create a directory");
    fs::write(directory.join("Dockerfile"), "FROM scratch\nCOPY log /\n").expect("write a file");
    // It is changed in place. A file that is written anew is empty nearly all the time on a slow disk.
    let log = fs::File::create(directory.join("log")).expect("create a file");
    let is_noticed = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let start = Instant::now();
            let mut number = 100_000;
            while !is_noticed.load(Ordering::Relaxed) && start.elapsed() < Duration::from_secs(90) {
                number += 1;
                log.write_all_at(number.to_string().as_bytes(), 0).expect("write a file");
                thread::sleep(Duration::from_millis(1));
            }
        });
        let context = directory.to_string_lossy();
        let failed = wait_for("a build notices the change", 60, || {
            let built = cluster.run(&["image", "build", "-t", "changing:1", &context]);
            (!built.status.success()).then_some(built)
        });
        is_noticed.store(true, Ordering::Relaxed);
        let error = String::from_utf8_lossy(&failed.stderr);
        assert!(error.contains("changing/log changed while it was read"), "{error}");
    });
}
