# Tests wharf machine reboot on ma, mb and mc. test-machines sources this file.
# A machine has its own namespace of processes, so its reboot only ends its systemd-nspawn. This script then starts it again.
# shellcheck shell=bash disable=SC2154,SC2016 # That script sets the variables, and other shells expand the quoted ones.

# Standbys need btrfs and loop devices, whose files systemd-nspawn does not create.
add_standby_devices() {
    local directory=$work/base/etc/systemd/system/wharf-agent.service.d minors
    minors=$(($(cat /sys/module/loop/parameters/max_part 2>/dev/null || echo 0) + 1))
    cat >"$work/base/usr/local/sbin/create-devices" <<TEXT
#!/bin/sh -e
[ ! -e /dev/loop-control ] || exit 0
mknod /dev/btrfs-control c 10 234
for number in \$(seq 0 63); do mknod /dev/loop\$number b 7 \$((number * $minors)); done
mknod /dev/loop-control c 10 237
TEXT
    chmod +x "$work/base/usr/local/sbin/create-devices"
    mkdir -p "$directory"
    printf '[Service]\nExecStartPre=/usr/local/sbin/create-devices\n' >"$directory/devices.conf"
}

# reboot_machines EXIT_CODE ARGUMENT...: runs wharf machine reboot, and starts each machine that reboots. `rebooted` gets their names.
reboot_machines() {
    local expected=$1 client position name process status
    shift
    rebooted=()
    wharf machine reboot --yes --timeout 2m "$@" >"$work/reboot" 2>&1 </dev/null &
    client=$!
    while kill -0 "$client" 2>/dev/null; do
        for position in "${!machines[@]}"; do
            name=${machines[position]} status=0
            process=$(cat "$work/$name.pid")
            ! kill -0 "$process" 2>/dev/null || continue
            wait "$process" || status=$?
            # With this code, systemd-nspawn asks for its restart.
            equals "$name reboots" "$status" 133
            unplug_machine "$name"
            boot_machine "$name" $((11 + position))
            rebooted+=("$name")
        done
        sleep 0.2
    done
    status=0
    wait "$client" || status=$?
    tee "$work/output" <"$work/reboot"
    equals "the exit code of wharf machine reboot $*" "$status" "$expected"
}

read_page() {
    curl --fail --silent --show-error --noproxy '*' --max-time 10 --cacert "$work/routes.pem" --resolve "www.shop.test:443:$1" https://www.shop.test/
}
run_sql() { PGCONNECT_TIMEOUT=2 timeout 10 psql -X -q -A -t -h "$1" -U shop -c "$2" postgres; }
# list_machines PROCESS: prints the machines that run a process with this name.
list_machines() { list_processes "$1" | cut -d : -f 1 | uniq | xargs; }
list_copy_machines() {
    local name
    for name in "${machines[@]}"; do
        ! compgen -G "$work/$name/data/agent/volumes/.standby/*/btrfs.img" >/dev/null || echo "$name"
    done
}
has_ready_standby() { wharf volume ls | grep '(standby, .* old)'; }
list_availabilities() { wharf get nodes -o json | sed -n 's/.*"availability": "\([a-z]*\)".*/\1/p' | sort | xargs; }
count_runs() { for name in "$@"; do run_on "$name" sh -c 'cat /root/runs 2>/dev/null | wc -l'; done | xargs; }

start_site() {
    succeed import_busybox "$subnet.11:5000/busybox:1"
    cat >"$work/site.yaml" <<TEXT
name: site
services:
  web:
    image: $subnet.11:5000/busybox:1
    command: [sh, -c, "echo hello >/www/index.html && exec httpd -f -p 80 -h /www"]
    stop_signal: SIGKILL
    restart: always
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1/"], interval: 5s, start_interval: 200ms, start_period: 30s}
    x-wharf-route: ["*.shop.test:80"]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
  worker:
    image: $subnet.11:5000/busybox:1
    command: [tail, -f, /dev/null]
    stop_signal: SIGKILL
    restart: always
    deploy: {replicas: 3, update_config: {monitor: 1s}}
TEXT
    succeed wharf apply --yes -f "$work/site.yaml"
    wharf certificate authority >"$work/routes.pem"
    check "the site answers" read_page "$subnet.11"
}

start_database() {
    local root=$work/postgres
    cp -a "$test_servers/database" "$root"
    mkdir -p "$root"/{bin,data,etc,tmp}
    chmod 1777 "$root/tmp"
    chown 65534:65534 "$root/data"
    echo 'nobody:x:65534:65534:nobody:/:/bin/false' >"$root/etc/passwd"
    cp "$work/base/bin/busybox" "$root/bin"
    ln -s busybox "$root/bin/sh"
    succeed wharf image import "$root" "$subnet.11:5000/postgres:1" --env PATH=/usr/lib/postgresql/15/bin:/bin
    cat >"$work/shop.yaml" <<TEXT
name: shop
services:
  db:
    image: $subnet.11:5000/postgres:1
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/db ]; then
          initdb --username=shop --auth=trust --no-locale --no-sync /data/db
          echo "host all all all trust" >>/data/db/pg_hba.conf
        fi
        exec postgres -D /data/db -h '*' -k /tmp
    user: "65534:65534"
    restart: always
    stop_signal: SIGINT
    ports: ["5432:5432"]
    x-wharf-allow: [$internet.1]
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, pg_isready, -q, -h, 127.0.0.1], interval: 5s, start_interval: 200ms, start_period: 60s}
    deploy: {update_config: {monitor: 1s}}
volumes:
  data: {x-wharf-standby: {}}
TEXT
    succeed wharf apply --yes -f "$work/shop.yaml"
    check "the database answers" run_sql "$subnet.11" 'CREATE TABLE IF NOT EXISTS orders (id bigint PRIMARY KEY)'
    check "its standby has a copy" has_ready_standby
}

# The job of another team fails, so wharf status fails during all reboots.
start_failing_job() {
    cat >"$work/other.yaml" <<TEXT
name: other
services:
  report:
    image: $subnet.11:5000/busybox:1
    command: ["false"]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
TEXT
    succeed wharf apply --yes --detach -f "$work/other.yaml"
    check "the cluster has an unrelated problem" has_problem other/report
}

# watch_health ADDRESS: keeps a file in $work/healthy while the node passes the health check of docs/dns.md.
watch_health() {
    until [ -e "$work/enough" ]; do
        if curl --fail --silent --noproxy '*' --max-time 5 --output /dev/null "http://$1/.well-known/wharf/health"; then
            touch "$work/healthy/$1"
        else
            rm -f "$work/healthy/$1"
        fi
        sleep 1
    done
}
choose_node() { find "$work/healthy" -type f -printf '%f\n' | shuf -n 1; }
are_all_healthy() { [ "$(find "$work/healthy" -type f | wc -l)" = "${#machines[@]}" ]; }

send_reads() {
    local address
    until [ -e "$work/enough" ]; do
        address=$(choose_node)
        read_page "$address" 2>&1 | xargs -d '\n' || echo "failed through $address at $(date +%T)"
        sleep 0.2
    done
}

# Prints the time and the id of each order. A confirmed one also has the start time of the server that has taken it.
send_orders() {
    local id=0 server
    until [ -e "$work/enough" ]; do
        id=$((id + 1))
        server=$(run_sql "$(choose_node)" "INSERT INTO orders VALUES ($id) RETURNING extract(epoch FROM pg_postmaster_start_time())") || server=
        echo "$(date +%s%3N) $id $server"
        sleep 0.1
    done
}

start_visitors() {
    local address
    mkdir "$work/healthy"
    visitors=()
    for address in "${addresses[@]:0:3}"; do
        check "$address serves the site" read_page "$address"
        check "$address leads to the database" run_sql "$address" 'SELECT 1'
        watch_health "$address" &
        visitors+=($!)
    done
    check "the load balancer uses all nodes" are_all_healthy
    send_reads >"$work/reads" &
    visitors+=($!)
    send_orders >"$work/orders" 2>"$work/order-errors" &
    visitors+=($!)
}

check_visitors() {
    local failed lost absences longest
    touch "$work/enough"
    wait "${visitors[@]}"
    failed=$(grep -c ^failed "$work/reads" || true)
    run_sql "$subnet.11" 'SELECT id FROM orders' | sort >"$work/stored"
    awk 'NF == 3 { print $2 }' "$work/orders" | sort >"$work/confirmed"
    lost=$(comm -23 "$work/confirmed" "$work/stored" | wc -l)
    # An absence lies between two confirmed orders. In it, an order has failed, or the server has changed.
    read -r absences longest < <(awk '
        NF < 3 { has_failed = 1; next }
        has_failed || (server != "" && server != $3) { count++; if (last && $1 - last > longest) longest = $1 - last }
        { last = $1; server = $3; has_failed = 0 }
        END { print count + has_failed, longest + 0 }' "$work/orders")
    print_step "failed reads: $failed of $(grep -c -e ^hello -e ^failed "$work/reads")"
    print_step "lost rows: $lost of $(wc -l <"$work/confirmed") confirmed ones"
    print_step "absences of the database: $absences, the longest $longest ms"
    uniq -c "$work/order-errors" | head -n 20
    equals "no read has failed" "$(sort -u "$work/reads")" hello
    equals "no confirmed row is lost" "$lost" 0
    equals "the database was away once" "$absences" 1
    # An idle computer takes less than 5 seconds. This limit is for a busy one, and is still below the time of a failover.
    [ "$longest" -lt 15000 ] || die "FAILED: the database was away for $longest ms"
}

test_single_server() {
    succeed wharf machine add ma --from "$work/1.0.2" --yes
    start_site
    succeed wharf machine reboot --all --if-needed
    expect "nothing to do"
    reboot_machines 0 ma
    expect "site/web is away during the reboot: no other node accepts tasks"
    equals "a single server reboots, and runs its replicas when the command ends" "${rebooted[*]} $(list_machines httpd)" "ma ma"
    check "its site answers" read_page "$subnet.11"
}

test_patching() {
    local writer standby copies
    succeed wharf machine add mb mc --controllers 3 --from "$work/1.0.2" --yes
    start_database
    start_failing_job
    writer=$(list_machines postgres) copies=$(list_copy_machines)
    standby=$(grep -vx "$writer" <<<"$copies")
    run_on mc touch /run/reboot-required
    check "status names the machine that needs a reboot" status_says 'mc needs a reboot'

    start_visitors
    reboot_machines 0 --all --if-needed --run 'touch /run/reboot-required'
    check_visitors
    expect "volume shop_data changes to its standby $standby\$"
    expect "shop/db will have no replica for a moment"
    expect "handing the leadership over"
    equals "each machine has rebooted once" "$(printf '%s\n' "${rebooted[@]}" | sort | xargs)" "ma mb mc"
    equals "the database runs on its former standby" "$(list_machines postgres)" "$standby"
    equals "no other machine has got a copy" "$(list_copy_machines)" "$copies"
    equals "the replicas are spread again" "$(list_machines tail)" "ma mb mc"
    equals "all nodes are active" "$(list_availabilities)" "active active active"
    check "the notice has ended" status_omits 'needs\? a reboot'
}

test_continuation() {
    local order cordoned command=(--all --if-needed --run 'echo >>/root/runs; [ ! -e /root/broken ] || { echo no mirror; exit 7; }')
    cordoned=$(printf '%s\n' "${machines[@]}" | grep -vxF "$(list_copy_machines)")
    succeed wharf node cordon "$cordoned"
    succeed wharf machine reboot --dry-run "${command[@]}"
    expect "$cordoned: .*leave it cordoned"
    mapfile -t order < <(sed -n 's/^[0-9]\. \(m.\): .*/\1/p' "$work/output")
    run_on "${order[1]}" touch /root/broken /run/reboot-required

    reboot_machines 1 "${command[@]}"
    expect "${order[1]}: the command of --run has failed with exit code 7"
    expect "| no mirror"
    equals "a failure stops the command before the next machine" "$(count_runs "${order[@]}") ${#rebooted[@]}" "1 1 0 0"
    check "the machine stays drained" count nodes '"availability": "drained"' 1

    run_on "${order[1]}" rm /root/broken
    reboot_machines 0 "${command[@]}"
    expect "${order[0]} is done already"
    reject "cannot move"
    equals "a repetition continues, and reboots only where that is needed" "$(count_runs "${order[@]}") ${rebooted[*]}" "1 2 1 ${order[1]}"
    equals "one node is not active" "$(list_availabilities)" "active active cordoned"
    check "it is the cordoned one" sh -c 'wharf get nodes "$1" -o json | grep "\"availability\": \"cordoned\""' sh "$cordoned"
    check "no label remains" count nodes wharf.reboot 0
    succeed wharf machine reboot --dry-run "${command[@]}"
    reject "done already"
}
