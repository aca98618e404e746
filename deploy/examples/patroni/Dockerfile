FROM debian:12-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends postgresql-15 patroni python3-etcd etcd-server etcd-client \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o nobody /data
ENV PATH=/usr/lib/postgresql/15/bin:$PATH
