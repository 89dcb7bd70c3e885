# Enables keys for the cluster in compose.yaml. `make up SECURE=1` uses both files.
#
# All containers share one volume of keys. On separate hosts, give each node only its own key; see docs/security.md.

x-secure: &secure
  environment:
    LESSOR_KEYS: /keys
    LESSOR_KEY: /keys/client.key # for commands inside the containers
  volumes: ["keys:/keys"]
  depends_on:
    keys:
      condition: service_completed_successfully

services:
  keys: # generates the keys once; the client's public key is written last
    image: ${LESSOR_IMAGE:-lessor:latest}
    build:
      context: .
      network: host
    restart: "no"
    healthcheck:
      disable: true
    volumes: ["keys:/keys"]
    entrypoint: ["sh", "-c"]
    command:
      - test -e /keys/client.pub || lessor keys new --replace --keys /keys service node-1 node-2 node-3 node-4 node-5 client

  node1: *secure
  node2: *secure
  node3: *secure
  node4: *secure
  node5: *secure
  init: *secure
  client: *secure

volumes:
  keys:
