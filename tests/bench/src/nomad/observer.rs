//! Counts the containers that run. Each container keeps one TCP connection to the observer. Its source
//! address tells the node, and its port the version of the service.

use anyhow::{Context, Result};
use futures::{StreamExt, stream::FuturesUnordered};
use std::{
    sync::mpsc::{self, Receiver, Sender},
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::oneshot,
};
use wharf_tests::Host;

/// Last byte of the observer's address, and the address.
pub const OBSERVER_HOST: u8 = 3;
pub const OBSERVER_ADDRESS: &str = "10.88.0.3";
/// Ports for the containers of a first version, and for those of an update.
pub const FIRST_PORT: u16 = 9001;
pub const UPDATED_PORT: u16 = 9002;
/// Longest time in which no container starts or ends, while a measurement waits for that.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Connection of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Address of its node.
    pub node: String,
    pub port: u16,
}

enum Event {
    Started(Replica),
    Ended(Replica),
}

/// What has happened while [`Observer::wait_until`] has waited.
pub struct Period {
    /// Time at which the condition was met.
    pub end: Instant,
    /// Largest number of replicas that were missing at once, compared with the beginning.
    pub most_missing: usize,
    /// Sum of the times for which replicas were missing.
    pub missing_time: Duration,
}

/// Listener for the connections. Dropping it ends its thread.
pub struct Observer {
    events: Receiver<(Instant, Event)>,
    /// Containers that ran after the last event that was read, and the time of this event.
    replicas: Vec<Replica>,
    last_change: Instant,
    _keep_listening: oneshot::Sender<()>,
}

impl Observer {
    /// Starts to listen on `host`.
    pub fn start(host: &Host) -> Result<Self> {
        let (sender, events) = mpsc::channel();
        let (keep_listening, dropped) = oneshot::channel::<()>();
        let (ready, bound) = mpsc::channel();
        host.spawn(async move {
            let bind = |port: u16| TcpListener::bind((OBSERVER_ADDRESS, port));
            let Ok((first, updated)) = tokio::try_join!(bind(FIRST_PORT), bind(UPDATED_PORT)) else { return };
            // The receiver waits for this.
            let _ = ready.send(());
            tokio::select! {
                () = listen(&first, FIRST_PORT, &sender) => {}
                () = listen(&updated, UPDATED_PORT, &sender) => {}
                _ = dropped => {}
            }
        });
        bound.recv().context("the observer cannot listen")?;
        Ok(Observer {
            events,
            replicas: Vec::new(),
            last_change: Instant::now(),
            _keep_listening: keep_listening,
        })
    }

    /// Returns the containers that ran at the end of the last wait.
    pub fn replicas(&self) -> &[Replica] {
        &self.replicas
    }

    /// Returns whether a container has started or ended since the last wait.
    pub fn has_news(&mut self) -> bool {
        self.events.try_recv().map(|(at, event)| self.apply(at, event)).is_ok()
    }

    /// Waits until the running containers meet a condition. Events keep their times, so this can be called
    /// after the command that has caused them has ended.
    pub fn wait_until(&mut self, is_met: impl Fn(&[Replica]) -> bool) -> Result<Period> {
        let wanted = self.replicas.len();
        let mut most_missing = 0;
        let mut missing_time = Duration::ZERO;
        while !is_met(&self.replicas) {
            let received = self.events.recv_timeout(TIMEOUT);
            let (at, event) = received.with_context(|| format!("the containers stay {:?}", self.replicas))?;
            let missing = wanted.saturating_sub(self.replicas.len());
            most_missing = most_missing.max(missing);
            missing_time += (at - self.last_change) * u32::try_from(missing)?;
            self.apply(at, event);
        }
        Ok(Period { end: self.last_change, most_missing, missing_time })
    }

    fn apply(&mut self, at: Instant, event: Event) {
        self.last_change = at;
        match event {
            Event::Started(replica) => self.replicas.push(replica),
            Event::Ended(replica) => {
                if let Some(position) = self.replicas.iter().position(|other| *other == replica) {
                    self.replicas.swap_remove(position);
                }
            }
        }
    }
}

/// Reports the beginning and the end of each connection, until the receiver is dropped.
async fn listen(listener: &TcpListener, port: u16, events: &Sender<(Instant, Event)>) {
    let mut connections = FuturesUnordered::new();
    loop {
        let event = tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, source)) = accepted else { return };
                let replica = Replica { node: source.ip().to_string(), port };
                connections.push(wait_for_end(stream, replica.clone()));
                Event::Started(replica)
            }
            Some(replica) = connections.next() => Event::Ended(replica),
        };
        if events.send((Instant::now(), event)).is_err() {
            return;
        }
    }
}

async fn wait_for_end(mut stream: TcpStream, replica: Replica) -> Replica {
    // Containers send nothing, and an error also means that the container has ended.
    let _ = stream.read_u8().await;
    replica
}
