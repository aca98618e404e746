//! Login in a browser on this machine: OAuth's authorization code flow for native apps (RFC 8252). This
//! program listens on a loopback port. After the login, the provider redirects the browser to that port with
//! a code, which this program exchanges for the tokens.

use super::provider::{Session, Tokens, describe_refusal, extract_tokens, generate_secret};
use crate::browser::open_browser;
use anyhow::{Context, anyhow};
use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::Value;
use std::{net::Ipv4Addr, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use wharf_identity::oidc::{IdToken, Url};

/// Ports for the redirect, in the order in which they are tried. They are fixed, because many providers only
/// accept redirect URLs that were registered with them.
const PORTS: [u16; 2] = [8000, 18000];
const PATH: &str = "/callback";
/// Time that a person has for the login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Largest request of the browser in bytes. It is large, because the browser also sends the cookies of all
/// other servers on 127.0.0.1.
const MAX_REQUEST_SIZE: u64 = 256 << 10;

/// Returns the tokens of the person who logs in at `page`.
pub(super) async fn log_in(
    session: &Session<'_>,
    mut page: Url,
    has_display: bool,
) -> anyhow::Result<Tokens> {
    let (listener, port) = listen().await?;
    let redirect = format!("http://127.0.0.1:{port}{PATH}");
    let state = generate_secret()?;
    let nonce = generate_secret()?;
    page.query_pairs_mut()
        .extend_pairs([
            ("response_type", "code"),
            ("client_id", &session.provider.client_id),
            ("redirect_uri", &redirect),
        ])
        .extend_pairs([("state", &state), ("nonce", &nonce)])
        .extend_pairs(session.list_start_parameters());
    eprintln!("Log in with a browser on this machine, at:\n  {page}");
    if has_display {
        open_browser(page.as_str());
    }
    let fields = timeout(LOGIN_TIMEOUT, wait_for_redirect(&listener, &state)).await;
    let fields = fields.map_err(|_| {
        anyhow!("the browser has not returned in time; if it runs on another machine, use --device")
    })??;
    // Check the issuer against mix-up attacks, in which one provider gets the code of another (RFC 9207).
    if fields["iss"].as_str().is_some_and(|issuer| issuer != session.provider.issuer) {
        return Err(anyhow!("the browser has returned from another issuer"));
    }
    let code = fields["code"].as_str().with_context(|| describe_refusal(&fields))?;
    let reply = session
        .request_tokens(&[("grant_type", "authorization_code"), ("code", code), ("redirect_uri", &redirect)])
        .await?;
    let tokens = extract_tokens(&reply)?;
    if tokens.id_token.parse::<IdToken>()?.find_text("nonce") != Some(&nonce) {
        return Err(anyhow!("its identity token belongs to another login (claim nonce)"));
    }
    Ok(tokens)
}

async fn listen() -> anyhow::Result<(TcpListener, u16)> {
    let mut causes = Vec::new();
    for port in PORTS {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => return Ok((listener, port)),
            Err(error) => causes.push(format!("port {port}: {error}")),
        }
    }
    Err(anyhow!(
        "cannot wait for the browser ({}); free one of these ports, or use --device",
        causes.join(", ")
    ))
}

/// Returns the parameters of the redirect. Browsers also open connections that stay silent, so all are served
/// at once.
async fn wait_for_redirect(listener: &TcpListener, state: &str) -> anyhow::Result<Value> {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                connections.push(serve(accepted.context("cannot wait for the browser")?.0, state));
            }
            Some(served) = connections.next() => {
                if let Some(fields) = served {
                    return Ok(fields);
                }
            }
        }
    }
}

/// Answers one request. Returns its parameters if it is the redirect of this login.
async fn serve(mut stream: TcpStream, state: &str) -> Option<Value> {
    let mut lines = BufReader::new((&mut stream).take(MAX_REQUEST_SIZE)).lines();
    let request_line = lines.next_line().await.ok()??;
    // Read all headers. A connection that is closed with unread data is reset, and the browser then shows an
    // error.
    while !lines.next_line().await.ok()??.is_empty() {}
    let fields = parse_redirect(&request_line, state);
    let (status, text) = match &fields {
        Some(_) => ("200 OK", "You can close this page. The terminal shows the result of the login.\n"),
        None => ("400 Bad Request", "This is not the login for which wharf waits.\n"),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{text}",
        text.len()
    );
    // An error is ignored, because the login works without this page.
    let _ = stream.write_all(response.as_bytes()).await;
    fields
}

/// Returns the query parameters of a line such as `GET /callback?code=C&state=S HTTP/1.1`, if it belongs to
/// the login with this `state`.
fn parse_redirect(request_line: &str, state: &str) -> Option<Value> {
    let target = request_line.strip_prefix("GET ")?.split(' ').next()?;
    let url = Url::parse(&format!("http://127.0.0.1{target}")).ok().filter(|url| url.path() == PATH)?;
    let fields: Value =
        url.query_pairs().map(|(name, value)| (name.into_owned(), value.into_owned())).collect();
    // Any web page can send a request to this port, so a code is only accepted with the right state. An error
    // is also accepted without a state, because some providers omit it there.
    let is_bare_error = fields["state"].is_null() && fields["code"].is_null() && fields["error"].is_string();
    (fields["state"] == state || is_bare_error).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_counts_only_with_the_state_of_this_login() {
        let parse = |target: &str| parse_redirect(&format!("GET {target} HTTP/1.1"), "s");
        assert_eq!(parse("/callback?code=a%2Fb&state=s").unwrap()["code"], "a/b");
        assert_eq!(parse("/callback?error=access_denied").unwrap()["error"], "access_denied");
        for target in [
            "/callback?code=a",
            "/callback?code=a&state=t",
            "/callback?code=a&error=e",
            "/favicon.ico?state=s",
            "",
        ] {
            assert_eq!(parse(target), None, "{target}");
        }
    }
}
