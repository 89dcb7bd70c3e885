# compose.yaml for a new cluster, as in docs/operations/cluster.md. It requires the secret, and names the container and the
# volume as the guide's single server does, so that one can grow into a cluster.
#
# Do not switch to this file from compose.yaml: the node would get a different, empty volume.
services:
  lessor:
    extends: {file: compose.yaml, service: lessor}
    container_name: lessor
    environment:
      LESSOR_SECRET: ${LESSOR_SECRET:?set it to the secret of the cluster}

# Keep this volume. A node that loses it does not vote until it is replaced.
volumes:
  data:
    name: lessor
