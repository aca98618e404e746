//! Divides a limit that all clients share, such as the streams of a node, so that no account can use it up.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// Largest number of holders that a refusal names.
const MAX_NAMED_HOLDERS: usize = 5;

/// Numbers of the places that clients may hold at the same time.
#[derive(Clone, Copy)]
pub(crate) struct ShareSizes {
    /// Places of one account that is not an admin.
    pub(crate) account: usize,
    /// Places of all such accounts together.
    pub(crate) users: usize,
    /// Places of all clients. The difference from `users` is kept for admins.
    pub(crate) clients: usize,
}

/// Client for which places are counted.
#[derive(Clone)]
pub(crate) struct Holder {
    /// Id of the account, or the name of a client without an account.
    pub(crate) id: Arc<str>,
    /// Name for messages.
    pub(crate) name: Arc<str>,
    pub(crate) is_admin: bool,
}

/// Holders with the numbers of their places. The key has `is_admin`, because a container can have fewer
/// rights than its account.
type Counts = BTreeMap<(bool, Arc<str>), (Holder, usize)>;

/// Places of one limit.
pub(crate) struct SharedLimit {
    sizes: ShareSizes,
    counts: Arc<Mutex<Counts>>,
}

/// Place in a [`SharedLimit`], which is free again when this is dropped.
pub(crate) struct Place {
    counts: Arc<Mutex<Counts>>,
    key: (bool, Arc<str>),
}

impl SharedLimit {
    pub(crate) fn new(sizes: ShareSizes) -> Self {
        SharedLimit { sizes, counts: Arc::default() }
    }

    /// Takes a place. The error says who holds the places. Only admins learn the names of others.
    pub(crate) fn acquire(&self, holder: &Holder) -> Result<Place, String> {
        let key = (holder.is_admin, holder.id.clone());
        let mut counts = self.counts.lock();
        let own = counts.get(&key).map_or(0, |(_, count)| *count);
        let sum = |is_admin: bool| -> usize {
            counts.values().filter(|(other, _)| other.is_admin == is_admin).map(|(_, count)| *count).sum()
        };
        let (users, admins) = (sum(false), sum(true));
        let is_full = users + admins >= self.sizes.clients;
        if holder.is_admin {
            if is_full {
                return Err(name_holders(&counts));
            }
        } else if own >= self.sizes.account {
            return Err(format!("your account holds {own}, which is its whole share; close some of them"));
        } else if is_full || users >= self.sizes.users {
            let others = users - own;
            return Err(format!(
                "your account holds {own}, other users {others}, and admins {admins}; try again later"
            ));
        }
        counts.entry(key.clone()).or_insert_with(|| (holder.clone(), 0)).1 += 1;
        Ok(Place { counts: self.counts.clone(), key })
    }
}

fn name_holders(counts: &Counts) -> String {
    let mut holders = Vec::from_iter(counts.values());
    holders.sort_by_key(|(_, count)| Reverse(*count));
    let named = holders
        .iter()
        .take(MAX_NAMED_HOLDERS)
        .map(|(holder, count)| format!("{} holds {count}", holder.name));
    format!("{}; try again later", Vec::from_iter(named).join(", "))
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        let Some((_, count)) = counts.get_mut(&self.key) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_leaves_places_for_others_and_users_leave_places_for_admins() {
        let limit = SharedLimit::new(ShareSizes { account: 2, users: 3, clients: 4 });
        let acquire = |name: &str| {
            limit.acquire(&Holder { id: name.into(), name: name.into(), is_admin: name == "root" })
        };
        let refuse = |name: &str| acquire(name).err().unwrap();
        let of_ann = [acquire("ann").unwrap(), acquire("ann").unwrap()];
        assert!(refuse("ann").contains("holds 2, which is its whole share"));
        let _of_bob = acquire("bob").unwrap();
        assert_eq!(refuse("bob"), "your account holds 1, other users 2, and admins 0; try again later");
        let _of_root = acquire("root").unwrap();
        assert_eq!(refuse("root"), "ann holds 2, bob holds 1, root holds 1; try again later");
        drop(of_ann);
        assert!(acquire("bob").is_ok());
        assert_eq!(limit.counts.lock().len(), 2);
    }
}
