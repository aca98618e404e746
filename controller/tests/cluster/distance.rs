//! Controllers that are far from each other: how many round trips between them a call takes.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    time::{Instant, sleep_until},
};

use crate::harness::{Cluster, apply, create_web_stack, find_free_port, get, request_kind, wait_for};
use wharf_identity::{CredentialsCell, connect};
use wharf_proto::v1::{GetRequest, Kind, control_api_client::ControlApiClient};

/// Longest round trip that the manual allows.
const ROUND_TRIP: Duration = Duration::from_millis(400);

/// Passes on all data half a round trip later.
async fn delay_data(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut data = Vec::new();
        while from.read_buf(&mut data).await.is_ok_and(|length| length > 0)
            && sender.send((Instant::now() + ROUND_TRIP / 2, std::mem::take(&mut data))).is_ok()
        {}
    });
    while let Some((arrival, data)) = receiver.recv().await {
        sleep_until(arrival).await;
        if to.write_all(&data).await.is_err() {
            break;
        }
    }
}

/// Forwards connections to `target`, with the delay of a long way.
async fn forward_slowly(listener: TcpListener, target: String) {
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(&target).await else { continue };
        near.set_nodelay(true).and_then(|()| far.set_nodelay(true)).unwrap();
        let (from_near, to_near) = near.into_split();
        let (from_far, to_far) = far.into_split();
        tokio::spawn(delay_data(from_near, to_far));
        tokio::spawn(delay_data(from_far, to_near));
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Read,
    StaleRead,
    Write,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_takes_one_round_trip_at_the_leader_and_two_at_a_follower() {
    let mut cluster = Cluster::start(2).await;
    for member in 0..2 {
        cluster.kill(member).await;
    }
    // The slow way takes the address that the other controller knows. Clients use the new one.
    for member in 0..2 {
        let near = format!("127.0.0.1:{}", find_free_port());
        let listener =
            wait_for("the port", || async { TcpListener::bind(cluster.address(member)).await.ok() }).await;
        tokio::spawn(forward_slowly(listener, near.clone()));
        cluster.settings[member].listen = near.parse().unwrap();
        cluster.restart(member).await;
    }
    let credentials = CredentialsCell::new(cluster.context().credentials().unwrap());
    for (call, at_leader, round_trips) in [
        (Call::Read, true, 1),
        (Call::Write, true, 1),
        (Call::Read, false, 2),
        (Call::Write, false, 2),
        (Call::StaleRead, false, 0),
    ] {
        // A busy machine only adds time, so one fast call is enough.
        let what = format!("{call:?} in {round_trips} round trips, at the leader: {at_leader}");
        wait_for(&what, || async {
            let member = if at_leader { cluster.leader().await } else { cluster.follower().await };
            let address = cluster.settings[member].listen.to_string();
            let mut client = ControlApiClient::new(connect(&address, &credentials).await.unwrap());
            let read = |stale| GetRequest { stale, ..request_kind(Kind::Service) };
            let start = Instant::now();
            match call {
                Call::Read => drop(get(&mut client, read(false)).await.ok()?),
                Call::StaleRead => drop(get(&mut client, read(true)).await.ok()?),
                Call::Write => drop(apply(&mut client, create_web_stack(0)).await.ok()?),
            }
            (ROUND_TRIP * round_trips..ROUND_TRIP * (round_trips + 1))
                .contains(&start.elapsed())
                .then_some(())
        })
        .await;
    }
}
