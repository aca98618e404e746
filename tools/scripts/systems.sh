# Debian systems from which the tests create their machines. They are kept in `target`. common.sh sources this file.
# shellcheck shell=bash disable=SC2154,SC2016 # common.sh sets the variables. mmdebstrap expands those of its hooks.

container_system=$root_dir/target/machine-base
virtual_system=$root_dir/target/vm-base
fresh_system=$root_dir/target/fresh-base
# Ubuntu has this file in the package debian-archive-keyring, too.
debian_keyring=/usr/share/keyrings/debian-archive-keyring.gpg

# Prints this machine's mirror of Debian. Other distributions have none.
find_debian_mirror() {
    local mirror
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    echo "${mirror:-http://deb.debian.org/debian}"
}

# run_mmdebstrap ARGUMENT...: mmdebstrap needs less than half of the time of debootstrap.
run_mmdebstrap() {
    install_packages mmdebstrap debian-archive-keyring
    mmdebstrap --quiet --keyring="$debian_keyring" "$@"
}

# bootstrap_debian RELEASE DIRECTORY OPTION...: creates a system with what cloud images have: systemd-networkd, systemd-resolved, sshd
# and sudo.
bootstrap_debian() {
    run_mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/'{doc,info,locale,man}'/*' \
        --include=systemd,systemd-sysv,systemd-resolved,dbus,procps,curl,openssh-server,sudo,iproute2 "${@:3}" "$1" "$2"
}

# Debian 12 for systemd-nspawn. The machines reach no mirror, so apt has already downloaded what Wharf depends on.
create_container_system() {
    bootstrap_debian bookworm "$1" --include=ufw,dnf,rpm --skip=cleanup/apt/lists --skip=cleanup/apt/cache \
        --customize-hook='rm -f "$1"/var/cache/apt/archives/*.deb' \
        --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install -qq -y --download-only ca-certificates nftables conntrack busybox-static btrfs-progs restic git'
}

# Debian 13 for QEMU. What Wharf depends on is installed already, because that is slow in an emulator.
create_virtual_system() {
    # The machines use no initramfs, but the kernel's package depends on a tool for it. This tool is the quickest.
    bootstrap_debian trixie "$1" --include=linux-image-cloud-amd64,tiny-initramfs,udev,apparmor,firewalld,docker.io,docker-cli \
        --include=ca-certificates,nftables,conntrack,busybox-static,btrfs-progs,restic,git
}

# Debian 12 for `deploy/test fresh`. It has what a clone needs, and what each shard would install first. As in Docker's images, a package
# starts no server.
create_fresh_system() {
    run_mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io --include="ca-certificates git procps python3 python3-venv ${packages[*]}" \
        --customize-hook='printf "#!/bin/sh\nexit 101\n" | install /dev/stdin "$1/usr/sbin/policy-rc.d"' bookworm "$1"
}

# install_system DIRECTORY RECIPE: lets the function RECIPE create DIRECTORY/root, unless the same recipe has done so.
install_system() (
    recipe=$(declare -f bootstrap_debian "$2" && declare -p packages)
    mkdir -p "$1"
    # Two tests may start at once.
    exec 9>"$1/lock"
    flock 9
    [ "$(cat "$1/recipe" 2>/dev/null)" != "$recipe" ] || exit 0
    print_step "Creating a minimal Debian in $1"
    rm -rf --one-file-system "$1"/{recipe,root}
    "$2" "$1/root" 2>"$1/log" || die "mmdebstrap failed: $(tail -n 3 "$1/log")"
    echo "$recipe" >"$1/recipe"
)

install_container_system() { install_system "$container_system" create_container_system; }
install_virtual_system() { install_system "$virtual_system" create_virtual_system; }
install_fresh_system() { install_system "$fresh_system" create_fresh_system; }
