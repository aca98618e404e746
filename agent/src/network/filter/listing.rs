//! Listings of the packet filter that the agent reads every few seconds. Running `nft` for them would start
//! two processes each time, so a listing is kept until the kernel counts a change by another program.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Nftables, run_nft};
use crate::network::NetworkError;

/// Output of an `nft` command that changes nothing. It may lack the agent's own changes through netlink.
#[derive(Debug)]
pub(in crate::network) struct Listing {
    command: String,
    nftables: Arc<Nftables>,
    /// Last output, and the number of transactions of other programs before it was read.
    last: Mutex<Option<(u32, String)>>,
}

impl Listing {
    pub(in crate::network) fn new(command: String, nftables: Arc<Nftables>) -> Self {
        Listing { command, nftables, last: Mutex::default() }
    }

    /// Returns the current output. It is cached while the number of other programs' transactions stays the
    /// same. If the kernel does not report that number, nothing is cached.
    pub(in crate::network) async fn read(&self) -> Result<String, NetworkError> {
        let count = self.nftables.count_foreign_transactions();
        if let Some((_, output)) = self.last.lock().as_ref().filter(|(last, _)| Some(*last) == count) {
            return Ok(output.clone());
        }
        let output = run_nft(&self.command).await?;
        *self.last.lock() = count.map(|count| (count, output.clone()));
        Ok(output)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::run_in_own_network;
    use super::*;
    use crate::network::rules::{Change, Key};
    use wharf_model::Protocol;

    #[test]
    fn a_listing_is_read_again_only_after_a_change_by_another_program() {
        run_in_own_network(async {
            let nftables = Arc::new(Nftables::open("own").unwrap());
            let table = "table inet own { set reached { type ipv4_addr . inet_proto; elements = { 10.0.0.1 . tcp }; }; }\n";
            run_nft(table).await.unwrap();
            let listing = Listing::new("list tables\n".to_owned(), nftables.clone());
            assert_eq!(listing.read().await.unwrap(), "table inet own\n");
            listing.last.lock().as_mut().expect("the kernel tells the generation").1 = "kept".to_owned();
            let key = Key::of_reached_task([10, 0, 0, 1].into(), Protocol::Tcp);
            nftables.commit(&[Change::DeleteElement(key)]).unwrap();
            assert_eq!(listing.read().await.unwrap(), "kept");
            run_nft("delete table inet own\n").await.unwrap();
            assert_eq!(listing.read().await.unwrap(), "");
        });
    }
}
