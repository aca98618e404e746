name: empty
volumes: {a: {}}
