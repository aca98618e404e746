//! `wharf console`: makes the cluster's web console available to a browser on this machine.
//!
//! The command listens on a local port, and forwards each request to a controller. It connects with the
//! user's context, which is the stored addresses and credentials for a cluster. `session` decides which
//! browsers may use these credentials, and `tunnel` carries the requests.

mod session;
mod tunnel;

use std::{cell::RefCell, convert::Infallible, net::Ipv4Addr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tonic::body::Body;
use wharf_proto::v1::{CreateLinkRequest, console_api_client::ConsoleApiClient};

use crate::{
    client::Client,
    failure::{Failure, Result, UNREACHABLE},
    output::{print_line, print_sentence},
};
use session::{Admission, Session};

/// Longest time between two requests of a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest delay after a failure to accept a connection.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Prints a link that logs one browser in, as `user` or else as the user of the context. The link is for a
/// console that the cluster serves under its own host name, so it needs no local port.
///
/// # Errors
/// If the console has no host name, or the cluster refuses.
pub(super) async fn print_link(client: &Client, user: Option<String>) -> Result<()> {
    let request = &CreateLinkRequest { user: user.unwrap_or_default() };
    let link = client
        .call_service(|transport| async move {
            ConsoleApiClient::new(transport).create_link(request.clone()).await
        })
        .await?;
    eprintln!("This link logs one browser in as {}, within {} minutes:", link.user, link.seconds / 60);
    print_sentence(&link.url)
}

/// Serves the console until the user stops the command.
///
/// # Errors
/// If the port cannot be opened, or the cluster refuses the context.
pub(super) async fn serve(client: &Client, port: u16, opens_browser: bool) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.map_err(|error| {
        Failure::failed(format!("cannot listen on port {port}: {error}; choose another one with --port"))
    })?;
    // Open one tunnel as a test, so that a context that does not work is reported in the terminal and not in
    // the browser.
    tunnel::open(client).await?;
    let session = RefCell::new(Session::new(listener.local_addr()?));
    let link = session.borrow().create_link();
    eprintln!(
        "The console of context {} is open until Ctrl+C. This link logs one browser in:",
        client.context
    );
    print_line(&link)?;
    if opens_browser {
        session.borrow_mut().open_in_browser();
    }
    let mut connections = FuturesUnordered::new();
    // The command can run for long, so it keeps the controllers' addresses up to date. This future never
    // ends.
    let mut address_updates = std::pin::pin!(client.follow_addresses());
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => connections.push(serve_connection(client, &session, stream)),
                // The process has too many open files. Try again when a connection has ended, or after a
                // delay.
                Err(_) => drop(timeout(RETRY_DELAY, connections.next()).await),
            },
            Some(()) = connections.next() => {}
            never = &mut address_updates => match never {},
        }
    }
}

async fn serve_connection(client: &Client, session: &RefCell<Session>, stream: TcpStream) {
    // Send the keystrokes of a shell without delay. If this fails, they are only slower.
    let _ = stream.set_nodelay(true);
    let service = service_fn(async |request| Ok::<_, Infallible>(answer(client, session, request).await));
    // Browsers close connections at any time, so an error is not worth a message.
    let _ = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades()
        .await;
}

/// Answers one request of a browser: forwards it to a controller, logs the browser in or out, or refuses it.
async fn answer(
    client: &Client,
    session: &RefCell<Session>,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let admission = session.borrow_mut().admit(request.method(), request.uri(), request.headers());
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    // A browser that loads a page gets an error as HTML. The scripts of a page get plain text, which they
    // show as a notice.
    let create_error = if accepted.is_some_and(|types| types.starts_with("text/html")) {
        create_page
    } else {
        create_response
    };
    match admission {
        Admission::Forward(uri, logout) => {
            *request.uri_mut() = uri;
            // The cookie is only for this command. The controller knows the user from the context's
            // credentials.
            request.headers_mut().remove(header::COOKIE);
            request.headers_mut().insert(wharf_proto::LOCAL_LOGIN_HEADER, HeaderValue::from_static("true"));
            // With the context's registry, image names mean the same in the console as in `wharf apply`.
            if let Some(registry) = client.registry.as_ref().and_then(|registry| registry.parse().ok()) {
                request.headers_mut().insert(wharf_proto::CONTEXT_REGISTRY_HEADER, registry);
            }
            tunnel::forward(client, request, logout).await.unwrap_or_else(|failure| {
                let status = if failure.exit_code == UNREACHABLE {
                    StatusCode::BAD_GATEWAY
                } else {
                    StatusCode::FORBIDDEN
                };
                create_error(status, &failure.message)
            })
        }
        Admission::LogIn { cookie, location } => {
            eprintln!("A browser has logged in. This link logs in another one:");
            // This login is valid even if the next link cannot be printed.
            let _ = print_line(&session.borrow().create_link());
            let mut response = create_response(StatusCode::SEE_OTHER, "");
            for (name, value) in [(header::SET_COOKIE, cookie), (header::LOCATION, location)] {
                if let Ok(value) = HeaderValue::try_from(value) {
                    response.headers_mut().insert(name, value);
                }
            }
            response
        }
        Admission::LogOut => {
            // A whole page as the answer makes the script load the present one again, which is then refused.
            let mut response = create_page(StatusCode::OK, "This browser is logged out.");
            // The editor keeps its text in the browser's storage.
            response.headers_mut().insert("clear-site-data", HeaderValue::from_static("\"storage\""));
            response
        }
        Admission::Refuse => create_error(
            StatusCode::FORBIDDEN,
            "This browser is not logged in. Open the last link that `wharf console` has printed.",
        ),
    }
}

/// Returns a page with an error. It has its own style, because the console's files come from a controller.
fn create_page(status: StatusCode, text: &str) -> Response<Body> {
    let title = if status == StatusCode::BAD_GATEWAY { "The cluster does not answer" } else { "No access" };
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    let page = format!(
        "<!DOCTYPE html><html lang=en><meta name=viewport content='width=device-width, initial-scale=1'><title>{title}</title>\
         <style>:root {{ color-scheme: light dark }} body {{ max-width: 36rem; margin: 20vh auto; padding: 0 1rem; text-align: center; \
         font: 0.9375rem/1.5 system-ui, sans-serif; overflow-wrap: anywhere }}</style><h1>{title}</h1><p>{text}</p>"
    );
    let mut response = create_response(status, &page);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    let policy = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    response
}

/// Returns a response with plain text.
fn create_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::new(format!("{text}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if status == StatusCode::BAD_GATEWAY {
        // No controller answers, so let the browser try again after five seconds.
        headers.insert(header::REFRESH, HeaderValue::from_static("5"));
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
