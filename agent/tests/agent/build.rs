//! Tests of image builds with real containers: content of the image, use of the cache, and errors. In
//! Dockerfiles, `BASE` stands for a small image that the node has.

mod files;
mod network;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use wharf_build::dockerfile::RunNetwork;
use wharf_build::exec::CommandSettings;
use wharf_image::ImageConfig;

use crate::support::build_test::{BuildTest, exists, read_text};
use crate::support::in_own_network;

#[test]
fn a_build_with_several_stages_creates_the_described_image() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        test.write_file("src/main.txt", "main");
        test.write_file("src/deep/more.txt", "more");
        test.write_file("src/skip.o", "object");
        test.write_file("other.log", "ignored");
        test.write_file(".dockerignore", "*.log\n");
        let built = test
            .build(
                r#"
ARG WHO=world
FROM BASE AS one
ARG WHO
WORKDIR /work/deep
COPY --exclude=*.o src/ ./
RUN echo "hello $WHO" > greeting && pwd > where && id -u > uid
RUN <<EOF
set -e
echo line one
echo two > two
ln -s two link
mkdir -p gone && rm -r gone
rm /data/greeting
EOF

FROM BASE AS unneeded
RUN false

FROM BASE AS two
RUN ["sh", "-c", "echo exec > /exec; mkdir -p /tmp; chmod 1777 /tmp"]
USER 1234:4321
RUN id -u > /tmp/uid; id -g >> /tmp/uid

FROM BASE
COPY --from=one /work /work
COPY --from=two --chown=5:6 --chmod=640 /exec /tmp/uid /data/
COPY <<EOF /etc/motd
welcome
EOF
ENV A=b
EXPOSE 80
ENTRYPOINT ["/bin/sh"]
"#,
            )
            .await
            .unwrap();
        let image = test.unpack(&built).await;
        assert_eq!(read_text(&image, "work/deep/greeting"), "hello world\n");
        assert_eq!(read_text(&image, "work/deep/where"), "/work/deep\n");
        assert_eq!(read_text(&image, "work/deep/main.txt"), "main");
        assert_eq!(read_text(&image, "work/deep/deep/more.txt"), "more");
        assert_eq!(read_text(&image, "data/uid"), "1234\n4321\n");
        assert_eq!(read_text(&image, "data/exec"), "exec\n");
        assert_eq!(read_text(&image, "etc/motd"), "welcome\n");
        assert_eq!(fs::read_link(image.path().join("work/deep/link")).unwrap(), Path::new("two"));
        for absent in ["work/deep/skip.o", "work/deep/gone", "work/deep/other.log"] {
            assert!(!exists(&image, absent), "{absent}");
        }
        assert!(exists(&image, "data/greeting"), "a file that was removed in another stage exists here");
        let metadata = image.path().join("data/exec").metadata().unwrap();
        assert_eq!((metadata.uid(), metadata.gid(), metadata.mode() & 0o777), (5, 6, 0o640));
        let config: &ImageConfig = &built.image.config;
        assert_eq!(config.entrypoint, ["/bin/sh"]);
        assert!(config.cmd.is_empty() && config.env.contains(&"A=b".to_owned()));
        assert_eq!(config.exposed_ports, ["80/tcp"]);
        assert!(test.output().contains("line one"), "{}", test.output());
        // The layer of the base image, and one for each COPY in the last stage.
        assert_eq!(built.image.layers.len(), 4);
    });
}

#[test]
fn unchanged_steps_are_taken_from_the_cache() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        test.write_file("a", "1");
        test.write_file("b", "1");
        let dockerfile =
            "FROM BASE\nWORKDIR /w\nCOPY a /w/\nRUN cat a > out; date +%N >> out\nCOPY b /w/\nRUN cp b c\n";
        let first = test.build(dockerfile).await.unwrap();
        // The number of steps from the cache, and of all steps.
        assert_eq!(test.count_steps(), (0, 5));
        let second = test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (5, 5));
        assert_eq!(first.image.manifest.digest, second.image.manifest.digest);
        // Only the steps after a change run again. Writing the same content is no change.
        test.write_file("b", "2");
        test.write_file("a", "1");
        let third = test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (3, 5));
        assert_ne!(third.image.manifest.digest, second.image.manifest.digest);
        assert_eq!(third.image.layers[..3], second.image.layers[..3]);
        assert_eq!(read_text(&test.unpack(&third).await, "w/c"), "2");
        // Permissions count as content. A linked layer is taken from the cache whatever is below it.
        fs::set_permissions(test.context.path().join("b"), fs::Permissions::from_mode(0o700)).unwrap();
        test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (3, 5));
        test.build("FROM BASE\nRUN echo 1\nCOPY --link a /x/\n").await.unwrap();
        test.build("FROM BASE\nRUN echo 2 > /two\nCOPY --link a /x/\n").await.unwrap();
        assert_eq!(test.count_steps(), (1, 2));
        // A new process uses the same cache. Everything that the previous one had open is dropped first.
        let BuildTest { node, builder, context, log, .. } = test;
        drop((builder, first, second, third));
        let builder = node.builder().await;
        let test = BuildTest {
            node,
            builder,
            context,
            log,
            args: BTreeMap::new(),
            secrets: BTreeMap::new(),
            command_settings: CommandSettings::default(),
            epoch: None,
            limits: None,
        };
        test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (5, 5));
    });
}

#[test]
fn the_same_input_creates_the_same_image_on_every_node() {
    in_own_network(|| async {
        let mut digests = Vec::new();
        for _ in 0..2 {
            let mut test = BuildTest::new().await;
            // Otherwise, the files in the image would have the time of the build.
            test.epoch = Some(1_700_000_000);
            test.write_file("dir/file", "content");
            test.write_file("tool", "#!/bin/sh\n");
            let built = test
                .build("FROM BASE\nCOPY . /app/\nRUN mkdir -p /new/a && date > /dev/null && ln /app/tool /new/a/tool && mkfifo /new/pipe\nRUN rm -r /app/dir && rm -r /data && touch /etc/new\n")
                .await
                .unwrap();
            let image = test.unpack(&built).await;
            assert!(!exists(&image, "app/dir") && !exists(&image, "data"));
            digests.push(built.image.manifest.digest);
        }
        assert_eq!(digests[0], digests[1]);
    });
}

#[test]
fn mounts_exist_only_for_their_command() {
    in_own_network(|| async {
        let mut test = BuildTest::new().await;
        test.secrets.insert("token".into(), b"s3cret".to_vec());
        test.write_file("list.txt", "from the context");
        let dockerfile = r#"
FROM BASE AS tools
RUN mkdir /tools && echo tool > /tools/t
FROM BASE
RUN --mount=type=bind,source=list.txt,target=/in/list.txt --mount=type=bind,from=tools,source=/tools,target=/t,rw cat /in/list.txt /t/t > /got && touch /t/dropped && ! touch /in/list.txt
RUN --mount=type=cache,target=/cache,uid=7,mode=0750 echo x >> /cache/count; cp /cache/count /count; stat -c '%u %a' /cache > /owner
RUN --mount=type=cache,target=/cache echo y >> /cache/count; cp /cache/count /count
RUN --mount=type=secret,id=token cat /run/secrets/token | tr a-z A-Z > /upper; stat -c %a /run/secrets/token > /bits
RUN --mount=type=secret,id=token,env=TOKEN test "$TOKEN" = s3cret
RUN --mount=type=tmpfs,target=/scratch,size=1m echo x > /scratch/x; ! dd if=/dev/zero of=/scratch/y bs=1M count=2 2> /dev/null
RUN --network=none ip -o link | wc -l > /links
RUN ip -o addr show eth0 > /address; cat /etc/resolv.conf > /dev/null
RUN <<EOF
#!/bin/sh
echo "program $0" > /program
EOF
"#;
        let built = test.build(dockerfile).await.unwrap();
        let image = test.unpack(&built).await;
        assert_eq!(read_text(&image, "got"), "from the contexttool\n");
        assert_eq!(read_text(&image, "count"), "x\ny\n");
        assert_eq!(read_text(&image, "owner"), "7 750\n");
        assert_eq!(read_text(&image, "upper"), "S3CRET");
        assert_eq!(read_text(&image, "bits"), "400\n");
        // With `--network=none`, the loopback interface is the only one.
        assert_eq!(read_text(&image, "links"), "1\n");
        assert!(read_text(&image, "address").contains("inet "));
        // A script with an interpreter line is run from a file at this path.
        assert_eq!(read_text(&image, "program"), "program /dev/wharf-script\n");
        for absent in ["in", "t", "cache", "run", "scratch", "etc/resolv.conf", "etc/hosts", "etc/hostname"] {
            assert!(!exists(&image, absent), "{absent} is left");
        }
        let found = format!("grep -rl s3cret {} || true", image.path().display());
        assert_eq!(crate::support::run("sh", &["-c", &found]), "");
        let missing = test.build("FROM BASE\nRUN --mount=type=secret,id=none,required=true true\n").await;
        assert!(missing.map(drop).unwrap_err().starts_with("line 2: the secret none is required"));
    });
}

#[test]
fn commands_have_the_requested_hosts_and_limits() {
    in_own_network(|| async {
        let mut test = BuildTest::new().await;
        let hosts = [("registry", "10.0.0.5"), ("node", "host-gateway")];
        test.command_settings = CommandSettings {
            network: RunNetwork::None,
            allow_host_network: false,
            hosts: hosts.map(|(name, address)| (name.to_owned(), address.to_owned())).into(),
            shm_size: Some(1 << 20),
            ulimits: [("nofile".to_owned(), (77, 99))].into(),
        };
        let dockerfile = "FROM BASE
RUN ip -o link | wc -l > /links; ulimit -n > /soft; ulimit -Hn > /hard; df -k /dev/shm | tail -n 1 > /shm
RUN cat /etc/hosts > /hosts
";
        let built = test.build(dockerfile).await.unwrap();
        let image = test.unpack(&built).await;
        assert_eq!(["links", "soft", "hard"].map(|name| read_text(&image, name)), ["1\n", "77\n", "99\n"]);
        assert!(read_text(&image, "shm").contains(" 1024 "), "{}", read_text(&image, "shm"));
        assert!(read_text(&image, "hosts").contains("10.0.0.5\tregistry\n"));
        // Other hosts change the cache key, other limits do not.
        test.command_settings.shm_size = None;
        test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (2, 2));
        test.command_settings.hosts.pop();
        test.build(dockerfile).await.unwrap();
        assert_eq!(test.count_steps(), (0, 2));
    });
}

#[test]
fn stages_inherit_arguments_from_the_stage_they_are_based_on() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        let dockerfile = "FROM BASE AS base
ARG DIRECTORY=/inherited
FROM BASE AS other
RUN echo \"other $DIRECTORY\" > /other
FROM base AS middle
FROM middle
RUN mkdir $DIRECTORY && echo run > $DIRECTORY/run
COPY --from=other /other $DIRECTORY/
";
        let built = test.build(dockerfile).await.unwrap();
        assert!(!built.image.config.env.iter().any(|entry| entry.starts_with("DIRECTORY=")));
        let image = test.unpack(&built).await;
        // The stage `other` is not based on `base`, so the argument is empty there.
        assert_eq!(
            ["run", "other"].map(|name| read_text(&image, &format!("inherited/{name}"))),
            ["run\n", "other \n"]
        );
    });
}

#[test]
fn triggers_of_the_base_image_are_run() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        test.write_file("app.txt", "app");
        let base = test
            .build("FROM BASE\nSHELL [\"/bin/sh\", \"-ec\"]\nONBUILD COPY app.txt /app/\nONBUILD RUN cat /app/app.txt > /seen; false; true\n")
            .await
            .unwrap();
        assert_eq!(base.image.config.on_build.len(), 2);
        // Every build of a `BuildTest` names its image `localhost/made:1`.
        let images = test.builder.images();
        images.tag(&"localhost/made:1".parse().unwrap(), &"localhost/base:1".parse().unwrap()).await.unwrap();
        // The shell of the base image is used, too: with -e, `false` fails.
        let error = test.build("FROM localhost/base:1\n").await.map(drop).unwrap_err();
        assert_eq!(error, "line 1: the command failed with exit code 1");
    });
}

#[test]
fn a_build_that_is_cancelled_while_it_is_attached_leaves_no_network() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        let namespaces = test.node.path("run/netns");
        let is_empty = || fs::read_dir(&namespaces).map_or(true, |mut entries| entries.next().is_none());
        // The exact moment of the cancellation varies, so the test is repeated.
        for _ in 0..5 {
            let mut build = Box::pin(test.build("FROM BASE\nRUN sleep 1000\n"));
            // The namespace is created first, so the command is still being attached when it appears.
            let attaching = async {
                while is_empty() {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                _ = &mut build => panic!("the build ended"),
                () = attaching => {}
            }
            drop(build);
            crate::support::wait_until("the network is removed", is_empty).await;
        }
    });
}

#[test]
fn a_cancelled_build_leaves_nothing() {
    in_own_network(|| async {
        let test = BuildTest::new().await;
        // The build is cancelled when its future is dropped at the end of this block.
        {
            let build = test.build("FROM BASE\nRUN echo begun; sleep 1000\n");
            let mut build = std::pin::pin!(build);
            let begun = async {
                while !test.output().contains("begun") {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                _ = &mut build => panic!("the build ended"),
                () = begun => {}
            }
        }
        let images = test.builder.images().clone();
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while !images.snapshots().await.unwrap().is_empty() {
            assert!(std::time::Instant::now() < deadline, "a root filesystem is left");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        crate::support::wait_until("everything is cleaned", || {
            // The runtime's own directories begin with a dot, and stay.
            let containers = fs::read_dir(test.node.path("run/containers")).unwrap();
            containers.flatten().all(|entry| entry.file_name().to_string_lossy().starts_with('.'))
        })
        .await;
        crate::support::wait_until("its network is cleaned", || {
            fs::read_dir(test.node.path("run/netns")).unwrap().next().is_none()
                && fs::read_dir(test.node.path("run/tasks")).unwrap().next().is_none()
        })
        .await;
        drop(images);
        let BuildTest { node, builder, .. } = test;
        drop(builder);
        node.assert_clean();
    });
}
