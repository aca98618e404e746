//! Creates the graph of a build for a client of the Docker Engine API, and finds the images that the build
//! needs. The *endpoint* is the place where the client has connected: a node's socket uses the node's images,
//! and the cluster's endpoint uses the cluster-wide images.
//!
//! A *named context* (`docker build --build-context`) tells the builder what a name in the Dockerfile stands
//! for. This file also uses named contexts to map each image name to its full name: either a reference to an
//! image of the endpoint, or a name in a registry, such as `docker.io/library/alpine:latest`.

use std::collections::BTreeMap;

use tonic::Code;
use wharf_build::dockerfile::{Dockerfile, LocatedInstruction};
use wharf_build::graph::{Base, BuildGraph, GraphOptions, NamedContext, find_copied_sources};
use wharf_image::{ImageName, Platform};
use wharf_proto::v1::{BuildImage, BuildInstructions, BuildStage, ImageDetails};

use super::super::{Action, parse_platform};
use crate::images::{ImageResult, UserImageError};

/// Graph of a build for a client.
pub(super) struct ResolvedBuild {
    pub(super) graph: BuildGraph,
    /// Full names of the images that registries must provide.
    pub(super) remote_images: Vec<String>,
    /// Instructions of the Dockerfile, which some clients show.
    pub(super) instructions: BuildInstructions,
}

/// Images of a build by their full names.
#[derive(Default)]
struct KnownImages {
    /// Images that the endpoint does not have.
    remote: Vec<String>,
    /// Ids of the images that the endpoint has.
    ids: BTreeMap<String, String>,
}

impl Action<'_> {
    /// Creates the graph of the build. As in Docker, image names without a registry refer to Docker Hub, and
    /// images of the endpoint are preferred to images in registries.
    pub(super) async fn create_graph(&self, request: &BuildImage, text: &str) -> ImageResult<ResolvedBuild> {
        let dockerfile = Dockerfile::parse(text).map_err(UserImageError::invalid)?;
        let platform = parse_platform(&request.platform)?;
        let mut known_images = KnownImages::default();
        let directories = request.contexts.iter().map(|name| (name.clone(), NamedContext::Directory));
        let mut options = GraphOptions {
            args: request.args.clone(),
            target: Some(request.target.clone()).filter(|target| !target.is_empty()),
            platform: platform.clone(),
            build_platform: Platform::host(),
            contexts: directories.collect(),
        };
        for (name, image) in &request.image_contexts {
            let full_name =
                self.resolve_image_name(image, request.pull, &platform, &mut known_images).await?;
            options.contexts.insert(name.clone(), NamedContext::Image(full_name));
        }
        // The first graph shows which images the build needs. The second graph refers to them by their full
        // names.
        let graph = BuildGraph::new(&dockerfile, &options).map_err(UserImageError::invalid)?;
        let mut images = find_image_names(&graph);
        // Named contexts are already resolved. The graph may have the name of a context, or the image behind
        // it.
        let is_resolved = |image: &String| {
            options.contexts.iter().any(|(name, context)| {
                matches!(context, NamedContext::Image(full_name) if full_name == image) || name == image
            })
        };
        images.retain(|image| !is_resolved(image));
        for image in images {
            let full_name =
                self.resolve_image_name(&image, request.pull, &platform, &mut known_images).await?;
            options.contexts.insert(image, NamedContext::Image(full_name));
        }
        let graph = BuildGraph::new(&dockerfile, &options).map_err(UserImageError::invalid)?;
        let instructions = describe_instructions(&dockerfile, &graph, &known_images.ids);
        Ok(ResolvedBuild { graph, remote_images: known_images.remote, instructions })
    }

    /// Returns the full name of an image, and adds it to `known_images`. The endpoint's image is used if it
    /// suits the platform and `pull` is not set. Otherwise, the image comes from its registry.
    async fn resolve_image_name(
        &self,
        image: &str,
        pull: bool,
        platform: &Platform,
        known_images: &mut KnownImages,
    ) -> ImageResult<String> {
        // A registry cannot find an image by its id, so an id is looked up at the endpoint even with `pull`.
        let is_id = image.starts_with("sha256:");
        let endpoint_image = if pull && !is_id {
            None
        } else {
            match self.images.find(image).await {
                Ok(found) => Some(found),
                Err(error) if matches!(error.code, Code::NotFound | Code::InvalidArgument) => None,
                // Do not fall back to a registry: the endpoint may have the image, while Docker Hub has an
                // unrelated image with the same name.
                Err(error) => return Err(error),
            }
        };
        let is_suitable = |found: &ImageDetails| {
            found.platform.parse().is_ok_and(|found: Platform| platform.match_score(&found).is_some())
        };
        if let Some(found) = endpoint_image.filter(is_suitable) {
            known_images.ids.insert(found.reference.clone(), found.id);
            return Ok(found.reference);
        }
        // An invalid name is passed on unchanged, because the builder reports it with its line in the
        // Dockerfile.
        let full_name = image.parse::<ImageName>().map_or_else(|_| image.to_owned(), |name| name.to_string());
        known_images.remote.push(full_name.clone());
        Ok(full_name)
    }
}

/// Lists the instructions up to the target. `ids` are the ids of images by their full names.
fn describe_instructions(
    dockerfile: &Dockerfile,
    graph: &BuildGraph,
    ids: &BTreeMap<String, String>,
) -> BuildInstructions {
    let text = |located: &LocatedInstruction| located.text.clone();
    let stages = dockerfile.stages.iter().zip(&graph.stages).enumerate().take(graph.target + 1);
    let stages = stages.map(|(index, (stage, resolved))| {
        let image = match &resolved.base {
            Base::Image(name) => name.clone(),
            Base::Scratch | Base::Stage(_) => String::new(),
        };
        BuildStage {
            name: resolved.label.clone(),
            instructions: [stage.from.text.clone()]
                .into_iter()
                .chain(stage.instructions.iter().map(text))
                .collect(),
            image_id: ids.get(&image).cloned().unwrap_or_default(),
            image,
            skipped: !graph.needed.contains(&index),
        }
    });
    BuildInstructions { args: dockerfile.args.iter().map(text).collect(), stages: stages.collect() }
}

/// Returns the images that a build uses as bases, or copies files from.
fn find_image_names(graph: &BuildGraph) -> Vec<String> {
    let mut names = Vec::new();
    for stage in &graph.stages {
        if let Base::Image(name) = &stage.base {
            names.push(name.clone());
        }
        let sources = stage.instructions.iter().flat_map(|located| find_copied_sources(&located.instruction));
        // The builder resolves names with variables itself.
        names.extend(sources.filter(|name| !name.contains('$')));
    }
    // The name or index of a stage refers to the stage, even if an image has the same name.
    let is_stage = |name: &String| {
        name.parse::<usize>().is_ok()
            || graph.stages.iter().any(|stage| stage.label.eq_ignore_ascii_case(name))
    };
    names.retain(|name| !is_stage(name));
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_of_a_build_are_found() {
        let text = "FROM busybox AS base\nFROM base\nCOPY --from=nginx /a /b\nCOPY --from=0 /a /b\n\
                    RUN --mount=from=golang,target=/go make\nCOPY --from=base /a /b\n";
        let graph = BuildGraph::new(&Dockerfile::parse(text).unwrap(), &GraphOptions::host()).unwrap();
        assert_eq!(find_image_names(&graph), ["busybox", "golang", "nginx"]);
    }

    #[test]
    fn instructions_are_listed_up_to_the_target() {
        let text = "ARG A=1\nFROM busybox AS base\nRUN make\nFROM scratch AS other\nFROM base AS app\nCMD [\"sh\"]\nFROM app\n";
        let dockerfile = Dockerfile::parse(text).unwrap();
        let options = GraphOptions { target: Some("app".to_owned()), ..GraphOptions::host() };
        let graph = BuildGraph::new(&dockerfile, &options).unwrap();
        let ids = BTreeMap::from([("busybox".to_owned(), "sha256:ab".to_owned())]);
        let described = describe_instructions(&dockerfile, &graph, &ids);
        assert_eq!(described.args, ["ARG A=1"]);
        let stages = described.stages.iter().map(|stage| {
            (stage.name.as_str(), stage.instructions.len(), stage.image_id.as_str(), stage.skipped)
        });
        let expected = [("base", 2, "sha256:ab", false), ("other", 1, "", true), ("app", 2, "", false)];
        assert_eq!(stages.collect::<Vec<_>>(), expected);
    }
}
