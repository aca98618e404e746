//! Per-user concurrency limits for the leader's work on Git sources, so that one user with a slow server
//! cannot occupy all of it.
//!
//! A `Share` has the semaphores of one user. Each poll or download first takes a permit of its share, and
//! only then waits for the global semaphore. So one user has only a few entries in the global queue.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{PARALLEL_DOWNLOADS, PARALLEL_POLLS};
use wharf_model::Source;
use wharf_replicated::access::Rights;

/// Number of polls of one user at the same time.
const POLLS_PER_USER: usize = 4;

/// Permits of one user.
pub(super) struct Share {
    pub(super) polls: Semaphore,
    /// For downloading and parsing the files of a commit.
    pub(super) files: Semaphore,
}

/// Owner of a share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Admins,
    Account(String),
    /// The stacks that an admin's source deploys for branches. They are controlled by whoever pushes a
    /// branch, so they do not get the share of the admins.
    PreviewsOf(Arc<str>),
}

/// Shares that are in use.
#[derive(Default)]
pub(super) struct Shares(Mutex<BTreeMap<Holder, Weak<Share>>>);

impl Shares {
    /// Returns the share for work of a source that has these rights.
    pub(super) fn find(&self, source: &Source, rights: &Rights) -> Arc<Share> {
        let holder = match source.author.account.find_account() {
            _ if rights.is_admin() => Holder::Admins,
            Some(account) => Holder::Account(account.to_owned()),
            // The author is an admin without an account, but the rights are confined to one branch's stack.
            None => Holder::PreviewsOf(source.name.clone()),
        };
        let mut shares = self.0.lock();
        if let Some(share) = shares.get(&holder).and_then(Weak::upgrade) {
            return share;
        }
        let (polls, files) =
            if holder == Holder::Admins { (PARALLEL_POLLS, PARALLEL_DOWNLOADS) } else { (POLLS_PER_USER, 1) };
        let share = Arc::new(Share { polls: Semaphore::new(polls), files: Semaphore::new(files) });
        shares.retain(|_, share| share.strong_count() > 0);
        shares.insert(holder, Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::Delegate;

    #[test]
    fn a_slow_download_holds_up_only_the_sources_of_its_user() {
        let shares = Shares::default();
        let of_user = Rights::ADMIN.confine_to("shop");
        let find = |name: &str, account: Option<&str>, rights: &Rights| {
            let author = Delegate { account: account.map(Arc::<str>::from).into(), ..Delegate::default() };
            shares.find(&Source { name: name.into(), author, ..Source::default() }, rights)
        };
        let busy =
            [find("a", Some("bob"), &of_user), find("b", None, &of_user), find("b", None, &Rights::ADMIN)];
        let _permits = busy.each_ref().map(|share| share.files.try_acquire().unwrap());
        let is_free = |name, account, rights| find(name, account, rights).files.available_permits() > 0;
        assert!(!is_free("c", Some("bob"), &of_user) && !is_free("b", None, &of_user));
        assert!(is_free("c", Some("ann"), &of_user) && is_free("b", None, &Rights::ADMIN));
    }
}
