# A three-node cluster on one host, for trying out Tidings. See docs/containers.md.
#   docker compose -f deploy/compose.yaml up --build
#
# The API has no token, so every container on this network and every user of this host can write. To require one,
# uncomment the three settings below that mention it, and create a token file that the image's user can read:
#   export TOKEN_FILE=/etc/tidings/compose-token
#   openssl rand -hex 32 | sudo install -D -m 400 -o 10001 /dev/stdin "$TOKEN_FILE"
#secrets: {token: {file: "${TOKEN_FILE}"}}

x-node: &node
  image: tidings
  # The image is built locally, so never look for it in a registry.
  pull_policy: never
  environment:
    # Give each installation its own name. Shared keys are stored under this name, so keep it afterwards.
    TIDINGS_CLUSTER: compose-trial
    # All nodes use the same list, because a node may be its own seed. Node names default to the hostnames.
    TIDINGS_SEED: node-1,node-2,node-3
    # Commands inside the container use the socket, which needs no token. Other containers use the port.
    TIDINGS_API: unix:/var/lib/tidings/api.sock,0.0.0.0:8435
    TIDINGS_API_HOST: node-1,node-2,node-3
    # Applications outlive their agent's container, so replacing it must not take them out of lookups.
    TIDINGS_LEAVE_ON_TERMINATE: "off"
    #TIDINGS_API_TOKEN_FILE: /run/secrets/token
  #secrets: [token]
  read_only: true
  restart: unless-stopped
  # The agent needs up to nine seconds to stop.
  stop_grace_period: 15s

services:
  node-1:
    <<: *node
    # Only one service builds the image, because concurrent builds of the same tag can fail.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    hostname: node-1
    # The web page and the API, for this host only.
    ports: ["127.0.0.1:8435:8435"]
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
