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
    /// Number in the name of the file `pages-*.img`.
    #[prost(uint32, required, tag = "1")]
    pages_id: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Entry {
    #[prost(uint64, required, tag = "1")]
    address: u64,
    /// Number of pages, unless `count` is present. CRIU has that wider field since version 4.2.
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

/// Content of a file `pagemap-*.img`: the saved ranges of one address space.
struct PageMap {
    head: Head,
    /// Ranges in the order of their addresses, each with its offset in the file of pages.
    ranges: Vec<(Entry, u64)>,
    /// Size of that file.
    size: u64,
}

/// One address space of the earlier checkpoint.
#[derive(Clone, Copy)]
struct EarlierMemory<'a> {
    map: &'a PageMap,
    /// Content of its file of pages.
    pages: &'a [u8],
}

/// Place of an address in a checkpoint.
struct Location {
    /// Offset in the file of pages; `None` if the page was not saved.
    offset: Option<u64>,
    /// Number of bytes from the address to the end of its range, or of its gap between two ranges.
    length: u64,
}

impl Location {
    /// Neither this address nor any higher one was saved.
    const BEYOND_END: Location = Location { offset: None, length: u64::MAX };
}

/// Moves the checkpoint in the directory `full` to `target`, without the pages that the earlier checkpoint
/// `first` has at the same address. Blocks.
///
/// Large files of pages were received through pipes (`page_stream.rs`). Their content is not in `full` but in
/// `streamed`, by the file's name.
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
            // A process that is newer than the earlier checkpoint has no map there.
            let earlier_path = first.directory.join(&name);
            let earlier_map = if earlier_path.exists() { Some(PageMap::read(&earlier_path)?) } else { None };
            let earlier = earlier_map.as_ref().and_then(|earlier_map| {
                let file = first.files.get(&earlier_map.pages_name())?;
                Some(EarlierMemory { map: earlier_map, pages: file.bytes() })
            });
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
            // In a full checkpoint, all pages are present. And a different length means that the message has
            // fields that are unknown here, which would be lost when it is written again.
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

    /// Finds an address in this checkpoint.
    fn locate(&self, address: u64, page_size: u64) -> Location {
        let end = |entry: &Entry| entry.address + entry.count_pages() * page_size;
        // The first range that ends after the address either contains it, or follows its gap.
        let index = self.ranges.partition_point(|(entry, _)| end(entry) <= address);
        match self.ranges.get(index) {
            Some((entry, offset)) if entry.address <= address => {
                Location { offset: Some(offset + address - entry.address), length: end(entry) - address }
            }
            Some((entry, _)) => Location { offset: None, length: entry.address - address },
            None => Location::BEYOND_END,
        }
    }

    /// Writes each of this map's `pages` to `out` if it differs from the `earlier` page at the same address.
    /// Returns the entries of the incremental map.
    ///
    /// `pages` consists of *runs*, slices whose boundaries are unrelated to the boundaries of the ranges. So
    /// the memory is handled in *pieces*. A piece ends at the nearest boundary: of a range of this map, of a
    /// range of the earlier map, or of a run.
    fn write_changes(
        &self,
        pages: &Pages,
        earlier: Option<EarlierMemory<'_>>,
        out: &mut impl Write,
    ) -> io::Result<Vec<Entry>> {
        if pages.iter().map(|(_, run)| run.len() as u64).sum::<u64>() != self.size {
            return Err(unknown_format_error());
        }
        let mut runs = pages.iter().filter_map(|(file, run)| file.bytes().get(run.clone()));
        let page_size = page_size();
        let mut entries = Vec::new();
        let mut rest_of_run: &[u8] = &[];
        for (range, _) in &self.ranges {
            let end = range.address + range.count_pages() * page_size;
            let mut writer = RangeWriter {
                out: &mut *out,
                first_entry: entries.len(),
                entries: &mut entries,
                address: range.address,
                flags: range.flags,
                page_size,
            };
            while writer.address < end {
                if rest_of_run.is_empty() {
                    rest_of_run = runs.next().ok_or_else(unknown_format_error)?;
                }
                let location = match earlier {
                    Some(earlier) => earlier.map.locate(writer.address, page_size),
                    None => Location::BEYOND_END,
                };
                let length = location.length.min(end - writer.address).min(rest_of_run.len() as u64) as usize;
                let (piece, rest) = rest_of_run.split_at(length);
                rest_of_run = rest;
                let earlier_piece = match (earlier, location.offset) {
                    (Some(earlier), Some(offset)) => {
                        earlier.pages.get(offset as usize..).and_then(|bytes| bytes.get(..length))
                    }
                    _ => None,
                };
                writer.add_piece(piece, earlier_piece)?;
            }
        }
        Ok(entries)
    }
}

/// Turns one range of the full checkpoint into entries for its changed and its unchanged pages.
struct RangeWriter<'a, W> {
    /// Receives the changed pages.
    out: &'a mut W,
    entries: &'a mut Vec<Entry>,
    /// Index of this range's first entry. Earlier entries are never extended, because different ranges may
    /// belong to different mappings.
    first_entry: usize,
    /// Address of the next page.
    address: u64,
    /// Flags of the range, which its changed pages keep.
    flags: Option<u32>,
    page_size: u64,
}

impl<W: Write> RangeWriter<'_, W> {
    /// Adds the next pages. `earlier` is the content of the same addresses in the earlier checkpoint, if it
    /// has them.
    fn add_piece(&mut self, piece: &[u8], earlier: Option<&[u8]>) -> io::Result<()> {
        let Some(earlier) = earlier else { return self.add_changed(piece) };
        // Most pages that came through a pipe point into the mapped file of the earlier checkpoint, and need
        // no comparison.
        if std::ptr::eq(earlier, piece) {
            self.add_entry(piece.len(), Some(IN_PARENT));
            return Ok(());
        }
        let page_size = self.page_size as usize;
        for (page, earlier_page) in piece.chunks(page_size).zip(earlier.chunks(page_size)) {
            if page == earlier_page {
                self.add_entry(page.len(), Some(IN_PARENT));
            } else {
                self.add_changed(page)?;
            }
        }
        Ok(())
    }

    fn add_changed(&mut self, pages: &[u8]) -> io::Result<()> {
        self.out.write_all(pages)?;
        self.add_entry(pages.len(), self.flags);
        Ok(())
    }

    /// Describes the next `length` bytes in the entries.
    fn add_entry(&mut self, length: usize, flags: Option<u32>) {
        let can_extend = self.entries.len() > self.first_entry;
        add_pages(self.entries, can_extend, self.address, length as u64 / self.page_size, flags);
        self.address += length as u64;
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
            let mut draw_pages = |end: u64| {
                let mut pages = BTreeMap::new();
                for n in 1..end {
                    if random.u32(..rarity) > 0 {
                        pages.insert(n, n as u8);
                    }
                }
                pages
            };
            let before = draw_pages(800);
            let mut after = draw_pages(820);
            for value in after.values_mut() {
                if random.u32(..rarity) == 0 {
                    *value ^= 1;
                }
            }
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
