# Checks what needs systemd: a second run of wharf-setup, sockets that outlive the agent, and the shutdown of a machine.
# tools/scripts/test-package sources this file when the machines one and two are nodes. Afterwards, they run the same services as before.
# shellcheck shell=bash disable=SC2154 # That script sets the variables.

# list_tasks SERVICE: prints the node and the state of each task that has not ended, such as "two:running".
list_tasks() {
    run_on one wharf get tasks --service "$1" -o json |
        python3 -c 'import json, sys; print(*sorted(task.get("node", "") + ":" + task["state"] for task in json.load(sys.stdin)))'
}
has_tasks() {
    local tasks
    tasks=$(list_tasks "$1") && echo "$1 has these tasks: $tasks" && [ "$tasks" = "$2" ]
}
prints_on() {
    local output
    output=$(run_on "$1" "${@:3}") && echo "$output" && grep -q "$2" <<<"$output"
}
has_stopped() { cat "$work/two/root/var/log/stops" && [ "$(xargs <"$work/two/root/var/log/stops")" = "$1" ]; }
is_off() { [ ! -e "/proc/$(cat "$work/$1.pid")/exe" ]; }
list_sockets() { run_on two stat -c %i /run/wharf/docker.sock /run/wharf/cluster.sock; }

# apply_on_two: applies the stack on standard input, and starts its tasks on the second machine.
apply_on_two() {
    run_on one sh -ec 'cat >/root/stack.yaml; wharf node cordon one; wharf apply --yes -f /root/stack.yaml; wharf node activate one' \
        >"$work/output" 2>&1 || die "cannot apply a stack: $(cat "$work/output")"
}

# Starts the second machine with its disk, and with a network that has nothing of its previous run.
boot_two_again() {
    "${on_router[@]}" ip link del to-two
    ip netns del "$bridge-two"
    umount --recursive "$work/two/root"
    boot_machine two 12
}

run_on one sh -c 'echo "# of the admin" >>/etc/wharf/agent.env'
settings=$(run_on one sh -c 'cat /etc/wharf/*.env')
# As on RHEL with the archive, there is no busybox, and the programs are not in the path of sudo.
run_on one sh -ec 'mkdir -p /opt/bin && ln -s /usr/share /opt && cp /usr/sbin/wharf-setup /opt/bin
    mv /usr/bin/wharf /opt/bin && mv /usr/bin/busybox /root
    SUDO_USER=ann /opt/bin/wharf-setup
    mv /opt/bin/wharf /root/busybox /usr/bin' >"$work/output" 2>&1 || die "wharf-setup fails the second time: $(cat "$work/output")"
check "wharf-setup leaves out the example without busybox" output_contains "Leaving out the example"
check "a second wharf-setup keeps the settings" test "$(run_on one sh -c 'cat /etc/wharf/*.env')" = "$settings"
check "the user of sudo gets a context" run_on one runuser -u ann -- wharf get nodes

# The programs note their stop signal, and ignore those of systemd. The hook of web lasts until this test ends it.
apply_on_two <<YAML
name: night
x-program: &program
  image: $subnet.11:5000/busybox:latest
  command: [sh, -c, 'trap "" TERM HUP; trap "echo \$\$NAME >>/log/stops; exit" USR1; sleep 1d & wait']
  stop_signal: SIGUSR1
  stop_grace_period: 2m
  restart: always
services:
  front: {<<: *program, volumes: [{type: tmpfs, target: /log}]}
  db: {<<: *program, environment: {NAME: db}, volumes: [/var/log:/log, data:/data]}
  web:
    <<: *program
    environment: {NAME: web}
    volumes: [/var/log:/log, data:/data]
    depends_on: [db]
    pre_stop: [{command: [sh, -c, 'echo hook >>/log/stops; until [ -e /log/go ]; do sleep 0.1; done']}]
volumes: {data: }
YAML

programs=$(run_on two pgrep -f '^sleep 1d')
sockets=$(list_sockets)
run_on two systemctl restart wharf-agent
check "the restarted agent answers" run_on two curl -sf --unix-socket /run/wharf/docker.sock http://docker/_ping
# systemd starts the next agent a second later, so this client connects while there is none.
run_on two sh -c 'systemctl kill --kill-who=main --signal=KILL wharf-agent
    curl -sSf --max-time 60 --unix-socket /run/wharf/docker.sock http://docker/_ping' >/dev/null ||
    die "FAILED: a client waits for an agent that was killed"
check "both sockets outlive the agent" test "$(list_sockets)" = "$sockets"
check "a restart of the agent stops no container" test "$(run_on two pgrep -f '^sleep 1d')" = "$programs"
check "the node is ready again" has_nodes 2

run_on two systemctl poweroff --no-block
check "the node is shown as shutting down" prints_on one 'two .*shutting down' wharf get nodes
check "another node takes over a task" has_tasks night/front one:running
check "a service runs while one that depends on it stops" has_stopped hook
touch "$work/two/root/var/log/go"
check "the machine is off" is_off two
check "containers stop with their hooks and signals, in order" has_stopped "hook web db"
check "a task waits for the node of its volume" has_tasks night/db :pending

# The next shutdown has less time than a container wants.
sed -i '/^WHARF_AGENT_ARGS=/s/$/ --shutdown-seconds 2/' "$work/two/root/etc/wharf/agent.env"
boot_two_again
check "the task starts when its node is back" has_tasks night/db two:running
check "so does the one that depends on it" has_tasks night/web two:running
check "the task that was taken over stays where it is" has_tasks night/front one:running
check "its old container does not start" prints_on two '^2$' pgrep -cf '^sleep 1d'
rm "$work/two/root/var/log/go"
run_on two systemctl poweroff --no-block
check "a container cannot delay the shutdown beyond --shutdown-seconds" is_off two

sed -i 's/ --shutdown-seconds 2//' "$work/two/root/etc/wharf/agent.env"
touch "$work/two/root/var/log/go"
boot_two_again
check "the machine is a node again" has_nodes 2
run_on one wharf rm night --volumes --yes >"$work/output" 2>&1 || die "cannot remove a stack: $(cat "$work/output")"
