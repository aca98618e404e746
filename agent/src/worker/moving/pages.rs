//! Omits the memory from a checkpoint that an earlier one has too, so that little is copied while the container is paused.
//!
//! CRIU can do that itself only if the kernel tracks changed pages, which many kernels do not. So the pages are compared, and the
//! result is written in CRIU's format for such checkpoints. Each address space has a file `pagemap-*.img`: two magic numbers, and
//! then messages, each after its length. The first one names the file `pages-*.img`. The others list the ranges in that file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use prost::Message;

use super::parts::FIRST_CHECKPOINT;

const MAGIC: [u8; 8] = [0x19, 0x43, 0x56, 0x54, 0x25, 0x40, 0x08, 0x56];
/// Flags of a range: its pages are in the earlier checkpoint, or in this one.
const IN_PARENT: u32 = 1;
const PRESENT: u32 = 4;
/// Number of pages that are compared at a time. They fit into the processor's cache.
const CHUNK_PAGES: u64 = 64;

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

/// Saved memory of one address space.
struct Memory {
    head: Head,
    /// Ranges in the order of their addresses, each with its offset in `pages`.
    ranges: Vec<(Entry, u64)>,
    pages: File,
}

/// Moves the checkpoint `full` to `target`, without the pages that `first` has at the same address. Blocks.
pub(super) fn omit_unchanged(full: &Path, first: &Path, target: &Path) -> io::Result<()> {
    for file in fs::read_dir(full)?.collect::<io::Result<Vec<_>>>()? {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with("pagemap-") {
            let earlier = first.join(&name).exists().then(|| Memory::open(first, &name)).transpose()?;
            Memory::open(full, &name)?.write_changes(earlier.as_ref(), target, &name)?;
        } else if !name.starts_with("pages-") {
            fs::rename(file.path(), target.join(name))?;
        }
    }
    symlink(Path::new("..").join(FIRST_CHECKPOINT), target.join("parent"))
}

fn page_size() -> u64 {
    // SAFETY: the call takes no pointers.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs()
}

impl Memory {
    fn open(directory: &Path, name: &str) -> io::Result<Self> {
        let unknown =
            || io::Error::other(format!("{name} has a format of CRIU that this version does not know"));
        let bytes = fs::read(directory.join(name))?;
        let (mut rest, mut messages) = (bytes.strip_prefix(&MAGIC).ok_or_else(unknown)?, Vec::new());
        while let Some((length, after)) = rest.split_first_chunk() {
            let message;
            (message, rest) =
                after.split_at_checked(u32::from_ne_bytes(*length) as usize).ok_or_else(unknown)?;
            messages.push(message);
        }
        let (head, entries) = messages.split_first().ok_or_else(unknown)?;
        let (head, mut ranges, mut offset) = (Head::decode(*head)?, Vec::new(), 0);
        for message in entries {
            let entry = Entry::decode(*message)?;
            // Fields that are not known here would be lost.
            if entry.flags() & PRESENT == 0 || entry.encoded_len() != message.len() {
                return Err(unknown());
            }
            ranges.push((entry, offset));
            offset += entry.count_pages() * page_size();
        }
        let pages = File::open(directory.join(format!("pages-{}.img", head.pages_id)))?;
        if pages.metadata()?.len() == offset { Ok(Memory { head, ranges, pages }) } else { Err(unknown()) }
    }

    /// Returns the offset of the page at `address` if it was saved, and for how many pages from there on the answer is the same.
    fn locate(&self, address: u64, page_size: u64) -> (Option<u64>, u64) {
        let next = self
            .ranges
            .partition_point(|(entry, _)| entry.address + entry.count_pages() * page_size <= address);
        match self.ranges.get(next) {
            Some((entry, offset)) if entry.address <= address => {
                let skipped = address - entry.address;
                (Some(offset + skipped), entry.count_pages() - skipped / page_size)
            }
            Some((entry, _)) => (None, (entry.address - address) / page_size),
            None => (None, u64::MAX),
        }
    }

    fn write_changes(&self, earlier: Option<&Memory>, target: &Path, name: &str) -> io::Result<()> {
        let (page_size, mut entries) = (page_size(), Vec::new());
        let mut pages =
            BufWriter::new(File::create(target.join(format!("pages-{}.img", self.head.pages_id)))?);
        let (mut new, mut old) =
            (vec![0; (CHUNK_PAGES * page_size) as usize], vec![0; (CHUNK_PAGES * page_size) as usize]);
        for (range, offset) in &self.ranges {
            // Ranges are not joined, because they may belong to different mappings.
            let (mut done, first_entry) = (0, entries.len());
            while done < range.count_pages() {
                let address = range.address + done * page_size;
                let (old_offset, count) =
                    earlier.map_or((None, u64::MAX), |earlier| earlier.locate(address, page_size));
                let count = count.min(range.count_pages() - done).min(CHUNK_PAGES);
                let (new, old) =
                    (&mut new[..(count * page_size) as usize], &mut old[..(count * page_size) as usize]);
                self.pages.read_exact_at(new, offset + done * page_size)?;
                if let Some((earlier, old_offset)) = earlier.zip(old_offset) {
                    earlier.pages.read_exact_at(old, old_offset)?;
                }
                let step = if old_offset.is_none() || new == old { new.len() } else { page_size as usize };
                for (new, old) in new.chunks(step).zip(old.chunks(step)) {
                    let is_same = old_offset.is_some() && (step > page_size as usize || new == old);
                    if !is_same {
                        pages.write_all(new)?;
                    }
                    let (flags, count) =
                        (if is_same { Some(IN_PARENT) } else { range.flags }, new.len() as u64 / page_size);
                    let can_extend = entries.len() > first_entry;
                    add_pages(&mut entries, can_extend, range.address + done * page_size, count, flags);
                    done += count;
                }
            }
        }
        pages.flush()?;
        fs::write(target.join(name), encode_pagemap(&self.head, &entries))
    }
}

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
    use std::collections::BTreeMap;

    const NAME: &str = "pagemap-1.img";

    /// Writes a checkpoint with the given content of each page, by the page's number.
    fn write(directory: &Path, memory: &BTreeMap<u64, u8>) {
        let (mut entries, mut pages) = (Vec::new(), Vec::new());
        for (number, value) in memory {
            let can_extend = memory.contains_key(&(number - 1));
            add_pages(&mut entries, can_extend, number * page_size(), 1, Some(PRESENT));
            pages.extend(vec![*value; page_size() as usize]);
        }
        fs::create_dir(directory).unwrap();
        fs::write(directory.join(NAME), encode_pagemap(&Head { pages_id: 1 }, &entries)).unwrap();
        fs::write(directory.join("pages-1.img"), pages).unwrap();
    }

    #[test]
    fn exactly_the_changed_and_new_pages_remain() {
        let mut random = fastrand::Rng::with_seed(1);
        for rarity in [2, 20, 500] {
            let before: BTreeMap<u64, u8> =
                (1..400).filter(|_| random.u32(..rarity) > 0).map(|n| (n, n as u8)).collect();
            let mut after: BTreeMap<u64, u8> =
                (1..420).filter(|_| random.u32(..rarity) > 0).map(|n| (n, n as u8)).collect();
            after.values_mut().filter(|_| random.u32(..rarity) == 0).for_each(|value| *value ^= 1);
            let top = tempfile::tempdir().unwrap();
            let [first, full, last] = [FIRST_CHECKPOINT, "full", "last"].map(|name| top.path().join(name));
            write(&first, &before);
            write(&full, &after);
            fs::create_dir(&last).unwrap();
            omit_unchanged(&full, &first, &last).unwrap();

            let (map, pages) =
                (fs::read(last.join(NAME)).unwrap(), fs::read(last.join("pages-1.img")).unwrap());
            // The head has 2 bytes.
            let (mut rest, mut pages, mut restored) =
                (&map[MAGIC.len() + 6..], pages.chunks(page_size() as usize), BTreeMap::new());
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
