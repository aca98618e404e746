# Checks this machine before a build, and names all that it lacks. Scripts source this file after common.sh.
# shellcheck shell=bash disable=SC2154,SC2016 # common.sh sets the variables. Other shells expand the quoted ones.

lacks=()

# require TEXT COMMAND...: notes the text, which names what is missing and the remedy, if the command fails.
require() { "${@:2}" >/dev/null 2>&1 </dev/null || { lacks+=("$1") && false; }; }

report_lacks() {
    [ ${#lacks[@]} = 0 ] || die "this machine is not ready; correct the following, and run this command again:$(printf '\n  * %s' "${lacks[@]}")"
}

# is_at_least MINIMUM VERSION
is_at_least() { printf '%s\n' "$1" "$2" | sort --version-sort --check=quiet; }

# in_namespaces SCRIPT [ARGUMENT...]: tries something in namespaces that end with it. The kernel loads the modules that it needs.
in_namespaces() { unshare --net --mount --pid --ipc --uts --fork sh -ec "$1" sh "${@:2}"; }

# Prints the first directory on the way to this path that exists.
find_existing_parent() { if [ -d "$1" ]; then echo "$1"; else find_existing_parent "$(dirname "$1")"; fi; }

# Root installs the packages, also because the checks use their programs.
check_packages() {
    require "apt-get is missing; use Debian or Ubuntu" command -v apt-get || return 0
    install_packages "${packages[@]}"
}

# check_build DIRECTORY GIGABYTES: the size is that of a whole build, so a smaller disk only causes a warning.
check_build() {
    local minimum version free memory
    minimum=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root_dir/Cargo.toml")
    find_cargo || true
    version=$(cd "$root_dir" && cargo --version 2>/dev/null | cut -d ' ' -f 2) || true
    require "Rust $minimum or newer is missing${version:+, cargo has the version $version}; install it from https://rustup.rs, or run: rustup update" \
        is_at_least "$minimum" "${version:-0}" || true
    free=$(df --block-size=1G --output=avail "$(find_existing_parent "$1")" | tail -n 1)
    [ -d "$1" ] || [ "$free" -ge "$2" ] || echo "warning: the build needs about $2 GB in $1, and $((free)) GB are free; delete files there" >&2
    memory=$(awk '/^(MemAvailable|SwapFree):/ { sum += $2 } END { print int(sum / 1024) }' /proc/meminfo)
    [ "$memory" -ge 3000 ] || echo "warning: the build needs about 3000 MB of memory, and $memory MB are free; end programs, or add swap" >&2
}

# has_overlay DIRECTORY: succeeds if overlayfs can store its files there.
has_overlay() (
    trial=$(mktemp -d -p "$1") || exit
    trap 'rm -rf "$trial"' EXIT
    in_namespaces 'cd "$1"; mkdir lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay lower
        touch lower/file' "$trial"
)

has_cgroup() {
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        grep -qw "$1" /sys/fs/cgroup/cgroup.controllers && [ -w /sys/fs/cgroup ]
    else
        [ -w "/sys/fs/cgroup/$1" ]
    fi
}

# Checks what an agent of root needs. Without overlayfs, it copies the images. Fails if nothing can be tried.
check_kernel() {
    local name modules="install the kernel's modules, or restart after an upgrade of the kernel"
    require "Linux $(uname -r) is too old; install 5.12 or newer" is_at_least 5.12 "$(uname -r)" || true
    for name in cpu memory pids; do
        require "the cgroup controller $name is missing or read-only; start Linux with cgroup_enable=$name, or a container with --privileged --cgroupns=host" \
            has_cgroup "$name" || true
    done
    require "root cannot create namespaces; use a virtual machine, or start this container with --privileged" in_namespaces true || return
    for name in bridge veth "vxlan id 1 dstport 7481"; do
        require "ip cannot create a ${name%% *} device; $modules" in_namespaces "ip link add name trial type $name" || true
    done
    require "nft cannot load rules with conntrack and NAT; $modules" in_namespaces 'echo "$1" | nft -f -' 'table inet trial {
        chain targets { type nat hook prerouting priority -100; fib daddr type local meta mark set numgen inc mod 2; }
        chain sources { type nat hook postrouting priority 100; masquerade; }
        chain unused { type filter hook forward priority 0; ct state new reject; }
    }' || true
}

# check_user_namespaces [COMMAND...]: the command makes root an ordinary user.
check_user_namespaces() {
    local setting=user.max_user_namespaces=15000
    ! grep -qsx 0 /proc/sys/kernel/unprivileged_userns_clone || setting=kernel.unprivileged_userns_clone=1
    ! grep -qsx 1 /proc/sys/kernel/apparmor_restrict_unprivileged_userns || setting=kernel.apparmor_restrict_unprivileged_userns=0
    # Ubuntu lets users create the namespace, but takes their capabilities in it.
    require "ordinary users cannot create user namespaces, which rootless agents need; run as root: sysctl -w $setting" \
        "$@" unshare --user --map-root-user --mount mount -t tmpfs tmpfs /tmp || true
}

check_rootless_agent() {
    local entry file user
    for entry in busybox:busybox-static curl:curl nft:nftables newuidmap:uidmap; do
        require "${entry%:*} is missing; run as root: apt-get install ${entry#*:}" env PATH="$PATH:/usr/sbin" sh -c 'command -v "$0"' "${entry%:*}" || true
    done
    user=$(id -un 2>/dev/null) || true
    for file in subuid subgid; do
        require "/etc/$file has no range for $user; run as root: usermod --add-${file}s FIRST-LAST $user, with 65536 unused ids" \
            grep -E "^($user|$(id -u)):" "/etc/$file" || true
    done
    check_user_namespaces
}

# A user cannot install what the build needs.
check_build_tools() {
    require "a C compiler is missing; run as root: apt-get install gcc libc6-dev" cc --version || true
    require "protoc is missing; run as root: apt-get install protobuf-compiler" "${PROTOC:-protoc}" --version || true
}

# Opening a device loads its module.
can_open() { [ -c "$1" ] && true <>"$1"; }

# A container has only the devices that existed at its start. Tests that run at once use up to 16.
has_loop_devices() {
    can_open /dev/loop-control && { [ -b /dev/loop15 ] || [ "$(findmnt --noheadings --output FSTYPE /dev | tail -n 1)" = devtmpfs ]; }
}

check_host_for_cluster() {
    if [ "$(id -u)" = 0 ]; then
        check_packages
        check_kernel || true
    else
        check_rootless_agent
    fi
    if [ -z "${WHARF_BIN_DIR:-}" ] && ! find_release >/dev/null; then
        check_build "$root_dir/target/quick" 3
        check_build_tools
        require "libseccomp is missing; run as root: apt-get install libseccomp-dev" \
            sh -c '! command -v cc || echo "int main() {}" | cc -x c -o /dev/null - -lseccomp' || true
    fi
    report_lacks
}

# Without root, only the tests of the pure crates can run, which need nothing but the build.
check_host_for_tests() {
    if [ "$(id -u)" = 0 ]; then
        check_packages
        if check_kernel; then
            require "builds need overlayfs, which cannot store its files in ${TMPDIR:-/var/tmp}; run modprobe overlay, or set TMPDIR to a directory on ext4" \
                has_overlay "${TMPDIR:-/var/tmp}" || true
            check_user_namespaces setpriv --reuid=65534 --regid=65534 --clear-groups
            require "the kernel has no btrfs, which volumes with a standby need; install the kernel's modules" can_open /dev/btrfs-control || true
            require "/dev/net/tun cannot be opened; run: modprobe tun" can_open /dev/net/tun || true
            require 'new loop devices do not appear in /dev; run modprobe loop, or in a container: for n in $(seq 0 63); do mknod /dev/loop$n b 7 $n; done' \
                has_loop_devices || true
        fi
    else
        check_build_tools
    fi
    check_build "$root_dir/target/debug" 10
    report_lacks
}
