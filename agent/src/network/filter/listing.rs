//! Listings of the packet filter that the agent reads every few seconds. Running `nft` for them would start two processes
//! each time, so a listing is kept until the kernel counts another change.

use std::os::fd::AsRawFd;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};
use parking_lot::Mutex;

use super::run_nft;
use crate::network::NetworkError;

/// Types of the netlink messages. Their upper byte is the subsystem.
const GET_GENERATION: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETGEN) as u16;
const NEW_GENERATION: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_NEWGEN) as u16;
/// `NFTA_GEN_ID`, the first attribute of the answer.
const GENERATION_ATTRIBUTE: u16 = 1;
/// Size of the headers `nlmsghdr` and `nfgenmsg`.
const HEADER_BYTES: u32 = 20;

/// Output of an `nft` command that changes nothing.
#[derive(Debug)]
pub(in crate::network) struct Listing {
    command: String,
    /// Last output, and the generation of the rules before it was read.
    last: Mutex<Option<(u32, String)>>,
}

impl Listing {
    pub(in crate::network) fn new(command: String) -> Self {
        Listing { command, last: Mutex::default() }
    }

    /// Returns the current output.
    pub(in crate::network) async fn read(&self) -> Result<String, NetworkError> {
        let generation = read_generation();
        if let Some((_, output)) = self.last.lock().as_ref().filter(|(last, _)| Some(*last) == generation) {
            return Ok(output.clone());
        }
        let output = run_nft(&self.command).await?;
        *self.last.lock() = generation.map(|generation| (generation, output.clone()));
        Ok(output)
    }
}

/// Returns the number that the kernel raises with each change of the nftables in this network namespace, or `None` if it gives
/// no answer.
fn read_generation() -> Option<u32> {
    // The kernel answers during `send`, so nothing has to wait.
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let netlink =
        socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkNetFilter).ok()?;
    let request = [
        &HEADER_BYTES.to_ne_bytes()[..],
        &GET_GENERATION.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 12],
    ];
    send(netlink.as_raw_fd(), &request.concat(), MsgFlags::empty()).ok()?;
    let mut buffer = [0; 128];
    let length = recv(netlink.as_raw_fd(), &mut buffer, MsgFlags::empty()).ok()?;
    let (header, attribute) = buffer.get(..length)?.split_at_checked(HEADER_BYTES as usize)?;
    let is_expected = header[4..6] == NEW_GENERATION.to_ne_bytes()
        && attribute.get(2..4)? == GENERATION_ATTRIBUTE.to_ne_bytes();
    Some(u32::from_be_bytes(attribute.get(4..8)?.try_into().ok()?)).filter(|_| is_expected)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use wharf_runtime::namespace_thread::run_on_new_thread;

    use super::*;

    #[test]
    fn a_listing_is_read_again_only_after_a_change() {
        let check = async {
            let listing = Listing::new("list tables\n".to_owned());
            assert_eq!(listing.read().await.unwrap(), "");
            listing.last.lock().as_mut().expect("the kernel tells the generation").1 = "kept".to_owned();
            assert_eq!(listing.read().await.unwrap(), "kept");
            run_nft("add table inet other\n").await.unwrap();
            assert_eq!(listing.read().await.unwrap(), "table inet other\n");
        };
        run_on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(check);
            Ok(())
        })
        .unwrap();
    }
}
