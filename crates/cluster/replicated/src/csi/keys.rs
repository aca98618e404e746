//! Keys: the names under which volumes and snapshots are created in a CSI driver. Storage services allow
//! about 63 letters, digits and dashes.

/// Lengths of the part of a key that users recognize.
const MAX_NAME_IN_VOLUME_KEY: usize = 22;
const MAX_NAME_IN_PLAIN_KEY: usize = 32;

/// Returns `pvc-UUID-NAME`, with a hash of `unique` as the UUID. The names of Kubernetes volumes begin like
/// this. Some drivers, such as the driver of `JuiceFS`, rely on it: they silently fail to delete the data of
/// other volumes.
pub(super) fn create_volume_key(name: &str, unique: &str) -> String {
    let first = hash(unique);
    // Two hashes of 64 bits give the 32 hexadecimal digits of a UUID.
    let digits = format!("{first:016x}{:016x}", hash(&format!("{first} {unique}")));
    // The digits 12 and 16 are replaced with 4 and 8, the version and the variant of a random UUID.
    let [a, b, c, d, e] = [0..8, 8..12, 13..16, 17..20, 20..32].map(|range| &digits[range]);
    let key = format!("pvc-{a}-{b}-4{c}-8{d}-{e}-{}", simplify(name, MAX_NAME_IN_VOLUME_KEY));
    key.trim_end_matches('-').to_owned()
}

/// Returns `wharf-NAME-HASH`. Snapshots have such keys, as have volumes from before feature level 6.
pub(super) fn create_plain_key(name: &str, unique: &str) -> String {
    format!("wharf-{}-{:016x}", simplify(name, MAX_NAME_IN_PLAIN_KEY), hash(unique))
}

fn simplify(name: &str, max_length: usize) -> String {
    let replace = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    name.chars().take(max_length).map(replace).collect()
}

/// Computes FNV-1a. All replicas must get the same key, and the standard library's hash may change between
/// versions.
fn hash(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}
