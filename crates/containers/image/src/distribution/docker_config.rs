//! Finds the registry credentials that `docker login` has stored, either in Docker's `config.json` or in the
//! credential helpers that it names.

use std::collections::BTreeMap;
use std::env;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use wharf_units::text::clean_output_line;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use serde::Deserialize;
use wharf_files::if_exists;

use crate::formats::manifest::null_as_default;
use crate::registry::Credentials;

/// Key of Docker Hub in Docker's `config.json`.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";
/// Output of helpers that have no credentials for a registry.
const NOT_FOUND: &str = "credentials not found in native keychain";
/// Maximum length of a helper's message in an error.
const MAX_MESSAGE: usize = 200;

/// The parts of Docker's `config.json` that concern credentials.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Config {
    /// Credentials in the file itself, by registry.
    #[serde(deserialize_with = "null_as_default")]
    auths: BTreeMap<String, Option<Auth>>,
    /// Name of the credential helper for all registries that `cred_helpers` does not list.
    creds_store: Option<String>,
    /// Names of credential helpers, by registry.
    #[serde(deserialize_with = "null_as_default")]
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Auth {
    /// `USER:PASSWORD` in base64.
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    /// OAuth2 refresh token, which replaces the password.
    identitytoken: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

/// Returns the credentials for a registry, if the file at `path` exists and contains some. Blocks until a
/// credential helper exits. Callers continue after an error, since the file belongs to another program.
pub fn read_credentials(path: &Path, registry: &str) -> Result<Option<Credentials>> {
    let file_error =
        |cause: String| anyhow!("cannot read Docker's configuration {}: {cause}", path.display());
    let Some(bytes) = if_exists(std::fs::read(path)).map_err(|e| file_error(e.to_string()))? else {
        return Ok(None);
    };
    let config: Config = serde_json::from_slice(&bytes).map_err(|e| file_error(e.to_string()))?;
    find_credentials(&config, registry, run_helper)
}

/// Returns the path of the current user's Docker configuration.
pub fn default_path() -> Option<PathBuf> {
    let directory = env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let directory = directory.or_else(|| env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker")));
    directory.map(|directory| directory.join("config.json"))
}

/// Finds the credentials as the `docker` command does: if a helper is configured for the registry, the
/// credentials in the file are ignored. `run_helper` gets the helper's name and the registry's key.
fn find_credentials(
    config: &Config,
    registry: &str,
    run_helper: impl Fn(&str, &str) -> Result<Option<Credentials>>,
) -> Result<Option<Credentials>> {
    // Docker Hub has two host names, other registries have one.
    let (key, hosts) = match registry {
        "docker.io" => (DOCKER_HUB_KEY, ["docker.io", "index.docker.io"]),
        other => (other, [other, other]),
    };
    let helper = config.cred_helpers.get(key).or(config.creds_store.as_ref());
    if let Some(helper) = helper.filter(|helper| !helper.is_empty()) {
        return run_helper(helper, key);
    }
    // Old versions of Docker stored URLs such as `https://HOST/v1/` as keys. So if the exact key is missing,
    // any key with the registry's host is accepted.
    let find_by_host = || {
        let entry = config.auths.iter().find(|(stored_key, _)| hosts.contains(&find_host(stored_key)));
        entry.map(|(_, auth)| auth)
    };
    let Some(Some(auth)) = config.auths.get(key).or_else(find_by_host) else { return Ok(None) };
    Ok(decode_auth(auth))
}

/// Returns the `HOST` or `HOST:PORT` of a key.
fn find_host(key: &str) -> &str {
    let without_scheme = key.split_once("://").map_or(key, |(_, rest)| rest);
    without_scheme.split('/').next().unwrap_or_default()
}

/// Returns the credentials in an entry of the file: the identity token, or else the field `auth`, or else the
/// separate user name and password. Returns `None` if the entry is malformed or has no user name and no
/// token.
fn decode_auth(auth: &Auth) -> Option<Credentials> {
    let is_set = |text: &&String| !text.is_empty();
    if let Some(token) = auth.identitytoken.as_ref().filter(is_set) {
        return Some(Credentials::from_identity_token(token.clone()));
    }
    let (username, password) = match auth.auth.as_ref().filter(is_set) {
        Some(encoded) => {
            let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?;
            let decoded = String::from_utf8(decoded).ok()?;
            let (username, password) = decoded.split_once(':')?;
            // The `docker` command removes zero bytes, too.
            (username.to_owned(), password.trim_matches('\0').to_owned())
        }
        None => (auth.username.clone()?, auth.password.clone()?),
    };
    (!username.is_empty()).then_some(Credentials { username, password })
}

/// Runs `docker-credential-HELPER get` with the registry's key on its standard input.
fn run_helper(helper: &str, key: &str) -> Result<Option<Credentials>> {
    let is_valid = helper.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    ensure!(is_valid, "Docker's configuration contains the invalid credential helper name {helper:?}");
    let program = format!("docker-credential-{helper}");
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let described = format!("{program}, the credential helper in Docker's configuration");
    let failed = |error: std::io::Error| anyhow!("cannot run {described}: {error}");
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A helper may exit without reading its input; its output decides.
        let _ = stdin.write_all(key.as_bytes());
    }
    let output = child.wait_with_output().map_err(failed)?;
    parse_helper_output(&output).map_err(|cause| anyhow!("{described}, failed for {key}: {cause}"))
}

/// Returns the credentials in a helper's output. Returns none if the helper has no credentials, and an error
/// message if the helper has failed.
fn parse_helper_output(output: &Output) -> Result<Option<Credentials>> {
    if output.status.success() {
        let found: HelperOutput = serde_json::from_slice(&output.stdout).context("its output is invalid")?;
        let credentials = Credentials { username: found.username, password: found.secret };
        return Ok((!credentials.username.is_empty()).then_some(credentials));
    }
    // Helpers report errors on their standard output. The standard error is only the fallback.
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let message = if stdout.trim().is_empty() { stderr.trim() } else { stdout.trim() };
    match message {
        NOT_FOUND => Ok(None),
        "" => bail!("{}", output.status),
        message => bail!("{:.MAX_MESSAGE$}", clean_output_line(message)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn find(config: &str, registry: &str) -> Option<(String, String)> {
        let helper = |helper: &str, key: &str| {
            let found = Credentials { username: format!("{helper} for {key}"), password: "h".into() };
            Ok((key != "unknown.io").then_some(found))
        };
        let found = find_credentials(&serde_json::from_str(config).unwrap(), registry, helper).unwrap();
        found.map(|credentials| (credentials.username, credentials.password))
    }

    fn user(name: &str, password: &str) -> Option<(String, String)> {
        Some((name.to_owned(), password.to_owned()))
    }

    #[test]
    fn finds_credentials_in_all_forms() {
        // `YW5uOnNlOmNyZXQ=` is `ann:se:cret`. The user name `<token>` marks the password as an identity
        // token.
        let config = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "YW5uOnNlOmNyZXQ="},
            "r.io:5000": {"username": "bob", "password": "x"}, "https://old.io/v1/": {"auth": "YW5uOnNlOmNyZXQ="},
            "azure.io": {"auth": "MDA6", "identitytoken": "refresh"}, "empty.io": {}, "null.io": null},
            "credsStore": "", "credHelpers": null, "other": 1}"#;
        assert_eq!(find(config, "docker.io"), user("ann", "se:cret"));
        assert_eq!(find(config, "r.io:5000"), user("bob", "x"));
        assert_eq!(find(config, "old.io"), user("ann", "se:cret"));
        assert_eq!(find(config, "azure.io"), user("<token>", "refresh"));
        for nothing in ["empty.io", "null.io", "unknown.io", "r.io"] {
            assert_eq!(find(config, nothing), None, "{nothing}");
        }
    }

    #[test]
    fn helpers_replace_the_credentials_in_the_file() {
        let config = r#"{"auths": {"unknown.io": {"username": "bob", "password": "x"}, "file.io": {"username": "bob", "password": "x"}},
            "credsStore": "store", "credHelpers": {"helped.io": "own", "file.io": ""}}"#;
        assert_eq!(find(config, "helped.io"), user("own for helped.io", "h"));
        assert_eq!(find(config, "docker.io"), user("store for https://index.docker.io/v1/", "h"));
        assert_eq!(find(config, "unknown.io"), None);
        assert_eq!(find(config, "file.io"), user("bob", "x"));
    }

    #[test]
    fn reports_errors_of_helpers() {
        let refused = |helper: &str| run_helper(helper, "r.io").unwrap_err().to_string();
        assert!(refused("../sh").contains("invalid credential helper name"));
        assert!(refused("that-nobody-has").contains("cannot run docker-credential-that-nobody-has"));
        let parse = |code: i32, stdout: &str, stderr: &str| {
            let status = ExitStatus::from_raw(code << 8);
            parse_helper_output(&Output { status, stdout: stdout.into(), stderr: stderr.into() })
                .map_err(|error| error.to_string())
        };
        assert_eq!(parse(1, "credentials not found in native keychain\n", ""), Ok(None));
        assert_eq!(parse(1, "the keychain is locked\n", "log"), Err("the keychain is locked".to_owned()));
        assert_eq!(parse(1, "", "no session"), Err("no session".to_owned()));
        assert_eq!(parse(2, "", ""), Err("exit status: 2".to_owned()));
        assert_eq!(parse(0, "rubbish", ""), Err("its output is invalid".to_owned()));
        let found = parse(0, r#"{"ServerURL": "r.io", "Username": "ann", "Secret": "x"}"#, "").unwrap();
        assert_eq!(found, Some(Credentials { username: "ann".to_owned(), password: "x".to_owned() }));
    }
}
