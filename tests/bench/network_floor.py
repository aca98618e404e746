"""Measures what the kernel needs for the networks of `wharf-bench agents`, without Wharf.

    sudo unshare --mount --net python3 tests/bench/network_floor.py [NODES]

In a network namespace for each node, iproute2 creates the link of a container and two tunnels, with the entries that an agent adds
for each peer. The packet filter is left out, so the result is a lower bound.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

INGRESS, DEFAULT = 1, 2


def list_commands(node, nodes):
    """Returns the input for ip and for bridge."""
    ip = [f"netns add task{node}", f"link add task up type veth peer name eth0 netns task{node}"]
    bridge = []
    for network in (INGRESS, DEFAULT):
        link = f"vx{network}"
        ip.append(f"link add {link} up type vxlan id {network} dstport 4789 nolearning")
        ip.append(f"address add 10.{network}.{node}.0/32 dev {link}")
        for peer in nodes:
            if peer == node:
                continue
            gateway, hardware = f"10.{network}.{peer}.0", f"02:00:00:00:{network:02x}:{peer:02x}"
            bridge.append(f"fdb replace {hardware} dev {link} dst 10.0.0.{peer}")
            ip.append(f"neighbour replace {gateway} dev {link} lladdr {hardware}")
            ip.append(f"route replace {gateway}/24 via {gateway} dev {link} onlink")
            if network == INGRESS:
                ip.append(f"route replace default via {gateway} dev {link} onlink table {1000 + peer}")
                ip.append(f"rule add fwmark {peer} table {1000 + peer} priority 100")
    return {"ip": "\n".join(ip), "bridge": "\n".join(bridge)}


def configure(node, commands):
    for program, lines in commands.items():
        subprocess.run(["nsenter", f"--net=/run/netns/node{node}", program, "-batch", "-"], input=lines, text=True, check=True)


def main():
    nodes = range(1, 1 + (int(sys.argv[1]) if len(sys.argv) > 1 else 120))
    # The namespaces then end with this process.
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "tmpfs", "/run/netns"], check=True)
    for node in nodes:
        subprocess.run(["ip", "netns", "add", f"node{node}"], check=True)
    commands = [list_commands(node, nodes) for node in nodes]
    start = time.monotonic()
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(configure, nodes, commands))
    print(f"networks of {len(nodes)} nodes: {time.monotonic() - start:.1f} s")


main()
