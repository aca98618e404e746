//! `wharf notify`: manages the targets (channels) to which the cluster sends notifications, and silences
//! problems.

use crate::{
    cli::{AddTarget, Format, NotifyCommand, Severity, SilencedProblems},
    client::{Client, request_id},
    failure::{Failure, Result},
    output::{
        print_line, print_list,
        time::{format_age, format_due},
    },
    stored_files::read_text,
};
use std::{path::Path, time::Duration};
use tonic::{Response, Status};
use wharf_client::Transport;
use wharf_proto::v1::{
    AddTargetRequest, ListNotifyRequest, SetSilenceRequest, Silence, Target, TargetRequest,
    notify_api_client::NotifyApiClient,
};

/// Runs a subcommand of `wharf notify`.
///
/// # Errors
/// If an argument is invalid, or a request fails.
pub(crate) async fn run(client: &Client, command: NotifyCommand) -> Result<()> {
    match command {
        NotifyCommand::Add(args) => add(client, args).await,
        NotifyCommand::Ls { list: args } => {
            let targets =
                call(client, async |mut api| api.list_targets(ListNotifyRequest {}).await).await?.targets;
            if targets.is_empty() && args.output.format == Format::Table && !args.no_headers {
                return print_line("there are no targets; to add one: wharf notify add NAME URL");
            }
            print_list(
                &targets,
                &args,
                &["NAME", "SERVICE", "OWNER", "GETS", "WAITING", "STATE"],
                describe_target,
            )
        }
        NotifyCommand::Test { name } => {
            let request = TargetRequest { request_id: request_id(), name };
            call(client, async |mut api| api.test_target(request.clone()).await).await?;
            print_line(&format!("target {} has accepted the test", request.name))
        }
        NotifyCommand::Rm { name } => {
            let request = TargetRequest { request_id: request_id(), name };
            call(client, async |mut api| api.remove_target(request.clone()).await).await?;
            print_line(&format!("target {} removed", request.name))
        }
        NotifyCommand::Silence { problems, duration } => {
            set_silence(client, problems, convert_duration("--for", duration)?).await?;
            print_line(&format!("silenced for {}", humantime::format_duration(duration)))
        }
        NotifyCommand::Unsilence(problems) => {
            // A silence with the duration 0 ends the existing one.
            set_silence(client, problems, 0).await?;
            print_line("the silence has ended")
        }
        NotifyCommand::Silences { list: args } => {
            let list = call(client, async |mut api| api.list_silences(ListNotifyRequest {}).await).await?;
            print_list(&list.silences, &args, &["PROBLEM", "STACK", "NODE", "ENDS", "USER"], describe_silence)
        }
    }
}

async fn call<T>(
    client: &Client,
    call: impl AsyncFn(NotifyApiClient<Transport>) -> std::result::Result<Response<T>, Status>,
) -> Result<T> {
    let call = &call;
    client.call_service(|channel| async move { call(NotifyApiClient::new(channel)).await }).await
}

/// Returns a duration in milliseconds. Rejects 0, which in a request would end a silence or mean "no
/// interval".
fn convert_duration(option: &str, duration: Duration) -> Result<u64> {
    match u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) {
        0 => Err(Failure::usage(format!("{option}: must be longer than 0"))),
        millis => Ok(millis),
    }
}

async fn add(client: &Client, args: AddTarget) -> Result<()> {
    let url = match args.url {
        Some(url) if url != "-" => url,
        _ => read_text(args.url_file.as_deref().unwrap_or(Path::new("-")))?,
    };
    let request = AddTargetRequest {
        request_id: request_id(),
        name: args.name,
        url: url.trim().to_owned(),
        ca_pem: args.ca_file.as_deref().map(read_text).transpose()?.unwrap_or_default(),
        stacks: args.stacks.iter().map(ToString::to_string).collect(),
        critical_only: args.severity == Some(Severity::Critical),
        deployments: args.deployments,
        interval: args.every.map(|every| convert_duration("--every", every)).transpose()?.unwrap_or_default(),
        replace: args.replace,
        skip_test: args.no_test,
    };
    call(client, async |mut api| api.add_target(request.clone()).await).await?;
    let test = match (args.no_test, args.every) {
        (true, _) => "",
        (false, None) => "; it has accepted a test message",
        (false, Some(_)) => "; it has accepted the first call",
    };
    print_line(&format!("target {} stored{test}", request.name))
}

async fn set_silence(client: &Client, problems: SilencedProblems, duration: u64) -> Result<()> {
    let SilencedProblems { problem, stack, node, all } = problems;
    // In the request, an empty name matches everything. So an unset variable in a script, as in `--node
    // "$NODE"`, would silence all problems.
    if !all && [&problem, &stack, &node].into_iter().flatten().any(String::is_empty) {
        return Err(Failure::usage("a name is empty; for all problems, use --all"));
    }
    let [problem, stack, node] = [problem, stack, node].map(Option::unwrap_or_default);
    let request = SetSilenceRequest { request_id: request_id(), problem, stack, node, duration };
    call(client, async |mut api| api.set_silence(request.clone()).await).await.map(drop)
}

fn describe_target(target: &Target) -> Vec<String> {
    // A target with an interval gets no notifications, only a heartbeat call.
    let mut gets = match (target.interval, target.critical_only) {
        (0, true) => "critical problems".to_owned(),
        (0, false) => "problems".to_owned(),
        (millis, _) => format!("a call every {}", humantime::format_duration(Duration::from_millis(millis))),
    };
    if target.deployments {
        gets += " and deployments";
    }
    if !target.stacks.is_empty() {
        gets += &format!(" of {}", target.stacks.join(", "));
    }
    let state = match (target.failure.as_str(), target.failing_since) {
        ("", _) => "ok".to_owned(),
        (failure, 0) => failure.to_owned(),
        (failure, since) => format!("failing for {}: {failure}", format_age(since)),
    };
    let owner = match (target.owner.as_str(), target.added_by.as_str()) {
        ("", "") => "admins".to_owned(),
        ("", admin) => format!("admins (added by {admin})"),
        (owner, _) => owner.to_owned(),
    };
    vec![target.name.clone(), target.service.clone(), owner, gets, target.waiting.to_string(), state]
}

fn describe_silence(silence: &Silence) -> Vec<String> {
    let subject = [&silence.problem, &silence.stack, &silence.node];
    let subject = subject.map(|name| if name.is_empty() { "*".to_owned() } else { name.clone() });
    subject.into_iter().chain([format_due(silence.until), silence.user.clone()]).collect()
}
