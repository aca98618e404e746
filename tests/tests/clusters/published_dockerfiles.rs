//! Builds published Dockerfiles on a cluster and runs their images. Every base image is a busybox with a
//! script that replaces compilers and package managers.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};
use wharf_tests::{Cluster, Options, busybox_rootfs};

/// Dockerfiles in `crates/containers/build/tests/corpus`, each with the output of its image. The output is
/// empty for images without a shell, which are only built. One Dockerfile is missing here, because it
/// downloads files from the internet.
const DOCKERFILES: [(&str, &str); 28] = [
    ("caddy", "served"),
    ("django", "entrypoint"),
    ("dotnet", "dotnet Web.dll"),
    ("go-multistage", "server"),
    ("go-scratch", ""),
    ("grafana", "run.sh"),
    ("healthcheck-none", "served"),
    ("heredocs", "served"),
    ("java-maven", "java -cp app:app/lib/* hello.Application"),
    ("lowercase", "1"),
    ("mysql", "docker-entrypoint.sh mysqld"),
    ("network-and-tmpfs", "served"),
    ("nginx-official", "docker-entrypoint.sh nginx -g daemon off;"),
    ("nginx-static", "served"),
    ("node-app", "node src/index.js"),
    ("node-official", "docker-entrypoint.sh node"),
    ("onbuild-base", "served"),
    ("php-laravel", "php-fpm"),
    ("postgres-official", "docker-entrypoint.sh postgres"),
    (
        "prometheus",
        "prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus \
         --web.console.libraries=/usr/share/prometheus/console_libraries",
    ),
    ("python-slim", "gunicorn hello:app --bind=0.0.0.0:8000"),
    ("python-uv", "fastapi dev --host 0.0.0.0 /app/src/uv_docker_example"),
    ("redis-official", "docker-entrypoint.sh redis-server"),
    ("ruby-rails", "docker-entrypoint ./bin/rails server"),
    ("rust-chef", "app"),
    ("rust-musl", ""),
    ("windows-escape", "served"),
    ("wordpress", "docker-entrypoint.sh apache2-foreground"),
];

/// Images that the Dockerfiles use as a base or copy files from, with their names in the registries.
const BASES: &str = "library/alpine:3.19 library/alpine:3.19.1 library/alpine:latest library/buildpack-deps:bookworm \
    library/busybox:latest library/caddy:2.7 library/caddy:2.7-builder library/composer:2 library/debian:12 \
    library/debian:bookworm-slim library/eclipse-temurin:21-jre library/golang:1.21 library/golang:1.21-alpine \
    library/golang:1.22 library/httpd:2.4 library/maven:3-eclipse-temurin-21 library/nginx:1.25-alpine library/node:20 \
    library/node:20-alpine library/node:20.11.0-alpine library/oraclelinux:8-slim library/php:8.2-apache \
    library/php:8.3-fpm-alpine library/python:3.11-bullseye library/python:3.12-slim library/python:3.12-slim-bookworm \
    library/ruby:3.2 library/ruby:3.3.0-slim library/rust:1.75-alpine3.19 astral-sh/uv:0.4.9 \
    distroless/static-debian12:nonroot dotnet/aspnet:8.0 dotnet/sdk:8.0 lukemathwalker/cargo-chef:latest-rust-1 \
    mlocati/php-extension-installer:latest prometheus/busybox-linux-amd64:latest";

/// Registries of these images.
const REGISTRIES: [&str; 6] =
    ["docker.io", "gcr.io", "ghcr.io", "mcr.microsoft.com", "quay.io", "registry.docker.com"];

/// Programs that the Dockerfiles or their images run.
const PROGRAMS: &str = "addgroup adduser apache2-foreground apk apt-get apt-mark bundle cargo composer curl \
    docker-php-ext-enable dotnet dpkg go gosu gpg groupadd gunicorn install jar java make mvn node npm php-fpm pip postgres \
    python python3 redis-server scanelf served update-ca-certificates useradd xcaddy yarn";

/// Other files of the base images.
const BASE_FILES: &str = "etc/apache2/apache2.conf etc/apt/sources.list.d/debian.list etc/issue \
    etc/ssl/certs/ca-certificates.crt etc/yum.repos.d/all.repo usr/local/etc/php/conf.d/php.ini usr/share/zoneinfo/UTC \
    var/lib/dpkg/status var/log/nginx/error.log";

/// Files that the Dockerfiles copy from the build context.
const CONTEXT_FILES: &str = ".build/linux-amd64/prometheus .build/linux-amd64/promtool .yarnrc.yml \
    10-listen-on-ipv6-by-default.sh Cargo.lock Cargo.toml Gemfile Gemfile.lock Web/Web.csproj bin/docker-entrypoint \
    bin/rails compose/entrypoint composer.json composer.lock db/schema.rb dist/index.html docker-ensure-initdb.sh \
    docker-entrypoint.sh documentation/examples/prometheus.yml go.mod go.sum log/.keep module/pom.xml nginx.conf \
    package-lock.json package.json packaging/docker/run.sh pom.xml pyproject.toml requirements.txt \
    requirements/production.txt resources/app.css src/index.js src/main.rs storage/.keep testfile.txt tmp/.keep uv.lock \
    vite.config.js wp-config-docker.php yarn.lock";

/// Program that prints its name and arguments.
const SCRIPT: &str = "#!/bin/sh\necho \"${0##*/} $*\"\n";

fn write_program(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("the path has a parent directory")).expect("create a directory");
    fs::write(path, text).expect("write a file");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("set the mode");
}

/// Renames dpkg in the busybox program, because its shell prefers built-in programs to those in the path. The
/// new name keeps busybox's list of names sorted.
fn hide_dpkg(busybox: &Path) {
    let mut program = fs::read(busybox).expect("read the file");
    for at in 0..program.len() - 6 {
        if &program[at..at + 6] == b"\0dpkg\0" {
            program[at + 4] = b'f';
        }
    }
    fs::write(busybox, program).expect("write a file");
}

/// Creates the root filesystem of all base images.
fn create_base_rootfs(root: &Path) {
    busybox_rootfs(root);
    // The Dockerfile of Redis creates this directory.
    fs::remove_dir(root.join("data")).expect("delete the directory");
    hide_dpkg(&root.join("bin/busybox"));
    let fake_tool = include_str!("../../guest/fake_tool.sh");
    write_program(&root.join("usr/local/bin/fake_tool"), fake_tool);
    for name in PROGRAMS.split_whitespace() {
        symlink("fake_tool", root.join("usr/local/bin").join(name)).expect("create a link");
    }
    // Dockerfiles copy these programs from other images.
    for name in ["uv", "uvx", "usr/bin/install-php-extensions"] {
        write_program(&root.join(name), fake_tool);
    }
    symlink("/bin/env", root.join("usr/bin/env")).expect("create a link");
    write_program(&root.join("bin/bash"), "#!/bin/sh\nexec /bin/sh \"$@\"\n");
    for name in BASE_FILES.split_whitespace() {
        write_program(&root.join(name), "");
    }
    // The Dockerfile of Redis changes this line of the source code from 1 to 0.
    let setting = "createBoolConfig(\"protected-mode\", NULL, MODIFIABLE_CONFIG, server.protected_mode, 1, NULL, NULL),\n";
    write_program(&root.join("usr/src/redis/src/config.c"), setting);
    for (file, text) in [
        (
            "etc/passwd",
            "node:x:1000:1000::/:/bin/sh\napp:x:999:999::/:/bin/sh\nwww-data:x:33:33::/:/bin/sh\n",
        ),
        ("etc/group", "node:x:1000:\napp:x:999:\nwww-data:x:33:\n"),
    ] {
        let before = fs::read_to_string(root.join(file)).expect("read the file");
        fs::write(root.join(file), before + text).expect("write a file");
    }
}

#[test]
fn published_dockerfiles_build_and_run() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let registry = cluster.registry_address();
    let root = tempfile::tempdir().expect("create a directory");
    create_base_rootfs(root.path());
    let name = format!("{registry}/base:1");
    cluster.run_ok(&["image", "import", &root.path().to_string_lossy(), &name, "--cmd", "served"]);
    for host in REGISTRIES {
        cluster.run_ok(&["registry", "set", host, "--mirror", &registry]);
    }
    for other in BASES.split_whitespace() {
        cluster.run_ok(&["image", "tag", &name, &format!("{registry}/{other}")]);
    }
    let directory = cluster.path("published");
    for file in CONTEXT_FILES.split_whitespace() {
        write_program(&Path::new(&directory).join(file), SCRIPT);
    }
    for (name, expected_output) in DOCKERFILES {
        let image = format!("{registry}/{name}:1");
        let dockerfile = format!(
            "{}/../crates/containers/build/tests/corpus/{name}.Dockerfile",
            env!("CARGO_MANIFEST_DIR")
        );
        cluster.run_ok(&[
            "image",
            "build",
            "-t",
            &image,
            "-f",
            &dockerfile,
            "--allow",
            "network.host",
            &directory,
        ]);
        if !expected_output.is_empty() {
            assert_eq!(cluster.run_ok(&["run", "--rm", &image]).trim(), expected_output, "{name}");
        }
    }
    // Intermediate steps have created the right files.
    let cat = |image: &str, file: &str| {
        cluster.run_ok(&["run", "--rm", "--entrypoint", "cat", &format!("{registry}/{image}:1"), file])
    };
    assert_eq!(cat("heredocs", "/hello"), "hello\n");
    assert_eq!(cat("heredocs", "/files/one"), "first \n", "HOME is not part of the image's environment");
    assert_eq!(cat("heredocs", "/files/two"), "second $HOME\n");
    assert_eq!(cat("nginx-static", "/usr/share/nginx/html/version.json"), "{\"version\": \"dev\"}\n");
    assert!(cat("redis-official", "/usr/src/redis/src/config.c").contains("protected_mode, 0, NULL"));
}
