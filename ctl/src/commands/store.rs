//! `wharf secret` and `wharf config-object`: stored secrets and configs. The subcommands of `wharf config`
//! are the same as for `config-object`; without a subcommand, `wharf config` prints the Compose file.

use crate::{
    cli::{CreateFile, Format, ListArgs, Recipient, SecretCommand, StoredFileCommand},
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    operations::removal::remove_object,
    output::print_line,
    steps::lists,
    stored_files,
};
use std::io::{Write, stdout};
use wharf_model::FileKind;
use wharf_proto::{
    kinds::{CONFIGS, Description, SECRETS},
    v1::{GetRecipientRequest, GetRequest, SopsKey, StoreFileRequest, object},
};
use wharf_units::text::escape_value;

/// Runs a subcommand of `wharf secret`.
///
/// # Errors
/// As [`run`].
pub(crate) async fn run_for_secrets(client: &Client, command: SecretCommand) -> Result<()> {
    match command {
        SecretCommand::Stored(command) => run(client, FileKind::Secret, command).await,
        SecretCommand::Recipient(args) => print_recipient(client, args).await,
    }
}

/// Prints the public age key (the recipient) for which users encrypt a stack's secrets with SOPS. The cluster
/// generates the key if it is missing, or takes it from the file of `--import`.
async fn print_recipient(client: &Client, args: Recipient) -> Result<()> {
    // An empty `identities` means that nothing is imported. The added line break keeps an empty file from
    // meaning that.
    let imported = args.import.as_deref().map(stored_files::read_text).transpose()?.map(|text| text + "\n");
    let request = GetRecipientRequest {
        request_id: request_id(),
        key: Some(SopsKey { stack: args.stack, previews: args.previews }),
        identities: imported.unwrap_or_default(),
    };
    let response = client.write(request, async |mut api, request| api.get_recipient(request).await).await?;
    print_line(&response.recipients.join(","))
}

/// Runs a subcommand for secrets or configs.
///
/// # Errors
/// If a file cannot be read, or the cluster rejects the request.
pub(crate) async fn run(client: &Client, kind: FileKind, command: StoredFileCommand) -> Result<()> {
    match command {
        StoredFileCommand::Create(args) => create(client, kind, args).await,
        StoredFileCommand::Ls { list: args } => {
            lists::list(client, &list_request(describe(kind).kind), &args).await
        }
        StoredFileCommand::Get { names, content: true, .. } => print_content(client, kind, names).await,
        StoredFileCommand::Get { names, list, .. } => list_by_name(client, kind, names, &list).await,
        StoredFileCommand::Inspect { names } => list_by_name(client, kind, names, &Format::Json.into()).await,
        StoredFileCommand::Rm { names } => {
            for name in names {
                remove_object(client, describe(kind), &name).await?;
            }
            Ok(())
        }
    }
}

fn describe(kind: FileKind) -> &'static Description {
    match kind {
        FileKind::Secret => &SECRETS,
        FileKind::Config => &CONFIGS,
    }
}

async fn create(client: &Client, kind: FileKind, args: CreateFile) -> Result<()> {
    let data = stored_files::read_file(&args.file, kind).map_err(Failure::of_file("read", &args.file))?;
    let request = StoreFileRequest {
        request_id: request_id(),
        kind: kind.to_string(),
        name: args.name.clone(),
        labels: args.labels.into_iter().collect(),
        data: data.into(),
        replace: args.replace,
    };
    client.write(request, async |mut api, request| api.store_file(request).await).await?;
    print_line(&format!("{kind} {} {}", args.name, if args.replace { "updated" } else { "created" }))?;
    if args.replace {
        report_earlier_content(client, kind, args.name).await;
    }
    Ok(())
}

/// Names the services that a replaced secret or config has not reached yet.
async fn report_earlier_content(client: &Client, kind: FileKind, name: String) {
    let request = GetRequest { names: vec![name], ..list_request(describe(kind).kind) };
    // An error is ignored, because the command itself was successful.
    for object in client.get(&request).await.unwrap_or_default() {
        if let Some(object::Object::File(file)) = object.object
            && !file.outdated_in.is_empty()
        {
            eprintln!(
                "warning: the new content reaches {} only when you restart, run or apply it",
                escape_value(&file.outdated_in.join(", "))
            );
        }
    }
}

async fn list_by_name(client: &Client, kind: FileKind, names: Vec<String>, args: &ListArgs) -> Result<()> {
    let request = GetRequest { names, ..list_request(describe(kind).kind) };
    lists::list(client, &request, args).await
}

/// Prints the unmodified content of a config.
async fn print_content(client: &Client, kind: FileKind, names: Vec<String>) -> Result<()> {
    if kind == FileKind::Secret {
        return Err(Failure::usage(
            "the content of secrets cannot be read, except by the tasks that use them",
        ));
    }
    let [name] =
        <[String; 1]>::try_from(names).map_err(|_| Failure::usage("exactly one config name is required"))?;
    let request = GetRequest { names: vec![name], ..list_request(describe(kind).kind) };
    for object in client.get(&request).await? {
        if let Some(object::Object::File(file)) = object.object {
            stdout().lock().write_all(file.data.as_deref().unwrap_or_default())?;
        }
    }
    Ok(())
}
