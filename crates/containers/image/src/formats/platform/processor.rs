//! Detects the newest variant of its architecture that this machine's processor runs.

use std::sync::LazyLock;

use super::Platform;

/// Variants of x86-64, each with the features that it adds, as `/proc/cpuinfo` names them.
const AMD64_VARIANTS: &[(&str, &str)] = &[
    ("v2", "cx16 lahf_lm pni popcnt sse4_1 sse4_2 ssse3"),
    ("v3", "abm avx avx2 bmi1 bmi2 f16c fma movbe xsave"),
    ("v4", "avx512bw avx512cd avx512dq avx512f avx512vl"),
];
/// The same for ARM64, with the features that compilers use.
const ARM64_VARIANTS: &[(&str, &str)] = &[
    ("v8.1", "asimdrdm atomics crc32"),
    ("v8.2", "dcpop"),
    ("v8.3", "fcma jscvt lrcpc"),
    ("v8.4", "flagm ilrcpc uscat"),
    ("v8.5", "flagm2 frint"),
    ("v8.6", "bf16 i8mm"),
];

impl Platform {
    /// Returns the platform of this machine with the variant of its processor, such as `linux/amd64/v3`.
    pub(crate) fn detect_processor() -> &'static Platform {
        static PROCESSOR: LazyLock<Platform> = LazyLock::new(|| {
            // Without the file, only images for every processor of the architecture are known to run.
            let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
            let host = Platform::host();
            let variant = find_variant(&host.architecture, &cpuinfo).map(str::to_owned);
            Platform { variant, ..host }
        });
        &PROCESSOR
    }
}

/// Returns the newest variant whose features the text of `/proc/cpuinfo` lists, or none for the oldest.
fn find_variant(architecture: &str, cpuinfo: &str) -> Option<&'static str> {
    let (key, variants) = match architecture {
        "amd64" => ("flags", AMD64_VARIANTS),
        "arm64" => ("Features", ARM64_VARIANTS),
        _ => return None,
    };
    let (_, listed) =
        cpuinfo.lines().filter_map(|line| line.split_once(':')).find(|(name, _)| name.trim() == key)?;
    let has = |feature: &str| listed.split_whitespace().any(|listed| listed == feature);
    let (newest, _) = variants.iter().take_while(|(_, features)| features.split(' ').all(has)).last()?;
    // Version 9.N is version 8.(N + 5) with SVE2.
    Some(match *newest {
        "v8.5" if has("sve2") => "v9",
        "v8.6" if has("sve2") => "v9.1",
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_needs_its_own_features_and_those_of_all_older_ones() {
        let amd64 = |flags: &str| find_variant("amd64", &format!("model\t: 85\nflags\t\t: fpu {flags}\n"));
        let [v2, v3, v4] = [0, 1, 2].map(|index| AMD64_VARIANTS[index].1);
        assert_eq!(amd64("cx16 pni"), None);
        assert_eq!(amd64(&format!("{v2} avx {v4}")), Some("v2"));
        assert_eq!(amd64(&format!("{v2} {v3}")), Some("v3"));
        assert_eq!(amd64(&format!("{v2} {v3} {v4}")), Some("v4"));
        assert_eq!(find_variant("amd64", ""), None);

        let arm64 = |features: &str| find_variant("arm64", &format!("Features\t: fp asimd {features}\n"));
        assert_eq!(arm64("evtstrm crc32 cpuid"), None);
        assert_eq!(arm64("crc32 atomics asimdrdm lrcpc dcpop asimddp"), Some("v8.2"));
        let all = Vec::from_iter(ARM64_VARIANTS.iter().map(|(_, features)| *features)).join(" ");
        assert_eq!(arm64(&all), Some("v8.6"));
        assert_eq!(arm64(&format!("{all} sve2")), Some("v9.1"));
    }
}
