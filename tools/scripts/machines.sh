# Debian 12 machines with systemd and sshd (systemd-nspawn), and releases to install on them. A test sets the variables of cloud.sh, and
# `machines` to names that no other test has. Then it sources this file.
# shellcheck shell=bash disable=SC2154 # The test sets the variables.

# shellcheck source=cloud.sh
. "$root_dir/tools/scripts/cloud.sh"
# shellcheck source=releases.sh
. "$root_dir/tools/scripts/releases.sh"
install_packages systemd-container

# Hierarchies of cgroups in which systemd keeps track of its units.
hierarchies=(/sys/fs/cgroup/{systemd,unified})
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    hierarchies=(/sys/fs/cgroup)
    # systemd enables only the controllers that its own units use.
    echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
fi

# Prints the panics in the journals of all machines. A program survives the panic of a background task, so a test may not notice it.
list_panics() {
    local started journal
    for started in "$work"/*.pid; do
        [ -e "$started" ] || continue
        journal=${started%.pid}/upper/var/log/journal
        journalctl --directory="$journal" --quiet --no-pager >"$work/journal" || echo "cannot tell, because $journal cannot be read"
        grep -aA 1 ' panicked at ' "$work/journal" || true
    done
}

clean_up() {
    local name hierarchy panics
    panics=$(list_panics)
    remove_cloud
    for name in "${machines[@]}"; do
        ip netns del "$bridge-$name" || true
        for hierarchy in "${hierarchies[@]}"; do find "$hierarchy/$bridge-$name" -depth -type d -delete || true; done
    done 2>/dev/null
    [ -z "$panics" ] || die "a program has panicked: $panics"
}
trap clean_up EXIT

# run_on MACHINE COMMAND...: runs the command on the machine as root.
run_on() {
    local init
    init=$(pgrep -P "$(cat "$work/$1.pid")" | tail -n 1)
    shift
    (cd / && nsenter -t "$init" -m -u -i -n -p --root --wd \
        env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@")
}

# start_machine NAME NUMBER [OPTION...]: starts a machine with the address SUBNET.NUMBER, and does not wait for it. systemd-nspawn gets
# the options.
start_machine() {
    local name=$1 root=$work/$1/root ns=$bridge-$1
    mkdir -p "$root" "$work/$name"/{upper,work,data}
    mount -t overlay overlay -o "lowerdir=$work/base,upperdir=$work/$name/upper,workdir=$work/$name/work" "$root"
    # Builds need overlays, which cannot store their files in the machine's own overlay.
    mkdir -p "$root/var/lib/wharf"
    mount --bind "$work/$name/data" "$root/var/lib/wharf"
    configure_machine "$root" "$name" "$2"
    ip netns add "$ns"
    "${on_router[@]}" ip link add "to-$name" up master cloud type veth peer name eth0 netns "$ns"
    (
        # Otherwise the units of all machines would share their cgroups.
        for hierarchy in "${hierarchies[@]}"; do
            [ -d "$hierarchy" ] || continue
            # The cgroup of a machine that has run before cannot have processes any more.
            find "$hierarchy/$ns" -depth -type d -delete 2>/dev/null || true
            mkdir -p "$hierarchy/$ns" && echo "$BASHPID" >"$hierarchy/$ns/cgroup.procs"
        done
        # An agent needs writable kernel settings and cgroups, as on a real machine.
        SYSTEMD_NSPAWN_API_VFS_WRITABLE=1 exec setsid systemd-nspawn --quiet --directory="$root" --machine="$name" --boot --register=no \
            --keep-unit --capability=all --network-namespace-path="/run/netns/$ns" --resolv-conf=off "${@:3}"
    ) >"$work/$name.log" 2>&1 </dev/null &
    echo $! >"$work/$name.pid"
}

has_booted() { run_on "$1" sh -c 'systemctl is-active multi-user.target && ip route | grep ^default'; }

wait_for_machine() {
    wait_until 120 has_booted "$1" || die "$1 did not boot: $(tail -n 5 "$work/$1.log")"
    # systemd-nspawn makes the hierarchies of cgroup v1 read-only. With cgroup v2, there is only one mount, which is writable.
    run_on "$1" sh -c 'findmnt --list --noheadings --types cgroup --output TARGET | xargs -r -n 1 mount -o remount,bind,rw'
}

# boot_machine NAME NUMBER [OPTION...]
boot_machine() {
    start_machine "$@"
    wait_for_machine "$1"
}

# cut_power NAME: ends a machine at once. Its files stay for its next start.
cut_power() {
    local process
    process=$(cat "$work/$1.pid")
    pgrep -P "$process" | xargs -r kill -KILL
    wait "$process" || true
    unplug_machine "$1"
}

# unplug_machine NAME: removes the network and the mounts of a machine that has ended.
unplug_machine() {
    "${on_router[@]}" ip link del "to-$1"
    ip netns del "$bridge-$1"
    umount --recursive "$work/$1/root"
}

# Ends the machine that a test has appended to `machines`.
remove_last_machine() {
    cut_power "${machines[-1]}"
    find "${hierarchies[@]/%//$bridge-${machines[-1]}}" -depth -type d -delete 2>/dev/null || true
    unset 'machines[-1]'
}

# check DESCRIPTION COMMAND...: fails and prints the output if the command does not succeed within a minute.
check() {
    local description=$1
    shift
    wait_until 60 "$@" || { "$@" || true; die "FAILED: $description"; }
    print_step "ok: $description"
}

output_contains() { grep -q -e "$1" "$work/output"; }

# succeed COMMAND... and refuse TEXT COMMAND...: run a command with its output in $work/output.
succeed() { "$@" >"$work/output" 2>&1 </dev/null || die "FAILED: $*: $(cat "$work/output")"; }
refuse() {
    local text=$1
    shift
    ! "$@" >"$work/output" 2>&1 </dev/null || die "FAILED: $* succeeds: $(cat "$work/output")"
    expect "$text"
}
expect() { output_contains "$1" || die "FAILED: \"$1\" is missing in: $(cat "$work/output")"; }

# Installs what Wharf depends on only once. Without its lists of packages, apt also starts much sooner.
install_dependencies() {
    succeed chroot "$work/base" env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends ca-certificates nftables conntrack busybox-static btrfs-progs restic git
    rm -r "$work"/base/var/lib/apt/lists/*_* "$work"/base/var/cache/apt/*.bin
}

# Creates the files that all machines begin with, in $work/base.
create_base() {
    install_container_system
    cp -a "$container_system/root" "$work/base"
    configure_image "$work/base"
    # If networkd can write to /sys, it waits for udev, which containers do not have.
    mkdir "$work/base/etc/systemd/system/systemd-networkd.service.d"
    printf '[Service]\nReadOnlyPaths=/sys\n' >"$work/base/etc/systemd/system/systemd-networkd.service.d/no-udev.conf"
}
