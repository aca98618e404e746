//! Makes a checkpoint incremental: omits the memory pages that an earlier checkpoint has too, so that little
//! is copied while the container is paused.
//!
//! CRIU can do that itself only if the kernel tracks changed pages, which many kernels do not. So the pages
//! are compared, and the result is written in CRIU's format for such checkpoints. Each address space has two
//! files:
//!
//! * `pages-*.img` has the contents of the pages, without addresses.
//! * `pagemap-*.img` has two magic numbers, and then protobuf messages, each after its length. The `Head`
//!   names the file of pages, and each `Entry` is a range of addresses. The pages of a range with the flag
//!   `IN_PARENT` are taken from the earlier checkpoint, to which the link `parent` leads.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use prost::Message;

use super::page_stream::{self, FirstPages, PageFile, Pages};
use super::parts::FIRST_CHECKPOINT;

const MAGIC: [u8; 8] = [0x19, 0x43, 0x56, 0x54, 0x25, 0x40, 0x08, 0x56];
/// Flags of a range: its pages are in the earlier checkpoint, or in this checkpoint.
const IN_PARENT: u32 = 1;
const PRESENT: u32 = 4;

#[derive(Message)]
struct Head {
    #[prost(uint32, required, tag = "1")]
    pages_id: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Entry {
    #[prost(uint64, required, tag = "1")]
    address: u64,
    /// Number of pages. CRIU 4.2 has a wider field for it.
    #[prost(uint32, required, tag = "2")]
    short_count: u32,
    #[prost(uint32, optional, tag = "4")]
    flags: Option<u32>,
    #[prost(uint64, optional, tag = "5")]
    count: Option<u64>,
}

impl Entry {
    fn count_pages(&self) -> u64 {
        self.count.unwrap_or(self.short_count.into())
    }
}

/// Ranges of one address space.
struct PageMap {
    head: Head,
    /// Ranges in the order of their addresses, each with its offset in the file of pages.
    ranges: Vec<(Entry, u64)>,
    /// Size of that file.
    size: u64,
}

/// Moves the checkpoint `full` to `target`, without the pages that `first` has at the same address.
/// `streamed` has the content of the files that were pipes. Blocks.
pub(super) fn omit_unchanged(
    full: &Path,
    mut streamed: BTreeMap<String, Pages>,
    first: &FirstPages,
    target: &Path,
) -> io::Result<()> {
    for file in fs::read_dir(full)?.collect::<io::Result<Vec<_>>>()? {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with("pagemap-") {
            let map = PageMap::read(&file.path())?;
            let pages = match streamed.remove(&map.pages_name()) {
                Some(pages) => pages,
                None => {
                    let pages = Arc::new(PageFile::map(&File::open(full.join(map.pages_name()))?)?);
                    vec![(pages.clone(), 0..pages.bytes().len())]
                }
            };
            let earlier = first.directory.join(&name);
            let earlier = earlier.exists().then(|| PageMap::read(&earlier)).transpose()?;
            let earlier =
                earlier.as_ref().and_then(|map| Some((map, first.files.get(&map.pages_name())?.bytes())));
            let mut out = BufWriter::new(File::create(target.join(map.pages_name()))?);
            let entries = map.write_changes(&pages, earlier, &mut out)?;
            out.flush()?;
            fs::write(target.join(name), encode_pagemap(&map.head, &entries))?;
        } else if !name.starts_with("pages-") {
            fs::rename(file.path(), target.join(name))?;
        }
    }
    symlink(Path::new("..").join(FIRST_CHECKPOINT), target.join("parent"))
}

fn page_size() -> u64 {
    page_stream::page_size() as u64
}

fn unknown_format_error() -> io::Error {
    io::Error::other("CRIU has saved the memory in a format that this version does not know")
}

impl PageMap {
    fn read(path: &Path) -> io::Result<Self> {
        let bytes = fs::read(path)?;
        let page_size = page_size();
        let mut rest = bytes.strip_prefix(&MAGIC).ok_or_else(unknown_format_error)?;
        let mut messages = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk() {
            let message;
            (message, rest) = after
                .split_at_checked(u32::from_ne_bytes(*length) as usize)
                .ok_or_else(unknown_format_error)?;
            messages.push(message);
        }
        let (head, entries) = messages.split_first().ok_or_else(unknown_format_error)?;
        let mut map = PageMap { head: Head::decode(*head)?, ranges: Vec::new(), size: 0 };
        for message in entries {
            let entry = Entry::decode(*message)?;
            // Fields that are not known here would be lost.
            if entry.flags() & PRESENT == 0 || entry.encoded_len() != message.len() {
                return Err(unknown_format_error());
            }
            map.ranges.push((entry, map.size));
            map.size += entry.count_pages() * page_size;
        }
        Ok(map)
    }

    fn pages_name(&self) -> String {
        format!("pages-{}.img", self.head.pages_id)
    }

    /// Returns the offset in the file of pages for `address`, or `None` if that page was not saved. Also
    /// returns the number of bytes from `address` to the end of its range, or of its gap between ranges.
    fn locate(&self, address: u64, page_size: u64) -> (Option<u64>, u64) {
        let end = |entry: &Entry| entry.address + entry.count_pages() * page_size;
        match self.ranges.get(self.ranges.partition_point(|(entry, _)| end(entry) <= address)) {
            Some((entry, offset)) if entry.address <= address => {
                (Some(offset + address - entry.address), end(entry) - address)
            }
            Some((entry, _)) => (None, entry.address - address),
            None => (None, u64::MAX),
        }
    }

    /// Writes the `pages` to `out` that differ from the `earlier` ones, and returns the new ranges.
    fn write_changes(
        &self,
        pages: &Pages,
        earlier: Option<(&PageMap, &[u8])>,
        out: &mut impl Write,
    ) -> io::Result<Vec<Entry>> {
        if pages.iter().map(|(_, run)| run.len() as u64).sum::<u64>() != self.size {
            return Err(unknown_format_error());
        }
        let mut runs = pages.iter().filter_map(|(file, run)| file.bytes().get(run.clone()));
        let page_size = page_size();
        let mut entries = Vec::new();
        let mut run = &[][..];
        for (range, _) in &self.ranges {
            // Ranges are not joined, because they may belong to different mappings.
            let mut address = range.address;
            let first_entry = entries.len();
            let end = address + range.count_pages() * page_size;
            while address < end {
                if run.is_empty() {
                    run = runs.next().ok_or_else(unknown_format_error)?;
                }
                // The next piece ends at the first boundary: of the earlier range, of this range, or of the
                // run.
                let (offset, length) =
                    earlier.map_or((None, u64::MAX), |(map, _)| map.locate(address, page_size));
                let piece_length = length.min(end - address).min(run.len() as u64) as usize;
                let (new, rest) = run.split_at(piece_length);
                run = rest;
                let old = earlier
                    .zip(offset)
                    .and_then(|((_, old), offset)| old.get(offset as usize..)?.get(..new.len()));
                // Most received pages point into the mapped file of the first checkpoint, and need no
                // comparison. Other pieces with an earlier version are compared page by page.
                let is_identical = old.is_some_and(|old| std::ptr::eq(old, new));
                let step = if old.is_none() || is_identical { new.len() } else { page_size as usize };
                for (start, new) in (0..).step_by(step).zip(new.chunks(step)) {
                    let is_same = is_identical || old.is_some_and(|old| old[start..].starts_with(new));
                    if !is_same {
                        out.write_all(new)?;
                    }
                    let flags = if is_same { Some(IN_PARENT) } else { range.flags };
                    let can_extend = entries.len() > first_entry;
                    add_pages(&mut entries, can_extend, address, new.len() as u64 / page_size, flags);
                    address += new.len() as u64;
                }
            }
        }
        Ok(entries)
    }
}

/// Appends pages to `entries`. They extend the last entry if `can_extend` is set and the flags are the same.
fn add_pages(entries: &mut Vec<Entry>, can_extend: bool, address: u64, count: u64, flags: Option<u32>) {
    let previous = entries.pop_if(|last| can_extend && last.flags == flags);
    let (address, count) =
        previous.map_or((address, count), |last| (last.address, last.count_pages() + count));
    entries.push(Entry { address, short_count: count as u32, flags, count: Some(count) });
}

fn encode_pagemap(head: &Head, entries: &[Entry]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for message in std::iter::once(head.encode_to_vec()).chain(entries.iter().map(Entry::encode_to_vec)) {
        bytes.extend((message.len() as u32).to_ne_bytes());
        bytes.extend(message);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "pagemap-1.img";

    /// Writes a checkpoint with the given content of each page, by the page's number.
    fn write(directory: &Path, memory: &BTreeMap<u64, u8>) {
        let mut entries = Vec::new();
        let mut pages = Vec::new();
        for (number, value) in memory {
            let can_extend = memory.contains_key(&(number - 1));
            add_pages(&mut entries, can_extend, number * page_size(), 1, Some(PRESENT));
            pages.extend(vec![*value; page_size() as usize]);
        }
        fs::write(directory.join(NAME), encode_pagemap(&Head { pages_id: 1 }, &entries)).unwrap();
        fs::write(directory.join("pages-1.img"), pages).unwrap();
    }

    #[test]
    fn exactly_the_changed_and_new_pages_remain() {
        let mut random = fastrand::Rng::with_seed(1);
        // With many missing pages, the file is too small for a pipe.
        for rarity in [2, 3, 20, 500] {
            let before: BTreeMap<u64, u8> =
                (1..800).filter(|_| random.u32(..rarity) > 0).map(|n| (n, n as u8)).collect();
            let mut after: BTreeMap<u64, u8> =
                (1..820).filter(|_| random.u32(..rarity) > 0).map(|n| (n, n as u8)).collect();
            after.values_mut().filter(|_| random.u32(..rarity) == 0).for_each(|value| *value ^= 1);
            let top = tempfile::tempdir().unwrap();
            let [first, full, last] = [FIRST_CHECKPOINT, "full", "last"].map(|name| top.path().join(name));
            [&first, &full, &last].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
            write(&first, &before);
            let first = FirstPages::read(&first).unwrap();
            let streams = first.listen(&full).unwrap();
            write(&full, &after);
            let streamed = streams.finish().unwrap();
            assert_eq!(streamed.is_empty(), rarity == 2);
            omit_unchanged(&full, streamed, &first, &last).unwrap();

            let map = fs::read(last.join(NAME)).unwrap();
            let pages = fs::read(last.join("pages-1.img")).unwrap();
            // The head has 2 bytes.
            let mut rest = &map[MAGIC.len() + 6..];
            let mut pages = pages.chunks(page_size() as usize);
            let mut restored = BTreeMap::new();
            while let Some((length, tail)) = rest.split_first_chunk() {
                let message;
                (message, rest) = tail.split_at(u32::from_ne_bytes(*length) as usize);
                let entry = Entry::decode(message).unwrap();
                for number in (entry.address / page_size()..).take(entry.count_pages() as usize) {
                    let value =
                        if entry.flags() == IN_PARENT { before[&number] } else { pages.next().unwrap()[0] };
                    assert_eq!(entry.flags() == IN_PARENT, before.get(&number) == Some(&value));
                    restored.insert(number, value);
                }
            }
            assert!(restored == after && pages.next().is_none() && last.join("parent").join(NAME).exists());
        }
    }
}
