//! Commands of `wharf`. The doc comments of the variants are the help that users see. A command's examples
//! are next to its arguments, and its place in `wharf --help` is in `help.rs`.

use super::{
    Apply, Attach, Backup, Commit, Config, ContextCommand, ControllerCommand, Cp, Describe, Diff, Down,
    Events, Exec, Export, Get, ImageCommand, Import, Inspect, Kill, Login, Logs, Move, NetworkCommand,
    NodeCommand, Pause, Plan, PortForward, RegistryCommand, Restart, Restore, Rm, RolloutCommand, Run, Scale,
    Shortcut, Stats, StoredFileCommand, TokenCommand, Top, Update, VolumeCommand, Wait,
};
use super::{Audit, CertificateCommand, ProxyCommand};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create or update a stack from a Compose file
    ///
    /// Shows a plan with the node of each new task, asks for confirmation, applies the changes and waits
    /// until all tasks run.
    #[command(
        visible_alias = "up",
        after_help = "\
Examples:
  wharf apply -f stack.yaml
  wharf apply web --build
  wharf apply -f stack.yaml -f production.yaml -p shop --yes
  wharf apply -f - --yes --detach < stack.yaml"
    )]
    Apply(Apply),
    /// Run a command of docker compose on the cluster
    ///
    /// Takes the arguments of docker compose, and translates them to the other commands. As there, the exit
    /// code of each failure is 1, and down does not ask. For up, down, stop and restart, --timeout is the
    /// same as -t.
    Compose(Box<super::compose::Compose>),
    /// Preview the changes that apply would make
    Plan(Plan),
    /// Validate and print a Compose file, or manage configs
    ///
    /// Without a subcommand, prints the resolved Compose file: all files merged, variables replaced, and
    /// short forms expanded. The subcommands manage configs: files that the cluster stores and provides to
    /// containers.
    Config(Config),
    /// Show what is wrong in the cluster, why, and what helps
    ///
    /// The exit code is 1 if there are problems.
    Status(super::Status),
    /// List stacks, services, tasks, nodes and other objects
    Get(Get),
    /// Show details of a stack, service, task, node or other object
    Describe(Describe),
    /// Set the number of replicas of services
    Scale(Scale),
    /// List the newer images that registries have for services
    ///
    /// Shows new images of the same tag, and higher tags of the same form. The exit code is 1 if a registry
    /// does not answer.
    Outdated(super::Outdated),
    /// Install the new images of a stack, or change a service
    ///
    /// A stack gets the newer images of its tags in one release. A service gets the given image or
    /// environment variables, until the next apply restores those of the Compose file. Shows a plan first, as
    /// apply does.
    Update(Update),
    /// Remove stacks by name, or the stack of a Compose file
    ///
    /// Volumes are kept unless --volumes is given.
    Down(Down),
    /// Stop stacks or services until they are started again
    ///
    /// Their tasks end, those of dependents first. Replicas, volumes and the containers' own files stay, also
    /// over a reboot. Their sites show a maintenance page, and no schedule, request or commit starts them.
    Stop(super::Stop),
    /// Start stopped stacks or services
    ///
    /// Also starts the services that they depend on, and follows the order of depends_on.
    Start(super::Start),
    /// Download the project of a stack as it was last applied
    ///
    /// Writes its Compose files, env files, secrets and mounted files to a new directory.
    Download(super::Download),
    /// Take over what runs in Docker on the nodes, or give it back
    ///
    /// Shows a plan, copies the data while Docker runs, and then replaces the containers by stacks. If these
    /// do not work, the old containers run again. Only --finish deletes Docker's data.
    ///
    /// After an interruption, run the command again: it continues.
    Adopt(super::Adopt),
    /// Remove stacks, services or nodes
    #[command(
        alias = "delete",
        after_help = "\
Examples:
  wharf rm stack shop
  wharf rm shop                   Same as above
  wharf rm service shop/web --yes
  wharf rm shop/web --yes         Same as above
  wharf rm node a3 --force"
    )]
    Rm(Rm),
    /// List and undo releases, and manage rollouts
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf rollout history shop
  wharf rollout undo shop
  wharf rollout status shop/web"
    )]
    Rollout(RolloutCommand),
    /// Start and cancel runs of jobs with parameters
    #[command(subcommand, after_help = super::job::EXAMPLES)]
    Job(super::JobCommand),
    /// Let stacks follow Git repositories
    #[command(subcommand, after_help = super::source::EXAMPLES)]
    Source(super::SourceCommand),
    /// Print the logs of stacks, services or tasks
    ///
    /// Standard output and standard error of the containers are both printed to standard output, so that
    /// filters such as grep see all lines.
    Logs(Logs),
    /// Run a command in a running task
    ///
    /// Signals are forwarded to the command: Ctrl+C interrupts it, and the third Ctrl+C detaches from it. The
    /// command keeps running if this client is killed or disconnected.
    ///
    /// The exit code is that of the command, 126 if the command cannot be executed, or 127 if it is not
    /// found.
    Exec(Exec),
    /// Run a one-off task from an image or a service
    ///
    /// Creates the service run/NAME with a single task that is never restarted. All output of the task is
    /// shown, and its exit code is returned. The task keeps running if this client is killed, or if you
    /// detach with ctrl-p ctrl-q (requires --tty).
    Run(Box<Run>),
    /// Attach to the standard input and output of a running task
    ///
    /// Shows output that is written from now on; wharf logs prints earlier output. Input is only sent to
    /// tasks with stdin_open.
    Attach(Attach),
    /// Send a signal to the main process of running tasks
    ///
    /// A task that exits is restarted according to the restart policy of its service.
    Kill(Kill),
    /// Copy files between a running task or a volume, and this machine
    ///
    /// Write a path in a task as TASK:PATH, or as SERVICE:PATH for the first running task of a service. Use -
    /// to write a tar archive to standard output or to read one from standard input. Write ./NAME for a local
    /// file with a colon in its name.
    ///
    /// If the destination is an existing directory, the source is copied into it; otherwise the copy gets the
    /// last name of the destination path. A source path that ends with /. copies the contents of the
    /// directory.
    ///
    /// Volumes and other mounts are included as the task sees them. Symbolic links cannot lead out of the
    /// task or out of the destination directory. Files copied into a task belong to its root user, and files
    /// copied from a task belong to you, unless --archive is given.
    ///
    /// VOLUME:PATH needs no running task. Files copied into a volume get the owner of its root directory.
    Cp(Cp),
    /// Forward local ports to a task
    ///
    /// Connections pass through the controllers, so the task needs no published port. This needs the same
    /// rights as exec, and each connection is in the audit log. The command runs until Ctrl+C.
    PortForward(PortForward),
    /// List changes to the root file system of a running task
    ///
    /// Each path is marked A (added), C (changed) or D (deleted). Volumes and other mounts are not included.
    Diff(Diff),
    /// Print all fields of objects as JSON or YAML
    ///
    /// A running task has an additional field "live" with its process, address, cgroup, mounts, root file
    /// system and image digest, as reported by its node.
    Inspect(Inspect),
    /// Restart tasks, services or stacks
    ///
    /// Stops each task and starts a new one from the same image and spec, on the same node if possible.
    ///
    /// There, it keeps the root file system, except in jobs, in services of Swarm, and with start-first.
    ///
    /// The tasks of a service are replaced according to its update_config, as by wharf rollout restart.
    ///
    /// Services of one stack restart as one release, in the order of depends_on.
    ///
    /// A job with a schedule runs now if you name it, but not if you name its stack.
    Restart(Restart),
    /// Move a running task to another node, with its memory
    ///
    /// The programs continue where they were, with their files and volumes. They keep their addresses and
    /// their open connections in the cluster's networks. The task pauses twice, each time for about as long
    /// as writing its memory to a file takes. If anything fails, it continues on its old node. Both nodes
    /// need the program CRIU.
    Move(Move),
    /// Move the fewest tasks that even out the load of the nodes
    ///
    /// Relieves nodes that are short of memory, spreads the tasks of each service, and evens out the numbers
    /// of tasks. Shows a plan with the gain, asks for confirmation, and replaces the tasks as the
    /// update_config of their service says. Tasks with data on their node stay.
    Rebalance(super::Rebalance),
    /// Create an image from a running task and push it
    ///
    /// The image adds one layer to the task's image, with the changes that wharf diff lists. Volumes and
    /// other mounts are not included. The image keeps the configuration of the task's image, as modified by
    /// --change. The task's node creates and pushes the image.
    Commit(Box<Commit>),
    /// Export the root file system of a task as a tar archive
    ///
    /// Volumes and other mounts are empty in the archive. Use wharf import to create an image from it.
    Export(Export),
    /// Create an image from a root file system and push it
    #[command(after_help = "\
Example:
  wharf import rootfs.tar 10.0.0.20:5000/base:1 --cmd /bin/sh")]
    Import(Box<Import>),
    /// Pause all processes of tasks
    ///
    /// Paused processes keep their memory, files and connections, but get no CPU time. Health checks are
    /// suspended. Paused tasks can still be stopped, removed and killed. They stay paused when the agent
    /// restarts, but not when the node restarts.
    #[command(after_help = "\
Examples:
  wharf pause shop/web.3
  wharf pause shop/db              Pause all running tasks of the service")]
    Pause(Pause),
    /// Resume paused tasks
    #[command(after_help = "\
Example:
  wharf unpause shop/web.3 shop/db")]
    Unpause(Pause),
    /// List the processes of a running task
    Top(Top),
    /// Show the usage of CPU and memory, live or in the past
    ///
    /// The live view lists tasks. With --since, prints the history of services, nodes or routes.
    Stats(Stats),
    /// Wait until tasks exit, then print their exit codes
    Wait(Wait),
    /// Manage nodes
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf node drain a1
  wharf node label a1 disk=ssd zone-"
    )]
    Node(NodeCommand),
    /// Manage controllers
    ///
    /// The cluster accepts changes while a majority of its voting controllers is up: of 3 voters one may be
    /// down, of 5 two. A demoted controller keeps a copy of the state and serves requests, but has no vote.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf controller ls
  wharf controller transfer-leader c2
  wharf controller demote c1        Before maintenance; promote it afterwards
  wharf controller rm c3            Remove it permanently"
    )]
    Controller(ControllerCommand),
    /// Add, reboot and remove machines, through SSH
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf machine add root@203.0.113.7 --from target/package
  wharf machine reboot --all --if-needed
  wharf machine rm a3 --volumes"
    )]
    Machine(super::MachineCommand),
    /// Upgrade all machines through SSH, one after the other
    ///
    /// Shows a plan, backs up the cluster, and restarts a controller only while all others are healthy. No
    /// container stops. The command stops at the first trouble, and continues when you run it again. Until
    /// its last step, you can go back: run it with the previous packages.
    Upgrade(super::Upgrade),
    /// Check the cluster or machines, and suggest corrections
    ///
    /// Without a machine, checks the controllers and nodes, and starts a small container on the nodes to test
    /// their network. With a service and HOST:PORT, tries that TCP connection from inside a task of the
    /// service, which needs the role operate. Exits with 1 if it finds a problem.
    Doctor(super::Doctor),
    /// Back up the state of the cluster, on a schedule or to a file
    ///
    /// With --repository, the cluster makes a first backup there, and then one at each time of the schedule.
    /// It also saves each written volume each night, and keeps 7 days and 4 weeks, unless the Compose file
    /// says otherwise. The nodes need the program restic.
    ///
    /// A FILE is not encrypted, and contains the private key of the cluster's certificate authority: anyone
    /// who can read it can control the cluster.
    #[command(after_help = "\
Examples:
  wharf backup --repository /mnt/nas/wharf --password-file password.txt
  wharf backup --volumes nightly
  wharf backup --now
  wharf backup --list
  wharf backup wharf.bak")]
    Backup(Backup),
    /// Restore a cluster from a backup
    ///
    /// The context must refer to a new cluster with one controller, no nodes and no stacks. The restored
    /// cluster replaces it, and the context is updated to the restored cluster. Agents reconnect if the
    /// controller has an address that they know; otherwise restart them with --join.
    ///
    /// To restore without a running cluster, use wharf-controller --restore FILE. See docs/disaster.md for
    /// all steps.
    #[command(after_help = "\
Examples:
  wharf restore --repository /mnt/nas/wharf --password-file password.txt
  wharf restore wharf.bak")]
    Restore(Restore),
    /// Manage join tokens, which machines need to join the cluster
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf token show --role agent
  wharf token rotate --role controller --ttl 1h"
    )]
    Token(TokenCommand),
    /// Open the web console in a browser
    ///
    /// Serves the console of the controllers at an address of this machine, with the rights of the context,
    /// until Ctrl+C.
    #[command(after_help = "\
Examples:
  wharf console
  wharf console --port 7481 --no-browser    On a server: forward this port with ssh -L
  wharf console --link                      For a phone, if the console has a host name")]
    Console {
        /// Port on 127.0.0.1 (default: a free one)
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
        /// Only print the address
        #[arg(long)]
        no_browser: bool,
        /// Print a link that logs one browser in at the console's host name, and exit
        #[arg(long, conflicts_with_all = ["port", "no_browser"])]
        link: bool,
        /// User whom the link logs in; only for admins [default: you]
        #[arg(long, value_name = "NAME", requires = "link")]
        user: Option<String>,
    },
    /// Show who has done what in the cluster
    Audit(Audit),
    /// Report problems and deployments to mail, chats and webhooks
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf notify add ops ntfy://ntfy.example.org/ops
  wharf notify ls
  wharf notify silence --node a1 --for 2h"
    )]
    Notify(super::NotifyCommand),
    /// Show and configure the proxies that serve routes by host name
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf proxy show
  wharf proxy set --email admin@example.org
  wharf proxy logs --problems"
    )]
    Proxy(ProxyCommand),
    /// Manage the certificates of host names and of cluster members
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf certificate add --cert fullchain.pem --key privkey.pem
  wharf certificate ls
  wharf certificate revoke admin c1-0a1b2c3d
  wharf certificate rotate-authority"
    )]
    Certificate(CertificateCommand),
    /// Manage images
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf image import rootfs.tar 10.0.0.20:5000/base:1 --cmd '/bin/sh'
  wharf image pull nginx:1.27
  wharf image push nginx:1.27 10.0.0.20:5000/nginx:1.27
  wharf image ls
  wharf image tag app:2 app:stable
  wharf image save app:2 -o app.tar"
    )]
    Image(ImageCommand),
    /// Manage secrets
    ///
    /// Secrets are stored encrypted, and are only readable by the tasks that use them.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf secret create site-key site.key
  pass show db | wharf secret create db-password -
  wharf secret recipient shop
  wharf secret ls"
    )]
    Secret(super::SecretCommand),
    /// Manage configs (same as the subcommands of: wharf config)
    ///
    /// Configs are files that the cluster stores and provides to containers.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf config-object create nginx-conf nginx.conf
  wharf config-object get nginx-conf --content"
    )]
    ConfigObject(StoredFileCommand),
    /// Manage volumes
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf volume ls
  wharf volume create archive --node a1
  wharf volume rm shop_data
  wharf volume prune"
    )]
    Volume(VolumeCommand),
    /// Manage networks
    ///
    /// Services in the same network reach each other by name, on all nodes. The networks of a stack are
    /// created and removed with the stack.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf network ls
  wharf describe network shop_back
  wharf network create --attachable lab
  wharf run --rm -it --network lab busybox sh
  wharf network prune"
    )]
    Network(NetworkCommand),
    /// Log the cluster in to a registry
    ///
    /// Checks the password or access token with the registry and stores it encrypted in the cluster, which
    /// never displays it. Only nodes that need it receive it: those that run images from the registry, and
    /// those that build, push or pull an image on request.
    ///
    /// Commands that access the registry from this machine, such as wharf image push, use the credentials of
    /// docker login or --user-name instead.
    Login(Login),
    /// Log the cluster out of a registry
    ///
    /// Running tasks continue, and nodes keep the images that they have.
    #[command(after_help = "\
Example:
  wharf logout registry.example.com:5000")]
    Logout {
        /// Registry, as HOST or HOST:PORT [default: the cluster's default registry]
        registry: Option<String>,
    },
    /// Manage the registries that the cluster uses
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf registry ls
  wharf registry set docker.io --mirror mirror.lan:5000
  wharf registry set 10.0.0.20:5000 --plain-http --default
  wharf registry set 10.0.0.20:5000 --default=false
  wharf registry set 10.0.0.20:5000 --cache
  wharf registry rm 10.0.0.20:5000"
    )]
    Registry(RegistryCommand),
    /// Manage the people who use the cluster
    ///
    /// A role applies to stacks, named by a pattern: view:shop, operate:team-a-*, deploy:*. The role admin
    /// has the whole cluster.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf user add ann --role deploy:shop
  wharf user set ann --add-role 'view:*' --add-group team-a
  wharf user rm ann"
    )]
    User(super::UserCommand),
    /// Manage groups, which give roles to several users
    #[command(
        subcommand,
        after_help = "\
Example:
  wharf group add team-a --role 'deploy:team-a-*'"
    )]
    Group(super::GroupCommand),
    /// Allow stacks to use settings that are reserved for admins
    ///
    /// Most of these settings give root on a node to everybody who may deploy or enter these stacks.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf permit add 'team-a-*' network:proxy bind-ro:/etc/localtime
  wharf permit rm shop host-network"
    )]
    Permit(super::PermitCommand),
    /// Limit the CPUs, memory, tasks and ports of stacks
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf quota set team-a --stacks 'team-a-*' --cpus 8 --memory 16g --tasks 50
  wharf quota describe team-a"
    )]
    Quota(super::QuotaCommand),
    /// Log in to a cluster, and see your rights
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf auth whoami
  wharf auth can-i
  wharf auth can-i exec shop"
    )]
    Auth(super::AuthCommand),
    /// Manage contexts
    ///
    /// A context holds the addresses and credentials of one cluster.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf context add /var/lib/wharf/controller/admin.json --name home --use
  wharf context set home --addresses 10.0.0.11:7400,10.0.0.12:7400 --registry 10.0.0.20:5000"
    )]
    Context(ContextCommand),
    /// Print recent events
    Events(Events),
    /// Generate a shell completion script
    ///
    /// In bash, zsh and fish, the names of services, tasks, nodes, contexts and other objects are completed
    /// as well. The script requests them from the cluster.
    #[command(after_help = "\
Examples:
  wharf completion bash > /etc/bash_completion.d/wharf
  wharf completion zsh > ~/.zfunc/_wharf")]
    Completion {
        /// Shell
        shell: clap_complete::Shell,
    },
    /// Print the candidates for the last word of a command line, for the completion scripts
    #[command(hide = true, name = "__complete")]
    Complete {
        /// Words after wharf, ending with the incomplete one
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Print the versions of this client, the controllers and nodes
    Version,
    // Other names of commands above for users of docker, compose and kubectl, such as `wharf ps`.
    #[command(flatten)]
    Shortcut(Shortcut),
}
