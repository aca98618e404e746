//! Compiles the .proto files.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "identity",
        "control",
        "agent",
        "raft",
        "registry",
        "audit",
        "notify",
        "certificates",
        "metrics",
        "history",
        "console",
        "gateway",
        "proxy",
        "source_api",
        "problems",
        "neighbours",
        "adoption",
    ]
    .map(|name| format!("proto/wharf/v1/{name}.proto"));
    let files = [&files[..], &["proto/csi/v1/csi.proto".to_owned()]].concat();
    println!("cargo:rerun-if-changed=proto");
    let descriptors = std::path::Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin");
    tonic_prost_build::configure()
        .file_descriptor_set_path(descriptors)
        .bytes(".wharf.v1")
        .btree_map(".")
        // By far the largest of all objects. Without a box, a list of any objects would copy as many bytes
        // for each of them.
        .boxed(".wharf.v1.Object.object.service")
        .boxed(".wharf.v1.Task.listed")
        .boxed(".wharf.v1.CopyVolume.direction.copy_saved")
        .boxed(".wharf.v1.Volume.standby")
        .boxed(".wharf.v1.Volume.default_backups")
        .boxed(".wharf.v1.Service.scaling")
        .boxed(".wharf.v1.Service.image_update")
        .boxed(".wharf.v1.StreamData.data.usage")
        // Many results have this error.
        .boxed(".wharf.v1.Refusal.cause")
        // These messages contain passwords. src/convert implements `Debug` without them.
        .skip_debug([".wharf.v1.RegistryLogin", ".wharf.v1.OpenRepository", ".wharf.v1.CsiCall"])
        .skip_debug([".wharf.v1.AddTargetRequest", ".wharf.v1.NewClusterRepository"])
        .skip_debug([".wharf.v1.SetSourceRequest", ".wharf.v1.ReadSourceResponse"])
        .skip_debug([".wharf.v1.GetRecipientRequest", ".wharf.v1.UnlockFileResponse"])
        .skip_debug([".wharf.v1.AuthenticateRequest", ".wharf.v1.IdentityToken"])
        .skip_debug([
            ".wharf.v1.AddSiteCertificateRequest",
            ".wharf.v1.SetProxyRequest",
            ".wharf.v1.ProxyCertificate",
            ".wharf.v1.ProxyFile",
        ])
        .skip_debug([".wharf.v1.Project", ".wharf.v1.ProjectLayout", ".wharf.v1.UploadProjectRequest"])
        .skip_debug([".wharf.v1.ReadTaskFilesResponse", ".wharf.v1.OfferedImages"])
        .skip_debug([".wharf.v1.UploadDirectoryRequest"])
        .skip_debug([".wharf.v1.AdoptionRecord", ".wharf.v1.DockerObject", ".wharf.v1.NodeFile"])
        // `wharf` can print messages as JSON.
        .type_attribute(".wharf.v1", "#[derive(serde::Serialize)] #[serde(rename_all = \"snake_case\")]")
        // An object is printed without the name of its kind.
        .enum_attribute(".wharf.v1.Object.object", "#[serde(untagged)]")
        // Users' scripts read the field under this name.
        .field_attribute("kernel_settings", "#[serde(rename = \"bounds\")]")
        .field_attribute(".wharf.v1.Difference.builds", "#[serde(skip_serializing_if = \"Option::is_none\")]")
        .field_attribute(
            ".wharf.v1.Stack.failed_build",
            "#[serde(skip_serializing_if = \"Option::is_none\")]",
        )
        .field_attribute(".wharf.v1.Task.waits", "#[serde(skip_serializing_if = \"Vec::is_empty\")]")
        .field_attribute(".wharf.v1.Service.waits", "#[serde(skip_serializing_if = \"Vec::is_empty\")]")
        .field_attribute(".wharf.v1.Service.used", "#[serde(skip_serializing_if = \"Option::is_none\")]")
        .field_attribute(".wharf.v1.Task.used", "#[serde(skip_serializing_if = \"Option::is_none\")]")
        .field_attribute(".wharf.v1.Node.used", "#[serde(skip_serializing_if = \"Option::is_none\")]")
        .field_attribute(".wharf.v1.Node.limits", "#[serde(skip_serializing_if = \"Option::is_none\")]")
        .field_attribute(".wharf.v1.NodeDescription.disk_stamp", "#[serde(skip)]")
        .field_attribute(".wharf.v1.Volume.backup_obstacle", "#[serde(skip)]")
        .field_attribute(".wharf.v1.SourceRule.is_implied", "#[serde(skip)]")
        .field_attribute(".wharf.v1.StackSpec.skips_point", "#[serde(skip)]")
        .field_attribute(".wharf.v1.StackSpec.tells_pins", "#[serde(skip)]")
        .field_attribute(".wharf.v1.ServiceSpec.restart_origin", "#[serde(skip)]")
        .field_attribute(".wharf.v1.TaskTemplate.recreated", "#[serde(skip)]")
        // Versions before 3.15, as in Ubuntu 22.04, need this for optional fields.
        .protoc_arg("--experimental_allow_proto3_optional")
        .compile_protos(&files, &["proto".to_owned()])?;
    Ok(())
}
