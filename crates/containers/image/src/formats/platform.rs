//! Platforms of images and machines, such as `linux/amd64`, and how well they match.

mod processor;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Operating system and processor architecture, with Go's names (`linux/amd64`, `linux/arm/v7`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Platform {
    /// Operating system: `linux`.
    pub os: String,
    /// Architecture: `amd64`, `arm64`, `arm`, ...
    pub architecture: String,
    /// Variant of the architecture: `v7`, `v8`, ...
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

/// Error for a string that is not `os/architecture[/variant]`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a platform: use os/architecture or os/architecture/variant, such as linux/arm64")]
pub struct PlatformError(String);

impl Platform {
    /// Returns a Linux platform without a variant.
    pub fn linux(architecture: &str) -> Self {
        Platform { os: "linux".into(), architecture: architecture.into(), variant: None }.normalized()
    }

    /// Returns the platform that this program was built for.
    pub fn host() -> Self {
        Platform::linux(std::env::consts::ARCH)
    }

    /// Returns the platform with the usual names: `x86_64` becomes `amd64`, `arm64/v8` becomes `arm64`, ...
    #[must_use]
    pub fn normalized(mut self) -> Self {
        self.os.make_ascii_lowercase();
        self.architecture.make_ascii_lowercase();
        if let Some(variant) = &mut self.variant {
            variant.make_ascii_lowercase();
        }
        // Names of Debian's 32-bit Arm architectures.
        match self.architecture.as_str() {
            "armhf" => {
                self.architecture = "arm".into();
                self.variant = Some("v7".into());
            }
            "armel" => {
                self.architecture = "arm".into();
                self.variant = Some("v6".into());
            }
            _ => {}
        }
        self.architecture = match self.architecture.as_str() {
            "x86_64" | "x86-64" => "amd64".into(),
            "aarch64" => "arm64".into(),
            "x86" | "i386" | "i486" | "i586" | "i686" => "386".into(),
            "powerpc64le" | "powerpc64" => "ppc64le".into(),
            "loongarch64" => "loong64".into(),
            _ => self.architecture,
        };
        self.variant = match (self.architecture.as_str(), self.variant.as_deref()) {
            // For 32-bit Arm, the default variant is spelled out.
            ("arm", None | Some("")) => Some("v7".into()),
            // For other architectures, the default variant is omitted. `386` has no variants.
            (_, Some("")) | ("arm64", Some("v8" | "8" | "v8.0")) | ("amd64", Some("v1")) | ("386", _) => None,
            // Other spellings of a version.
            ("arm64", Some("9" | "v9.0")) => Some("v9".into()),
            ("arm", Some(v @ ("5" | "6" | "7" | "8"))) => Some(format!("v{v}")),
            _ => self.variant,
        };
        self
    }

    /// Returns how well an image for the platform `image` runs on this platform; higher is better. Returns
    /// none if it does not run.
    ///
    /// `linux/amd64` and `linux/arm64` also stand for newer processors, whose variants come directly after
    /// the plain one, the oldest first. So machines with different processors choose the same image.
    pub fn match_score(&self, image: &Platform) -> Option<u32> {
        let (own, image) = (self.clone().normalized(), image.clone().normalized());
        let rank = match own.fallbacks().iter().position(|fallback| *fallback == image) {
            Some(position) => u32::try_from(position).ok()? << 16,
            None if own.variant.is_none() && own == (Platform { variant: None, ..image.clone() }) => {
                let version = image.variant.as_deref().and_then(parse_version)?;
                u32::from(u16::from_be_bytes([version.0, version.1]))
            }
            None => return None,
        };
        Some(u32::MAX - rank)
    }

    /// Returns whether a processor of exactly this variant runs an image for the platform `image`.
    pub fn includes(&self, image: &Platform) -> bool {
        self.fallbacks().contains(&image.clone().normalized())
    }

    /// Decides as which platform an image counts that was chosen for this one, or returns none if it does not
    /// fit. `configured` is what its configuration names, and `listed` what its entry in an index names.
    ///
    /// Cross builds often leave the builder's architecture or variant in the configuration. So, as in Docker,
    /// the index is trusted, and a variant alone is no reason for a refusal.
    pub(crate) fn accept(&self, configured: &Platform, listed: Option<&Platform>) -> Option<Platform> {
        if self.match_score(configured).is_some() {
            return Some(configured.clone());
        }
        if configured.os != self.os {
            return None;
        }
        let by_architecture = || (configured.architecture == self.architecture).then(|| self.clone());
        listed.map(|listed| listed.clone().normalized()).or_else(by_architecture)
    }

    /// Returns the platforms whose images run on this platform, best first. These are the platforms that
    /// containerd tries: older variants, and the 32-bit architecture of a 64-bit processor.
    fn fallbacks(&self) -> Vec<Platform> {
        let with_variant = |architecture: &str, variant: String| {
            let os = self.os.clone();
            let architecture = architecture.to_owned();
            Platform { os, architecture, variant: Some(variant) }.normalized()
        };
        let version = self.variant.as_deref().and_then(parse_version);
        let mut all = vec![self.clone()];
        match (self.architecture.as_str(), version) {
            // `amd64/v3` also runs `amd64/v2`, `amd64/v1` and `386`.
            ("amd64", version) => {
                let level = version.map_or(1, |(major, _)| major);
                all.extend((1..level).rev().map(|n| with_variant("amd64", format!("v{n}"))));
                all.push(Platform { architecture: "386".to_owned(), variant: None, ..self.clone() });
            }
            // `arm/v7` also runs `arm/v6` and `arm/v5`.
            ("arm", Some((major, _))) => {
                all.extend((5..major).rev().map(|n| with_variant("arm", format!("v{n}"))));
            }
            // `arm64/v9.1` also runs `v9.0`, then `v8.6` down to `v8.0`, and then `arm/v8` down to `arm/v5`.
            ("arm64", version) => {
                let (major, minor) = version.unwrap_or((8, 0));
                let older_v9_minors = if major == 9 { 0..minor } else { 0..0 };
                // Version 9.N of the architecture includes version 8.(N + 5).
                let older_v8_minors = if major == 9 { 0..minor + 6 } else { 0..minor };
                all.extend(older_v9_minors.rev().map(|n| with_variant("arm64", format!("v9.{n}"))));
                all.extend(older_v8_minors.rev().map(|n| with_variant("arm64", format!("v8.{n}"))));
                all.extend((5..=8).rev().map(|n| with_variant("arm", format!("v{n}"))));
            }
            _ => {}
        }
        all
    }
}

/// Returns the major and minor number of a variant: 7 and 0 for `v7`, 8 and 2 for `v8.2`. Numbers from 32 on,
/// which no real variant has, are rejected, so that the list of fallbacks stays short.
fn parse_version(variant: &str) -> Option<(u8, u8)> {
    let numbers = variant.strip_prefix('v')?;
    let (major, minor) = numbers.split_once('.').unwrap_or((numbers, "0"));
    Some((major.parse().ok().filter(|n| *n < 32)?, minor.parse().ok().filter(|n| *n < 32)?))
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match &self.variant {
            Some(variant) => write!(f, "/{variant}"),
            None => Ok(()),
        }
    }
}

impl FromStr for Platform {
    type Err = PlatformError;

    fn from_str(text: &str) -> Result<Self, PlatformError> {
        let parts: Vec<&str> = text.split('/').collect();
        let is_valid = |part: &&str| {
            part.len() <= 32
                && part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
        };
        let (os, architecture, variant) = match parts.as_slice() {
            [os, arch] if parts.iter().all(is_valid) => (os, arch, None),
            [os, arch, variant] if parts.iter().all(is_valid) => (os, arch, Some((*variant).to_owned())),
            _ => return Err(PlatformError(text.chars().take(100).collect())),
        };
        Ok(Platform { os: (*os).to_owned(), architecture: (*architecture).to_owned(), variant }.normalized())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        text.parse().unwrap()
    }

    #[test]
    fn parses_alternative_names() {
        assert_eq!(platform("linux/x86_64").to_string(), "linux/amd64");
        assert_eq!(platform("linux/aarch64/v8").to_string(), "linux/arm64");
        assert_eq!(platform("linux/arm").to_string(), "linux/arm/v7");
        assert_eq!(platform("linux/armhf").to_string(), "linux/arm/v7");
        assert_eq!(platform("linux/arm64/v9.0").to_string(), "linux/arm64/v9");
        assert!("linux".parse::<Platform>().is_err());
        assert!("linux/../amd64".parse::<Platform>().is_err());
    }

    #[test]
    fn prefers_the_same_variant_then_the_newest_older_one() {
        let host = platform("linux/arm/v7");
        assert_eq!(host.match_score(&platform("linux/arm/v7")), Some(u32::MAX));
        assert!(host.match_score(&platform("linux/arm/v6")) > host.match_score(&platform("linux/arm/v5")));
        assert_eq!(host.match_score(&platform("linux/arm/v8")), None);
        assert_eq!(host.match_score(&platform("linux/arm64")), None);
        assert_eq!(host.match_score(&platform("windows/arm/v7")), None);
    }

    #[test]
    fn newer_processors_run_images_for_older_ones() {
        let order = |host: &str, images: &[&str], others: &[&str]| {
            let host = platform(host);
            let scores: Vec<_> = images.iter().map(|image| host.match_score(&platform(image))).collect();
            assert!(
                scores.iter().all(Option::is_some) && scores.is_sorted_by(|a, b| a > b),
                "{host}: {scores:?}"
            );
            for other in others {
                assert_eq!(host.match_score(&platform(other)), None, "{other} on {host}");
            }
        };
        let arm = ["linux/arm64", "linux/arm/v8", "linux/arm/v7", "linux/arm/v6", "linux/arm/v5"];
        order("linux/arm64", &arm, &["linux/amd64", "linux/amd64/v2"]);
        order("linux/arm64", &["linux/arm64", "linux/arm64/v8.1", "linux/arm64/v9", "linux/arm/v8"], &[]);
        order(
            "linux/arm64/v8.2",
            &["linux/arm64/v8.2", "linux/arm64/v8.1", "linux/arm64", "linux/arm/v8"],
            &[],
        );
        order(
            "linux/arm64/v9.1",
            &["linux/arm64/v9.1", "linux/arm64/v9", "linux/arm64/v8.6", "linux/arm64/v8", "linux/arm/v7"],
            &["linux/arm64/v8.7"],
        );
        order(
            "linux/amd64",
            &["linux/amd64", "linux/amd64/v2", "linux/amd64/v3", "linux/386"],
            &["linux/arm64"],
        );
        order("linux/amd64/v3", &["linux/amd64/v3", "linux/amd64/v2", "linux/amd64", "linux/386"], &[]);
        order("linux/386", &["linux/386"], &["linux/amd64"]);
    }
}
