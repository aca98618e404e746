//! Chooses the files that a repeated backup copies as a precaution: the neighbours of a table that was
//! written are likely to be next. The functions are pure.

use std::collections::{HashMap, HashSet};

use tonic::codegen::Bytes;

/// Returns the empty path, the directories above `path` from the top, and `path` itself.
pub(super) fn list_ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (0..path.len()).filter(move |index| path[*index] == b'/');
    std::iter::once(0).chain(ends).chain([path.len()]).map(move |end| &path[..end])
}

/// Returns for each of `paths` the highest directory above it whose `files` fit into the rest of the
/// allowance, or else the path itself.
pub(super) fn choose<'a>(
    files: impl Iterator<Item = (&'a [u8], u64)>,
    paths: &[Bytes],
    mut allowance: u64,
) -> HashSet<Vec<u8>> {
    let mut sizes: HashMap<&[u8], u64> = HashMap::new();
    for (path, bytes) in files {
        for ancestor in list_ancestors(path) {
            let size = sizes.entry(ancestor).or_default();
            *size = size.saturating_add(bytes);
        }
    }
    let mut chosen = HashSet::<Vec<u8>>::new();
    for path in paths {
        if list_ancestors(path).any(|ancestor| chosen.contains(ancestor)) {
            continue;
        }
        let measure = |ancestor: &[u8]| sizes.get(ancestor).copied().unwrap_or(0);
        let highest =
            list_ancestors(path).find(|ancestor| measure(ancestor) <= allowance).unwrap_or(&path[..]);
        allowance = allowance.saturating_sub(measure(highest));
        chosen.insert(highest.to_vec());
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_directory_that_fits_is_copied_with_a_changed_file() {
        let choose = |changed: &[&'static str], allowance| {
            let files =
                [("db/base/a", 10), ("db/base/b", 10), ("db/log", 5), ("films/a", 50), ("films/b", 50)];
            let files = files.into_iter().map(|(path, bytes)| (path.as_bytes(), bytes));
            let changed = Vec::from_iter(changed.iter().map(|path| Bytes::from_static(path.as_bytes())));
            let chosen = super::choose(files, &changed, allowance);
            let mut chosen = Vec::from_iter(chosen.into_iter().map(|path| String::from_utf8(path).unwrap()));
            chosen.sort();
            chosen
        };
        assert_eq!(choose(&["db/base/a"], 0), ["db/base/a"]);
        assert_eq!(choose(&["db/base/a", "db/base/b"], 20), ["db/base"]);
        assert_eq!(choose(&["db/base/a", "films/a"], 110), ["db", "films/a"]);
        assert_eq!(choose(&["films/a"], 125), [""]);
    }
}
