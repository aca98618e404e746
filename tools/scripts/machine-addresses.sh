# Tests new addresses of a server and of its admin's computer, and an interrupted uninstall. test-machines sources this file.
# shellcheck shell=bash disable=SC2154,SC2016 # That script sets the variables, and other shells expand the quoted ones.

serves() { curl --fail --silent --show-error --noproxy '*' --max-time 5 "http://$subnet.$1:8080/" | grep -x "$2"; }
is_all_right() { wharf status | grep 'everything is all right'; }

# deploy_site TEXT: builds and applies a site with this page. Its file names the registry by the server's first address.
deploy_site() {
    mkdir -p "$work/site"
    printf 'FROM %s\nRUN echo %s >/www/index.html\n' "$subnet.22:5000/busybox:1" "$1" >"$work/site/Dockerfile"
    cat >"$work/site/compose.yaml" <<TEXT
name: site
services:
  web:
    build: .
    command: [httpd, -f, -h, /www]
    stop_signal: SIGKILL
    restart: always
    ports: ['8080:80']
    x-wharf-allow: everybody
    deploy: {update_config: {monitor: 1s}}
TEXT
    succeed wharf apply --yes --build -f "$work/site/compose.yaml"
}

# move_this_computer OLD NEW: changes the last number of this computer's address on its link to the cloud.
move_this_computer() {
    ip addr del "$internet.$1/24" dev "$bridge"
    ip addr add "$internet.$2/24" dev "$bridge"
    ip route replace "$subnet.0/24" via "$internet.2"
}

# While ma, mb and mc run controllers, and the registry has its standbys.
test_moved_admin() {
    move_this_computer 1 99
    trap 'move_this_computer 99 1' EXIT
    refuse "has a new address.*wharf machine add USER@MACHINE" wharf status
    refuse "None of the named machines has a controller" wharf machine add md --yes
    succeed wharf machine add ann@mb --yes
    expect "ann@mb: in ufw, allow .*7400/tcp.* from $internet.99 (this computer)"
    equals "one machine lets the admin in again, at all controllers" "$(count_admitting "$internet.99")" 3
}

start_single_server() {
    succeed wharf machine add "$subnet.22" --from "$work/1.0.2" --yes
    succeed import_busybox "$subnet.22:5000/busybox:1"
    deploy_site first
    check "the site answers" serves 22 first
}

# After mn has booted with the address 23.
test_moved_server() {
    local container
    check "after a reboot with a new address, the site answers without a command" serves 23 first
    refuse "has a new address.*wharf machine add USER@MACHINE" wharf status
    check "status names the lost address" \
        sh -c 'wharf --controller "$1.23:7400" status | grep "Node mn no longer has the address $1.22"' sh "$subnet"
    refuse "its address has changed from $subnet.22 to $subnet.23" run_on mn wharf doctor --local
    container=$(run_on mn pgrep -x httpd)

    # The registry cannot join with this setting, so the command stops in its middle.
    run_on mn sh -c 'echo WHARF_REGISTRY_ARGS=$(sed -n "s/^WHARF_REGISTRY_ARGS=//p" "$1") --unknown >"$1"' sh /etc/wharf/registry.env
    refuse "its registry cannot join again" wharf machine add "$subnet.23" --yes
    expect "its address has changed from $subnet.22 to $subnet.23"
    check "the mark has the former address" run_on mn grep -Fx "$subnet.22" /var/lib/wharf/former-addresses
    run_on mn sed -i 's/ --unknown//' /etc/wharf/registry.env
    succeed wharf machine add "$subnet.23" --yes
    expect "the cluster uses its address $subnet.23"
    equals "the change continues after a failure, and restarts no container" "$(run_on mn pgrep -x httpd)" "$container"
    check "no problem remains" is_all_right
    succeed wharf context show
    reject "$subnet.22:7400"
    check "the context on the server works" run_on mn wharf get nodes
    check "no token remains" run_on mn sh -c 'grep -rq TOKEN /etc/wharf; [ $? = 1 ]'
    deploy_site second
    check "an unchanged project is built from the registry's earlier name" serves 23 second
}

# give_address NUMBER: changes the address of mn while it runs.
give_address() {
    configure_machine "$work/mn/root" mn "$1"
    run_on mn sh -c 'ip -4 address flush dev eth0 && systemctl restart systemd-networkd'
    check "the server has the address $1" ssh -o ConnectTimeout=2 "$subnet.$1" true
}

# The server returns to the address in the name of its registry.
test_local_command() {
    give_address 22
    succeed run_on mn wharf machine add --local --yes
    expect "its address has changed from $subnet.23 to $subnet.22"
    check "the server mends its cluster by itself" run_on mn wharf status
    succeed run_on mn wharf machine add --local
    expect "nothing to do"
    succeed wharf machine add "$subnet.22" --yes
    expect "context default: reach the cluster at $subnet.22:7400"
}

# The server has the only controller, and another node depends on it. The admin has lost the context, too.
test_move_with_node() {
    succeed wharf machine add "$subnet.25" --from "$work/1.0.2" --yes
    give_address 24
    rm -r "$WHARF_CONFIG_DIR"
    succeed wharf machine add "$subnet.24" --yes
    expect "containers on mn, mo reach each other"
    equals "the other node admits only the new address" "$(list_senders mo 7481)" "$subnet.24"
    succeed wharf image tag "$subnet.22:5000/busybox:"{1,later}
    deploy_site third
    check "both nodes serve what is built afterwards" eval 'serves 24 third && serves 25 third'
    check "no problem remains" is_all_right
}

test_interrupted_uninstall() {
    local client
    succeed wharf machine rm mo --force --yes
    # The first change of the firewall hangs, until the test lets it fail.
    run_on mn sh -c 'cat >/usr/local/sbin/ufw && chmod +x /usr/local/sbin/ufw' <<'SCRIPT'
#!/bin/sh
[ ! -e /root/go ] || exec /usr/sbin/ufw "$@"
touch /root/reached
until [ -e /root/go ]; do sleep 0.2; done
exit 1
SCRIPT
    wharf machine rm mn --yes >"$work/output" 2>&1 </dev/null &
    client=$!
    wait_until 120 run_on mn test -e /root/reached || die "FAILED: the uninstall does not reach the firewall: $(cat "$work/output")"
    kill -INT "$client"
    wait "$client" || true
    expect "run this command again with the name $subnet.24"
    check "the mark has the id of the cluster" run_on mn grep -Ex '[0-9a-f]{16}' /var/lib/wharf/ending
    run_on mn touch /root/go
    equals "no context of the ended cluster stays" "$(wharf context ls -o name)" ""
    wharf status >"$work/output" 2>&1 || true
    expect "to continue it: wharf machine rm $subnet.24"
    succeed wharf machine rm "$subnet.24" --yes
    expect "Wharf is uninstalled from $subnet.24"
    equals "an interrupted uninstall continues without a cluster" "$(run_on mn sh -c '
        pgrep -l ^wharf; ufw show added | grep wharf; ls -d /usr/bin/wharf* /etc/wharf 2>/dev/null
        find /var/lib/wharf -type f ! -path "*/agent/volumes/*" ! -path "*/registry/store/*" ! -path "*/registry/lock"
        echo end')" end
}

# Runs on two further machines, which have a cluster of their own.
test_addresses() {
    local -x WHARF_CONFIG_DIR=$work/moved-config
    local name step
    machines+=(mn mo)
    start_machine mn 22
    start_machine mo 25
    for name in mn mo; do wait_for_machine "$name"; done
    start_single_server
    # After a power cut, a layer that was not synced has to come from the registry again.
    check "the node has synced its images" run_on mn sh -c '! find /var/lib/wharf/agent -path "*/unsettled/*" | grep .'
    cut_power mn
    boot_machine mn 23
    for step in test_moved_server test_local_command test_move_with_node test_interrupted_uninstall; do
        try_step "$step"
        ! has_failed "$step" || break
    done
    # Only a failed step leaves a context.
    rm -rf "$WHARF_CONFIG_DIR"
    remove_last_machine
    remove_last_machine
}
