//! Content digests such as `sha256:…`: parses them, and computes them for bytes and streams.

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;

use ring::digest::{Context, SHA256, SHA512};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

/// Supported hash functions. The OCI image specification registers both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Algorithm {
    /// SHA-256, used by nearly all clients.
    Sha256,
    /// SHA-512, with 128 hexadecimal digits.
    Sha512,
}

impl Algorithm {
    /// Returns the algorithm's name in a digest.
    pub fn as_str(self) -> &'static str {
        match self {
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
        }
    }

    /// Computes the digest of `bytes`.
    pub fn digest(self, bytes: &[u8]) -> Digest {
        let mut hasher = Hasher::new(self);
        hasher.update(bytes);
        hasher.finish()
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Algorithm {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        match text {
            "sha256" => Ok(Algorithm::Sha256),
            "sha512" => Ok(Algorithm::Sha512),
            other => Err(DigestError::UnknownAlgorithm(other.chars().take(32).collect())),
        }
    }
}

/// Content digest: `sha256:<64 hex>` or `sha512:<128 hex>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Digest {
    /// SHA-256, the usual algorithm.
    Sha256([u8; 32]),
    /// SHA-512, which the OCI image spec also registers.
    Sha512([u8; 64]),
}

/// Errors in the text of a digest.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DigestError {
    /// The prefix `algorithm:` is missing.
    #[error("a digest has the form sha256:<64 hex digits>, but the algorithm is missing")]
    NoAlgorithm,
    /// The algorithm is not supported.
    #[error("digest algorithm {0:?} is not supported, use sha256 or sha512")]
    UnknownAlgorithm(String),
    /// The encoded part has a wrong length or contains other characters than lower-case hex digits.
    #[error("a {algorithm} digest has {expected} lower-case hex digits")]
    BadEncoding {
        /// Algorithm of the digest.
        algorithm: Algorithm,
        /// Required number of digits.
        expected: usize,
    },
}

/// Data whose digest differs from the expected one.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("digest mismatch: expected {expected}, the data has {actual}")]
pub struct Mismatch {
    /// Expected digest.
    pub expected: Digest,
    /// Digest of the data.
    pub actual: Digest,
}

impl Digest {
    /// Computes the SHA-256 digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Algorithm::Sha256.digest(bytes)
    }

    /// Returns the hash function.
    pub fn algorithm(&self) -> Algorithm {
        match self {
            Digest::Sha256(_) => Algorithm::Sha256,
            Digest::Sha512(_) => Algorithm::Sha512,
        }
    }

    /// Returns the hex digits, without the algorithm.
    pub fn hex(&self) -> String {
        hex::encode(self.bytes())
    }

    /// Returns the first twelve hex digits, for display.
    pub fn short(&self) -> String {
        hex::encode(&self.bytes()[..6])
    }

    /// Returns a hasher for this digest's algorithm.
    pub fn hasher(&self) -> Hasher {
        Hasher::new(self.algorithm())
    }

    /// Checks that `bytes` have this digest.
    pub fn check(&self, bytes: &[u8]) -> Result<(), Box<Mismatch>> {
        self.expect(self.algorithm().digest(bytes))
    }

    /// Checks that `actual` is equal to this digest.
    pub fn expect(&self, actual: Digest) -> Result<(), Box<Mismatch>> {
        if *self == actual { Ok(()) } else { Err(Box::new(Mismatch { expected: *self, actual })) }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Digest::Sha256(bytes) => bytes,
            Digest::Sha512(bytes) => bytes,
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm(), self.hex())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let (algorithm, digits) = text.split_once(':').ok_or(DigestError::NoAlgorithm)?;
        let algorithm = algorithm.parse()?;
        let (digest, expected) = match algorithm {
            Algorithm::Sha256 => (decode_digits(digits).map(Digest::Sha256), 64),
            Algorithm::Sha512 => (decode_digits(digits).map(Digest::Sha512), 128),
        };
        digest.ok_or(DigestError::BadEncoding { algorithm, expected })
    }
}

/// Decodes exactly `N` bytes from hex digits. The OCI specification allows only lower-case digits.
fn decode_digits<const N: usize>(digits: &str) -> Option<[u8; N]> {
    if digits.bytes().any(|b| b.is_ascii_uppercase()) {
        return None;
    }
    let mut out = [0; N];
    hex::decode_to_slice(digits, &mut out).ok()?;
    Some(out)
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Incremental hasher. It uses `ring`, which has assembly code for all processors, also for those without
/// instructions for SHA-256.
#[derive(Clone)]
pub struct Hasher {
    algorithm: Algorithm,
    state: Context,
}

impl Hasher {
    /// Creates a hasher.
    pub fn new(algorithm: Algorithm) -> Self {
        let function = match algorithm {
            Algorithm::Sha256 => &SHA256,
            Algorithm::Sha512 => &SHA512,
        };
        Hasher { algorithm, state: Context::new(function) }
    }

    /// Returns a SHA-256 hasher.
    pub fn sha256() -> Self {
        Hasher::new(Algorithm::Sha256)
    }

    /// Returns the hash function.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Adds bytes to the hash.
    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Returns the digest of all added bytes.
    pub fn finish(self) -> Digest {
        let hash = self.state.finish();
        // Copies the hash into an array. The index cannot be out of range, because the hash of each algorithm
        // is exactly as long as the array of its variant.
        let byte = |index: usize| hash.as_ref()[index];
        match self.algorithm {
            Algorithm::Sha256 => Digest::Sha256(std::array::from_fn(byte)),
            Algorithm::Sha512 => Digest::Sha512(std::array::from_fn(byte)),
        }
    }
}

/// Reader or writer that hashes and counts the bytes passing through it.
pub struct Hashing<T> {
    inner: T,
    hasher: Hasher,
    count: u64,
}

impl<T> Hashing<T> {
    /// Wraps `inner`.
    pub fn new(inner: T, hasher: Hasher) -> Self {
        Hashing { inner, hasher, count: 0 }
    }

    /// Returns the number of bytes so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the inner reader or writer, the digest of all bytes, and their number.
    pub fn finish(self) -> (T, Digest, u64) {
        (self.inner, self.hasher.finish(), self.count)
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let n = self.inner.write(buf)?;
        self.hasher.update(&buf[..n]);
        self.count += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: io::Read> io::Read for Hashing<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.hasher.update(&buf[..n]);
        self.count += n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn parses_and_prints_both_algorithms() {
        assert_eq!(EMPTY.parse::<Digest>().unwrap(), Digest::of(b""));
        assert_eq!(Digest::of(b"").to_string(), EMPTY);
        let long = format!("sha512:{}", "0a".repeat(64));
        assert_eq!(long.parse::<Digest>().unwrap().to_string(), long);
        let computed = Algorithm::Sha512.digest(b"");
        assert!(computed.to_string().starts_with("sha512:cf83e1357eefb8bdf1542850d66d8007"), "{computed}");
        assert_eq!(computed.to_string().parse(), Ok(computed));
    }

    #[test]
    fn rejects_invalid_digests() {
        assert_eq!("abc".parse::<Digest>(), Err(DigestError::NoAlgorithm));
        assert!(matches!("md5:00".parse::<Digest>(), Err(DigestError::UnknownAlgorithm(_))));
        assert_eq!("".parse::<Digest>(), Err(DigestError::NoAlgorithm));
        let upper = EMPTY.to_uppercase().replace("SHA", "sha");
        let long = format!("{EMPTY}0");
        let path = EMPTY.replace("e3b0", "../.");
        let error = DigestError::BadEncoding { algorithm: Algorithm::Sha256, expected: 64 };
        for bad in ["sha256:", "sha256:zz", "sha256:../../etc/passwd", &upper, &long, &path] {
            assert_eq!(bad.parse::<Digest>(), Err(error.clone()), "{bad}");
        }
    }

    #[test]
    fn hashes_while_writing() {
        let mut writer = Hashing::new(Vec::new(), Hasher::sha256());
        writer.write_all(b"hello ").unwrap();
        writer.write_all(b"world").unwrap();
        let (out, digest, count) = writer.finish();
        assert_eq!((digest, count), (Digest::of(&out), 11));
    }
}
