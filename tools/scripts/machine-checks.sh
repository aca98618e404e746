# Tests the checks of wharf machine and wharf doctor: logins, kernels, firewalls, and the causes that they name. test-machines sources
# this file, and calls each function at the step that its comment names.
# shellcheck shell=bash disable=SC2154 # That script sets the variables.

reject() { ! output_contains "$1" || die "FAILED: \"$1\" is in: $(cat "$work/output")"; }
status_says() { { wharf status 2>&1 || true; } | grep -e "$1"; }
# The exit code of wharf status does not tell problems from an error, so its summary must be there.
status_omits() {
    local status
    status=$(wharf status 2>&1) || true
    grep -E 'everything is all right|needs? attention$' <<<"$status" && ! grep -e "$1" <<<"$status"
}

# answer_prompts COMMAND_LINE PROMPT SECONDS ANSWER...: runs a command on a terminal, and answers each prompt after some seconds.
answer_prompts() {
    python3 - "$@" >"$work/output" 2>&1 <<'SCRIPT' || die "FAILED: $1: $(cat "$work/output")"
import os, pty, signal, sys, time
process, terminal = pty.fork()
if process == 0:
    os.execvp("sh", ["sh", "-c", sys.argv[1]])
signal.alarm(180)
steps, seen = sys.argv[2:], ""
try:
    while text := os.read(terminal, 4096).decode(errors="replace"):
        print(text, end="", flush=True)
        seen += text
        if steps and steps[0] in seen:
            time.sleep(float(steps[1]))
            os.write(terminal, (steps[2] + "\n").encode())
            steps, seen = steps[3:], ""
except OSError:
    pass
sys.exit(f"no prompt {steps[0]}" if steps else 0)
SCRIPT
}

count_logins() { run_on "$1" journalctl --quiet --identifier sshd --grep 'Accepted publickey' | wc -l; }

# Before a cluster exists. Installs nothing, and leaves the rules for each other in the firewalls of ma and mb.
test_logins() {
    local name before password='a secret $word'
    for name in ma mb; do
        run_on "$name" sh -c 'useradd -m -G sudo pi && echo "pi:$1" | chpasswd && echo "Defaults timestamp_timeout=0" >/etc/sudoers.d/pi
            echo "test -z \"\$SSH_AUTH_SOCK\" || touch /tmp/forwarded" >/etc/ssh/sshrc' sh "$password"
    done
    printf 'Host *\nForwardAgent yes\n' >>"$work/ssh_config"
    before=$(count_logins ma)
    # ssh ends a login that nobody uses after 5 seconds. The damaged release stops the command after a transfer through sudo.
    answer_prompts "ssh-agent wharf machine add pi@ma pi@mb --from $work/damaged" \
        'sudo for pi@ma: ' 0.5 wrong 'sudo for pi@ma: ' 0.5 "$password" 'pi@mb (Enter: as for pi@ma): ' 0.5 '' 'Continue?' 7 y
    expect "pi@ma: sudo refuses"
    expect "pi@ma: in ufw, allow .*7400/tcp.* from $subnet.12 (pi@mb)"
    expect "pi@mb: .* does not have the checksum"
    reject secret
    equals "sudo gets its password, and one login lasts while the user reads the plan" "$(count_logins ma)" $((before + 1))
    check "the SSH agent is not forwarded" run_on ma test ! -e /tmp/forwarded

    # cloud-init gives the key of root such a command.
    run_on ma sh -c 'printf "Match User guest\nForceCommand echo Please login as ubuntu; exit 142\n" >>/etc/ssh/sshd_config && systemctl reload ssh'
    check "a failure shows what the login has printed" sh -c 'wharf doctor guest@ma 2>&1 | grep "| Please login as ubuntu"'
    run_on ma sh -c 'sed -i "/^Match User guest/,\$d" /etc/ssh/sshd_config && systemctl reload ssh'
}

# After test_logins.
test_early_checks() {
    run_on mb sh -c 'printf "#!/bin/sh\ncase \"\$*\" in *vxlan*) exit 2 ;; esac\nexec %s \"\$@\"\n" "$(command -v ip)" >/usr/local/bin/ip
        chmod +x /usr/local/bin/ip'
    refuse "mb: its kernel lacks vxlan" wharf machine add ma mb --from "$work/1.0.0" --yes
    run_on mb rm /usr/local/bin/ip

    # The plan does not know this table, as it does not know the firewall of a cloud.
    run_on mb sh -c 'iptables -t raw -A PREROUTING -p udp --dport 7482 -j DROP && ip address add 10.255.0.2/32 dev eth0'
    refuse "mb: packets from ma do not reach $subnet.12 at 7482/udp" wharf machine add ma mb --from "$work/1.0.0" --yes
    reject 'at 748[13]'
    run_on mb iptables -t raw -F PREROUTING
    succeed wharf machine add ma mb --from "$work/1.0.0" --dry-run
    expect "mb: it also has 10.255.0.2 (eth0)"
    reject 'in ufw\|do not reach'
    run_on mb ip address del 10.255.0.2/32 dev eth0
    equals "a kernel without VXLAN and a closed port stop the installation" "$(list_versions)" ""
}

# list_senders MACHINE PORT: prints to whom ufw opens a port.
list_senders() { run_on "$1" sed -n "s/^### tuple ### allow [a-z]* [0-9,]*$2[0-9,]* [^ ]* any \([^ ]*\) .*/\1/p" /etc/ufw/user.rules | sort | xargs; }
# count_rules MACHINE PORT SENDER: prints how many rules open a port to a sender, or nothing if the rules cannot be read.
count_rules() { local senders; senders=$(list_senders "$1" "$2") && tr ' ' '\n' <<<"$senders" | grep -cxF "$3" || true; }

# When ma, mb and mc have joined and run controllers. Opens the firewalls for md, which joins without SSH.
test_firewall_rules() {
    local name commands
    equals "the first machine admits the others, and this computer" "$(list_senders ma 7400)" "$subnet.12 $subnet.13 $internet.1"
    equals "so does a new controller" "$(list_senders mc 7400)" "$subnet.11 $subnet.12 $internet.1"
    equals "only nodes reach the tunnels" "$(list_senders ma 7481), $(list_senders mc 7481)" "$subnet.12 $subnet.13, $subnet.11 $subnet.12"
    equals "visitors reach the proxies" "$(list_senders mb 443)" 0.0.0.0/0
    succeed wharf doctor ma mb mc
    reject ufw

    for name in ma mb mc; do succeed run_on "$name" ufw allow from "$subnet.14"; done
    succeed wharf doctor md
    commands=$(sed -n 's/^warning: md: ufw does not allow .*; run there: //p' "$work/output")
    succeed run_on md sh -c "$commands && ufw allow 80,443/tcp"
    equals "wharf doctor prints the missing rules" "$(list_senders md 7481)" "$subnet.11 $subnet.12 $subnet.13"
}

# add_fault MACHINE HOOK RULE: drops packets in a table that no agent changes.
add_fault() { run_on "$1" nft "add table inet fault; add chain inet fault $2 { type filter hook $2 priority 0; }; add rule inet fault $2 $3 drop"; }

# When all four machines are healthy nodes. Each gets another fault.
test_causes() {
    local name docker=(run_on md curl -sSf --unix-socket /run/wharf/docker.sock) images=http://docker/images/localhost
    add_fault ma prerouting "iifname \"vx*\" ip saddr $subnet.0/24 tcp dport 8080"
    add_fault mb postrouting 'oifname "wh*" meta l4proto udp'
    # The containers of the test have this user.
    add_fault mc output 'ip daddr 127.0.0.53 meta skuid != 65534'
    add_fault md output 'oifname lo tcp dport 80'
    # The step of the build finds no program in this image.
    succeed "${docker[@]}" -X POST "$images/wharf-probe:1/tag?repo=localhost/wharf-probe-build&tag=1"
    refuse "found 4 problems" wharf doctor
    expect "node ma: the published ports of its tasks do not answer through"
    expect "node mb: its containers do not resolve the names of services: the node's name server does not answer"
    expect "node mc: its containers resolve only the names of services"
    expect "node md: its proxy does not serve a route"
    expect "warning: node md: it cannot build images"
    reject "node m[abc]: it cannot build"
    succeed "${docker[@]}" -X DELETE "$images/wharf-probe-build:1"
    for name in "${machines[@]}"; do run_on "$name" nft delete table inet fault; done
    print_step "ok: wharf doctor finds faults of ports, names, routes and builds"
}

# While md is a node without a controller, and mb has a controller.
test_false_identity() {
    local real=$work/mb/root/var/lib/wharf/controller/identity claimed=/var/lib/wharf/controller/identity
    run_on md sh -c 'mkdir -p "$1" && cp /var/lib/wharf/agent/identity/key.pem "$1"' sh "$claimed"
    run_on md tee "$claimed/cert.pem" <"$real/cert.pem" >/dev/null
    refuse "md: it lacks the key for the certificate of its controller" wharf machine rm md --force --yes
    openssl x509 -in "$real/cert.pem" -signkey "$work/md/root$claimed/key.pem" | run_on md tee "$claimed/cert.pem" >/dev/null
    refuse "has not signed the certificate of its controller" wharf machine rm md --force --yes
    run_on md rm -r "${claimed%/*}"
    print_step "ok: a machine cannot have another member removed in its place"

    local node=/var/lib/wharf/agent/identity/cert.pem labels
    labels=$(wharf get nodes -o json | grep '"wharf\.')
    run_on md cp "$node" /root/own.pem
    run_on md tee "$node" <"$work/mb/root$node" >/dev/null
    refuse "md: it lacks the key for the certificate of its agent" wharf machine add md --controllers 3 --yes
    run_on md sh -c 'cat /root/own.pem >"$1" && rm /root/own.pem' sh "$node"
    check "a machine that claims another node gets no controller" run_on md test ! -e "$claimed"
    equals "and changes no label" "$(wharf get nodes -o json | grep '"wharf\.')" "$labels"
}

# When mb has left the cluster, and mc has the only controller. mb joins again, with the firewall of Oracle Cloud's Ubuntu.
test_final_reject() {
    local rules=/etc/iptables/rules.v4 end='-j REJECT --reject-with icmp-host-prohibited'
    succeed run_on mb sh -c 'ufw disable && mkdir -p /etc/iptables'
    printf '%s\n' '*filter' ':INPUT ACCEPT' ':FORWARD ACCEPT' '-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT' '-A INPUT -p icmp -j ACCEPT' \
        '-A INPUT -i lo -j ACCEPT' '-A INPUT -p tcp -m state --state NEW --dport 22 -j ACCEPT' "-A INPUT $end" "-A FORWARD $end" COMMIT |
        run_on mb sh -c 'tee "$1" | iptables-restore' sh "$rules"
    succeed wharf node label md wharf.ssh=md
    refuse "need 2 more machines" wharf machine add ann@mb --controllers 3 --yes
    succeed wharf machine add ann@mb --yes
    expect "ann@mb: in iptables ($rules), allow .*7481/udp.* from $subnet.13 (mc), $subnet.14 (md)"
    expect "containers on mb, .* reach each other"
    check "nodes that the command does not name get no controller" count controllers '"role": ' 1
    # As a restart of the machine does.
    run_on mb iptables-restore "$rules"
    succeed wharf doctor mb
    reject iptables
    print_step "ok: rules go before a last REJECT, and into its file"
}
