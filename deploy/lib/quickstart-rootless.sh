# The quickstart for ordinary users. deploy/quickstart sources this file, which replaces some of its paths and functions. This
# machine is the only host, so there is one controller and one agent.
# shellcheck shell=bash disable=SC2154 # deploy/quickstart sets the variables.

state="${XDG_DATA_HOME:-$HOME/.local/share}/wharf-quickstart"
run="${XDG_RUNTIME_DIR:-/tmp/wharf-$(id -u)}/wharf-qs"
address=127.0.0.1
if ! command -v pasta >/dev/null && command -v slirp4netns >/dev/null; then
    # With slirp4netns, containers cannot reach the loopback address of this machine, so its address in the network is used.
    # 192.0.2.1 stands for any address outside; no packet is sent there.
    address=$(ip -4 route get 192.0.2.1 | sed -n 's/.* src \([0-9.]*\).*/\1/p')
fi
image="$address:5000/busybox:latest"

up() {
    check_host_for_cluster
    [ -n "${WHARF_BIN_DIR:-}" ] || provide_quick_programs
    mkdir -p "$state" "$run" "$context_dir"
    chmod 700 "$state" "$run"

    print_step "Starting a controller, a registry and a rootless agent on $address"
    start_program c1 wharf-controller --bootstrap --name c1 --listen "$address:7400" --advertise "$address:7400" \
        --data-dir "$state/c1" --admin-context "$state/admin.json"
    wait_until 30 test -s "$state/admin.json" || fail_with_log c1 "the controller did not start"
    [ -s "$context" ] || add_context
    wait_until 30 wharf get controllers || fail_with_log c1 "the controller does not respond"
    "$bin/wharf" context set quickstart --registry "$address:5000" >/dev/null
    WHARF_TOKEN=$(wharf token show --role registry) start_program registry wharf-registry --join "$address:7400" \
        --listen "$address:5000" --advertise "$address" --data-dir "$state/registry"
    WHARF_TOKEN=$(wharf token show --role agent) start_program a1 wharf-agent --rootless --join "$address:7400" --name a1 \
        --data-dir "$state/a1" --run-dir "$run/a1"
    wait_until 60 has_matches nodes '"state": "ready"' 1 || fail_with_log a1 "the agent did not become ready"
    wait_until 30 curl -sk -o /dev/null "https://$address:5000/v2/" || fail_with_log registry "the registry does not respond"

    print_step "Warnings of the agent about features that this machine lacks"
    grep WARN "$state/a1.log" | sed 's/\x1b\[[0-9;]*m//g; s/^.*WARN [a-z_:]*: /  /' | sort -u || echo "  none"

    # The cluster's endpoint of Docker's API stores images that are built or loaded in the cache registry.
    wharf registry set "$address:5000" --cache >/dev/null

    print_step "Importing this machine's busybox as the image $image"
    import_busybox "$image"
    # The warnings above say what a network for containers needs.
    if has_matches nodes '"host_network_only": true' 1; then
        print_step "Applying deploy/examples/host-network.yaml: containers use this machine's network"
        HELLO_IMAGE=$image wharf apply --yes -f "$root_dir/deploy/examples/host-network.yaml"
        show_cluster "${HELLO_PORT:-28080}"
        return
    fi
    print_step "Applying deploy/examples/hello.yaml without resource limits, which need cgroups"
    sed '/resources:/d; /limits:/d; /reservations:/d' "$root_dir/deploy/examples/hello.yaml" >"$state/hello.yaml"
    HELLO_IMAGE=$image wharf apply --yes -f "$state/hello.yaml"
    show_cluster
}

# show_cluster [PORT]: prints what runs, and requests a page from the example. PORT is that of a service in this machine's network.
show_cluster() {
    local port=${1:-}
    echo; wharf get services
    echo; wharf get tasks
    [ -n "$port" ] || port=$(wharf get tasks --service hello/web -o wide | sed -n 's/.* \([0-9]\{2,5\}\)->8080.*/\1/p' | head -n 1)
    [ -n "$port" ] || die "no replica has a port"
    echo; print_step "curl http://127.0.0.1:$port/   (a replica)"
    curl -sf --max-time 5 "http://127.0.0.1:$port/" || die "the replica does not respond"
    cat <<TEXT

The cluster is running. Try:
  export PATH=$bin:\$PATH
  wharf get tasks -w                          watch the tasks; keep this open in a second terminal
  wharf exec -it hello/web.1 sh               open a shell in a container
  docker -H unix://$run/a1/docker.sock ps     show the containers with docker
  kill -9 \$(cat $run/a1.pid)      kill the agent: its containers keep running
  deploy/quickstart                           start the killed programs again
  deploy/quickstart down                      remove the cluster
With root, deploy/quickstart starts three controllers, which survive the loss of one, and three agents.
TEXT
}

down() {
    print_step "Stopping the cluster"
    stop_process a1 wharf-agent
    if [ -d "$state/a1" ]; then
        WHARF_LOG=$reset_log "$bin/wharf-agent" --rootless reset --yes --delete-volumes --data-dir "$state/a1" --run-dir "$run/a1" ||
            die "cannot reset the agent; its data is still in $state/a1"
    fi
    stop_process registry wharf-registry
    stop_process c1 wharf-controller
    "$bin/wharf" context rm quickstart --yes >/dev/null 2>&1 || true
    rm -rf "$context" "$state" "$run"
}
