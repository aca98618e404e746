//! Recognises a bad copy in the texts of feature level 8 and below, which have no field for it.

/// Words for a bad copy in the reason of a delay. Below feature level 9, a later leader has only these words
/// to go by, so they must not change.
pub(super) const BAD_COPY: &str = "the copy on the standby differs from the data";

/// Returns whether the reason of a delay says that the copy differs from the data.
pub(super) fn mentions_bad_copy(reason: &str) -> bool {
    reason.contains(BAD_COPY)
}
