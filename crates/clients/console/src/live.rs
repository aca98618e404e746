//! WebSockets of open pages. Each message is HTML, whose elements replace the elements of the page with the
//! same ids, or a heartbeat.

pub(crate) mod colours;
mod heartbeat;
pub(crate) mod logs;
mod refresh;
mod shell;
mod terminal;
pub(crate) mod usage;

use std::{sync::Arc, time::Duration};

use futures::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use maud::Markup;
use tokio::sync::Mutex;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tonic::{Status, body::Body};

use crate::{
    api::{Result, Visitor},
    route::Route,
};

/// Largest message of a browser in bytes. The script of the shell splits longer input.
const MAX_MESSAGE_BYTES: usize = 32 << 10;
/// Longest wait for the browser's answer to the end of a WebSocket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

type Socket = WebSocketStream<TokioIo<Upgraded>>;
/// Messages of the browser.
type Input = SplitStream<Socket>;

/// Sender of messages to the browser.
#[derive(Clone)]
struct Output(Arc<Mutex<SplitSink<Socket, Message>>>);

impl Output {
    /// Sends HTML. A failure is ignored: it means that the browser has left, and the reader of `Input`
    /// notices that too.
    async fn send(&mut self, html: Markup) {
        let _ = self.0.lock().await.send(Message::text(html.into_string())).await;
    }
}

/// Accepts the WebSocket of a page, and serves it in the background.
pub(crate) fn accept(
    visitor: Visitor,
    route: Route,
    mut request: Request<Incoming>,
) -> Result<Response<Body>> {
    let key = request
        .headers()
        .get(header::SEC_WEBSOCKET_KEY)
        .and_then(|key| HeaderValue::try_from(derive_accept_key(key.as_bytes())).ok());
    let key = key.ok_or_else(|| Status::invalid_argument("the only upgrade is that to a WebSocket"))?;
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(connection) = upgrade.await else { return };
        let config = WebSocketConfig::default()
            .read_buffer_size(4096)
            .max_message_size(Some(MAX_MESSAGE_BYTES))
            .max_frame_size(Some(MAX_MESSAGE_BYTES));
        let (output, mut input) =
            Socket::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await.split();
        let mut output = Output(Arc::new(Mutex::new(output)));
        let beats = heartbeat::send_beats(&visitor, output.clone());
        match route.page.as_str() {
            "shell" => shell::serve(&visitor, &route.query, &mut input, &mut output).await,
            "logs" => {
                run_while_open(&mut input, beats, logs::serve(&visitor, &route.query, &mut output)).await;
            }
            _ => run_while_open(&mut input, beats, refresh::serve(&visitor, &route, &mut output)).await,
        }
        // Fails if the browser has left.
        let _ = output.0.lock().await.close().await;
        // Unread keys would reset the connection, which drops the last messages.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, discard_input(&mut input)).await;
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, key);
    Ok(response)
}

/// Runs `work` and `beats` until the work ends or the browser closes the WebSocket. Messages from the browser
/// are discarded.
async fn run_while_open(input: &mut Input, beats: impl Future<Output = ()>, work: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        () = beats => {}
        () = discard_input(input) => {}
    }
}

async fn discard_input(input: &mut Input) {
    while let Some(Ok(_)) = input.next().await {}
}
