//! Commands and options of `docker compose` that `wharf compose` lacks, each with what to use instead.

/// Returns the equivalent of a command or an option of Docker Compose. `verb` is the command that it
/// follows, if any.
pub fn explain_refusal(verb: Option<&str>, word: &str) -> Option<&'static str> {
    let word = match (verb, word) {
        (None, "-v") => "--version",
        (Some("up"), "-w") => "--watch",
        (Some("run"), "-l") => "--label",
        _ => word,
    };
    Some(match word {
        "--version" if verb.is_none() => "to print the version, use: wharf compose version",
        "--workdir" if verb.is_none() => "use --project-directory",
        "--all" if verb == Some("cp") => "to copy from or to the container of a run, use: wharf cp",
        "--no-ansi" => "use --ansi never",
        "--all-resources" => "leave it out; to create an unused volume, use: wharf volume create VOLUME",
        "--insecure-registry" => "leave it out; agents have the option --registry-plain-http",
        "--orphans" => "leave it out; orphans are listed, unless you name the services",
        "--check" | "--print" => "to validate and print the settings of builds, use: wharf compose config",
        "--provenance" | "--sbom" => "leave it out; builds have no attestations",
        "--no-interpolate"
        | "--no-consistency"
        | "--no-env-resolution"
        | "--no-normalize"
        | "--no-path-resolution"
        | "--environment"
        | "--variables"
        | "--models" => {
            "only the resolved project is printed; this option needs no daemon, so use: docker compose config"
        }
        "create" | "--no-start" => {
            "a service starts when it is created; to start only some, use: wharf compose up -d SERVICE"
        }
        "rm" => "to remove services, use: wharf compose down SERVICE",
        "scale" => "to set the number of replicas, use: wharf compose up -d --scale SERVICE=N",
        "push" => "each build is pushed; to build the images, use: wharf compose build",
        "watch" | "--watch" => "after each change, use: wharf compose up -d --build",
        "attach" => "to attach to a container, use: wharf attach SERVICE",
        "commit" => "to create an image from a container, use: wharf commit SERVICE IMAGE",
        "export" => "to export the files of a container, use: wharf export SERVICE",
        "events" => "to follow the events of a project, use: wharf events --follow --stack STACK",
        "stats" => "to show the usage of a project, use: wharf stats STACK",
        "volumes" => "to list the volumes of a project, use: wharf volume ls --stack STACK",
        "wait" => "to wait for the end of a container, use: wharf wait SERVICE",
        "convert" => "to print the resolved file, use: wharf compose config",
        "--abort-on-container-exit" | "--abort-on-container-failure" | "--exit-code-from" => {
            "to run a service once and get its exit code, use: wharf compose run --rm SERVICE"
        }
        "--attach" | "--attach-dependencies" | "--no-attach" => {
            "add --detach, and then use: wharf compose logs -f SERVICE"
        }
        "--no-recreate" => "to start services without changing them, use: wharf compose start",
        "--always-recreate-deps" => "name the dependencies too, and add --force-recreate",
        "--renew-anon-volumes" | "-V" => "to delete the data of a volume, use: wharf volume rm VOLUME",
        "--rmi" => "leave it out; to remove unused images from the nodes, use: wharf image prune --all",
        "--cap-add" | "--cap-drop" | "--label" => {
            "a run has the settings of its service, so set it in the Compose file"
        }
        "--use-aliases" => {
            "a run gets no requests for its service; to start that, use: wharf compose up -d SERVICE"
        }
        "--resolve-image-digests" | "--lock-image-digests" => {
            "to list the digests that run, use: wharf compose images --format json"
        }
        "--hash" => "to see which services have changed, use: wharf plan",
        "--policy" => "leave it out; nodes pull the missing images by themselves",
        "--builder" => "leave it out; a node of the cluster builds the images",
        _ => return None,
    })
}
