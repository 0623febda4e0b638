# podman-compose merges this file with docker-compose.yml by itself, and docker ignores this file.
# podman-compose builds nothing for a service without a container, such as `image`, so node1 builds
# the image instead.
services:
  node1:
    build:
      context: .
      args:
        REVISION: ${NODE_REVISION:-unknown}
