# What `wharf` finds out about a machine's kernel, addresses and firewall, and how it opens ports. The shell reads this file after
# actions.sh. Wharf need not be installed.
# shellcheck shell=bash disable=SC2016 # Other shells expand the quoted variables.

# Uses each part of nftables that the agent's table needs.
trial_table='table inet trial {
    chain zones { type filter hook prerouting priority raw; fib daddr type local ct original zone set 1; udp dport 1 notrack; }
    chain targets { type nat hook prerouting priority -100; meta mark set numgen inc mod 2; tcp dport 1 dnat ip to 192.0.2.1; }
    chain sources { type nat hook postrouting priority 100; masquerade; }
    chain unused { type filter hook forward priority 0; ct state new reject; }
}'

# Tries what the agent does, in namespaces that end with this function. The kernel loads modules for it, as it would for the agent.
try_kernel() {
    local module
    [ -e /proc/net/if_inet6 ] || echo lacks=ipv6
    [ -c /dev/net/tun ] || echo lacks=tun
    has_program unshare || return
    unshare --net --mount --pid --fork --mount-proc bash -c '
        if command -v ip >/dev/null; then
            ip link add name one type bridge || echo lacks=bridge
            ip link add name two type veth peer name three || echo lacks=veth
            ip link add name four type vxlan id 1 dstport 7481 || echo lacks=vxlan
            ip link add name five type wireguard || echo lacks=wireguard
        fi
        ! command -v nft >/dev/null || nft -f - <<<"$1" || echo lacks=nftables
        true' bash "$trial_table" </dev/null || echo lacks=namespaces
    # The package installs nft. Until then, only the list of modules can tell.
    if ! has_program nft && has_program modprobe && [ -e "/lib/modules/$(uname -r)/modules.builtin" ]; then
        for module in nf_tables nft_{chain_nat,ct,fib_inet,masq,nat,numgen,reject_inet}; do
            modprobe --dry-run "$module" || echo lacks=nftables
        done
    fi
}

# Prints the address from which ssh has connected. sudo removes the variable, but an ancestor of this shell still has it.
find_client() {
    local process=$$ client
    while [ "${process:-0}" -gt 1 ]; do
        client=$(tr '\0' '\n' <"/proc/$process/environ" | sed -n 's/^SSH_CONNECTION=\([^ ]*\) .*/\1/p')
        [ -z "$client" ] || { echo "$client" && return; }
        process=$(sed -n 's/^PPid:\s*//p' "/proc/$process/status")
    done
}

print_zones() {
    local line zone='' name file services=()
    echo "default_zone=$(firewall-cmd --get-default-zone)"
    echo "permanent_zones=$(firewall-cmd --permanent --get-zones)"
    while IFS= read -r line; do
        case $line in
            [![:space:]]*) zone=${line%% *} ;;
            *"services: "*) read -r -a services <<<"${line#*:} ${services[*]}" ;;&
            ?*) echo "zone=$zone $line" ;;
        esac
    done < <(firewall-cmd --list-all-zones)
    for name in $(printf '%s\n' "${services[@]}" | sort -u); do
        file=/etc/firewalld/services/$name.xml
        [ -e "$file" ] || file=/usr/lib/firewalld/services/$name.xml
        sed -n -e "s|.*<port protocol=\"\(.*\)\" port=\"\([^\"]*\)\".*|service=$name \2/\1|p" \
            -e "s|.*<port port=\"\(.*\)\" protocol=\"\([^\"]*\)\".*|service=$name \1/\2|p" "$file"
    done
}

print_firewall() {
    local file
    if systemctl is-active --quiet firewalld; then
        echo firewall=firewalld
        print_zones
        return
    fi
    has_program iptables || return
    if grep -q '^ENABLED=yes' /etc/ufw/ufw.conf; then echo firewall=ufw; else echo firewall=iptables; fi
    [ ! -r /etc/ufw/user.rules ] || sed -n 's/^### tuple ### /ufw_rule=/p' /etc/ufw/user.rules
    [ ! -r /etc/ufw/user6.rules ] || sed -n 's/^### tuple ### /ufw_rule6=/p' /etc/ufw/user6.rules
    iptables -w -S | sed 's/^/rule4=/'
    ip6tables -w -S | sed 's/^/rule6=/'
    for file in /etc/iptables/rules.v4 /etc/sysconfig/iptables; do [ ! -s "$file" ] || echo "rule4_file=$file"; done
    for file in /etc/iptables/rules.v6 /etc/sysconfig/ip6tables; do [ ! -s "$file" ] || echo "rule6_file=$file"; done
}

# Prints the published ports of each container that Docker runs. Without dockerd, the socket may be Wharf's own.
print_docker() {
    grep -qsx dockerd /proc/[0-9]*/comm || return
    timeout 10 docker --host unix:///var/run/docker.sock ps --format 'docker_container={{.Ports}}' </dev/null
}

# print_all_facts [CONTROLLER...]: adds the facts that take longer to find.
print_all_facts() {
    local file link address
    print_facts "$@"
    echo "container=$(systemd-detect-virt --container)"
    for file in /boot/firmware/cmdline.txt /boot/cmdline.txt; do [ ! -e "$file" ] || echo "boot_options=$file"; done
    ! has_program ip || echo feature=ip
    ip -4 -o address show scope global | while read -r _ link _ address _; do echo "link=$link ${address%/*}"; done
    echo "default_link=$(ip -4 route get 192.0.2.1 | sed -n 's/.* dev \([^ ]*\).*/\1/p')"
    echo "client=$(find_client)"
    print_address_facts
    print_docker
    try_kernel
    print_firewall
    true
}

# run_commands COMMAND_LINE...
run_commands() {
    local line
    lock_machine
    for line in "$@"; do eval "$line" >&2 </dev/null || die "cannot change its firewall; see the cause above, or run there: $line"; done
}

# save_rule FILE RULE: adds a rule to a file of iptables-restore, before the rule that ends INPUT. Saving the current rules instead
# would also save those of Docker and of the agent.
save_rule() {
    ! grep -qxF -e "$2" "$1" || return 0
    cp -p "$1" "$1.wharf"
    awk -v rule="$2" '/^\*/ { table = $1 }
        table == "*filter" && !added && /^(-A INPUT -j (REJECT|DROP)|COMMIT)/ { print rule; added = 1 }
        { print }
        END { exit !added }' "$1" >"$1.wharf" || { rm "$1.wharf" && echo "$1 has no table filter" && return 1; }
    mv "$1.wharf" "$1"
}

# receive_packets PORT/PROTOCOL...: listens until standard input ends. Prints a line with the ports at which it listens, and then the
# content of each UDP packet.
receive_packets() {
    local port attempt options listening=()
    for port in "$@"; do
        options=(--accept --inetd true)
        [[ $port == */tcp ]] || options=(--datagram --inetd sh -c 'exec cat >&2')
        # The timeout frees the port if the connection to the client hangs.
        SYSTEMD_LOG_TARGET=null timeout 60 systemd-socket-activate --listen "0.0.0.0:${port%/*}" "${options[@]}" 2>&1 </dev/null &
        for ((attempt = 0; attempt < 50; attempt++)); do
            if [[ $(list_ports tcp 0A; list_ports udp 07) == *"=$port"* ]]; then listening+=("$port") && break; fi
            sleep 0.1
        done
    done
    echo "${listening[*]}"
    read -r _ || true
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
}

# send_packets NUMBER:ADDRESS:PORT/PROTOCOL...: sends NUMBER to each UDP port. Prints the NUMBER of each TCP port that accepts a
# connection.
send_packets() {
    local path number address port
    exec 2>/dev/null
    for path in "$@"; do
        IFS=: read -r number address port <<<"$path"
        if [[ $port == */tcp ]]; then
            timeout 3 bash -c ': </dev/tcp/"$1"/"$2"' bash "$address" "${port%/*}" && echo "$number"
        else
            for _ in 1 2 3; do echo "$number" >"/dev/udp/$address/${port%/*}" || true; sleep 0.2; done
        fi &
    done
    wait
}
