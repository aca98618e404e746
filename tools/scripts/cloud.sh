# A small cloud for the tests on machines: a private network with a router, a name server and a web server, and the settings of cloud
# images. This computer is outside of the cloud. The machines reach only each other, the router and this computer.
#
# A test sets these variables to values that no other test has, sources this file, and calls remove_cloud when it exits:
#   bridge     name of this computer's link to the cloud, and start of the names of namespaces
#   subnet     first three numbers of the private addresses. The router has SUBNET.1
#   internet   first three numbers of the public addresses. This computer has INTERNET.1
# shellcheck shell=bash disable=SC2154 # The test sets the variables.

need_root "$0"
install_packages mmdebstrap iproute2 nftables dnsmasq-base busybox-static openssh-client curl procps
work=$(mktemp -d /var/tmp/wharf-package.XXXXXX)
# Runs a command in the router's namespace. A function would be another process in the background, which a signal would not pass.
on_router=(nsenter "--net=/run/netns/$bridge-router")

has_no_jobs() { [ -z "$(jobs -pr)" ]; }

# Ends the machines and the test's other processes, which are its jobs. Saved ids could belong to strangers by now.
stop_jobs() {
    local job
    for job in $(jobs -pr); do
        # The child of systemd-nspawn is the first process of its machine, whose end kills all others. A shutdown could take 90 seconds.
        pgrep -P "$job" | xargs -r kill -KILL || true
        kill "$job" || true
    done 2>/dev/null
    wait_until 30 has_no_jobs || true
}

remove_cloud() {
    stop_jobs
    ip link del "$bridge" 2>/dev/null || true
    ip netns del "$bridge-router" 2>/dev/null || true
    umount --recursive "$work"/*/root 2>/dev/null || true
    rm -rf --one-file-system "$work"
}

# Creates the router with the bridge `cloud`. It serves $work/public at mirror.cloud.test:8000.
create_cloud() {
    ip netns add "$bridge-router"
    ip link add "$bridge" type veth peer name outside netns "$bridge-router"
    # This computer passes none of the machines' packets on.
    echo 0 >"/proc/sys/net/ipv4/conf/$bridge/forwarding"
    ip addr add "$internet.1/24" dev "$bridge"
    ip link set "$bridge" up
    "${on_router[@]}" sh -ec '
        ip link set lo up
        ip addr add "$2.2/24" dev outside && ip link set outside up
        ip link add cloud type bridge && ip addr add "$1.1/24" dev cloud && ip link set cloud up
        echo 1 >/proc/sys/net/ipv4/ip_forward
        [ ! -d /proc/sys/net/bridge ] || echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables' sh "$subnet" "$internet"
    ip route add "$subnet.0/24" via "$internet.2"
    mkdir "$work/public"
    echo hello >"$work/public/greeting"
    "${on_router[@]}" busybox httpd -f -p "$subnet.1:8000" -h "$work/public" &
    "${on_router[@]}" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --local=/#/ \
        --host-record="mirror.cloud.test,$subnet.1" &
}

# map_public_address NUMBER: puts the machine SUBNET.NUMBER behind 1:1 NAT, as AWS does. This computer then reaches it only at
# INTERNET.NUMBER, and gets no answer from its private address.
map_public_address() {
    local private=$subnet.$1 public=$internet.$1
    "${on_router[@]}" ip addr add "$public/24" dev outside
    "${on_router[@]}" nft -f - <<RULES
table ip machine$1 {
    chain arriving {
        type nat hook prerouting priority dstnat
        ip daddr $public dnat to $private
    }
    chain passing {
        type filter hook forward priority filter
        iifname outside ct original ip daddr $private drop
    }
    chain leaving {
        type nat hook postrouting priority srcnat
        oifname outside ip saddr $private snat to $public
        ip saddr $subnet.0/24 ct original ip daddr $public masquerade
    }
}
RULES
}

# configure_image ROOT: gives a system the settings that all machines share. The user ann may use sudo, and guest may not.
configure_image() {
    [ -e "$work/key" ] || ssh-keygen -q -t ed25519 -N '' -f "$work/key"
    install -m 644 "$work/key.pub" "$1/etc/ssh/authorized_keys"
    echo 'AuthorizedKeysFile /etc/ssh/authorized_keys' >"$1/etc/ssh/sshd_config.d/test.conf"
    echo "* $(cat "$1/etc/ssh/ssh_host_ed25519_key.pub")" >"$work/known_hosts"
    chroot "$1" sh -c 'useradd -m -p "*" ann && useradd -m -p "*" guest && echo "ann ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/ann'
    chroot "$1" systemctl --quiet enable systemd-networkd systemd-resolved
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$1/etc/resolv.conf"
    # The machines need no daily chores.
    rm -r "$1/etc/systemd/system/timers.target.wants"
}

# configure_machine ROOT NAME NUMBER: gives a machine its name, and the address SUBNET.NUMBER.
configure_machine() {
    echo "$2" >"$1/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$2" >"$1/etc/hosts"
    cat >"$1/etc/systemd/network/10-eth0.network" <<TEXT
[Match]
Name=eth0

[Network]
Address=$subnet.$3/24
Gateway=$subnet.1
DNS=$subnet.1
# The boot would wait for IPv6, which this network does not have.
LinkLocalAddressing=no
IPv6AcceptRA=no
TEXT
}

# Puts `wharf` in the path, without a context, and an `ssh` that logs in to the machines of add_ssh_host.
prepare_client() {
    printf 'User root\nIdentityFile %s\nIdentitiesOnly yes\nUserKnownHostsFile %s\nBatchMode yes\n' "$work/key" "$work/known_hosts" >"$work/ssh_config"
    # The usual key exchange takes ten times as long. This cipher is the fastest in an emulator.
    printf 'KexAlgorithms curve25519-sha256\nCiphers chacha20-poly1305@openssh.com\n' >>"$work/ssh_config"
    mkdir "$work/bin"
    # ssh reads the real user's configuration whatever HOME is.
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$work/ssh_config" >"$work/bin/ssh"
    chmod +x "$work/bin/ssh"
    ln -s "${WHARF_BIN_DIR:-$root_dir/target/release}/wharf" "$work/bin"
    export PATH=$work/bin:$PATH WHARF_CONFIG_DIR=$work/config
    hash -r
}

# add_ssh_host NAME ADDRESS
add_ssh_host() { printf 'Host %s\nHostName %s\n' "$1" "$2" >>"$work/ssh_config"; }

# apply_project VOLUME_NODE [OPTION...]: builds and applies tests/package/project, with the registry of the machine SUBNET.11.
apply_project() {
    local -x REGISTRY=$subnet.11:5000
    import_busybox "$REGISTRY/busybox:1" &&
        wharf volume create data --node "$1" &&
        wharf apply --yes --build -f "$root_dir/tests/package/project/compose.yaml" "${@:2}"
}
