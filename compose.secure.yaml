# Encrypts the cluster in compose.yaml. `make up SECURE=1` uses both files, and keeps its secret in compose.secret.

x-secure: &secure
  environment:
    LESSOR_SECRET: ${LESSOR_SECRET:?run make up SECURE=1, which prints how to set it}
    LESSOR_INSECURE: "no"

services:
  node1: *secure
  node2: *secure
  node3: *secure
  node4: *secure
  node5: *secure
  init: *secure
  client: *secure
