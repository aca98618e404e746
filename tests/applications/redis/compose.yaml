# The members announce their names, because their addresses change. Their data is in the volume that the image declares.
x-member: &member
  image: ${REGISTRY}/redis:${VERSION}
  restart: always
  volumes: ["./redis.conf:/etc/redis.conf:ro"]
  stop_grace_period: 1m

services:
  one:
    <<: *member
    command: /etc/redis.conf --cluster-announce-ip one
  two:
    <<: *member
    command: /etc/redis.conf --cluster-announce-ip two
  three:
    <<: *member
    command: /etc/redis.conf --cluster-announce-ip three
