//! `wharf login` and `wharf logout`: the cluster's credentials for registries.

use super::image::registry::registry_options;
use crate::{
    cli::Login,
    client::{Client, request_id},
    failure::{Failure, Result, format_error},
    output::print_line,
    registries::Registries,
};
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use std::{
    io::{IsTerminal, Read, Write, stderr, stdin},
    os::fd::AsFd,
    time::Duration,
};
use tokio::time::timeout;
use wharf_cluster::model::explicit_registry;
use wharf_image::{
    Credentials, ImageName, RegistryOptions,
    registry::{RegistryClient, RegistryError},
};
use wharf_proto::v1::{LogInRequest, LogOutRequest, RegistryLogin};

/// Timeout for checking the password with the registry.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a password in bytes. The cluster has the same limit.
const MAX_PASSWORD_BYTES: usize = 16 << 10;

/// Stores credentials for a registry in the cluster, after checking them with the registry.
///
/// # Errors
/// If the credentials are missing or rejected by the registry, or the cluster cannot store them.
pub(crate) async fn login(client: &Client, args: Login) -> Result<()> {
    let registries = Registries::fetch(client).await?;
    let registry = parse_host(args.registry.as_deref().unwrap_or(registries.default_registry()))?;
    let username = match args.user {
        Some(user) => user,
        None if args.password_stdin => {
            return Err(Failure::usage("the user name is missing; add it with -u USER"));
        }
        None => prompt(&format!("User name for {registry}: "), Echo::Shown).await?,
    };
    let password = if args.password_stdin {
        read_password()?
    } else {
        prompt(&format!("Password of {username} for {registry}: "), Echo::Hidden).await?
    };
    if username.is_empty() || password.is_empty() {
        return Err(Failure::usage("the user name and the password must not be empty"));
    }
    let credentials = Credentials { username: username.clone(), password };
    check_credentials(client, &registries, &registry, &credentials).await?;
    let login = RegistryLogin {
        registry: registry.clone(),
        user: credentials.username,
        password: credentials.password.into_bytes().into(),
    };
    let request = LogInRequest { request_id: request_id(), login: Some(login) };
    client.write(request, async |mut api, request| api.log_in(request).await).await?;
    print_line(&format!("the cluster is logged in to {registry} as {username}"))
}

/// Removes the cluster's credentials for a registry.
///
/// # Errors
/// If the cluster is not logged in to the registry.
pub(crate) async fn logout(client: &Client, registry: Option<&str>) -> Result<()> {
    let host = match registry {
        Some(registry) => parse_host(registry)?,
        None => Registries::fetch(client).await?.default_registry().to_owned(),
    };
    let request = LogOutRequest { request_id: request_id(), host: host.clone() };
    client.write(request, async |mut api, request| api.log_out(request).await).await?;
    print_line(&format!("logged out of {host}"))
}

/// Parses the HOST[:PORT] of a registry, in the form that is used in image names. URLs are accepted as well,
/// since users copy them from browsers.
///
/// # Errors
/// If the text is not a registry.
pub fn parse_host(text: &str) -> Result<String> {
    let bare = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    // Only the parser of image names knows the rules for registries, so append a dummy repository and parse
    // that name.
    let name = format!("{bare}/any");
    let has_registry = !bare.contains('/') && explicit_registry(&name).is_some();
    match name.parse::<ImageName>() {
        Ok(name) if has_registry => Ok(name.registry().to_owned()),
        _ => Err(Failure::usage(format!("{text:?} is not a registry; use HOST or HOST:PORT"))),
    }
}

/// Reads a password from standard input, without the line break at its end.
///
/// # Errors
/// If standard input cannot be read, or contains no valid password.
pub fn read_password() -> Result<String> {
    read_password_from(stdin().lock())
}

fn read_password_from(input: impl Read) -> Result<String> {
    // A line break may follow the password.
    let max_size = MAX_PASSWORD_BYTES + "\r\n".len();
    let mut bytes = Vec::new();
    // One more byte shows that the input is too long.
    input.take(max_size as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_size {
        return Err(Failure::usage(format!(
            "the password on standard input is longer than {MAX_PASSWORD_BYTES} bytes; check which file or command it comes from"
        )));
    }
    let text = String::from_utf8(bytes).map_err(|_| {
        Failure::usage(
            "the password on standard input is not text in UTF-8; check which file or command it comes from",
        )
    })?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Fails if the registry rejects the credentials. Any other error, such as an unreachable registry, only
/// causes a warning, because nodes may still reach the registry.
async fn check_credentials(
    client: &Client,
    registries: &Registries,
    registry: &str,
    credentials: &Credentials,
) -> Result<()> {
    // Leave out the user's client certificate. With it, the cluster's own registry would accept any password.
    let options = RegistryOptions { identity: None, ..registry_options(Some(client), /* plain_http */ None) };
    let registry_client = RegistryClient::new(options);
    registry_client.update_settings(registries.settings());
    let cause = match timeout(CHECK_TIMEOUT, registry_client.check_credentials(registry, Some(credentials)))
        .await
    {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(RegistryError::Unauthorized { detail, .. })) => {
            let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
            let user = &credentials.username;
            return Err(Failure::failed(format!(
                "registry {registry} rejects the user name {user} or the password{detail}; nothing was stored"
            )));
        }
        Ok(Err(error)) => format_error(&error),
        Err(_) => format!("registry {registry} does not respond in time"),
    };
    eprintln!(
        "warning: storing the password without a check, because the registry cannot be reached from here: {cause}"
    );
    Ok(())
}

/// Echo mode of the terminal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Echo {
    Shown,
    Hidden,
}

/// Reads a line from the terminal.
pub(super) async fn prompt(question: &str, echo: Echo) -> Result<String> {
    if !stdin().is_terminal() {
        return Err(Failure::usage("standard input is not a terminal: use -u USER and --password-stdin"));
    }
    eprint!("{question}");
    stderr().flush()?;
    // The guard is held here and not in the thread, so that the terminal is restored after Ctrl+C.
    let hidden = if echo == Echo::Hidden { Some(HiddenInput::start()?) } else { None };
    let answer = super::confirm::read_line().await?;
    drop(hidden);
    Ok(answer.trim_end_matches('\r').to_owned())
}

/// Disables the echo of the terminal until it is dropped. It holds the original settings.
struct HiddenInput(Termios);

impl HiddenInput {
    fn start() -> Result<Self> {
        let failed = |error: nix::Error| Failure::failed(format!("cannot configure the terminal: {error}"));
        let original = tcgetattr(stdin().as_fd()).map_err(failed)?;
        let mut hidden = original.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(stdin().as_fd(), SetArg::TCSAFLUSH, &hidden).map_err(failed)?;
        Ok(HiddenInput(original))
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // An error cannot be handled here.
        let _ = tcsetattr(stdin().as_fd(), SetArg::TCSADRAIN, &self.0);
        // The line break that ended the input was not shown either.
        eprintln!();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_read_completely_or_not_at_all() {
        let longest = "x".repeat(MAX_PASSWORD_BYTES);
        for line_end in ["", "\n", "\r\n"] {
            let input = format!("{longest}{line_end}");
            assert_eq!(read_password_from(input.as_bytes()).unwrap(), longest);
        }
        let too_long = read_password_from(std::io::repeat(b'x')).unwrap_err();
        assert!(too_long.message.contains("longer than 16384 bytes"), "{}", too_long.message);
        assert!(read_password_from(&[0xff][..]).is_err());
    }

    #[test]
    fn registries_have_the_form_of_image_names() {
        for (text, expected) in [
            ("docker.io", "docker.io"),
            ("https://index.docker.io/", "docker.io"),
            ("r.lan:5000", "r.lan:5000"),
            ("https://r.io/", "r.io"),
            ("localhost", "localhost"),
            ("[::1]:5000", "[::1]:5000"),
        ] {
            assert_eq!(parse_host(text).unwrap(), expected, "{text}");
        }
        for bad in ["", "team", "r.io/team", "r.io:x", "a b.c"] {
            assert!(parse_host(bad).is_err(), "{bad}");
        }
    }
}
