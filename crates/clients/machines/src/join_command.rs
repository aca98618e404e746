//! `wharf machine command`: prints a shell command that installs Wharf on a machine and joins it as a node,
//! for machines without SSH access. `--from` is a directory or URL with Wharf's packages and `install.sh`.

use crate::{
    client::Client,
    failure::{Failure, Result},
    members::{Members, fetch_node_token},
    options::JoinCommand,
    output::print_line,
    release::{check_default_release, is_url},
};
use wharf_units::{CommandLine, text::quote_word};

/// Path of the downloaded script. Only root can write to this directory, so no other user can replace the
/// script.
const DOWNLOADED_SCRIPT: &str = "/root/wharf-install.sh";

/// Prints the command, or the user data for cloud-init.
pub async fn print(client: &Client, args: &JoinCommand) -> Result<()> {
    let release = args.from.trim_end_matches('/');
    if !is_url(release) && !release.starts_with('/') {
        return Err(Failure::usage(
            "the new machine reads the packages itself; give --from a URL, or an absolute path on that machine",
        ));
    }
    let members = Members::fetch(client).await?;
    check_default_release(release, &members)?;
    let controllers = members.list_addresses().join(",");
    let script = format!("{release}/install.sh");
    let (download, script) = if is_url(release) {
        (
            format!("{} && ", CommandLine::new(["curl", "-fsSL", "-o", DOWNLOADED_SCRIPT, &script])),
            DOWNLOADED_SCRIPT,
        )
    } else {
        (String::new(), script.as_str())
    };
    // The token is passed in a variable, because other users of the machine can see the arguments of a
    // process.
    let token = quote_word(&fetch_node_token(client).await?);
    let install = CommandLine::new(["bash", script, "--from", release, "--join", &controllers]);
    let command = format!("{download}WHARF_TOKEN={token} {install}");
    if args.cloud_init {
        // A JSON string is also a valid YAML string, so JSON does the quoting.
        return print_line(&format!("#cloud-config\nruncmd:\n  - {}", serde_json::Value::from(command)));
    }
    eprintln!("Firewalls must admit the new machine: see \"Firewalls\" in docs/machines.md");
    eprintln!("Run this on the new machine, in a shell of root. Anybody who has it can add nodes:");
    print_line(&command)
}
