//! Parses PAX extended headers, which precede an entry of a tar archive. They consist of records
//! `LENGTH KEY=VALUE\n` whose values may be any bytes. `LENGTH` is the size of the whole record in bytes,
//! including its own digits.

use anyhow::{Context, Result, bail, ensure};

use crate::formats::archive::Segment;
use crate::formats::archive::sparse::PaxSparse;

/// Fields of a PAX header that unpacking needs.
#[derive(Debug, Default)]
pub(super) struct Pax {
    pub path: Option<Vec<u8>>,
    pub link: Option<Vec<u8>>,
    pub size: Option<u64>,
    pub uid: Option<u64>,
    pub gid: Option<u64>,
    /// Seconds since 1970, and nanoseconds.
    pub mtime: Option<(i64, u32)>,
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    pub sparse: PaxSparse,
}

const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";

impl Pax {
    pub(super) fn parse(mut rest: &[u8]) -> Result<Pax> {
        let mut pax = Pax::default();
        while !rest.is_empty() {
            let (key, value, tail) = split_record(rest).context("a PAX header is malformed")?;
            rest = tail;
            pax.apply_record(key, value)?;
        }
        Ok(pax)
    }

    fn apply_record(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match key {
            b"path" => self.path = parse_name(value)?,
            b"linkpath" => self.link = parse_name(value)?,
            b"size" => self.size = parse_number(value)?,
            b"uid" => self.uid = parse_number(value)?,
            b"gid" => self.gid = parse_number(value)?,
            b"mtime" => self.mtime = Some(parse_time(value).context("a PAX header has an invalid mtime")?),
            // Sparse files have three formats. The header has two records for each segment (0.0), or the
            // whole map in one record (0.1), or no map, because the map is before the file's data (1.0).
            b"GNU.sparse.name" => self.sparse.name = parse_name(value)?,
            b"GNU.sparse.realsize" | b"GNU.sparse.size" => self.sparse.size = parse_number(value)?,
            b"GNU.sparse.major" => self.sparse.major = parse_number(value)?,
            b"GNU.sparse.minor" => self.sparse.minor = parse_number(value)?,
            b"GNU.sparse.offset" => {
                let offset = parse_number(value)?.context("a PAX header has an empty sparse offset")?;
                self.sparse.map.push(Segment { offset, length: 0 });
            }
            b"GNU.sparse.numbytes" => {
                let last = self
                    .sparse
                    .map
                    .last_mut()
                    .context("a PAX header has a sparse length without an offset")?;
                last.length = parse_number(value)?.context("a PAX header has an empty sparse length")?;
            }
            b"GNU.sparse.map" => self.sparse.map = parse_sparse_map(value)?,
            _ => {
                if let Some(name) = key.strip_prefix(XATTR_PREFIX) {
                    self.xattrs.push((name.to_vec(), value.to_vec()));
                }
            }
        }
        Ok(())
    }
}

/// Splits off the first record, and returns its key, its value and the remaining bytes. For example,
/// `12 uid=1000\nREST` gives `uid`, `1000` and `REST`.
fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    // The length is followed by a space. No record is so long that its length has more than 19 digits.
    let space = bytes.iter().take(20).position(|b| *b == b' ')?;
    let length: usize = std::str::from_utf8(&bytes[..space]).ok()?.parse().ok()?;
    let (record, tail) = bytes.split_at_checked(length)?;
    let body = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = body.iter().position(|b| *b == b'=')?;
    Some((&body[..equals], &body[equals + 1..], tail))
}

/// Parses a name. An empty value means that the header does not set the name.
fn parse_name(value: &[u8]) -> Result<Option<Vec<u8>>> {
    if value.contains(&0) {
        bail!("a PAX header has a name with a NUL byte");
    }
    Ok((!value.is_empty()).then(|| value.to_vec()))
}

/// Parses a decimal number without a sign. An empty value means that the header does not set the number.
fn parse_number(value: &[u8]) -> Result<Option<u64>> {
    if value.is_empty() {
        return Ok(None);
    }
    let digits = std::str::from_utf8(value).ok().filter(|d| d.bytes().all(|b| b.is_ascii_digit()));
    digits.and_then(|d| d.parse().ok()).map(Some).context("a PAX header has an invalid number")
}

/// Parses decimal seconds with a fraction, possibly before 1970.
fn parse_time(value: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(value).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // Pads or cuts the fraction to nine digits: `25` gives `250000000`.
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    // The kernel counts nanoseconds forward from the whole second below, so -1.25 s is -2 s + 0.75 s.
    if whole.starts_with('-') && nanos > 0 {
        Some((seconds.checked_sub(1)?, 1_000_000_000 - nanos))
    } else {
        Some((seconds, nanos))
    }
}

/// Parses `offset,length,offset,length,...`.
fn parse_sparse_map(value: &[u8]) -> Result<Vec<Segment>> {
    if value.is_empty() {
        return Ok(Vec::new());
    }
    let numbers: Vec<u64> = value
        .split(|b| *b == b',')
        .map(|n| parse_number(n)?.context("a PAX header has an invalid sparse map"))
        .collect::<Result<_, _>>()?;
    let (pairs, odd) = numbers.as_chunks::<2>();
    ensure!(odd.is_empty(), "a PAX header has an invalid sparse map");
    Ok(pairs.iter().map(|&[offset, length]| Segment { offset, length }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode(key: &str, value: &[u8]) -> Vec<u8> {
        let body = [b" ", key.as_bytes(), b"=", value, b"\n"].concat();
        // The length includes its own digits.
        let length = (1..).find(|n| n - n.to_string().len() == body.len()).unwrap();
        [length.to_string().as_bytes(), &body].concat()
    }

    #[test]
    fn parses_records_with_any_bytes_in_values() {
        let value = b"\x01\0\0\x02\n12 path=/x\n=\xff";
        let header = [encode("path", b"a/b"), encode("SCHILY.xattr.security.capability", value)].concat();
        let pax = Pax::parse(&header).unwrap();
        assert_eq!(pax.path.as_deref(), Some(&b"a/b"[..]));
        assert_eq!(pax.xattrs, [(b"security.capability".to_vec(), value.to_vec())]);
    }

    #[test]
    fn parses_times() {
        assert_eq!(parse_time(b"12"), Some((12, 0)));
        assert_eq!(parse_time(b"12.5"), Some((12, 500_000_000)));
        assert_eq!(parse_time(b"12.1234567891"), Some((12, 123_456_789)));
        assert_eq!(parse_time(b"-1.25"), Some((-2, 750_000_000)));
        assert_eq!(parse_time(b"soon"), None);
    }

    #[test]
    fn rejects_malformed_records() {
        for bad in [&b"x"[..], b"5 a=b", b"99 a=b\n", b"0 ", b"3 =\n", b"18446744073709551615 a=b\n"] {
            // Some of these records may be accepted, but none may cause a panic.
            let _ = Pax::parse(bad);
        }
        assert!(Pax::parse(b"99 a=b\n").is_err());
        assert!(Pax::parse(&encode("size", b"12x")).is_err());
        assert!(Pax::parse(&encode("path", b"a\0b")).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_parsed_or_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Pax::parse(&bytes);
        }
    }
}
