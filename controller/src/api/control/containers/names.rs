//! Names for containers that users have not named.

use wharf_model::ids::RequestId;

const ADJECTIVES: &[&str] = &[
    "agile", "amber", "ancient", "bold", "brave", "bright", "brisk", "calm", "clever", "coastal", "crisp",
    "distant", "eager", "early", "fair", "fast", "fresh", "gentle", "golden", "grand", "happy", "hardy",
    "humble", "keen", "kind", "lively", "loyal", "lucky", "mellow", "mighty", "modest", "nimble", "noble",
    "northern", "patient", "proud", "quick", "quiet", "rapid", "ready", "silent", "silver", "smooth",
    "southern", "steady", "sturdy", "sunny", "wise",
];

const NOUNS: &[&str] = &[
    "anchor",
    "barge",
    "beacon",
    "bollard",
    "breeze",
    "bridge",
    "buoy",
    "canal",
    "captain",
    "cargo",
    "channel",
    "compass",
    "coral",
    "crane",
    "current",
    "deck",
    "delta",
    "dock",
    "dolphin",
    "ferry",
    "fjord",
    "gull",
    "harbour",
    "heron",
    "hull",
    "island",
    "jetty",
    "keel",
    "lagoon",
    "lantern",
    "lighthouse",
    "mast",
    "navigator",
    "ocean",
    "otter",
    "pelican",
    "pier",
    "pilot",
    "quay",
    "reef",
    "rudder",
    "sail",
    "seal",
    "tide",
    "tug",
    "vessel",
    "wave",
    "whale",
];

/// Returns a name such as `brave_otter`, or `brave_otter2` if that is taken. The words are derived from the
/// request id, so that a retry gets the same name.
pub(super) fn generate(request: RequestId, is_taken: impl Fn(&str) -> bool) -> String {
    let choose = |words: &'static [&'static str], seed: u128| {
        let index = usize::try_from(seed % words.len() as u128).unwrap_or_default();
        words.get(index).copied().unwrap_or_default()
    };
    let adjective = choose(ADJECTIVES, request.0);
    // The upper half of the id makes the noun independent of the adjective.
    let noun = choose(NOUNS, request.0 >> 64);
    let name = format!("{adjective}_{noun}");
    if !is_taken(&name) {
        return name;
    }
    let mut numbered = (2_u64..).map(|number| format!("{name}{number}"));
    numbered.find(|name| !is_taken(name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_repeatable() {
        let mut taken = BTreeSet::new();
        for number in 0..5_000_u128 {
            // The factor spreads the numbers over all bits, as in random ids.
            let request = RequestId(number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_0c5b_2d1e_8a67));
            let name = generate(request, |name| taken.contains(name));
            assert_eq!(name, generate(request, |name| taken.contains(name)));
            assert!(wharf_proto::convert::check_container_name(&name).is_ok(), "{name}");
            assert!(taken.insert(name));
        }
    }
}
