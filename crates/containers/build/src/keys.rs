//! Cache keys: digests of everything that affects the result of a step.

use wharf_image::Digest;
use wharf_image::formats::digest::Hasher;

/// Cache key that is being computed. Each part is added with its length, so that different parts cannot
/// result in the same key.
#[derive(Clone)]
pub struct CacheKey(Hasher);

impl CacheKey {
    /// Creates a key for a kind of step.
    pub fn new(kind: &str) -> Self {
        let mut key = CacheKey(Hasher::sha256());
        // Changing this text makes all cached results unusable.
        key.add_text("wharf build 1").add_text(kind);
        key
    }

    /// Adds a string.
    pub fn add_text(&mut self, text: &str) -> &mut Self {
        self.add_number(text.len() as u64);
        self.0.update(text.as_bytes());
        self
    }

    /// Adds a number.
    pub fn add_number(&mut self, number: u64) -> &mut Self {
        self.0.update(&number.to_le_bytes());
        self
    }

    /// Adds a list of strings.
    pub fn add_texts<S: AsRef<str>>(&mut self, texts: &[S]) -> &mut Self {
        self.add_number(texts.len() as u64);
        for text in texts {
            self.add_text(text.as_ref());
        }
        self
    }

    /// Adds a digest.
    pub fn add_digest(&mut self, digest: &Digest) -> &mut Self {
        self.add_text(&digest.to_string())
    }

    /// Adds a list of digests.
    pub fn add_digests(&mut self, digests: &[Digest]) -> &mut Self {
        self.add_number(digests.len() as u64);
        for digest in digests {
            self.add_digest(digest);
        }
        self
    }

    /// Returns the digest of all parts.
    pub fn finish(&self) -> Digest {
        self.0.clone().finish()
    }
}
