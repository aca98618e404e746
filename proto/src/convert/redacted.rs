//! Implements `Debug` for the messages that contain secrets, tokens, keys or mount options, so that these
//! never appear in logs. `build.rs` turns off the generated `Debug` for the same messages.

use std::fmt;

use crate::v1;

/// Implements `Debug` for a message with only the named fields. `settings.keys()` shows the result of that
/// method in place of the field's value.
macro_rules! show_only {
    ($message:ident $(, $field:ident $(.$method:ident())?)*) => {
        impl fmt::Debug for v1::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field $(.$method())?))*
                    .finish_non_exhaustive()
            }
        }
    };
}

show_only!(AddSiteCertificateRequest, name);
show_only!(AddTargetRequest, name);
show_only!(AdoptionRecord, name, phase);
show_only!(AuthenticateRequest);
show_only!(CsiCall, volume);
show_only!(DockerObject, kind);
show_only!(GetRecipientRequest, key);
show_only!(IdentityToken, provider);
show_only!(NewClusterRepository, repository);
show_only!(NodeFile, path);
show_only!(OfferedImages, port);
show_only!(OpenRepository, repository);
show_only!(Project, mounts);
show_only!(ProjectLayout, root);
show_only!(ProxyCertificate, id);
show_only!(ProxyFile, name);
show_only!(ReadSourceResponse, deployment);
show_only!(ReadTaskFilesResponse);
show_only!(RegistryLogin, registry, user);
show_only!(SetProxyRequest, settings.keys());
show_only!(SetSourceRequest, name);
show_only!(UnlockFileResponse);
show_only!(UploadDirectoryRequest, stack);
show_only!(UploadProjectRequest, stack);
