//! Connects to any of several controllers. Agents, registries and `wharf` use it, because each of them works
//! with whichever controller responds first.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::credentials::CredentialsCell;
use crate::dial::{DialError, connect, transfer_channel};

/// Time after which the next controller is tried in parallel. A machine that is down does not respond at all,
/// so waiting for its error would take the whole connect timeout.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// Channel to a controller.
#[derive(Debug, Clone)]
pub struct Connected {
    /// Address of the controller.
    pub address: String,
    /// Connected channel.
    pub channel: Channel,
}

/// Connects to any of several controllers, starting with the last one that was reached. Clones share the list
/// of controllers and its order.
#[derive(Debug, Clone)]
pub struct Dialer {
    cell: CredentialsCell,
    known: Arc<Mutex<KnownControllers>>,
    /// Addresses that this machine advertises.
    own_addresses: Arc<[IpAddr]>,
}

#[derive(Debug, Default)]
struct KnownControllers {
    addresses: Vec<String>,
    /// Index of the address that is tried first.
    preferred: usize,
}

impl Dialer {
    /// Returns a dialer for these controllers.
    pub fn new(addresses: Vec<String>, cell: CredentialsCell) -> Self {
        let known = Arc::new(Mutex::new(KnownControllers { addresses, preferred: 0 }));
        Self { cell, known, own_addresses: Arc::default() }
    }

    /// Names the addresses that this machine advertises. A controller at one of them is tried through
    /// loopback at last, so that the programs of one machine still reach it when the machine has lost the
    /// address.
    #[must_use]
    pub fn with_own_addresses(self, addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        Self { own_addresses: addresses.into_iter().collect(), ..self }
    }

    /// Returns the addresses in the order in which they are tried.
    pub fn addresses(&self) -> Vec<String> {
        self.known.lock().in_order()
    }

    /// Returns a dialer for all controllers but one. It has its own list.
    #[must_use]
    pub fn without(&self, address: &str) -> Self {
        let others = self.addresses().into_iter().filter(|other| other != address);
        Self::new(others.collect(), self.cell.clone())
    }

    /// Replaces the addresses. The preferred controller stays preferred if it is still in the list.
    pub fn set_addresses(&self, addresses: Vec<String>) {
        self.known.lock().replace(addresses);
    }

    /// Makes the next call of [`Self::connect`] start with another controller. Used if this controller is
    /// reachable but cannot handle requests now. Does nothing if the next call would start with another
    /// controller anyway.
    pub fn demote(&self, address: &str) {
        self.known.lock().demote(address);
    }

    /// Makes the next call of [`Self::connect`] start with this controller. Adds the controller if it is not
    /// in the list.
    pub fn prefer(&self, address: &str) {
        self.known.lock().prefer(address);
    }

    /// Returns a channel with large windows to the controller at `address`, for up to
    /// [`crate::MAX_TRANSFERS`] streams. It connects on first use.
    pub fn create_transfer_channel(&self, address: &str) -> Result<Channel, DialError> {
        transfer_channel(address, &self.cell)
    }

    /// Connects to the first controller that responds. Attempts start one after the other with a short delay,
    /// and run concurrently.
    pub async fn connect(&self) -> Result<Connected, DialError> {
        let addresses = self.addresses();
        let loopback = find_loopback_address(&addresses, &self.own_addresses);
        let mut untried = addresses.into_iter().chain(loopback.clone());
        let mut running = JoinSet::new();
        let mut errors = Vec::new();
        loop {
            let next_address = untried.next();
            let are_all_started = next_address.is_none();
            if let Some(address) = next_address {
                let cell = self.cell.clone();
                running.spawn(async move {
                    let channel = connect(&address, &cell).await?;
                    Ok(Connected { address, channel })
                });
            }
            // The next attempt is due after the delay, or as soon as all previous ones have failed. After the
            // last attempt was started, this only waits for the results.
            let delay = tokio::time::sleep(NEXT_ATTEMPT_DELAY);
            tokio::pin!(delay);
            loop {
                tokio::select! {
                    finished_attempt = running.join_next() => match finished_attempt {
                        // `None` means that no attempt is running: all that were started have failed.
                        None if are_all_started => return Err(combine_errors(errors)),
                        None => break,
                        Some(Ok(Ok(connected))) => {
                            // Loopback stays out of the list, from which agents detect their own address.
                            if loopback.as_ref() != Some(&connected.address) {
                                self.prefer(&connected.address);
                            }
                            return Ok(connected);
                        }
                        Some(Ok(Err(error))) => errors.push(error),
                        Some(Err(panic)) => errors.push(DialError::Setup { reason: panic.to_string() }),
                    },
                    () = &mut delay, if !are_all_started => break,
                }
            }
        }
    }
}

/// Returns the address on loopback of the controller that has one of the `own` addresses, unless it is among
/// the `controllers` anyway.
fn find_loopback_address(controllers: &[String], own: &[IpAddr]) -> Option<String> {
    let mut sockets = controllers.iter().filter_map(|address| address.parse::<SocketAddr>().ok());
    let local = sockets.find(|socket| own.contains(&socket.ip()) && !socket.ip().is_loopback())?;
    let ip: IpAddr = if local.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    Some(SocketAddr::new(ip, local.port()).to_string()).filter(|address| !controllers.contains(address))
}

/// Combines the errors of all attempts. An error with a local cause, such as an expired certificate, is the
/// same for every attempt, so it is reported once.
fn combine_errors(mut attempts: Vec<DialError>) -> DialError {
    attempts.dedup();
    match attempts.len() {
        0 => DialError::NoAddress,
        1 => attempts.remove(0),
        _ => DialError::All { attempts },
    }
}

impl KnownControllers {
    /// Returns the addresses, beginning with the preferred one.
    fn in_order(&self) -> Vec<String> {
        let (before, from) = self.addresses.split_at(self.preferred.min(self.addresses.len()));
        from.iter().chain(before).cloned().collect()
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.addresses.iter().position(|known| known == address)
    }

    fn replace(&mut self, addresses: Vec<String>) {
        let preferred = self.addresses.get(self.preferred).cloned();
        self.addresses = addresses;
        self.preferred = preferred.and_then(|address| self.position(&address)).unwrap_or(0);
    }

    fn demote(&mut self, address: &str) {
        if self.position(address) == Some(self.preferred) {
            self.preferred = (self.preferred + 1) % self.addresses.len();
        }
    }

    fn prefer(&mut self, address: &str) {
        self.preferred = self.position(address).unwrap_or_else(|| {
            self.addresses.push(address.to_owned());
            self.addresses.len() - 1
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(addresses: &[&str]) -> KnownControllers {
        KnownControllers { addresses: addresses.iter().map(ToString::to_string).collect(), preferred: 0 }
    }

    #[test]
    fn only_a_controller_at_an_own_address_is_tried_through_loopback() {
        let own = [IpAddr::from([10, 0, 0, 1])];
        let find = |addresses: &[&str]| find_loopback_address(&known(addresses).addresses, &own);
        assert_eq!(find(&["10.0.0.2:7400", "10.0.0.1:7411"]).as_deref(), Some("127.0.0.1:7411"));
        assert_eq!(find(&["10.0.0.2:7400", "host:7400"]), None);
        assert_eq!(find(&["10.0.0.1:7400", "127.0.0.1:7400"]), None);
    }

    #[test]
    fn the_preferred_controller_is_tried_first() {
        let mut known = known(&["a", "b", "c"]);
        known.prefer("b");
        assert_eq!(known.in_order(), ["b", "c", "a"]);
        known.demote("a");
        assert_eq!(known.in_order(), ["b", "c", "a"]);
        known.demote("b");
        known.demote("c");
        assert_eq!(known.in_order(), ["a", "b", "c"]);
        known.prefer("d");
        assert_eq!(known.in_order(), ["d", "a", "b", "c"]);
    }

    #[test]
    fn the_preferred_controller_stays_preferred_if_a_new_list_contains_it() {
        let mut known = known(&["a", "b", "c"]);
        known.prefer("c");
        known.replace(vec!["x".into(), "c".into()]);
        assert_eq!(known.in_order(), ["c", "x"]);
        known.replace(vec!["y".into(), "z".into()]);
        assert_eq!(known.in_order(), ["y", "z"]);
        known.replace(Vec::new());
        known.demote("y");
        assert!(known.in_order().is_empty());
    }
}
