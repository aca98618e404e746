//! `wharf exec`: runs a command in a running task.

use crate::{
    cli::Exec,
    client::Client,
    failure::Result,
    interact::{SessionOptions, Terminal, open_new_session, open_session},
    names,
    registries::Registries,
    steps::{generated_project::read_env, images::full_names::FullNames},
};
use wharf_proto::v1::{self, Interaction, interaction::What};

/// Runs a command in a task's container, and exits with its exit code. The command keeps running if this
/// process exits first, unless it is from another image.
///
/// # Errors
/// If the task does not exist or cannot be reached, or the command fails.
pub(crate) async fn exec(client: &Client, args: Exec) -> Result<()> {
    let terminal = Terminal::requested(args.tty, args.interactive)?;
    let exec = v1::Exec {
        command: args.command,
        env: read_env(&args.env_file, args.env)?,
        user: args.user,
        working_dir: args.workdir,
        input: args.interactive,
        tty: args.tty,
        size: if args.tty { Terminal::size() } else { None },
        detach: args.detach,
        privileged: args.privileged,
        // An id is only needed to resize the terminal from another connection.
        id: String::new(),
    };
    let target = names::resolve_service_or_task(client, &args.target).await?;
    let options =
        SessionOptions { terminal, input: args.interactive, is_command: true, ..SessionOptions::default() };
    let Some(image) = args.image else {
        let session = open_session(client, Interaction { target, what: Some(What::Exec(exec)) }).await?;
        return session.run(options).await;
    };
    let image = Registries::fetch(client).await?.resolve_image(client, &image).await?;
    let what = Some(What::Tool(v1::ExecTool { image, exec: Some(exec) }));
    open_new_session(client, Interaction { target, what }, "exec --image").await?.run(options).await
}
