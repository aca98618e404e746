//! Tests with realistic and with invalid Dockerfiles.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;

use proptest::prelude::*;
use wharf_build::dockerfile::{Command, Dockerfile, Instruction, Mount, MountKind};
use wharf_build::graph::evaluate::{CopySource, Evaluation, RunStep, Step};
use wharf_build::graph::{Base, BuildGraph, GraphOptions, NamedContext, Origin};
use wharf_image::ImageConfig;

fn create_graph_with(text: &str, args: &[(&str, &str)], target: Option<&str>) -> Result<BuildGraph, String> {
    let args = args.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let platform: wharf_image::Platform = "linux/amd64".parse().unwrap();
    let options = GraphOptions {
        args,
        target: target.map(str::to_owned),
        platform: platform.clone(),
        build_platform: platform,
        contexts: BTreeMap::new(),
    };
    let file = Dockerfile::parse(text).map_err(|e| e.to_string())?;
    BuildGraph::new(&file, &options).map_err(|e| e.to_string())
}

fn create_graph(text: &str) -> Result<BuildGraph, String> {
    create_graph_with(text, &[], None)
}

/// Returns the steps and the config of the last stage. The base image only sets `PATH`, a command and a
/// trigger, whose step is the first one.
fn evaluate(text: &str, args: &[(&str, &str)]) -> Result<(Vec<Step>, ImageConfig), String> {
    let graph = create_graph_with(text, args, None)?;
    let base = ImageConfig {
        env: vec!["PATH=/bin".into()],
        cmd: vec!["base".into()],
        on_build: vec!["RUN trigger $PATH".into()],
        ..ImageConfig::default()
    };
    let mut evaluation = Evaluation::new(&graph, graph.target, base);
    let mut all = evaluation.take_triggers().map_err(|e| e.to_string())?;
    all.extend(graph.stages[graph.target].instructions.clone());
    let mut steps = Vec::new();
    for located in &all {
        steps.push(evaluation.apply(located).map_err(|e| e.to_string())?);
    }
    Ok((steps, evaluation.config))
}

#[test]
fn named_contexts_replace_stages_and_images() {
    let image = |name: &str| NamedContext::Image(name.to_owned());
    let named =
        [("golang", image("go:mine")), ("tools", image("tools:2")), ("shared", NamedContext::Directory)];
    let options = GraphOptions {
        contexts: named.map(|(name, context)| (name.to_owned(), context)).into(),
        ..GraphOptions::host()
    };
    let create_graph = |text: &str| {
        let file = Dockerfile::parse(text).map_err(|e| e.to_string())?;
        BuildGraph::new(&file, &options).map_err(|e| e.to_string())
    };
    let text = "FROM golang:latest AS tools\nRUN make\nFROM scratch\nCOPY --from=tools /a /\nCOPY --from=shared b /\nCOPY c /\n";
    let built = create_graph(text).unwrap();
    assert_eq!(built.stages[0].base, Base::Image("go:mine".to_owned()));
    // The stage is not built, because a named context replaces it.
    assert_eq!(built.needed, [1].into());
    let mut evaluation = Evaluation::new(&built, 1, ImageConfig::default());
    let origins =
        built.stages[1].instructions.iter().map(|located| match evaluation.apply(located).unwrap() {
            Step::Copy(copy) => copy.origin,
            step => panic!("{step:?} is not a copy step"),
        });
    let wanted =
        [Origin::Image("tools:2".into()), Origin::Context(Some("shared".into())), Origin::Context(None)];
    assert_eq!(origins.collect::<Vec<_>>(), wanted);
    assert!(create_graph("FROM shared\n").unwrap_err().contains("COPY --from=shared"));
}

/// Returns the names and texts of the Dockerfiles in `tests/corpus`.
fn read_corpus() -> Vec<(String, String)> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus");
    let mut all: Vec<(String, String)> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| {
            let path = entry.unwrap().path();
            (path.file_name().unwrap().to_string_lossy().into_owned(), std::fs::read_to_string(path).unwrap())
        })
        .collect();
    all.sort();
    all
}

#[test]
fn realistic_dockerfiles_have_a_graph() {
    let corpus = read_corpus();
    assert!(corpus.len() >= 25, "{}", corpus.len());
    for (name, text) in &corpus {
        let graph = create_graph(text).unwrap_or_else(|e| panic!("{name}: {e}"));
        for stage in graph.needed.iter().copied() {
            let mut evaluation = Evaluation::new(&graph, stage, ImageConfig::default());
            for located in &graph.stages[stage].instructions {
                evaluation.apply(located).unwrap_or_else(|e| panic!("{name}: {e}"));
            }
        }
    }
}

#[test]
fn unneeded_stages_are_skipped() {
    let text = read_corpus().into_iter().find(|(name, _)| name.starts_with("go-multistage")).unwrap().1;
    // Stage 1 only runs tests.
    let whole = create_graph(&text).unwrap();
    assert_eq!(whole.needed.iter().copied().collect::<Vec<_>>(), [0, 2]);
    let tests = create_graph_with(&text, &[], Some("test")).unwrap();
    assert_eq!(tests.needed.iter().copied().collect::<Vec<_>>(), [0, 1]);
    assert!(create_graph_with(&text, &[], Some("none")).unwrap_err().contains("there is no stage \"none\""));
}

#[test]
fn bases_are_resolved() {
    let text = "ARG V=1\nFROM scratch AS a\nFROM a AS b\nFROM x:$V AS c\nFROM b\nCOPY --from=0 / /\nCOPY --from=c / /\nCOPY --from=img / /\n";
    let graph = create_graph_with(text, &[("V", "2")], None).unwrap();
    let bases: Vec<&Base> = graph.stages.iter().map(|s| &s.base).collect();
    assert_eq!(bases, [&Base::Scratch, &Base::Stage(0), &Base::Image("x:2".into()), &Base::Stage(1)]);
    assert_eq!(graph.stages[3].needs.iter().copied().collect::<Vec<_>>(), [0, 1, 2]);
}

#[test]
fn an_unknown_target_is_reported_with_the_available_stages() {
    for (text, stages) in [("FROM a", "0"), ("FROM a\nFROM b AS z\nFROM c AS y\nFROM d", "0, z, y, 3")] {
        let error = create_graph_with(text, &[], Some("x")).unwrap_err();
        assert_eq!(error, format!("line 1: there is no stage \"x\"; available stages are {stages}"));
    }
}

#[test]
fn every_type_of_mount_accepts_options_about_writes() {
    let is_read_only = |options: &str| {
        Mount::parse(&format!("target=/x,{options}")).map(|mount| match mount.kind {
            MountKind::Bind { writable, .. } => !writable,
            MountKind::Cache { read_only, .. } | MountKind::Tmpfs { read_only, .. } => read_only,
            MountKind::Secret { .. } | MountKind::Ssh { .. } => true,
        })
    };
    for (options, expected) in [
        ("type=bind", true),
        ("type=bind,rw,readwrite", false),
        ("type=bind,rw,ro", true),
        ("type=cache", false),
        ("type=cache,rw", false),
        ("type=cache,readwrite=false", true),
        ("type=cache,ro,readonly", true),
        ("type=tmpfs,readwrite", false),
        ("type=tmpfs,ro", true),
        ("type=secret,id=x,rw", true),
        ("type=ssh,readonly=true", true),
    ] {
        assert_eq!(is_read_only(options).unwrap(), expected, "{options}");
    }
    assert!(
        is_read_only("type=cache,rw=maybe").unwrap_err().to_string().contains("rw must be true or false")
    );
}

#[test]
fn errors_contain_the_line() {
    for (text, wanted) in [
        ("", "line 1: FROM is missing"),
        ("RUN x", "line 1: only ARG is allowed before the first FROM"),
        ("FROM a\n\nRUNN x", "line 3: unknown instruction RUNN; did you mean RUN?"),
        ("FROM a\nCPOY x y", "line 2: unknown instruction CPOY; did you mean COPY?"),
        ("FROM a\nRUN x \\\n  # c\n  y\nBAD", "line 5: unknown instruction BAD"),
        ("FROM a\nCOPY x", "line 2: COPY requires at least one source and a destination"),
        ("FROM a\nCOPY --chwon=1 a b", "line 2: COPY does not support --chwon"),
        ("FROM a\nRUN <<EOF\nx", "line 2: the heredoc <<EOF has no end"),
        ("FROM a\nENV x", "line 2: x has no value: write x=VALUE"),
        ("FROM a\nENV a=1 b", "line 2: \"b\" is not NAME=VALUE"),
        ("FROM $none", "line 1: the base image $none is empty"),
        ("FROM a b", "line 1: FROM requires IMAGE or IMAGE AS NAME"),
        ("FROM a AS 1x", "line 1: \"1x\" is not a valid stage name"),
        ("FROM a\nSHELL sh", "line 2: SHELL requires a JSON list"),
        ("FROM a\nRUN --mount=type=disk,target=/x y", "line 2: --mount=type=disk,target=/x: type must be"),
        ("FROM a\nRUN --mount=type=cache y", "line 2: --mount=type=cache: the target is missing"),
        (
            "FROM a\nRUN --mount=type=tmpfs,target=/x,mode=7 y",
            "line 2: --mount=type=tmpfs,target=/x,mode=7: the option \"mode\"",
        ),
        ("FROM a\nRUN --network=wild y", "line 2: --network must be default"),
        ("FROM a\nHEALTHCHECK --interval=5 CMD x", "line 2: --interval is \"5\", not a duration"),
        ("FROM a\nONBUILD FROM b", "line 2: FROM cannot be a trigger"),
        ("FROM a\nONBUILD ONBUILD RUN x", "line 2: ONBUILD cannot be a trigger"),
        ("FROM a\nONBUILD RUNX x", "line 2: unknown instruction RUNX"),
        ("# escape=x\nFROM a", "line 1: escape must be"),
        ("FROM a\nCOPY --from=3 x y", "line 2: there is no earlier stage 3"),
        ("FROM a AS me\nCOPY --from=me x y", "line 2: there is no earlier stage me"),
        // An image with this name would be somebody else's.
        (
            "FROM a\nCOPY --from=Assets x y\nFROM b AS assets",
            "line 2: there is no earlier stage Assets: define it",
        ),
        (
            "FROM a\nRUN --mount=from=assets,target=/x y\nFROM b AS assets",
            "line 2: there is no earlier stage assets",
        ),
        // This is valid: an empty platform means the default.
        ("FROM --platform=$P x\nRUN y", ""),
        ("FROM --platform=what x", "line 1: \"what\" is not a platform"),
        ("FROM a\0", "line 1: unexpected NUL byte"),
        ("FROM a\nRUN --security=insecure x", "line 2: --security must be sandbox"),
    ] {
        match create_graph(text) {
            Ok(_) => assert_eq!(wanted, "", "{text:?} was read"),
            Err(e) => assert!(!wanted.is_empty() && e.starts_with(wanted), "{text:?}: {e}"),
        }
    }
}

#[test]
fn errors_after_replacing_variables_contain_the_line() {
    for (text, wanted) in [
        ("FROM a\nWORKDIR $none", "line 2: WORKDIR is empty after replacing variables"),
        ("FROM a\nEXPOSE x", "line 2: EXPOSE x is not a port"),
        ("FROM a\nCOPY a b c", "line 2: with several sources, the destination c must end in '/'"),
        ("FROM a\nCOPY --chmod=9 a b", "line 2: --chmod=9"),
        (
            "FROM a\nADD --checksum=main https://x.example/y.git /z",
            "line 2: the checksum of a Git repository",
        ),
        ("FROM a\nADD --checksum=ab a /z", "line 2: --checksum requires a single URL"),
        (
            "FROM a\nADD https://x.example/y.git?x=y /z",
            "line 2: https://x.example/y.git?x=y: x=y is not valid",
        ),
        ("FROM a\nENV x=\"${none:?must be set}\"", "line 2: \"${none:?must be set}\": none: must be set"),
        ("FROM a\nRUN --mount=type=tmpfs,target=/ x", "line 2: a mount cannot replace the root directory"),
    ] {
        assert!(evaluate(text, &[]).unwrap_err().starts_with(wanted), "{text:?}: {:?}", evaluate(text, &[]));
    }
}

/// Returns the commands. In the result of [`evaluate`], the first one is the trigger of the base image.
fn runs(steps: &[Step]) -> Vec<&RunStep> {
    steps.iter().filter_map(|step| if let Step::Run(run) = step { Some(&**run) } else { None }).collect()
}

#[test]
fn config_is_the_same_as_in_docker() {
    let text = r#"
ARG TOP=top
FROM base
ARG TOP
ARG own=default
ARG given=default
ARG TARGETARCH
ENV A=$TOP B=${own:-x} PATH=$PATH:/more
ENV old style value
ENV A=again C=$A
LABEL "multi word"="a b" plain=c\ d
WORKDIR /a
WORKDIR b/../c
USER me:us
EXPOSE 80 53/udp 8000-8001
VOLUME ["/data"]
VOLUME /one /two
STOPSIGNAL SIGINT
ENTRYPOINT ["entry", "$A"]
SHELL ["/bin/bash", "-c"]
RUN echo $A && \
    echo more
RUN ["exec", "form"]
HEALTHCHECK --interval=1m30s --retries=2 CMD curl x
ONBUILD RUN later
"#;
    let (steps, config) = evaluate(text, &[("given", "yes"), ("HTTP_PROXY", "p")]).unwrap();
    // `C` is `top`, because all values of an instruction are computed with the variables before it.
    let env = ["PATH=/bin:/more", "A=again", "B=default", "old=style value", "C=top"];
    assert_eq!(config.env, env);
    assert_eq!(config.labels["multi word"], "a b");
    assert_eq!(config.labels["plain"], "c d");
    assert_eq!(config.working_dir, "/a/c");
    assert_eq!(config.user, "me:us");
    assert_eq!(config.exposed_ports, ["53/udp", "80/tcp", "8000/tcp", "8001/tcp"]);
    assert_eq!(config.volumes, ["/data", "/one", "/two"]);
    assert_eq!(config.entrypoint, ["entry", "$A"]);
    assert!(config.cmd.is_empty(), "an entrypoint of one's own resets the base's command");
    assert_eq!(config.on_build, ["RUN later"]);
    let health = config.healthcheck.unwrap();
    assert_eq!((health.interval, health.retries), (90_000_000_000, 2));
    assert_eq!(health.test, ["CMD-SHELL", "curl x"]);
    let runs = runs(&steps);
    assert_eq!(runs[0].args, ["/bin/sh", "-c", "trigger $PATH"]);
    assert_eq!(runs[1].args, ["/bin/bash", "-c", "echo $A &&     echo more"]);
    assert_eq!(runs[1].cwd, "/a/c");
    assert!(
        runs[1].env.contains(&"given=yes".to_owned()) && runs[1].env.contains(&"TARGETARCH=amd64".to_owned())
    );
    assert_eq!(runs[1].proxies, ["HTTP_PROXY=p"]);
    assert_eq!(runs[2].args, ["exec", "form"]);
}

#[test]
fn stages_inherit_the_arguments_of_their_base() {
    let text = "ARG global=top
FROM a AS base
ARG own=1
ARG given=default
ARG global=changed
FROM base
RUN first
ARG own=2
ARG given
ARG global
RUN second
";
    let graph = create_graph_with(text, &[("given", "yes")], None).unwrap();
    let mut base = Evaluation::new(&graph, 0, ImageConfig::default());
    for located in &graph.stages[0].instructions {
        base.apply(located).unwrap();
    }
    let mut stage = Evaluation::new(&graph, 1, base.config.clone()).with_args(base.args().clone());
    let steps: Vec<Step> =
        graph.stages[1].instructions.iter().map(|located| stage.apply(located).unwrap()).collect();
    let runs = runs(&steps);
    // The first variable is the search path.
    assert_eq!(runs[0].env[1..], ["given=yes", "global=changed", "own=1"]);
    assert_eq!(runs[1].env[1..], ["given=yes", "global=top", "own=2"]);
    assert_eq!(stage.config.env.len(), 1, "arguments are not part of the image");
}

#[test]
fn the_later_of_env_and_arg_counts() {
    let text = "FROM base
ARG PATH
RUN first
ENV PATH=/env
RUN second $PATH
ARG PATH=${none:?unused}
ENV copy=$PATH
RUN third
";
    let (steps, config) = evaluate(text, &[("PATH", "/arg")]).unwrap();
    let paths: Vec<&str> = runs(&steps)[1..].iter().map(|run| run.env[0].as_str()).collect();
    assert_eq!(paths, ["PATH=/arg", "PATH=/env", "PATH=/arg"]);
    assert_eq!(config.env, ["PATH=/env", "copy=/arg"]);
}

#[test]
fn default_search_path_can_be_extended() {
    let graph = create_graph("FROM base\nENV PATH=$PATH:/more").unwrap();
    let mut evaluation = Evaluation::new(&graph, graph.target, ImageConfig::default());
    evaluation.apply(&graph.stages[graph.target].instructions[0]).unwrap();
    assert_eq!(
        evaluation.config.env,
        ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/more"]
    );
}

#[test]
fn heredocs_become_commands_or_files() {
    let text = read_corpus().into_iter().find(|(name, _)| name.starts_with("heredocs")).unwrap().1;
    let (steps, _) = evaluate(&text, &[]).unwrap();
    let runs = runs(&steps);
    assert_eq!(runs[1].args.last().unwrap(), "apt-get update\napt-get upgrade -y\n");
    assert!(runs[2].args.last().unwrap().starts_with("<<-\"SCRIPT\" bash\n\techo"));
    assert!(runs[2].args.last().unwrap().ends_with("\n\tINNER\nSCRIPT"));
    assert_eq!(runs[3].args.last().unwrap(), "python3 <<EOF > /hello\nprint(\"hello\")\nEOF");
    assert!(runs[4].script.as_ref().unwrap().starts_with("#!/usr/bin/env"));
    let Some(Step::Copy(copy)) = steps.last() else { panic!("{steps:?}") };
    let contents: Vec<&str> = copy
        .sources
        .iter()
        .map(|source| match source {
            CopySource::Document { content, .. } => content.as_str(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(contents, ["first \n", "second $HOME\n"]);
}

#[test]
fn heredocs_can_start_with_a_space() {
    let text = "FROM a
RUN << EOF
echo one
EOF
RUN cat <<- 'two words' > /two
\ttext
\ttwo words
RUN 3<< EOF
echo three
EOF
COPY << EOF /files/
file
EOF
RUN echo $((1 << 4)) $(( x << y )) && (( z = 1 << 4 ))
";
    let (steps, _) = evaluate(text, &[]).unwrap();
    let commands: Vec<&str> = runs(&steps)[1..].iter().map(|run| run.args.last().unwrap().as_str()).collect();
    let wanted = [
        "echo one\n",
        "cat <<- 'two words' > /two\n\ttext\ntwo words",
        "echo three\n",
        "echo $((1 << 4)) $(( x << y )) && (( z = 1 << 4 ))",
    ];
    assert_eq!(commands, wanted);
    let sources =
        steps.iter().find_map(|step| if let Step::Copy(copy) = step { Some(&copy.sources) } else { None });
    let document = CopySource::Document { name: "EOF".into(), content: "file\n".into() };
    assert_eq!(sources, Some(&vec![document]));
}

#[test]
fn copy_steps_have_sources_and_destinations() {
    let text = "FROM x\nWORKDIR /w\nCOPY --link --chown=1:2 --chmod=u=rwX,go=rX --exclude=*.o a b sub/\nADD https://x.example/y.tar /z\nCOPY [\"with space\", \".\"]\nCOPY --from=img:1 /a /b\n";
    let (steps, _) = evaluate(text, &[]).unwrap();
    let copies: Vec<_> =
        steps.iter().filter_map(|s| if let Step::Copy(c) = s { Some(&**c) } else { None }).collect();
    assert_eq!((copies[0].destination.as_str(), copies[0].into_directory), ("/w/sub", true));
    assert_eq!(copies[0].chown.as_deref(), Some("1:2"));
    let chmod = copies[0].chmod.as_ref().unwrap();
    let file = chmod.apply(0o600, false);
    let directory = chmod.apply(0o700, true);
    assert_eq!((file, directory), (0o644, 0o755));
    assert_eq!(copies[1].sources, [CopySource::Url("https://x.example/y.tar".into())]);
    assert!(copies[1].unpack_local && !copies[1].unpack_fetched);
    assert_eq!(copies[2].sources, [CopySource::Path("with space".into())]);
    assert_eq!(copies[2].destination, "/w");
    assert_eq!(copies[3].origin, Origin::Image("img:1".into()));
}

#[test]
fn only_add_copies_from_git_repositories() {
    let text = "FROM x\nARG REF=main\nADD --keep-git-dir --checksum=AB12 https://x.example/y.git#$REF:docs /z\n\
                ADD git@x.example:y /z\nADD y.git /z\nCOPY git@x.example:y /z\n";
    let (steps, _) = evaluate(text, &[]).unwrap();
    let sources: Vec<&CopySource> = steps
        .iter()
        .filter_map(|s| if let Step::Copy(copy) = s { copy.sources.first() } else { None })
        .collect();
    let CopySource::Git(first) = sources[0] else { panic!("{sources:?}") };
    assert_eq!((first.reference.as_deref(), first.directory.as_str()), (Some("main"), "docs"));
    assert!(first.keep_git_dir && first.checksum.as_deref() == Some("ab12"));
    assert!(matches!(sources[1], CopySource::Git(source) if source.uses_ssh()));
    assert_eq!(
        sources[2..],
        [&CopySource::Path("y.git".into()), &CopySource::Path("git@x.example:y".into())]
    );
}

#[test]
fn ssh_mounts_have_defaults() {
    let text =
        "FROM x\nRUN --mount=type=ssh --mount=type=ssh,id=git,required,mode=0644,uid=5,target=a true\n";
    let (steps, _) = evaluate(text, &[]).unwrap();
    let mounts: Vec<&Mount> = runs(&steps)[1].mounts.iter().map(|(mount, _)| mount).collect();
    let ssh = |id: &str, required, uid, mode| MountKind::Ssh { id: id.into(), required, uid, gid: 0, mode };
    assert_eq!(*mounts[0], Mount { kind: ssh("default", false, 0, 0o600), target: None });
    assert_eq!(*mounts[1], Mount { kind: ssh("git", true, 5, 0o644), target: Some("/a".into()) });
}

#[test]
fn escape_character_can_be_backquote() {
    let file = Dockerfile::parse("# escape=`\nFROM a\nRUN one `\n  two\nRUN c:\\\n").unwrap();
    let texts: Vec<&Instruction> = file.stages[0].instructions.iter().map(|p| &p.instruction).collect();
    let Instruction::Run(first) = texts[0] else { panic!() };
    assert_eq!(first.command, Command::Shell("one   two".into()));
    assert_eq!(texts.len(), 2);
}

#[test]
fn escaped_escape_character_does_not_continue_the_line() {
    for (text, wanted) in [
        ("FROM a\nRUN dir c:\\\\\nRUN next\n", vec!["dir c:\\\\", "next"]),
        ("FROM a\nRUN dir c:\\\\ \t\nRUN next\n", vec!["dir c:\\\\", "next"]),
        ("# escape=`\nFROM a\nRUN echo ``\nRUN next\n", vec!["echo ``", "next"]),
        ("FROM a\nRUN one \\\n\\\n two\n", vec!["one  two"]),
    ] {
        let file = Dockerfile::parse(text).unwrap();
        let commands = file.stages[0].instructions.iter().map(|located| match &located.instruction {
            Instruction::Run(run) => run.command.clone(),
            other => panic!("{other:?}"),
        });
        let wanted: Vec<Command> = wanted.iter().map(|text| Command::Shell((*text).to_owned())).collect();
        assert_eq!(commands.collect::<Vec<_>>(), wanted, "{text}");
    }
}

#[test]
fn excessive_input_is_rejected() {
    assert!(create_graph(&format!("FROM a\n{}", "#".repeat(2 << 20))).unwrap_err().contains("longer than"));
    assert!(
        create_graph(&format!("FROM a\n{}", "RUN x\n".repeat(20_000))).unwrap_err().contains("instructions")
    );
    assert!(create_graph(&"FROM a\n".repeat(2_000)).unwrap_err().contains("stages"));
    // Each variable contains the one before it twice.
    let bomb: String = (1..40).map(|i| format!("ENV a{i}=$a{0}$a{0}\n", i - 1)).collect();
    let bomb = format!("FROM a\nENV a0=xxxxxxxx\n{bomb}");
    assert!(evaluate(&bomb, &[]).unwrap_err().contains("longer than"));
    let deep = format!("FROM a\nENV x={}{}", "${a:-".repeat(500), "}".repeat(500));
    assert!(evaluate(&deep, &[]).unwrap_err().contains("too deep"));
    let base = ImageConfig { on_build: vec!["RUN x".into(); 10_000], ..ImageConfig::default() };
    let graph = create_graph("FROM a").unwrap();
    assert!(Evaluation::new(&graph, 0, base).take_triggers().unwrap_err().to_string().contains("triggers"));
    let nested = ImageConfig { on_build: vec!["ONBUILD RUN x".into()], ..ImageConfig::default() };
    assert!(Evaluation::new(&graph, 0, nested).take_triggers().is_err());
}

/// Parses and evaluates a Dockerfile, to check that these steps end without a panic.
fn process(text: &str) {
    let Ok(file) = Dockerfile::parse(text) else { return };
    let options = GraphOptions { args: BTreeMap::from([("x".into(), "y".into())]), ..GraphOptions::host() };
    let Ok(graph) = BuildGraph::new(&file, &options) else { return };
    for stage in 0..graph.stages.len() {
        let mut evaluation = Evaluation::new(&graph, stage, ImageConfig::default());
        for located in &graph.stages[stage].instructions {
            if evaluation.apply(located).is_err() {
                break;
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_text_never_panics(text in "\\PC{0,200}") {
        process(&text);
        process(&format!("FROM a\n{text}"));
    }

    #[test]
    fn modified_dockerfiles_never_panic(
        file_number in 0usize..1000,
        changes in proptest::collection::vec((any::<prop::sample::Index>(), 0usize..12), 1..6),
    ) {
        let corpus = read_corpus();
        let mut text: Vec<char> = corpus[file_number % corpus.len()].1.chars().collect();
        for (position, change) in changes {
            let position = position.index(text.len().max(1)).min(text.len());
            match change {
                0 => drop(text.drain(position..(position + 5).min(text.len()))),
                n => text.insert(position, ['\\', '"', '\'', '$', '{', '}', '<', '\n', '[', ' ', '=', 'é'][n]),
            }
        }
        process(&text.into_iter().collect::<String>());
    }

    #[test]
    fn arbitrary_patterns_never_panic(patterns in "[a*?!/.\\[\\]\\\\\n-]{0,60}", path in "[a/.b]{0,30}") {
        if let Ok(ignore) = wharf_build::ignore::IgnorePatterns::parse(&patterns) {
            let _ = (ignore.excludes(&path), ignore.may_include_below(&path));
        }
    }
}
