# What `wharf` does on a machine, as root. The shell first reads deploy/install.sh, then this file, and then the call of one function.
# These functions must also work with the programs of older versions.
# shellcheck shell=bash disable=SC2154 # install.sh and address.sh set the variables.

data=/var/lib/wharf
settings=/etc/wharf
roles=(controller agent registry)
# Exists during an upgrade. It has the version to which the machine can go back, and is empty once it cannot.
upgrade_mark=$data/upgrade
# Exists from the end of a cluster until its last machine has no programs. It has the id of the cluster.
ending_mark=$data/ending
# Has the progress of `wharf machine reboot` on this machine, until the command has finished with all machines.
reboot_record=$data/reboot
machine_lock=/run/wharf-machine.lock
level_hold=/etc/systemd/system/wharf-controller.service.d/upgrade.conf

has_joined() { [ -s "$data/$1/identity/key.pem" ]; }
# Somebody has stopped an inactive unit on purpose.
is_wanted() { [ "$(systemctl show --value --property ActiveState "wharf-$1")" != inactive ]; }
count_restarts() { systemctl show --value --property NRestarts "wharf-$1"; }
# A second call waits for an action whose connection was lost.
lock_machine() { exec 9>"$machine_lock" && flock 9; }

find_version() {
    case $(find_installation) in
        # The files of a package that is not configured may be of two versions.
        deb) dpkg-query -W -f '${db:Status-Status} ${Version}\n' wharf | sed -n 's/^installed //p' | tr '~' - ;;
        rpm) rpm --query --queryformat '%{VERSION}\n' wharf | tr '~' - ;;
        archive) cat /usr/local/share/wharf/version ;;
    esac 2>/dev/null || true
}

# list_ports PROTOCOL STATE: prints the ports of the sockets in this state.
list_ports() {
    local address
    # A busy machine has more connections than the shell could read.
    grep -h "^ *[^ ]* [^ ]* [^ ]* $2 " "/proc/net/$1" "/proc/net/${1}6" | while read -r _ address _; do
        echo "port=$((16#${address##*:}))/$1"
    done | sort -u
}

# Succeeds if a package has asked for a reboot, or a kernel was installed after the boot. The agent has the same rules.
needs_reboot() {
    [ -e /run/reboot-required ] || [ -e /run/reboot-needed ] ||
        [ -n "$(find /boot/ -maxdepth 1 -name 'vmlinuz-*' -newerct "@$(sed -n 's/^btime //p' /proc/stat)")" ]
}

# print_facts [CONTROLLER...]: prints NAME=VALUE for what the checks need. Changes nothing.
print_facts() {
    local role name value controller host route=192.0.2.1 directory=$data
    # A fact that cannot be read is empty.
    set +e
    exec 2>/dev/null
    # The facts in the middle of an action would lead to a wrong plan.
    [ ! -e "$machine_lock" ] || flock --wait 120 "$machine_lock" true
    echo "time=$(date +%s)"
    echo "hostname=$(uname -n)"
    echo "boot=$(cat /proc/sys/kernel/random/boot_id)"
    read_option registry standby-for | sed 's/^/registry_name=/'
    echo "system=$(uname -s)"
    echo "kernel=$(uname -r)"
    echo "bits=$(getconf LONG_BIT)"
    [ ! -d /run/systemd/system ] || echo feature=systemd
    { grep -qw overlay /proc/filesystems || modprobe --dry-run overlay; } && echo feature=overlay
    grep -qw 'cgroup2\?' /proc/mounts && echo feature=cgroups
    { grep -qw memory /sys/fs/cgroup/cgroup.controllers || [ -d /sys/fs/cgroup/memory ]; } && echo feature=memory
    [ -d "$directory" ] || directory=/var/lib
    echo "free_kib=$(df -Pk "$directory" | { read -r _ && read -r _ _ _ free _ && echo "$free"; })"
    list_ports tcp 0A
    list_ports udp 07
    echo "installation=$(find_installation)"
    echo "version=$(find_version)"
    list_missing_tools | sed 's/^/missing_tool=/'
    [ -e "$settings/controller.env" ] || echo unconfigured=controller
    [ ! -e "$upgrade_mark" ] || echo "upgraded_from=$(cat "$upgrade_mark")"
    [ ! -e "$ending_mark" ] || echo "ending=$(cat "$ending_mark")"
    needs_reboot && echo needs=reboot
    # After a day, a command is a new one, and no repetition.
    find "$reboot_record" -mmin -1440 -exec sed 's/^/reboot./' '{}' +
    grep -q -e --bootstrap -e --restore "$settings/controller.env" && echo feature=bootstrap
    grep -q -e --restore "$settings/controller.env" && echo feature=restored
    for role in "${roles[@]}"; do
        systemctl show --property ActiveState,MainPID,ExecStart "wharf-$role" | while IFS='=' read -r name value; do
            case $name in
                ActiveState) echo "$role.state=$value" ;;
                ExecStart) value=${value#*path=} && echo "$role.program=${value%% *}" ;;
                MainPID)
                    echo "$role.process=$value"
                    [[ $(readlink "/proc/$value/exe") != *" (deleted)" ]] || echo "outdated=$role"
                    ;;
            esac
        done
        has_joined "$role" && echo "$role.certificate=$(sed -n '/^-----END/q;/^-----/!p' "$data/$role/identity/cert.pem" | tr -d '\n')"
    done
    for controller in "$@"; do
        host=${controller%:*} host=${host#[} host=${host%]}
        timeout 3 bash -c ': </dev/tcp/"$1"/"$2"' bash "$host" "${controller##*:}" || echo "unreachable=$controller" &
    done
    wait
    # Other machines reach this one at the address with which it reaches them. Asking for a route sends no packet.
    [[ ! ${1:-} =~ ^[0-9.]+:[0-9]+$ || $1 == 127.* ]] || route=${1%:*}
    echo "address=$(ip -4 route get "$route" | sed -n 's/.* src \([0-9.]*\).*/\1/p')"
}

# print_log ROLE LINES: prints the end of a program's log. The unit's log may also have the output of containers.
print_log() { journalctl --no-pager --quiet --lines "$2" --identifier "wharf-$1"; }

print_package_state() { if has_package "$@"; then echo stored; fi; }

install_programs() {
    lock_machine
    install_package "$1"
}

complete_tools() {
    lock_machine
    install_tools
}

# create_cluster ADDRESS
create_cluster() { wharf-setup --no-example ${1:+--address "$1"} </dev/null; }

print_admin_context() { cat "$data/controller/admin.json"; }

# join_cluster ROLE TOKEN CONTROLLERS ADDRESS [REGISTRY_TO_COPY]
join_cluster() {
    local options=(${4:+--address "$4"} ${5:+--standby-for "$5"})
    [ "$1" = agent ] || options+=("--$1")
    WHARF_TOKEN=$2 wharf-setup join "$3" "${options[@]}" </dev/null
}

# sign_text ROLE TEXT: prints a signature with the key of a program. Unlike openssl, ssh-keygen is on each machine that has sshd.
sign_text() {
    local directory status=0
    directory=$(mktemp -d)
    ln -s "$data/$1/identity/key.pem" "$directory/key"
    { ssh-keygen -y -P '' -f "$directory/key" >"$directory/key.pub" &&
        printf %s "$2" | ssh-keygen -q -Y sign -n wharf-machine -f "$directory/key"; } </dev/null || status=$?
    rm -r "$directory"
    [ "$status" = 0 ] || die "ssh-keygen cannot sign with the key of its $1; see the cause above"
}

# stop_programs ROLE...: containers continue.
stop_programs() { systemctl disable --quiet --now "${@/#/wharf-}"; }

# Removes the containers and the identity of the node. Prints which data stays.
reset_agent() {
    stop_programs agent
    if [ -d "$data/agent" ]; then
        wharf-agent --log warn reset --yes --data-dir "$data/agent" --run-dir /run/wharf </dev/null
    fi
}

# clean_up CLUSTER: removes the containers, identities and settings. Prints which data stays.
clean_up() {
    lock_machine
    reset_agent
    remove_members "$1"
    rm -f "$ending_mark"
}

# begin_ending CLUSTER: resets the node of the last machine, and marks the machine for the remaining steps. The reset can fail. The
# controller must still run then, so that the user keeps the cluster's secrets.
begin_ending() {
    lock_machine
    reset_agent
    echo "$1" >"$ending_mark"
    sync -f "$ending_mark"
}

# end_members CLUSTER
end_members() {
    lock_machine
    remove_members "$1"
}

# remove_members CLUSTER: stops the programs, and removes their identities and settings, and the contexts of the cluster.
remove_members() {
    local user own
    stop_programs "${roles[@]}"
    # A restored cluster has the id of its original, whose contexts must stay.
    own=$(sed -n 's/.*--restore .*--advertise \([0-9.:]*\).*/\1/p' "$settings/controller.env" 2>/dev/null) || true
    # wharf-setup has given some of these users the rights of an admin. /etc/environment can give one the directory of another.
    for user in $(list_client_users); do
        runuser -u "$user" -- sh -c 'case ${XDG_CONFIG_HOME:-} in "$HOME"/*) ;; *) unset XDG_CONFIG_HOME ;; esac
            cd / && for name in $(wharf context ls -o name 2>/dev/null | grep -xE "default|local-[0-9]+"); do
                shown=$(wharf context show "$name" 2>/dev/null)
                if echo "$shown" | grep -qx "cluster: $1" && echo "$shown" | grep -qE "^controllers: (.*,)?$2"; then
                    wharf context rm "$name" --yes; fi
            done' sh "$1" "$own" </dev/null
    done
    # The directory of a controller has the keys of the cluster. Only the identity tells of which one, so it goes last.
    ! has_joined controller || find "$data/controller/" -mindepth 1 -maxdepth 1 ! -name identity -exec rm -rf '{}' +
    rm -rf "$data"/{controller,registry}/identity "$settings"/{controller,agent,registry}.env "$upgrade_mark" "$level_hold" "$downloads" \
        "$former_addresses" "$reboot_record"
    systemctl daemon-reload
    [ ! -d "$data/registry" ] || echo "kept the images of the registry in $data/registry"
}

# lock_cluster: prints a line, and holds the lock until standard input ends.
lock_cluster() {
    local file=/run/wharf-upgrade.lock
    exec 9>>"$file"
    flock --wait 3 9 || die "another upgrade or reboot is running; wait for it. If its client is lost, end process $(cat "$file") on this machine"
    echo $$ >"$file"
    echo locked
    read -r _ || true
}

# try_package NAME LEVEL: checks that the programs of a stored package run on this machine, and know the feature level.
try_package() {
    local trial=$downloads/trial
    rm -rf "$trial" && mkdir "$trial"
    if [[ $1 == *.rpm ]]; then
        # A minimal system has neither tar nor cpio.
        rpm --install --root "$trial" --nodeps --noscripts --noplugins "$downloads/$1"
    else
        if [[ $1 == *.deb ]]; then dpkg-deb --fsys-tarfile "$downloads/$1"; else gzip -dc "$downloads/$1"; fi |
            tar -C "$trial" --strip-components=2 --wildcards -xf - '*/bin/wharf-controller' '*/bin/wharf-agent'
    fi
    local status=0 program
    program=$(find "$trial" -name wharf-controller)
    { "$program" --max-level "$2" --version && "${program%controller}agent" --version; } >/dev/null || status=$?
    rm -rf "$trial"
    [ "$status" = 0 ] || die "the programs of $1 do not run here at feature level $2; see the cause above, and use the packages of another version"
}

# upgrade_programs NAME VERSION LEVEL: installs a stored package, and restarts the controller and the agent. The controller keeps the
# feature level, and the registry waits for finish_upgrade, because both would write data that the previous version cannot read.
upgrade_programs() {
    local role previous
    lock_machine
    previous=$(find_version)
    [ -s "$upgrade_mark" ] || echo "${previous:-unknown}" >"$upgrade_mark"
    if has_joined controller; then
        mkdir -p "${level_hold%/*}"
        printf '# wharf upgrade removes this file when it has finished.\n[Service]\nEnvironment=WHARF_MAX_LEVEL=%s\n' "$3" >"$level_hold"
        systemctl daemon-reload
    fi
    install_tools >&2
    [ "$previous" = "$2" ] || WHARF_NO_RESTART=1 install_package "$1"
    for role in controller agent; do
        ! is_wanted "$role" || systemctl restart "wharf-$role"
    done
}

finish_upgrade() {
    lock_machine
    : >"$upgrade_mark"
    rm -f "$level_hold"
    systemctl daemon-reload
    ! is_wanted controller || systemctl restart wharf-controller
    ! is_wanted registry || systemctl restart wharf-registry
    rm "$upgrade_mark"
}

# write_reboot_record LINE...
write_reboot_record() {
    printf '%s\n' "$@" >"$reboot_record.new"
    sync "$reboot_record.new"
    mv "$reboot_record.new" "$reboot_record"
    sync "$data"
}

remove_reboot_record() { rm -f "$reboot_record"; }

# run_user_command COMMAND: its output goes to a file, so that a lost connection does not end a package manager in the middle of its work.
run_user_command() {
    local log=/var/log/wharf-reboot.log status=0
    lock_machine
    install -m 600 /dev/null "$log"
    (cd / && DEBIAN_FRONTEND=noninteractive exec bash -c "$1") </dev/null >"$log" 2>&1 9>&- || status=$?
    [ "$status" != 0 ] || return 0
    # The message must begin a line, even if the output does not end one.
    printf '%s\n' "$(tail -n 20 "$log")" >&2
    die "the command of --run has failed with exit code $status; see its output above, and in $log"
}

# The delay lets this call return before sshd stops.
start_reboot() { systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot; }
