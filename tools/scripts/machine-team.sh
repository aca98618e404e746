# Tests how a colleague and CI get in, with the commands of docs/ci.md. test-machines sources this file, and calls each function at
# the step that its comment names.
# shellcheck shell=bash disable=SC2154 # That script sets the variables.

has_own_network() { [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }

# Creates the colleague's computer at SUBNET.50, which no firewall admits. It ends with the test's other jobs.
start_colleague() {
    unshare --net sleep infinity &
    colleague=$!
    wait_until 10 has_own_network "$colleague" || die "the colleague's computer has no network"
    "${on_router[@]}" ip link add to-colleague up master cloud type veth peer name eth0 netns "$colleague"
    as_colleague sh -ec 'ip link set lo up; ip addr add "$1.50/24" dev eth0; ip link set eth0 up; ip route add default via "$1.1"' sh "$subnet"
}

as_colleague() { nsenter --target "$colleague" --net env WHARF_CONFIG_DIR="$work/colleague" "$@"; }

# read_ci_page START: prints the command of the page that begins so.
read_ci_page() { sed -n "s/^    \($1.*\)/\1/p" "$root_dir/docs/ci.md" | grep . || die "docs/ci.md lacks: $1"; }

# count_admitting ADDRESS: prints how many controllers have a rule for it.
count_admitting() { for name in ma mb mc; do list_senders "$name" 7400; done | tr ' ' '\n' | grep -cxF "$1" || true; }

# expect_firewall COMMAND...: the colleague's command must name the firewall within 10 seconds.
expect_firewall() {
    local start=$SECONDS
    refuse "A firewall probably does not admit" as_colleague "$@"
    reject majority
    [ $((SECONDS - start)) -le 10 ] || die "FAILED: $* took $((SECONDS - start)) s"
}

# When ma, mb and mc run controllers at the newest feature level, and the stack shop runs.
test_team() {
    start_colleague
    try_step test_colleague
    kill "$colleague"
}

test_colleague() {
    local token
    wharf user add ann --role deploy:shop >"$work/code" 2>"$work/output" </dev/null || die "FAILED: user add: $(cat "$work/output")"
    expect "wharf user set ann --allow"
    expect "wharf permit add shop .*shop.test.* volume:data"
    expect_firewall wharf auth login --code-file "$work/code"

    token=$(sh -c "$(read_ci_page 'wharf auth token add')" 2>"$work/output" </dev/null) || die "FAILED: token add: $(cat "$work/output")"
    reject warning
    # The stack has a wildcard host and an external volume, which the admin has to allow on purpose.
    expect "To add them: wharf permit add shop"
    succeed sh -c "$(sed -n 's/.*To add them: //p' "$work/output")"
    equals "all controllers admit CI" "$(count_admitting 0.0.0.0/0)" 3
    succeed as_colleague env --chdir "$root_dir/tests/package/project" WHARF_TOKEN="$token" REGISTRY="$subnet.11:5000" \
        sh -c "$(read_ci_page 'wharf apply')"
    reject 'author\.\|route\.limited'
    print_step "ok: CI builds and applies the running stack"

    # The rule for everybody covers Ann, so she gets her own rule only when that rule goes.
    succeed wharf user set ann --allow "$subnet.50"
    succeed sh -c "$(read_ci_page 'wharf auth token rm')"
    equals "the token's rules go, and the user's stay" "$(count_admitting 0.0.0.0/0) $(count_admitting "$subnet.50")" "0 3"
    succeed as_colleague wharf auth login --code-file "$work/code"

    succeed wharf user set ann --allow 203.0.113.0/24
    equals "a range replaces her address" "$(count_admitting "$subnet.50") $(count_admitting 203.0.113.0/24)" "0 3"
    expect_firewall wharf doctor
    # mc now lacks the rule, as a new controller does.
    succeed run_on mc ufw delete allow from 203.0.113.0/24 to any port 7400 proto tcp comment wharf
}

# After a wharf machine add that follows test_team, while mc still has a controller.
test_later_controller() {
    equals "wharf machine add admits users at a controller that lacks their rule" "$(count_rules mc 7400 203.0.113.0/24)" 1
    succeed wharf user rm ann
    equals "the rule goes with its user" "$(count_rules mc 7400 203.0.113.0/24)" 0
}
