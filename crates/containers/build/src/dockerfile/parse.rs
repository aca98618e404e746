//! Parses a single instruction of a Dockerfile, after the module `source` has joined its lines and extracted
//! its heredocs. Variables are not replaced here. In all functions, `rest` is the text of the instruction
//! that is not parsed yet.

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::error::{DockerfileError, DockerfileResult};
use super::instruction::{
    Command, CopyInstruction, CopyInstructionSource, HealthTest, HealthcheckInstruction, Instruction,
    LocatedInstruction, RunInstruction, durations,
};
use super::mount::{Mount, RunNetwork};
use super::source::{self, Heredoc, HeredocStart, LogicalLine};
use super::stages::From;
use super::words::{self, Flag};

/// Parsed instruction of a Dockerfile.
pub(super) enum ParsedInstruction {
    From(From),
    Other(LocatedInstruction),
}

/// Names of all instructions.
const KEYWORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// Parses an instruction. `escape` is the escape character of the Dockerfile: a backslash or a backquote.
pub(super) fn parse_instruction(line: &LogicalLine, escape: char) -> DockerfileResult<ParsedInstruction> {
    let fail = |error| DockerfileError::new(line.line, error);
    let keyword = line.text.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    let rest = words::strip_keyword(&line.text);
    if keyword == "FROM" {
        return parse_from(line, rest, escape).map(ParsedInstruction::From).map_err(fail);
    }
    let instruction = parse_arguments(&keyword, rest, &line.heredocs, escape).map_err(fail)?;
    Ok(ParsedInstruction::Other(LocatedInstruction { line: line.line, text: line.text.clone(), instruction }))
}

/// Parses a trigger: an instruction that `ONBUILD` has stored in a base image.
pub(crate) fn parse_trigger(text: &str) -> Result<LocatedInstruction> {
    let read = source::split_instructions(text).map_err(|e| anyhow!(e.message))?;
    let [line] = read.lines.as_slice() else {
        bail!("the trigger {text:.60?} is not a single instruction");
    };
    match parse_instruction(line, read.escape).map_err(|e| anyhow!(e.message))? {
        ParsedInstruction::Other(located) => Ok(located),
        ParsedInstruction::From(_) => Err(anyhow!("FROM cannot be a trigger")),
    }
}

/// Parses the arguments `rest` of the instruction `keyword`. `heredocs` are the heredocs in these arguments,
/// in order.
fn parse_arguments(keyword: &str, rest: &str, heredocs: &[Heredoc], escape: char) -> Result<Instruction> {
    if !KEYWORDS.contains(&keyword) {
        // Similar words differ by one inserted, deleted, changed or swapped character.
        let suggestion = KEYWORDS.iter().find(|known| strsim::osa_distance(known, keyword) <= 1);
        let hint = suggestion.map_or_else(String::new, |known| format!("; did you mean {known}?"));
        bail!("unknown instruction {keyword:.40}{hint}");
    }
    ensure!(!rest.is_empty(), "{keyword} requires an argument");
    let (flags, rest) = match keyword {
        "RUN" | "COPY" | "ADD" | "HEALTHCHECK" => words::take_flags(rest, escape),
        _ => (Vec::new(), rest),
    };
    let trim = |rest: &str| rest.trim().to_owned();
    Ok(match keyword {
        "ARG" => Instruction::Arg(parse_args(rest, escape)?),
        "ENV" => Instruction::Env(words::parse_pairs(rest, escape)?),
        "LABEL" => Instruction::Label(words::parse_pairs(rest, escape)?),
        "RUN" => Instruction::Run(parse_run(flags, rest, heredocs)?),
        "COPY" | "ADD" => {
            let copy = parse_copy(keyword, flags, rest, heredocs, escape)?;
            if keyword == "COPY" { Instruction::Copy(copy) } else { Instruction::Add(copy) }
        }
        "CMD" => Instruction::Cmd(parse_command(rest)),
        "ENTRYPOINT" => Instruction::Entrypoint(parse_command(rest)),
        "SHELL" => match words::parse_json_list(rest) {
            Some(shell) if !shell.is_empty() => Instruction::Shell(shell),
            _ => bail!("SHELL requires a JSON list, as in SHELL [\"/bin/sh\", \"-c\"]"),
        },
        "HEALTHCHECK" => Instruction::Healthcheck(parse_healthcheck(flags, rest)?),
        "EXPOSE" => Instruction::Expose(words::split_list(rest)),
        "VOLUME" => {
            let volumes = words::split_list(rest);
            if volumes.iter().any(|v| v.trim().is_empty()) {
                bail!("VOLUME contains an empty path");
            }
            Instruction::Volume(volumes)
        }
        "USER" => Instruction::User(trim(rest)),
        "WORKDIR" => Instruction::Workdir(trim(rest)),
        "STOPSIGNAL" => Instruction::StopSignal(trim(rest)),
        "MAINTAINER" => Instruction::Maintainer(trim(rest)),
        "ONBUILD" => parse_onbuild(rest, heredocs, escape)?,
        _ => bail!("{keyword} is not allowed here"),
    })
}

/// Parses `ONBUILD`, whose argument is another instruction, the *trigger*. Returns the trigger as text.
fn parse_onbuild(rest: &str, heredocs: &[Heredoc], escape: char) -> Result<Instruction> {
    let inner = rest.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    if matches!(inner.as_str(), "ONBUILD" | "FROM" | "MAINTAINER") {
        bail!("{inner} cannot be a trigger");
    }
    // The instruction is checked here, so that users of the image do not encounter its errors.
    parse_arguments(&inner, words::strip_keyword(rest), heredocs, escape)?;
    let mut text = rest.to_owned();
    // The text is parsed again when the trigger runs, so each heredoc is appended to it, with the word that
    // ends it.
    for doc in heredocs {
        text.push_str(&format!("\n{}{}", doc.raw, doc.name));
    }
    Ok(Instruction::Onbuild(text))
}

fn parse_from(line: &LogicalLine, rest: &str, escape: char) -> Result<From> {
    let (flags, rest) = words::take_flags(rest, escape);
    let mut platform = None;
    for flag in flags {
        match (flag.name.as_str(), flag.value) {
            ("platform", Some(value)) => platform = Some(value),
            (name, _) => bail!(unknown_flag_message("FROM", name, &["platform"])),
        }
    }
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (image, name) = match words.as_slice() {
        [image] => (image, None),
        [image, as_, name] if as_.eq_ignore_ascii_case("as") => (image, Some(name.to_ascii_lowercase())),
        _ => bail!("FROM requires IMAGE or IMAGE AS NAME"),
    };
    if let Some(name) = &name {
        let is_valid = name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b));
        if !is_valid {
            bail!(
                "{name:?} is not a valid stage name: start with a letter, and use only letters, digits, '-', '_' and '.'"
            );
        }
    }
    Ok(From { line: line.line, text: line.text.clone(), image: (*image).to_owned(), name, platform })
}

/// Parses the arguments of `ARG`: names of build arguments, each with its default value if it has one.
fn parse_args(rest: &str, escape: char) -> Result<Vec<(String, Option<String>)>> {
    let parse_arg = |word: String| {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (word, None),
        };
        let is_valid = !name.is_empty() && !name.contains(['"', '\'', '$', '{', '}', escape]);
        if is_valid {
            Ok((name, value))
        } else {
            Err(anyhow!("{name:?} is not a valid name for a build argument"))
        }
    };
    words::split_quoted_words(rest, escape).into_iter().map(parse_arg).collect()
}

fn parse_command(rest: &str) -> Command {
    match words::parse_json_list(rest) {
        Some(words) => Command::Exec(words),
        None => Command::Shell(rest.to_owned()),
    }
}

fn parse_run(flags: Vec<Flag>, rest: &str, heredocs: &[Heredoc]) -> Result<RunInstruction> {
    let mut run = RunInstruction {
        command: parse_command(rest),
        heredocs: heredocs.to_vec(),
        mounts: Vec::new(),
        network: RunNetwork::Default,
    };
    for flag in flags {
        match (flag.name.as_str(), flag.value) {
            ("mount", Some(value)) => {
                // A value with variables is checked after the variables are replaced.
                if !value.contains('$') {
                    Mount::parse(&value).with_context(|| format!("--mount={value}"))?;
                }
                run.mounts.push(value);
            }
            ("network", Some(value)) => run.network = RunNetwork::parse(&value)?,
            // `sandbox` is the default. BuildKit's other value, `insecure`, is not supported.
            ("security", Some(value)) if value == "sandbox" => {}
            ("security", _) => bail!("--security must be sandbox"),
            (name, _) => bail!(unknown_flag_message("RUN", name, &["mount", "network", "security"])),
        }
    }
    match &run.command {
        Command::Shell(text) if text.is_empty() => Err(anyhow!("RUN requires a command")),
        Command::Exec(words) if words.is_empty() => Err(anyhow!("RUN [] requires a command")),
        _ => Ok(run),
    }
}

fn parse_copy(
    keyword: &str,
    flags: Vec<Flag>,
    rest: &str,
    heredocs: &[Heredoc],
    escape: char,
) -> Result<CopyInstruction> {
    let mut copy = parse_copy_flags(keyword, flags)?;
    let mut words = match words::parse_json_list(rest) {
        Some(words) => words,
        // Words can be quoted only if the instruction has heredocs. Without heredocs, quotes are part of the
        // file names.
        None if heredocs.is_empty() => words::split_list(rest),
        None => words::split_heredoc_words(rest, escape),
    };
    copy.destination = words.pop().unwrap_or_default();
    if words.is_empty() || copy.destination.is_empty() {
        bail!("{keyword} requires at least one source and a destination");
    }
    let mut heredocs = heredocs.iter();
    for word in words {
        // Each word such as `<<EOF` stands for the next heredoc. A word with a file descriptor (`3<<EOF`) has
        // a meaning only in `RUN`, so here it is a path.
        let starts_heredoc = HeredocStart::parse(&word).is_some_and(|start| !start.has_descriptor);
        if starts_heredoc && let Some(heredoc) = heredocs.next() {
            copy.sources.push(CopyInstructionSource::Heredoc(heredoc.clone()));
        } else {
            copy.sources.push(CopyInstructionSource::Path(word));
        }
    }
    if HeredocStart::parse(&copy.destination).is_some() {
        bail!("a heredoc cannot be the destination of {keyword}");
    }
    Ok(copy)
}

/// Parses the flags of `COPY` or `ADD`. The result has no sources and no destination yet.
fn parse_copy_flags(keyword: &str, flags: Vec<Flag>) -> Result<CopyInstruction> {
    const COPY_FLAGS: [&str; 6] = ["from", "chown", "chmod", "link", "exclude", "parents"];
    const ADD_FLAGS: [&str; 8] =
        ["chown", "chmod", "link", "exclude", "checksum", "keep-git-dir", "unpack", "parents"];
    let known: &[&str] = if keyword == "COPY" { &COPY_FLAGS } else { &ADD_FLAGS };
    let mut copy = CopyInstruction::default();
    for Flag { name, value } in flags {
        ensure!(known.contains(&name.as_str()), unknown_flag_message(keyword, &name, known));
        match name.as_str() {
            "link" => copy.link = parse_boolean_flag(&name, value.as_deref())?,
            "parents" => copy.parents = parse_boolean_flag(&name, value.as_deref())?,
            "unpack" => copy.unpack = Some(parse_boolean_flag(&name, value.as_deref())?),
            "keep-git-dir" => copy.keep_git_dir = parse_boolean_flag(&name, value.as_deref())?,
            "from" => {
                let from = require_value(&name, value)?;
                if from.contains('$') {
                    bail!("--from cannot contain variables: use a separate stage for the image");
                }
                copy.from = Some(from);
            }
            "chown" => copy.chown = Some(require_value(&name, value)?),
            "chmod" => copy.chmod = Some(require_value(&name, value)?),
            "checksum" => copy.checksum = Some(require_value(&name, value)?),
            // `exclude` is the only other known flag. It can be repeated.
            _ => copy.exclude.push(require_value(&name, value)?),
        }
    }
    Ok(copy)
}

/// Parses the value of the flag `name` as true or false. A flag without a value is true.
fn parse_boolean_flag(name: &str, value: Option<&str>) -> Result<bool> {
    match value {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(anyhow!("--{name} must be true or false, not {other:?}")),
    }
}

/// Returns the value of the flag `name`, or an error if it is missing or empty.
fn require_value(name: &str, value: Option<String>) -> Result<String> {
    value.filter(|value| !value.is_empty()).with_context(|| format!("--{name} requires a value"))
}

fn parse_healthcheck(flags: Vec<Flag>, rest: &str) -> Result<HealthcheckInstruction> {
    let mut word = rest.splitn(2, char::is_whitespace);
    let kind = word.next().unwrap_or_default().to_ascii_uppercase();
    let tail = word.next().unwrap_or_default().trim();
    let test = match kind.as_str() {
        "NONE" if tail.is_empty() && flags.is_empty() => HealthTest::None,
        "NONE" => bail!("HEALTHCHECK NONE accepts no arguments"),
        "CMD" if tail.is_empty() => bail!("HEALTHCHECK CMD requires a command"),
        "CMD" => HealthTest::Command(parse_command(tail)),
        other => bail!("HEALTHCHECK requires CMD or NONE, not {other:.40}"),
    };
    let mut health = HealthcheckInstruction {
        test,
        interval: None,
        timeout: None,
        start_period: None,
        start_interval: None,
        retries: None,
    };
    for Flag { name, value } in flags {
        let value = value.unwrap_or_default();
        let parse_duration = || {
            durations::parse(&value)
                .with_context(|| format!("--{name} is {value:?}, not a duration such as 30s or 1m"))
        };
        match name.as_str() {
            "interval" => health.interval = Some(parse_duration()?),
            "timeout" => health.timeout = Some(parse_duration()?),
            "start-period" => health.start_period = Some(parse_duration()?),
            "start-interval" => health.start_interval = Some(parse_duration()?),
            "retries" => {
                let retries = value.parse().map_err(|_| anyhow!("--retries is {value:?}, not a number"))?;
                health.retries = Some(retries);
            }
            other => {
                let known = ["interval", "timeout", "start-period", "start-interval", "retries"];
                bail!(unknown_flag_message("HEALTHCHECK", other, &known));
            }
        }
    }
    Ok(health)
}

fn unknown_flag_message(keyword: &str, name: &str, known: &[&str]) -> String {
    let known: Vec<String> = known.iter().map(|name| format!("--{name}")).collect();
    format!("{keyword} does not support --{name:.40}; supported flags are {}", known.join(", "))
}
