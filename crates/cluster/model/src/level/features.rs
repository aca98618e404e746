//! Names the features that depend on the feature level of the cluster. Each constant is the first level that
//! has its feature.
//!
//! The value of a constant must not change once it is released, because all controllers must derive the same
//! events from a command, also when they replay an old log.

use super::Level;

/// Features of level 2.
impl Level {
    /// The last controller that votes cannot be removed.
    pub const LAST_VOTER_CHECK: Level = Level::SECOND;
}

/// Features of level 3.
impl Level {
    /// Controllers manage volumes. Below this level, only the agents do.
    pub const VOLUMES: Level = Level::THIRD;
    /// A report can change a task's status without advancing its state.
    pub const STATUS_UPDATES: Level = Level::THIRD;
    /// The newest responses to requests are kept regardless of their age.
    pub const MINIMUM_KEPT_RESPONSES: Level = Level::THIRD;
}

/// Features of level 4.
impl Level {
    /// Nodes report which volumes they have data of.
    pub const VOLUME_REPORTS: Level = Level::FOURTH;
    /// Removing a node completes the removal of volumes that waited only for this node.
    pub const VOLUME_REMOVAL_WITH_NODE: Level = Level::FOURTH;
    /// A placeholder in the name of a volume can expand to an empty text.
    pub const EMPTY_PLACEHOLDERS: Level = Level::FOURTH;
    /// A task waits for earlier tasks that may write to the same data, even if their node is down.
    pub const EXCLUSIVE_DATA: Level = Level::FOURTH;
    /// A task that violates its placement rules can run until its replacement has a node.
    pub const MISPLACED_TASK_HANDOVER: Level = Level::FOURTH;
    /// The state has the time at which a task was asked to stop, or the removal of a service began.
    pub const STOP_TIMES: Level = Level::FOURTH;
    /// A task records the number of consecutive restarts in its slot.
    pub const RESTART_COUNTS: Level = Level::FOURTH;
    /// The message of a ready task, which says why it waits, can change.
    pub const READY_TASK_MESSAGES: Level = Level::FOURTH;
    /// One command can contain several reports of a task with the same state.
    pub const REPEATED_TASK_REPORTS: Level = Level::FOURTH;
    /// The message of a node can change while the node stays ready.
    pub const READY_NODE_MESSAGES: Level = Level::FOURTH;
    /// Networks that were created at a node's Docker socket are only for containers of that socket, and may
    /// overlap those of other nodes.
    pub const NODE_LOCAL_NETWORKS: Level = Level::FOURTH;
    /// Services can have fixed addresses in overlay networks, and not only in bridge networks.
    pub const FIXED_ADDRESSES: Level = Level::FOURTH;
    /// A network, secret or config stays when its stack declares it as external.
    pub const RELEASE_AS_EXTERNAL: Level = Level::FOURTH;
    /// Repeated records of the cluster's history are merged.
    pub const MERGED_HISTORY: Level = Level::FOURTH;
    /// A removed controller cannot return by announcing its address.
    pub const REMOVED_CONTROLLER_CHECK: Level = Level::FOURTH;
}

/// Features of level 5.
impl Level {
    /// The proxies serve the routes that the labels of services declare.
    pub const ROUTES: Level = Level::FIFTH;
    /// The placement of a volume is undone if its first task never starts.
    pub const VOLUME_RESERVATIONS: Level = Level::FIFTH;
    /// The state records the directories of nodes that tasks write to.
    pub const NODE_DIRECTORIES: Level = Level::FIFTH;
    /// A task on a node that is drained or shuts down can run until its successor does.
    pub const DRAIN_HANDOVER: Level = Level::FIFTH;
    /// A task can move to another node with its memory.
    pub const LIVE_MOVES: Level = Level::FIFTH;
    /// A task records why it was asked to stop.
    pub const STOP_REASONS: Level = Level::FIFTH;
    /// The cluster's history records lost tasks, and nodes that can take no new tasks.
    pub const TROUBLE_HISTORY: Level = Level::FIFTH;
    /// A rollback records whether it is automatic. A later rollback does not return to the failed version by
    /// default.
    pub const AUTOMATIC_ROLLBACK_FLAG: Level = Level::FIFTH;
    /// Standalone containers can have the same fixed address.
    pub const SHARED_FIXED_ADDRESSES: Level = Level::FIFTH;
    /// A label selects the nodes for tasks that mount the socket of the cluster's Docker endpoint.
    pub const SOCKET_NODES: Level = Level::FIFTH;
}

/// Features of level 6.
impl Level {
    /// A spec records the user who wrote it.
    pub const AUTHORS: Level = Level::SIXTH;
    /// A record of the cluster's history names the stack that owns its object.
    pub const HISTORY_OWNERS: Level = Level::SIXTH;
    /// The state keeps the ids and last logins of removed accounts.
    pub const REMOVED_ACCOUNT_RECORDS: Level = Level::SIXTH;
    /// A CA rotation considers reset tokens and expired one-time codes, and records whom it has locked out.
    pub const LOCKOUT_TRACKING: Level = Level::SIXTH;
    /// The traffic of new nodes is encrypted wherever it leaves a private network.
    pub const ENCRYPTION_OUTSIDE_SITE: Level = Level::SIXTH;
    /// The labels of single containers can declare routes.
    pub const CONTAINER_ROUTES: Level = Level::SIXTH;
    /// The ports of the proxies are skipped when numbers are assigned to published ports.
    pub const RESERVED_PROXY_PORTS: Level = Level::SIXTH;
    /// A task with the restart condition `none` starts at most once. For this, the state records which tasks
    /// have certainly not started.
    pub const SINGLE_ATTEMPTS: Level = Level::SIXTH;
    /// The stop reasons `Withdrawn`, `NodeTroubled` and `RunEnded` exist.
    pub const MORE_STOP_REASONS: Level = Level::SIXTH;
    /// The schedule of a job can be suspended.
    pub const SUSPENDED_SCHEDULES: Level = Level::SIXTH;
    /// The backups of a volume pause when its data is replaced or lost.
    pub const PAUSED_BACKUPS: Level = Level::SIXTH;
    /// The state records the times at which it was restored from a backup.
    pub const CLUSTER_RESTORE_TIMES: Level = Level::SIXTH;
    /// New volumes are named `pvc-UUID-NAME` in their CSI driver, like those of Kubernetes.
    pub const CSI_VOLUME_KEYS: Level = Level::SIXTH;
}

/// Features of level 7.
impl Level {
    /// Writable relative paths of a Compose project are volumes, and listings of files have owners and times.
    pub const PROJECT_DIRECTORIES: Level = Level::SEVENTH;
    /// New tasks of a stack that share a path of the node are placed on the same node.
    pub const SHARED_PATHS: Level = Level::SEVENTH;
    /// `State::complete_spec` declares the secrets of backup policies.
    pub const BACKUP_SECRETS_IN_SPECS: Level = Level::SEVENTH;
    /// When a volume is taken from a removed node, its failed backup is cleared, and its lost data is no
    /// longer expected.
    pub const REMOVED_NODE_CLEANUP: Level = Level::SEVENTH;
    /// The state keeps the names and addresses of removed nodes.
    pub const REMOVED_NODE_RECORDS: Level = Level::SEVENTH;
    /// A label selects the trusted nodes. Below this level, all nodes are trusted.
    pub const TRUSTED_NODES: Level = Level::SEVENTH;
    /// A node cannot claim the WireGuard key of another node.
    pub const UNIQUE_WIREGUARD_KEYS: Level = Level::SEVENTH;
    /// A small network is divided by the number of nodes, and services can get addresses outside of their
    /// range if it is full.
    pub const SMALL_NETWORKS: Level = Level::SEVENTH;
    /// Services record the changes that updated them, so that a rollback can undo a whole change.
    pub const CHANGE_RECORDS: Level = Level::SEVENTH;
    /// An automatic rollback records its cause.
    pub const ROLLBACK_CAUSES: Level = Level::SEVENTH;
    /// Applying the version to which a service has returned marks its automatic rollback as accepted.
    pub const ACCEPTED_ROLLBACKS: Level = Level::SEVENTH;
    /// Deployments from Git watch the availability of their stack, also during a rollback.
    pub const DEPLOYMENT_AVAILABILITY: Level = Level::SEVENTH;
    /// A Git source records its removed previews, for the retention of their volumes.
    pub const FORMER_PREVIEWS: Level = Level::SEVENTH;
    /// A service inherits the priority of the services that need it.
    pub const INHERITED_PRIORITIES: Level = Level::SEVENTH;
    /// The target of an affinity can move, and a task that then breaks its affinity counts as leaving its
    /// node.
    pub const AFFINITY_MOVES: Level = Level::SEVENTH;
    /// The state machine checks that no other service needs a service that is about to sleep.
    pub const SLEEP_DEPENDENCY_CHECK: Level = Level::SEVENTH;
    /// The state records that a service has slept.
    pub const SLEEP_RECORDS: Level = Level::SEVENTH;
    /// The first task of a scheduled run in its slot does not count as a restart.
    pub const SCHEDULED_RUN_STARTS: Level = Level::SEVENTH;
    /// A notification channel records the admin who added it, its sent messages, and partial deliveries.
    pub const NOTIFICATION_DETAILS: Level = Level::SEVENTH;
}

/// Features of level 8 that limit reports and ended identities.
impl Level {
    /// An untrusted node gets no volume by listing it, unless it has a task that mounts the volume.
    pub const CREDIBLE_VOLUME_REPORTS: Level = Level::EIGHTH;
    /// The reset of a token ends its logins at the console.
    pub const TOKEN_RESET_LOGOUTS: Level = Level::EIGHTH;
}

/// Features of level 8 for the settings of volumes.
impl Level {
    /// A stack adopts a volume that no stack declares, and its settings for a volume are never ignored.
    pub const VOLUME_ADOPTION: Level = Level::EIGHTH;
    /// An agent that knows no leases gets no task with a volume that has a standby.
    pub const LEASED_PLACEMENTS: Level = Level::EIGHTH;
    /// A bind mount of a task that has not started prevents no failover.
    pub const RESERVED_DIRECTORY_FAILOVERS: Level = Level::EIGHTH;
}

/// Features of level 8 for the limits that users share.
impl Level {
    /// The DNS records of a user's route name their stack, and the time at which the route has ended.
    pub const RECORD_OWNERS: Level = Level::EIGHTH;
}

/// Features of level 8 for restored clusters, and for the replicas of a registry.
impl Level {
    /// A restored cluster does not act on the outside world until an admin activates it.
    pub const SILENT_RESTORES: Level = Level::EIGHTH;
    /// The roles of a registry record the identities of its replicas, and from which stores they descend.
    pub const REGISTRY_GUARDS: Level = Level::EIGHTH;
}

/// Releases of stacks.
impl Level {
    /// Each change of a stack is stored as a release, and the leader plans rollbacks.
    pub const RELEASES: Level = Level::EIGHTH;
}

/// Features of level 8.
impl Level {
    /// The parts of a small network are sized for all replicas of its services.
    pub const PARTS_FOR_REPLICAS: Level = Level::EIGHTH;
    /// A task whose port has the address of a node runs only on such a node.
    pub const PORT_ADDRESSES: Level = Level::EIGHTH;
    /// A path that only an image declares becomes a volume of its slot when a task writes to it.
    pub const IMAGE_VOLUMES: Level = Level::EIGHTH;
    /// A run can have the settings of a stack's service, with its networks and the files of its project.
    pub const ONE_OFFS: Level = Level::EIGHTH;
    /// A container can have the steps of `pre_start`, and a node says whether its agent runs them.
    pub const PRE_START: Level = Level::EIGHTH;
}

/// Features of level 8 for accounts.
impl Level {
    /// An account has the addresses that the firewalls of the controllers admit for it.
    pub const ACCOUNT_ADDRESSES: Level = Level::EIGHTH;
}

/// Features of level 8 for routes.
impl Level {
    /// A version of a service's template keeps the route labels that the service had with it.
    pub const ROUTES_OF_VERSIONS: Level = Level::EIGHTH;
}

/// Features of level 8 for the programs of machines.
impl Level {
    /// A node says which optional programs its machine lacks.
    pub const MISSING_PROGRAMS: Level = Level::EIGHTH;
}

/// Features of level 8 for backups.
impl Level {
    /// The state records restores, and commands after a copy, that the next leader has to finish.
    pub const UNFINISHED_VOLUME_JOBS: Level = Level::EIGHTH;
    /// A volume that mounts a directory of its node can have snapshots and backups.
    pub const NODE_PATH_BACKUPS: Level = Level::EIGHTH;
    /// A stack can declare backups for a name with placeholders, which apply to each slot's volume.
    pub const SLOT_BACKUPS: Level = Level::EIGHTH;
}

/// Size limits of volumes.
impl Level {
    /// The refusal to add or remove a limit names the steps. The state stores refusals, for retries.
    pub const SIZE_LIMIT_ADVICE: Level = Level::EIGHTH;
}

/// Copies of volumes.
impl Level {
    /// The state has the copies of each volume. They keep it from starting on empty or older data, a move
    /// leaves snapshots behind, and a unit with a standby continues after a recovery.
    pub const VOLUME_COPIES: Level = Level::EIGHTH;
    /// A third node can renew the lease of a volume's writer.
    pub const LEASE_ARBITERS: Level = Level::EIGHTH;
}

/// Features of level 9.
impl Level {
    /// A person can let the volumes of a writer that has lost its store go on, empty or with other data.
    pub const EMPTY_WRITERS: Level = Level::NINTH;
    /// A deployment from Git stores the warnings of its plan apart from its other lines.
    pub const DEPLOYMENT_WARNINGS: Level = Level::NINTH;
    /// A deployment from Git stores the quotations of its message apart from the summary, and whether it
    /// would only repeat an earlier one.
    pub const DEPLOYMENT_DETAILS: Level = Level::NINTH;
    /// The baseline of a service follows from the releases of its stack, which keep unfinished changes
    /// listed.
    pub const RELEASE_BASELINES: Level = Level::NINTH;
    /// A rollback stores whether a user has accepted it.
    pub const RELEASE_ACCEPTANCE: Level = Level::NINTH;
    /// An undo of what the cluster has rolled back already accepts that rollback, and makes no release.
    pub const ACCEPTING_UNDOS: Level = Level::NINTH;
    /// A release stores the earlier settings of volumes, and the secrets of their backups stay with it.
    pub const EARLIER_VOLUMES: Level = Level::NINTH;
    /// The spec of a service names the base image of its build.
    pub const BUILD_BASES: Level = Level::NINTH;
    /// The spec of a service says whether its file names the digest of its image.
    pub const PINNED_IMAGES: Level = Level::NINTH;
    /// A release says whether it is from `wharf update`, and not from a file.
    pub const MARKED_UPDATES: Level = Level::NINTH;
    /// A refusal that names a newer option says that the client may lack it. The state stores refusals.
    pub const CLIENT_UPGRADE_ADVICE: Level = Level::NINTH;
    /// A service records that an automatic image update was stopped for the sake of its data, and which
    /// images users may have pushed.
    pub const GUARDED_IMAGE_UPDATES: Level = Level::NINTH;
    /// A port without a number or range does not keep an old number that the proxies have.
    pub const RENUMBERED_PROXY_PORTS: Level = Level::NINTH;
}

/// Features of level 9 for the record of data.
impl Level {
    /// Nodes report whether the mounts of a task are written or missing, and the state records the writers.
    pub const DATA_RECORDS: Level = Level::NINTH;
    /// A task waits for each writer that leaves its data, whatever the name of its service.
    pub const WRITERS_BY_DATA: Level = Level::NINTH;
}

/// Features of level 9 that give facts a type, which older levels have only in their texts.
impl Level {
    /// The result of a backup has its warnings apart from its message.
    pub const BACKUP_WARNINGS: Level = Level::NINTH;
    /// The report of a task says what hinders it, apart from its message.
    pub const TASK_HINDRANCES: Level = Level::NINTH;
    /// A stored refusal quotes the words of its command for the shell.
    pub const QUOTED_ADVICE: Level = Level::NINTH;
    /// A paused rollout stores whether it lacks an earlier version.
    pub const PAUSE_CAUSES: Level = Level::NINTH;
    /// The command in a stored refusal has all arguments that it needs.
    pub const COMPLETE_ADVICE: Level = Level::NINTH;
}

/// Features of level 9 with which data follows a change.
impl Level {
    /// A service can declare paths of its image disposable.
    pub const DISPOSABLE_PATHS: Level = Level::NINTH;
    /// A slot takes the volume of its usual name, and a renamed service keeps the volumes of its slots.
    pub const IMAGE_VOLUME_HEIRS: Level = Level::NINTH;
    /// An absolute path is on its node under any name of service or stack, and its replicas stay together.
    pub const PATH_HOMES: Level = Level::NINTH;
    /// The volume of a relative path says whether it is a single file.
    pub const PROJECT_FILE_VOLUMES: Level = Level::NINTH;
    /// The removal of a stack can say that its data goes too.
    pub const STACK_DATA_REMOVAL: Level = Level::NINTH;
}

/// Features of level 9 for losses that files do not show.
impl Level {
    /// A user can accept such a loss for a deployment from Git.
    pub const DEPLOYMENT_LOSSES: Level = Level::NINTH;
}

/// Features of level 9 against a second writer.
impl Level {
    /// The state machine, and not only the leader, places no writer of shared storage in a silent cluster.
    pub const SILENT_SHARED_STORAGE: Level = Level::NINTH;
    /// While the writer of a volume is away, neither the arbiter of its lease nor its standby key can go.
    pub const GUARDED_FAILOVERS: Level = Level::NINTH;
}

/// Features of level 9 for deletions.
impl Level {
    /// Nodes keep the data of a deleted volume for a while, and a user can bring it back.
    pub const DELETED_VOLUMES: Level = Level::NINTH;
}

/// Features of level 9 for access.
impl Level {
    /// Specs record an admin as their author, and backup policies and undos record theirs.
    pub const STORED_AUTHORITY: Level = Level::NINTH;
    /// Trust still needs a label after the last labelled node has gone.
    pub const STORED_TRUST_MODE: Level = Level::NINTH;
    /// A name that an untrusted node lists is no volume, unless it is news to a restored state.
    pub const UNTRUSTED_VOLUME_NAMES: Level = Level::NINTH;
}

/// Features of level 9 for the restore points on nodes.
impl Level {
    /// A node says whether its agent takes the steps of restore points.
    pub const NODE_POINTS: Level = Level::NINTH;
}

/// Features of level 9 for backups.
impl Level {
    /// The cluster backs up each written volume, unless its file declines that.
    pub const DEFAULT_BACKUPS: Level = Level::NINTH;
    /// A small host path gets a volume that stands in for it in these backups.
    pub const PATH_STAND_INS: Level = Level::NINTH;
}

/// Features of level 9 for takeovers from Docker.
impl Level {
    /// The state has each open adoption with its intent, and nodes keep only their progress.
    pub const ADOPTIONS: Level = Level::NINTH;
}

/// Features of level 9 for networks.
impl Level {
    /// The container of a single replica has its fixed address itself.
    pub const OWN_FIXED_ADDRESSES: Level = Level::NINTH;
}

/// Features of level 9 for placement.
impl Level {
    /// A cordoned node accepts the next task of a slot that has its data there, or has run there last.
    pub const OWN_TASKS_DESPITE_CORDON: Level = Level::NINTH;
}

/// Features of level 9 for planned changes.
impl Level {
    /// A drain can move the replicas of a node within the budgets of their services.
    pub const PACED_DRAINS: Level = Level::NINTH;
}

/// Features of level 9 for stopping.
impl Level {
    /// A service can be stopped and started without a change of its spec.
    pub const STOPS: Level = Level::NINTH;
}

/// Features of level 9 for restore points.
impl Level {
    /// A release that changes an image takes a restore point, and a rollback can bring its data back.
    pub const RESTORE_POINTS: Level = Level::NINTH;
}

/// Features of level 9 for builds.
impl Level {
    /// A stack remembers that the last build of a client has failed.
    pub const FAILED_BUILDS: Level = Level::NINTH;
}

/// Features of level 9 for troubles of nodes.
impl Level {
    /// The history records that the machine of a node was restarted.
    pub const REBOOT_HISTORY: Level = Level::NINTH;
    /// A node with a full disk accepts the restart of its own tasks, if no other node takes tasks.
    pub const RESTARTS_DESPITE_FULL_DISK: Level = Level::NINTH;
}

/// Features of level 10 for restore points.
impl Level {
    /// Each new image gets a point with all data that it can reach, and a point keeps its release.
    pub const COMPLETE_POINTS: Level = Level::TENTH;
}

/// Features of level 10 for copied machines.
impl Level {
    /// A node records the stamp of its disk, and the copies of its machine that were refused.
    pub const REFUSED_COPIES: Level = Level::TENTH;
}

/// Features of level 10 for the identity of data.
impl Level {
    /// A volume has an id, and the data of a path is that path on one node.
    pub const DATA_IDENTITIES: Level = Level::TENTH;
    /// A move gives no node to a volume that is on none, while a copy of it is known or its data is awaited.
    pub const GUARDED_FIRST_MOVES: Level = Level::TENTH;
}

/// Features of level 10 for restarts.
impl Level {
    /// The restart of several services is one release, in the order of their dependencies.
    pub const STACK_RESTARTS: Level = Level::TENTH;
    /// An apply can ask for new containers without the files of the present ones.
    pub const RECREATIONS: Level = Level::TENTH;
    /// A service without a restart policy in its file runs once, unless it is a server.
    pub const DEFAULT_RESTARTS: Level = Level::TENTH;
    /// A restart or a run that a user asks for takes the new contents of replaced secrets and configs.
    pub const REPLACED_FILES: Level = Level::TENTH;
    /// A stop that a console has written into a label becomes an ordinary stop.
    pub const CONVERTED_STOPS: Level = Level::TENTH;
}

/// Features of level 10 for standalone containers.
impl Level {
    /// A container has the name by which its client has chosen the image, and so has the record of its data.
    pub const CONTAINER_IMAGE_NAMES: Level = Level::TENTH;
}

/// Features of level 10 for queries.
impl Level {
    /// The record of a removed node has the time of its removal.
    pub const NODE_REMOVAL_TIMES: Level = Level::TENTH;
}

/// Features of level 10 for host paths.
impl Level {
    /// The default backups save a mounted directory that no container has written, or name it.
    pub const UNWRITTEN_PATH_BACKUPS: Level = Level::TENTH;
    /// A directory below `/etc` or `/usr` is data once a container has written it.
    pub const PROGRAM_DIRECTORIES: Level = Level::TENTH;
}

/// Features of level 10 for access.
impl Level {
    /// After a restore, an untrusted node reports deleted volumes only under the names of its own data.
    pub const CREDIBLE_DELETED_VOLUMES: Level = Level::TENTH;
    /// A user who is reset counts as new, so that a rotation of the authority does not wait for the new code.
    pub const RESET_USERS_ARE_NEW: Level = Level::TENTH;
    /// Ports of databases are open only to the cluster's machines, and nodes report their firewalls.
    pub const PRIVATE_PORTS: Level = Level::TENTH;
    /// A task of `wharf run` joins the network of a stack, even if that is not attachable.
    pub const RUNS_IN_STACK_NETWORKS: Level = Level::TENTH;
}

/// Features of level 10 for the traffic between nodes.
impl Level {
    /// Nodes of one site encrypt their traffic too, unless their network is private.
    pub const ENCRYPTION_WITHIN_SITE: Level = Level::TENTH;
    /// A service can prefer the tasks of the sender's node and site.
    pub const NEAR_TRAFFIC: Level = Level::TENTH;
}

/// Features of level 10 for queries about the past.
impl Level {
    /// Stacks share the history of events fairly, each fatal lack of memory is an event, audit entries name
    /// their release, and rollbacks have clearer texts.
    pub const INCIDENT_RECORDS: Level = Level::TENTH;
    /// The history records the restore of a volume.
    pub const RESTORE_HISTORY: Level = Level::TENTH;
}

/// Features of level 10 that replace older forms of stored data.
impl Level {
    /// Each trial of a commit has releases.
    pub const TRIALS_WITH_RELEASES: Level = Level::TENTH;
    /// The facts that older levels have stored only in sentences are fields.
    pub const TYPED_FACTS: Level = Level::TENTH;
}

/// Features of level 10 for capacity.
impl Level {
    /// A node keeps memory and processor time for its system.
    pub const SYSTEM_RESERVES: Level = Level::TENTH;
    /// An update changes a service between replicated and global.
    pub const MODE_CHANGES: Level = Level::TENTH;
    /// The end of a drain removes the label of a reboot.
    pub const REBOOT_ENDS_WITH_DRAIN: Level = Level::TENTH;
}
