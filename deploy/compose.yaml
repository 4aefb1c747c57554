# A three-node cluster on one host, for trying out Tidings:
#   docker compose -f deploy/compose.yaml up --build
x-node: &node
  image: tidings
  # The image is built locally, so never look for it in a registry.
  pull_policy: never
  environment:
    # All nodes use the same list, because a node may be its own seed. Node names default to the hostnames.
    TIDINGS_SEED: node-1,node-2,node-3
  read_only: true
  restart: unless-stopped
  # The agent needs up to eight seconds to drain its services and announce its departure.
  stop_grace_period: 15s

services:
  node-1:
    <<: *node
    # Only one service builds the image, because concurrent builds of the same tag can fail.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    hostname: node-1
    volumes: ["node-1:/var/lib/tidings"]
  node-2:
    <<: *node
    hostname: node-2
    volumes: ["node-2:/var/lib/tidings"]
  node-3:
    <<: *node
    hostname: node-3
    volumes: ["node-3:/var/lib/tidings"]

volumes:
  node-1:
  node-2:
  node-3:
