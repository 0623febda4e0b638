FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends redis-server redis-sentinel python3-redis \
 && rm -rf /var/lib/apt/lists/*
COPY --chown=redis sentinel.conf /var/lib/redis/
USER redis
WORKDIR /var/lib/redis
