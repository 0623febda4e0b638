FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends patroni python3-etcd postgresql curl \
 && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/* \
 && ln -s /usr/lib/postgresql/*/bin /postgresql
COPY patroni.yml /
USER postgres
ENV PATH=/postgresql:$PATH
CMD ["patroni", "/patroni.yml"]
