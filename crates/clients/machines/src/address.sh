# How `wharf machine add` moves the programs of a machine to its new address. The shell has read actions.sh and leave.sh before.
# shellcheck shell=bash disable=SC2154,SC2016 # Those files set the variables, and other shells expand the quoted ones.

# Has the addresses that the machine had, until the cluster and the other machines no longer use them.
former_addresses=$data/former-addresses

# read_option ROLE NAME: prints the value of an option in the settings of a program.
read_option() { sed -n -E "/^WHARF_[A-Z]*_ARGS=/ s/.*--$2[ =]([^ \"']*).*/\\1/p" "$settings/$1.env" 2>/dev/null || true; }

print_address_facts() {
    local advertised
    advertised=$(read_option agent advertise)
    echo "advertised=$advertised"
    if [ -n "$advertised" ] && has_program ip && [ -z "$(ip -oneline address show to "$advertised")" ]; then
        echo "absent_address=$advertised"
    fi
    # The agent writes this file. It tells a lost address from that of a NAT gateway.
    echo "had_address=$(cat "$data/agent/advertised-address")"
    sed 's/^/former_address=/' "$former_addresses"
    read_option registry advertise | tr , '\n' | sed 's/:[0-9]*$//; s/^/registry_host=/'
}

# replace_in_option ROLE NAME NEW OLD...: replaces addresses in the value of an option, which can be a list with ports.
replace_in_option() {
    local file=$settings/$1.env old
    [ -e "$file" ] || return 0
    for old in "${@:4}"; do
        sed -i --follow-symlinks -E "s/(--$2[ =]([^ ]*,)?)${old//./\\.}([:, \"']|\$)/\\1$3\\3/g" "$file"
    done
}

restart_wanted() {
    local role
    for role in "$@"; do
        ! is_wanted "$role" || systemctl restart "wharf-$role"
    done
}

# follow_controller NEW OLD...: tells the programs the new address of a controller on another machine. Containers continue.
follow_controller() {
    local role before
    lock_machine
    for role in "${roles[@]}"; do
        before=$(read_option "$role" join)
        replace_in_option "$role" join "$@"
        [ "$(read_option "$role" join)" = "$before" ] || restart_wanted "$role"
    done
}

# change_address NEW OLD...: restarts the programs with the machine's new address. Containers continue. The registry keeps its address
# until move_registry, because it needs a certificate for the new one.
change_address() {
    local role user old
    lock_machine
    printf '%s\n' "${@:2}" >"$former_addresses"
    for role in "${roles[@]}"; do replace_in_option "$role" join "$@"; done
    for role in controller agent; do replace_in_option "$role" advertise "$@"; done
    sync -f "$data" "$settings"
    if has_joined controller; then
        for user in $(list_client_users); do
            for old in "${@:2}"; do
                # A user need not have a context.
                runuser -u "$user" -- sh -c 'sed -i --follow-symlinks "$1" "$HOME"/.config/wharf/contexts/*.json' \
                    sh "s/\"${old//./\\.}:7400\"/\"$1:7400\"/g" </dev/null 2>/dev/null || true
            done
        done
    fi
    restart_wanted "${roles[@]}"
}

# await_admin_context ADDRESS: waits until the restarted controller has written its address into the admin's context.
await_admin_context() {
    local deadline=$((SECONDS + 60))
    until grep -qF "\"$1:7400\"" "$data/controller/admin.json"; do
        [ "$SECONDS" -lt "$deadline" ] || { print_log controller 15 >&2 && die "the controller does not start at $1; see its log above"; }
        sleep 0.2
    done
}

# move_registry TOKEN NAME NEW OLD...: lets the registry join again, which gives it a certificate for the new address. Its store stays.
# Unless NAME is empty, the registry goes on serving this name.
move_registry() {
    local file=$settings/registry.env deadline=$((SECONDS + 60)) restarts
    lock_machine
    replace_in_option registry advertise "${@:3}"
    [ -z "$2" ] || [ -n "$(read_option registry standby-for)" ] ||
        sed -i --follow-symlinks -E "/^WHARF_REGISTRY_ARGS=/ s/--advertise/--standby-for $2 &/" "$file"
    sed -i --follow-symlinks '/^WHARF_TOKEN=/d' "$file"
    printf '\nWHARF_TOKEN=%s\n' "$1" >>"$file"
    # With the token on the disk, the registry can also join after a reboot.
    sync -f "$file"
    rm -rf "$data/registry/identity"
    systemctl restart wharf-registry
    restarts=$(count_restarts registry)
    until has_joined registry; do
        if [ "$SECONDS" -ge "$deadline" ] || [ "$(count_restarts registry)" -ge $((restarts + 3)) ]; then
            print_log registry 15 >&2
            die "its registry cannot join again; see its log above"
        fi
        sleep 0.2
    done
    sed -i --follow-symlinks '/^WHARF_TOKEN=/d; /^$/d' "$file"
}

forget_former_addresses() { rm -f "$former_addresses"; }
