# Three nodes on one machine, from the image that `make package` builds:
#
#   docker load --input target/package/chancery-*-image.tar
#
# docs/operations/kubernetes-and-compose.md explains how to form a cluster from them. The `operator` service runs the
# operator's commands, and is the only one with the root CA's private key. To use three machines, run one node on each,
# under a name that the other machines can resolve.
name: chancery

x-node: &node
  image: chancery:${CHANCERY_VERSION:-0.12.0}
  restart: on-failure
  # Must exceed the node's `drain_seconds`.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    core: 0
    nofile: 1048576

services:
  node-1:
    <<: *node
    ports: ["7411:7411"]
    volumes: ["node-1:/var/lib/chancery"]
  node-2:
    <<: *node
    ports: ["7421:7411"]
    volumes: ["node-2:/var/lib/chancery"]
  node-3:
    <<: *node
    ports: ["7431:7411"]
    volumes: ["node-3:/var/lib/chancery"]

  operator:
    <<: *node
    profiles: [operator]
    restart: "no"
    environment:
      CHANCERY_PROFILE: /var/lib/chancery/profile
    volumes:
      - operator:/var/lib/chancery
      - node-1:/nodes/node-1
      - node-2:/nodes/node-2
      - node-3:/nodes/node-3

volumes:
  node-1:
  node-2:
  node-3:
  operator:
