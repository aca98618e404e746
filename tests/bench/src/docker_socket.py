"""Creates, starts and removes containers with docker-py, and prints the seconds of each step as JSON.

Arguments: image, number of containers, and "keep" to only create them.
"""

import json
import sys
import time

import docker

image, count = sys.argv[1], int(sys.argv[2])
client = docker.from_env(timeout=120)
times = {}


def measure(step, action, items):
    started = time.monotonic()
    results = [action(item) for item in items]
    times[step] = time.monotonic() - started
    return results


containers = measure("create", lambda _: client.containers.create(image, ["sleep", "1000000"]), range(count))
if "keep" not in sys.argv[3:]:
    measure("start", lambda container: container.start(), containers)
    measure("remove", lambda container: container.remove(force=True), containers)
print(json.dumps(times))
