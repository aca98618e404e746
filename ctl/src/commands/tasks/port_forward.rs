//! `wharf port-forward`: connects local TCP ports to ports of a task, through a controller.

use std::{future::pending, net::IpAddr, pin::pin, time::Duration};
use wharf_units::text::escape_value;

use futures::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::mpsc,
    time::timeout,
};
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{
        ClientFrame, EndOfInput, Interaction, PortConnection, client_frame, interaction::What,
        server_frame::Frame,
    },
};

use crate::{
    cli::{PortForward, PortPair},
    client::Client,
    failure::{Failure, Result},
    interact::{Session, open_session},
    names,
    output::print_line,
};

/// Largest number of open connections; further connections wait. Each one takes a stream from the account's
/// share on the node, which its logs and commands need too.
const MAX_CONNECTIONS: usize = 32;
/// Longest delay after a failure to accept a connection.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Longest wait until the user's program ends its direction, after the task has closed the connection.
const LINGER_TIME: Duration = Duration::from_secs(60);

/// Forwards connections until the user stops the command.
///
/// # Errors
/// If a local port cannot be opened, or a port of the task cannot be reached at the start.
pub(crate) async fn forward_ports(client: &Client, args: &PortForward) -> Result<()> {
    let target = names::resolve_service_or_task(client, &args.target).await?;
    let mut listeners = Vec::new();
    for &ports in &args.ports {
        let listener = listen(args.address, ports).await?;
        // Try the connection now. Later, the user's program would only see a closed connection, without the
        // reason.
        open_connection(client, &target, ports.remote).await?.next_frame().await?;
        listeners.push((listener, ports.remote));
    }
    for (listener, port) in &listeners {
        print_line(&format!(
            "Forwarding {} to port {port} of {}",
            listener.local_addr()?,
            escape_value(&target)
        ))?;
    }
    // One stream with the new connections of all listeners, each with its remote port.
    let mut accepted = stream::select_all(listeners.iter().map(|(listener, port)| {
        stream::poll_fn(move |context| {
            listener.poll_accept(context).map_ok(|(stream, _)| (stream, *port)).map(Some)
        })
    }));
    let mut connections = FuturesUnordered::new();
    // The command can run for long, so it keeps the controllers' addresses up to date. This future never
    // ends.
    let mut address_updates = pin!(client.follow_addresses());
    loop {
        tokio::select! {
            Some(accepted) = accepted.next(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, port)) => connections.push(serve_connection(client, &target, port, stream)),
                // The process has too many open files. Try again when a connection has ended, or after a
                // delay.
                Err(_) => drop(timeout(RETRY_DELAY, connections.next()).await),
            },
            Some(()) = connections.next() => {}
            never = &mut address_updates => match never {},
        }
    }
}

async fn listen(address: IpAddr, ports: PortPair) -> Result<TcpListener> {
    let PortPair { local, remote } = ports;
    TcpListener::bind((address, local)).await.map_err(|error| {
        Failure::failed(format!(
            "cannot listen on port {local} of {address}: {error}; choose another local port with LOCAL:{remote}, or a free port with 0:{remote}"
        ))
    })
}

/// Requests a connection to the task. The first frame confirms it, but input need not wait for that frame.
async fn open_connection(client: &Client, target: &str, port: u16) -> Result<Session> {
    let what = Some(What::Connect(PortConnection { port: port.into() }));
    open_session(client, Interaction { target: target.to_owned(), what }).await
}

async fn serve_connection(client: &Client, target: &str, port: u16, mut stream: TcpStream) {
    // Send small requests without delay. If this fails, they are only slower.
    let _ = stream.set_nodelay(true);
    let forwarded = async {
        let session = open_connection(client, target, port).await?;
        let (from_user, to_user) = stream.split();
        let sender = session.sender();
        tokio::select! {
            () = copy_input(from_user, sender) => Ok(()),
            result = copy_output(session, to_user) => result,
        }
    };
    if let Err(failure) = forwarded.await {
        eprintln!("warning: port {port}: {}", failure.message);
        // A reset tells the user's program that its data is incomplete.
        let _ = stream.set_zero_linger();
        return;
    }
    // Unread input would reset the connection, which drops the end of the output. An error means that the
    // user's program has left.
    let _ = stream.shutdown().await;
    let _ = timeout(LINGER_TIME, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

/// Sends what the user's program writes. Returns only if its connection fails.
async fn copy_input(mut from_user: ReadHalf<'_>, sender: mpsc::Sender<ClientFrame>) {
    let mut buffer = vec![0; FRAME_DATA_SIZE];
    while let Ok(count) = from_user.read(&mut buffer).await {
        let frame = match count {
            0 => client_frame::Frame::EndOfInput(EndOfInput {}),
            _ => client_frame::Frame::Input(buffer[..count].to_vec().into()),
        };
        // The input or the session has ended. Do not return, because `copy_output` still has to deliver the
        // rest of the output, or report why the session has ended.
        if sender.send(frame.into()).await.is_err() || count == 0 {
            return pending().await;
        }
    }
}

/// Writes what the task sends, until the session ends or the user's program closes its connection.
async fn copy_output(mut session: Session, mut to_user: WriteHalf<'_>) -> Result<()> {
    while let Some(frame) = session.next_frame().await? {
        let written = match frame {
            Frame::Output(bytes) => to_user.write_all(&bytes).await,
            Frame::EndOfOutput(_) => to_user.shutdown().await,
            _ => Ok(()),
        };
        if written.is_err() {
            break;
        }
    }
    Ok(())
}
