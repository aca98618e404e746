//! State that higher layers attach to a shared object, by its type. So `Core` and the leader's `Sessions`
//! hold the state of all features without knowing any feature.

use std::{any::Any, sync::OnceLock};

/// State of which each `Owner` has one value. The value is created at its first use, and is dropped with
/// the owner. So a lookup cannot fail, and a lookup at the wrong kind of owner does not compile.
pub(crate) trait Extension<Owner>: Any + Send + Sync {
    /// Creates the value. This must not use another extension of `owner`, which could deadlock.
    fn create(owner: &Owner) -> Self;
}

/// Append-only list with one value of each type. It has about ten entries, and reading it takes no lock.
#[derive(Default)]
pub(crate) struct Extensions(OnceLock<Box<Entry>>);

struct Entry {
    value: Box<dyn Any + Send + Sync>,
    rest: Extensions,
}

impl Extensions {
    /// Returns the value of the type `T`, and appends it if the list has none.
    pub(crate) fn get<Owner, T: Extension<Owner>>(&self, owner: &Owner) -> &T {
        let create = || Box::new(Entry { value: Box::new(T::create(owner)), rest: Extensions::default() });
        let mut list = self;
        loop {
            // At the end of the list, this appends a `T`. If another thread appends another type first, the
            // search continues.
            let entry = list.0.get_or_init(create);
            match entry.value.downcast_ref() {
                Some(value) => return value,
                None => list = &entry.rest,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Number of values that were created before this value.
    struct Serial<const KIND: u8>(usize);

    impl<const KIND: u8> Extension<AtomicUsize> for Serial<KIND> {
        fn create(counter: &AtomicUsize) -> Self {
            Serial(counter.fetch_add(1, Ordering::Relaxed))
        }
    }

    #[test]
    fn all_threads_get_the_same_value_of_each_type() {
        let extensions = Extensions::default();
        let counter = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    assert_eq!(extensions.get::<_, Serial<0>>(&counter).0, 0);
                    assert_eq!(extensions.get::<_, Serial<1>>(&counter).0, 1);
                });
            }
        });
        assert_eq!(counter.into_inner(), 2);
    }
}
