//! Parses what a client wants done with the result of a build (`--output`, BuildKit's "exporters") and with
//! its cache (`--cache-to`).

use wharf_proto::v1::BuildOutput;

use super::{
    api::control::{CacheOption, Exporter},
    options::split_list,
};
use crate::error::ApiError;

/// Use of a built image.
#[derive(Debug, PartialEq)]
pub(super) enum Output {
    /// The image is stored, and pushed if the client asks for it.
    Image { names: Vec<String>, push: bool },
    /// The client receives the root file system as a directory.
    Directory,
    /// The client receives the root file system as an archive.
    Files,
    /// The client receives the image as an archive.
    Archive { names: Vec<String> },
    /// Only the build cache keeps the result.
    Cache,
}

impl Output {
    /// Parses the exporters of a build.
    ///
    /// # Errors
    /// If there are several, or an option is not supported.
    pub(super) fn parse(exporters: &[Exporter]) -> Result<Self, ApiError> {
        let exporter = match exporters {
            [] => return Ok(Output::Cache),
            [exporter] => exporter,
            _ => return Err(ApiError::unsupported("Wharf supports one output for each build")),
        };
        let get = |name: &str| exporter.attributes.get(name).map(String::as_str);
        let is_unsupported = |name: &&String| {
            name.starts_with("annotation") || (*name == "push-by-digest" && is_true(get("push-by-digest")))
        };
        if let Some(name) = exporter.attributes.keys().find(is_unsupported) {
            return Err(ApiError::unsupported(format!("the output option {name} is not supported by Wharf")));
        }
        let names = split_list(get("name")).map(str::to_owned).collect();
        match exporter.r#type.as_str() {
            "" => Ok(Output::Cache),
            // Clients use `moby` for the image store of a Docker daemon.
            "image" | "moby" => Ok(Output::Image { names, push: is_true(get("push")) }),
            "local" => Ok(Output::Directory),
            "tar" => Ok(Output::Files),
            "oci" | "docker" if get("tar").is_none_or(|tar| is_true(Some(tar))) => {
                Ok(Output::Archive { names })
            }
            "oci" | "docker" => {
                Err(ApiError::unsupported("Wharf sends images only as archives: remove tar=false"))
            }
            other => Err(ApiError::unsupported(format!("the output type {other} is not supported by Wharf"))),
        }
    }

    /// Returns the names that the image gets.
    pub(super) fn names(&self) -> &[String] {
        match self {
            Output::Image { names, .. } | Output::Archive { names } => names,
            Output::Directory | Output::Files | Output::Cache => &[],
        }
    }

    /// Returns what the node does with the result. It sends a directory as an archive too, which `export.rs`
    /// unpacks.
    pub(super) fn on_node(&self) -> BuildOutput {
        match self {
            Output::Image { .. } => BuildOutput::Store,
            Output::Directory | Output::Files => BuildOutput::Files,
            Output::Archive { .. } => BuildOutput::Archive,
            Output::Cache => BuildOutput::Cache,
        }
    }
}

/// Export of the build cache.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CacheExport {
    /// Image to export the cache to; empty for none.
    pub(super) image: String,
    /// True to export only the steps whose layers are part of the image.
    pub(super) is_minimal: bool,
}

impl CacheExport {
    /// Parses the exports of a build's cache.
    ///
    /// # Errors
    /// If there are several, or the type is not supported.
    pub(super) fn parse(exports: &[CacheOption]) -> Result<Self, ApiError> {
        // The type `inline` embeds the cache in the image. It is ignored, because nodes keep the cache of
        // each build.
        let exports: Vec<&CacheOption> = exports.iter().filter(|export| export.r#type != "inline").collect();
        let export = match exports.as_slice() {
            [] => return Ok(CacheExport::default()),
            [export] => *export,
            _ => return Err(ApiError::unsupported("Wharf exports the cache of a build to one image")),
        };
        let image = match export.attributes.get("ref") {
            Some(image) if export.r#type == "registry" => image,
            _ => {
                return Err(ApiError::unsupported(format!(
                    "Wharf cannot export caches of type {}: use type=registry,ref=IMAGE",
                    export.r#type
                )));
            }
        };
        // As in BuildKit, the default is `min`.
        let is_minimal = export.attributes.get("mode").is_none_or(|mode| mode != "max");
        Ok(CacheExport { image: image.clone(), is_minimal })
    }
}

/// Returns the value of a flag, as Go parses it.
fn is_true(value: Option<&str>) -> bool {
    matches!(value, Some("1" | "t" | "T" | "true" | "TRUE" | "True"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exporter(kind: &str, attributes: &[(&str, &str)]) -> Exporter {
        let attributes = attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Exporter { r#type: kind.to_owned(), attributes: attributes.collect() }
    }

    #[test]
    fn exporters_become_outputs() {
        let parse = |kind: &str, attributes: &[(&str, &str)]| Output::parse(&[exporter(kind, attributes)]);
        let names = vec!["a:1".to_owned(), "r.io/b".to_owned()];
        let pushed = parse("image", &[("name", "a:1,r.io/b"), ("push", "true"), ("unpack", "false")]);
        assert_eq!(pushed.unwrap(), Output::Image { names: names.clone(), push: true });
        assert_eq!(parse("moby", &[]).unwrap(), Output::Image { names: Vec::new(), push: false });
        assert_eq!(parse("oci", &[("name", "a:1,r.io/b")]).unwrap(), Output::Archive { names });
        assert_eq!(parse("local", &[]).unwrap(), Output::Directory);
        assert_eq!(parse("tar", &[]).unwrap(), Output::Files);
        assert_eq!(Output::parse(&[]).unwrap(), Output::Cache);
        for (kind, attribute) in [
            ("oci", ("tar", "false")),
            ("image", ("annotation.a", "b")),
            ("image", ("push-by-digest", "true")),
        ] {
            assert!(parse(kind, &[attribute]).unwrap_err().message.contains(attribute.0), "{kind}");
        }
        assert!(parse("exotic", &[]).unwrap_err().message.contains("exotic"));
        assert!(Output::parse(&[exporter("tar", &[]), exporter("local", &[])]).is_err());
    }

    #[test]
    fn caches_are_exported_to_one_image() {
        let option = |kind: &str, attributes: &[(&str, &str)]| {
            let Exporter { r#type, attributes } = exporter(kind, attributes);
            CacheOption { r#type, attributes }
        };
        let inline = option("inline", &[]);
        let small = option("registry", &[("ref", "r.io/c")]);
        let full = option("registry", &[("ref", "r.io/c"), ("mode", "max")]);
        let parsed = |options: &[CacheOption]| CacheExport::parse(options);
        assert_eq!(parsed(std::slice::from_ref(&inline)).unwrap(), CacheExport::default());
        let expected = |is_minimal| CacheExport { image: "r.io/c".to_owned(), is_minimal };
        assert_eq!(parsed(&[inline, small.clone()]).unwrap(), expected(true));
        assert_eq!(parsed(std::slice::from_ref(&full)).unwrap(), expected(false));
        assert!(parsed(&[small, full]).is_err());
        assert!(parsed(&[option("local", &[("dest", "x")])]).unwrap_err().message.contains("local"));
    }
}
