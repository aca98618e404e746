services:
  a:
    image: x
    restart: always
    deploy:
      mode: global
      replicas: 3
      placement:
        max_replicas_per_node: 2
        constraints: [node.rule==manager, node.hostnam==a, "node.labels.x", "node.id=="]
        preferences: [{spread: rack}, {}]
        x-wharf-strategy: binpak
      rollback_config: {failure_action: rollback}
  b:
    image: x
    mem_limit: 64m
    deploy:
      mode: replicatedjob
      resources:
        limits: {memory: 128m, cpus: 1}
        reservations: {memory: 1g, cpus: 2}
  c:
    image: x
    restart: unless-stopped
    deploy:
      mode: replicated-job
      update_config: {}
      replicas: -1
