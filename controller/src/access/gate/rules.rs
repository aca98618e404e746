//! Access rules of the gRPC methods: the roles that may call them and the controller that handles them.

use wharf_identity::Role;

/// Controller that handles a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    /// The controller that received the call.
    ThisController,
    /// The leader. Another controller forwards the call, and repeats it if the leader changes.
    Leader,
    /// The leader. Another controller forwards the caller's stream as it arrives, and cannot repeat it.
    LeaderStream,
}

/// Callers that may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Everybody, also without a certificate.
    Everybody,
    /// Holders of a certificate with one of these roles.
    Certificates(&'static [Role]),
    /// All clients. The handler decides by the request and the client's roles.
    Users,
    /// Clients with the role admin.
    Admins,
}

/// Methods of `ControlApi` that all clients may call at the leader. Their handlers check the client's role in
/// the stack that the request concerns.
const STACK_METHODS: &[&str] = &[
    "ApplyService",
    "ApplyStack",
    "CancelRuns",
    "ConnectTask",
    "CreateContainer",
    "CreateNetwork",
    "CreateVolume",
    "DisconnectTask",
    "DismissNotice",
    "EraseVolume",
    "LabelFile",
    "ListNewImages",
    "ListDeletedVolumes",
    "Logs",
    "MoveTask",
    "MoveVolume",
    "NodeImages",
    "PlanRemoval",
    "PlanStack",
    "PlanUndo",
    "PromoteRollout",
    "RemoveFile",
    "RemoveNetwork",
    "RemoveService",
    "RemoveStack",
    "RemoveVolume",
    "RenameContainer",
    "ReportBuild",
    "RestartService",
    "RestartServices",
    "RestartTasks",
    "RunVolumeJob",
    "ScaleServices",
    "StartRun",
    "StoreFile",
    "SwitchServices",
    "UndeleteVolume",
    "UndoRollout",
    "UseVolume",
];

/// Access rule of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRule {
    /// Callers that may call the method.
    pub callers: Callers,
    /// Controller that handles the method.
    pub handler: Handler,
}

/// Returns the controller that handles a call of a node. No pattern covers a whole service, so nodes cannot
/// call a new method until it is listed here, with what its handler lets it concern.
#[allow(clippy::match_same_arms, reason = "each arm states another rule")]
fn find_node_call(service: &str, method: &str) -> Option<Handler> {
    Some(match (service.strip_prefix("wharf.v1.")?, method) {
        // The rules of `confine_message`. Sessions are not forwarded: the service redirects an agent to the
        // leader. Its other calls use the same connection.
        ("AgentApi", "Session") => Handler::ThisController,
        // Only the leader's address, which a redirect also tells.
        ("AgentApi", "WaitForNextLeader") => Handler::ThisController,
        // Streams that the leader has requested from this node.
        ("AgentApi", "Answer") => Handler::ThisController,
        // The node's own tasks, with their commands, their files and their sockets for Docker's API.
        ("AgentApi", "CheckCommands") | ("ProjectApi", "ReadTaskFiles") | ("EngineApi", "Tunnel") => {
            Handler::ThisController
        }
        // Images that the node may get.
        ("NeighbourApi", "FollowPull" | "RelayBlob" | "FindPinnedDigest") => Handler::ThisController,
        // Volumes whose writer or standby the node is.
        ("NeighbourApi", "SyncStandbys" | "RelayStandby") => Handler::ThisController,
        // The node's own containers, volumes and networks.
        ("NodeApi", "Get" | "Watch") => Handler::ThisController,
        (
            "NodeApi",
            "CreateContainer" | "RenameContainer" | "RemoveService" | "CreateVolume" | "RemoveVolume"
            | "CreateNetwork" | "RemoveNetwork" | "ConnectTask" | "DisconnectTask" | "CheckStart",
        ) => Handler::Leader,
        // Requests for the console's host name, if the node runs a proxy. The leader stores the logins.
        ("ConsoleApi", "TunnelPublic") => Handler::LeaderStream,
        _ => return None,
    })
}

/// Returns the rule for a method's path, `/package.Service/Method`. Only admins may call a method that is not
/// listed, and the leader handles it.
#[must_use]
pub fn find_access_rule(path: &str) -> AccessRule {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
    if let Some(handler) = find_node_call(service, method) {
        return AccessRule { callers: Callers::Certificates(&[Role::Agent]), handler };
    }
    match (service, method) {
        ("wharf.v1.IdentityApi", "Join" | "Authenticate" | "ListProviders") => {
            AccessRule { callers: Callers::Everybody, handler: Handler::Leader }
        }
        ("wharf.v1.IdentityApi", "ShareVault") => AccessRule {
            callers: Callers::Certificates(&[Role::Controller]),
            handler: Handler::ThisController,
        },
        ("wharf.v1.IdentityApi", _) => {
            AccessRule { callers: Callers::Certificates(&Role::ALL), handler: Handler::ThisController }
        }
        ("wharf.v1.CertificateApi", "ConfirmAuthority") => {
            AccessRule { callers: Callers::Certificates(&Role::ALL), handler: Handler::Leader }
        }
        ("wharf.v1.AuditApi", "CommitRecord") => AccessRule {
            callers: Callers::Certificates(&[Role::Controller]),
            handler: Handler::ThisController,
        },
        ("wharf.v1.AuditApi", "ReadAudit") => {
            AccessRule { callers: Callers::Users, handler: Handler::ThisController }
        }
        ("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection", _) => {
            AccessRule { callers: Callers::Users, handler: Handler::ThisController }
        }
        ("wharf.v1.NotifyApi", _) => AccessRule { callers: Callers::Users, handler: Handler::Leader },
        ("wharf.v1.ConsoleApi", "CreateLink") => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        ("wharf.v1.GatewayApi", "TunnelRegistry") => {
            AccessRule { callers: Callers::Users, handler: Handler::ThisController }
        }
        ("wharf.v1.GatewayApi", "AddControllerNames") => {
            AccessRule { callers: Callers::Admins, handler: Handler::ThisController }
        }
        ("wharf.v1.RaftApi" | "wharf.v1.MetricsApi", _) => AccessRule {
            callers: Callers::Certificates(&[Role::Controller]),
            handler: Handler::ThisController,
        },
        // `GetRegistries` returns logins for other registries, which are encrypted in the state. The leader
        // handles the calls, because it creates the key, and the other controllers may not have received it
        // yet.
        ("wharf.v1.RegistryApi", _) => {
            AccessRule { callers: Callers::Certificates(&[Role::Registry]), handler: Handler::Leader }
        }
        // Any controller handles reads. If it needs data from the leader, it requests them itself.
        ("wharf.v1.ControlApi", "Get" | "Watch" | "ListAccess" | "GetRights")
        | ("wharf.v1.ProblemApi", "ListProblems")
        | ("wharf.v1.ConsoleApi", "Tunnel") => {
            AccessRule { callers: Callers::Users, handler: Handler::ThisController }
        }
        ("wharf.v1.ProjectApi", "UploadProject" | "ReadProject" | "LocateDirectory") => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        ("wharf.v1.ProjectApi", "UploadDirectory") => {
            AccessRule { callers: Callers::Users, handler: Handler::LeaderStream }
        }
        // The leader handles this read, because the plan must include the moves that it has just completed.
        ("wharf.v1.ControlApi", "PlanDrain") => {
            AccessRule { callers: Callers::Admins, handler: Handler::Leader }
        }
        ("wharf.v1.ControlApi", "ShowToken" | "Backup") => {
            AccessRule { callers: Callers::Admins, handler: Handler::ThisController }
        }
        // Only a new cluster can be replaced by a restored one. It has a single controller, so the stream is
        // not forwarded.
        ("wharf.v1.ControlApi", "Restore") => {
            AccessRule { callers: Callers::Admins, handler: Handler::ThisController }
        }
        ("wharf.v1.ControlApi", "GetRecipient" | "UnlockFile") => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        ("wharf.v1.HistoryApi", "ReadUsage" | "ListNodeUse" | "ListRemovedLogs") => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        ("wharf.v1.ControlApi", "Interact") => {
            AccessRule { callers: Callers::Users, handler: Handler::LeaderStream }
        }
        ("wharf.v1.ControlApi", method) if STACK_METHODS.contains(&method) => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        ("wharf.v1.SourceApi", "WakeSource") => AccessRule {
            callers: Callers::Certificates(&[Role::Controller]),
            handler: Handler::ThisController,
        },
        ("wharf.v1.SourceApi", _) => AccessRule { callers: Callers::Users, handler: Handler::Leader },
        ("wharf.v1.ProxyApi", "ListRoutes" | "ListSiteCertificates" | "ReadProxyLog") => {
            AccessRule { callers: Callers::Users, handler: Handler::Leader }
        }
        _ => AccessRule { callers: Callers::Admins, handler: Handler::Leader },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_of_the_services_for_nodes_has_its_rule() {
        let files = [
            include_str!("../../../../proto/proto/wharf/v1/agent.proto"),
            include_str!("../../../../proto/proto/wharf/v1/control.proto"),
            include_str!("../../../../proto/proto/wharf/v1/neighbours.proto"),
        ];
        let mut service = "";
        let mut methods = 0;
        for line in files.into_iter().flat_map(str::lines) {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => service = name,
                ["rpc", method, ..]
                    if ["AgentApi", "NeighbourApi", "NodeApi", "EngineApi"].contains(&service) =>
                {
                    assert!(
                        find_node_call(&format!("wharf.v1.{service}"), method).is_some(),
                        "{service}/{method}"
                    );
                    methods += 1;
                }
                _ => {}
            }
        }
        assert!(methods >= 20, "{methods}");
        assert_eq!(find_access_rule("/wharf.v1.NodeApi/Unlisted").callers, Callers::Admins);
    }

    #[test]
    fn the_leader_handles_writes_and_joining_needs_no_certificate() {
        assert_eq!(find_access_rule("/wharf.v1.ControlApi/ApplyStack").handler, Handler::Leader);
        assert_eq!(find_access_rule("/wharf.v1.ControlApi/Get").handler, Handler::ThisController);
        assert_eq!(
            find_access_rule("/wharf.v1.AgentApi/Session").callers,
            Callers::Certificates(&[Role::Agent])
        );
        assert_eq!(find_access_rule("/wharf.v1.NodeApi/Get").handler, Handler::ThisController);
        let create = find_access_rule("/wharf.v1.NodeApi/CreateContainer");
        assert_eq!(
            (create.callers, create.handler),
            (Callers::Certificates(&[Role::Agent]), Handler::Leader)
        );
        assert_eq!(find_access_rule("/wharf.v1.IdentityApi/Join").callers, Callers::Everybody);
        assert_eq!(
            find_access_rule("/wharf.v1.IdentityApi/ShareVault").callers,
            Callers::Certificates(&[Role::Controller])
        );
        assert_eq!(
            find_access_rule("/wharf.v1.RegistryApi/GetRegistries").callers,
            Callers::Certificates(&[Role::Registry])
        );
        for path in ["", "/", "/wharf.v1.Other/Thing", "/wharf.v1.ControlApi/", "nonsense"] {
            assert_eq!(find_access_rule(path).callers, Callers::Admins, "{path}");
        }
    }
}
