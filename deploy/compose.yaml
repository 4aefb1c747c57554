# A three-node cluster on one host, for trying out Tidings. See docs/containers.md.
#   docker compose -f deploy/compose.yaml up --build
#
# The API has no token, so every container on this network and every user of this host can write. To require one,
# set TIDINGS_API_TOKEN_FOR to `all`, uncomment the three other settings that mention the token, and create a token file
# that the image's user can read:
#   export TOKEN_FILE=/etc/tidings/compose-token
#   openssl rand -hex 32 | sudo install -D -m 400 -o 10001 /dev/stdin "$TOKEN_FILE"
#secrets: {token: {file: "${TOKEN_FILE}"}}

x-image: &image
  image: tidings
  # The image is built locally, so never look for it in a registry.
  pull_policy: never
  read_only: true

x-node: &node
  <<: *image
  depends_on:
    generate-key: {condition: service_completed_successfully}
  environment:
    # Shared keys are stored under this name, so an existing installation must keep the name that it has.
    TIDINGS_CLUSTER: compose-trial
    TIDINGS_KEY_FILE: /etc/tidings/keys
    # All nodes use the same list, because a node may be its own seed. Node names default to the hostnames.
    TIDINGS_SEED: node-1,node-2,node-3
    # Commands inside the container use the socket, which needs no token. Other containers use the port.
    TIDINGS_API: unix:/var/lib/tidings/api.sock,0.0.0.0:8435
    TIDINGS_API_HOST: node-1,node-2,node-3
    # Applications outlive their agent's container, so replacing it must not take them out of lookups.
    TIDINGS_LEAVE_ON_TERMINATE: "off"
    TIDINGS_API_TOKEN_FOR: none
    #TIDINGS_API_TOKEN_FILE: /run/secrets/token
  #secrets: [token]
  restart: unless-stopped
  # The agent needs up to nine seconds to stop.
  stop_grace_period: 15s

services:
  # Generates the cluster's encryption key at the first start, and exits.
  generate-key:
    <<: *image
    # Only one service builds the image, because concurrent builds of the same tag can fail.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint: [sh, -c, "test -s keys || tidings keyring generate >keys"]
    # A new volume that is mounted here belongs to the image's user.
    working_dir: /var/lib/tidings
    volumes: ["keys:/var/lib/tidings"]
    network_mode: none
    healthcheck: {disable: true}
  node-1:
    <<: *node
    hostname: node-1
    # The web page and the API, for this host only.
    ports: ["127.0.0.1:8435:8435"]
    volumes: ["node-1:/var/lib/tidings", "keys:/etc/tidings:ro"]
  node-2:
    <<: *node
    hostname: node-2
    volumes: ["node-2:/var/lib/tidings", "keys:/etc/tidings:ro"]
  node-3:
    <<: *node
    hostname: node-3
    volumes: ["node-3:/var/lib/tidings", "keys:/etc/tidings:ro"]

volumes:
  keys:
  node-1:
  node-2:
  node-3:
