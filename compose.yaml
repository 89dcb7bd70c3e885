# A cluster of three nodes on one machine: `make up`, then `docker compose run --rm client status`, then `make down`.
#
# Programs on this machine reach it at tcp://127.0.0.1:7411,tcp://127.0.0.1:7421,tcp://127.0.0.1:7431. Of each node two
# ports are published: the one for clients, and four above it the event feed. LESSOR_PORTS=81 makes them 8111, 8121 and
# 8131. The service `client` is the command inside the nodes' network, where they are node1, node2 and so on.
#
# `make up NODES=5` turns on the profile `five` and tells the nodes of the two members more.
#
# A node that lost its volume waits without a vote: `docker compose run --rm client member replace 2` admits it again.

x-node: &node
  image: ${LESSOR_IMAGE:-lessor:latest}
  build:
    context: .
    network: host # pip reaches a package index wherever this machine does
  restart: unless-stopped # a node in doubt ends itself, and counts on being started again
  init: true # hands signals on, and reaps what is left behind
  stop_grace_period: 5s

x-endpoints: &endpoints
  LESSOR_ENDPOINTS: tcp://node1:7411,tcp://node2:7411,tcp://node3:7411

x-environment: &environment
  <<: *endpoints # for `docker compose exec node1 lessor ...`
  LESSOR_JOIN: "yes" # on an empty volume, wait for `init`, or to be replaced
  LESSOR_CLUSTER: 1=tcp://node1:7411,2=tcp://node2:7411,3=tcp://node3:7411${LESSOR_MORE_MEMBERS:-}
  LESSOR_DATA: /data
  LESSOR_BIND: 0.0.0.0

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      LESSOR_NODE_ID: 1
    ports: ["127.0.0.1:${LESSOR_PORTS:-74}11:7411", "127.0.0.1:${LESSOR_PORTS:-74}15:7415"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    environment:
      <<: *environment
      LESSOR_NODE_ID: 2
    ports: ["127.0.0.1:${LESSOR_PORTS:-74}21:7411", "127.0.0.1:${LESSOR_PORTS:-74}25:7415"]
    volumes: ["node2:/data"]

  node3:
    <<: *node
    environment:
      <<: *environment
      LESSOR_NODE_ID: 3
    ports: ["127.0.0.1:${LESSOR_PORTS:-74}31:7411", "127.0.0.1:${LESSOR_PORTS:-74}35:7415"]
    volumes: ["node3:/data"]

  node4:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      LESSOR_NODE_ID: 4
    ports: ["127.0.0.1:${LESSOR_PORTS:-74}41:7411", "127.0.0.1:${LESSOR_PORTS:-74}45:7415"]
    volumes: ["node4:/data"]

  node5:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      LESSOR_NODE_ID: 5
    ports: ["127.0.0.1:${LESSOR_PORTS:-74}51:7411", "127.0.0.1:${LESSOR_PORTS:-74}55:7415"]
    volumes: ["node5:/data"]

  init: # founds the cluster and ends. If the cluster exists, it changes nothing
    <<: *node
    restart: "no"
    depends_on:
      node1: {condition: service_started}
      node2: {condition: service_started}
      node3: {condition: service_started}
    environment: *endpoints
    healthcheck:
      disable: true
    command: ["init", "--request-timeout", "2m"]

  client:
    <<: *node
    profiles: [client] # started by `run`, not by `up`
    restart: "no"
    environment: *endpoints
    healthcheck:
      disable: true
    command: ["status"]

# `down --volumes` ends the cluster: the next `up` founds a new one, whose fencing tokens start again.
volumes:
  node1:
  node2:
  node3:
  node4:
  node5:
