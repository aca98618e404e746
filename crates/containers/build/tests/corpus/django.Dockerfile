FROM python:3.11-bullseye
LABEL maintainer="team@example.com" \
      org.opencontainers.image.title="Shop" \
      org.opencontainers.image.description="A shop, \
with a long description"
ENV PYTHONUNBUFFERED 1
RUN apt-get update && apt-get install -y --no-install-recommends \
    # for psycopg
    libpq-dev \

    gettext \
 && rm -rf /var/lib/apt/lists/*
COPY requirements/*.txt /tmp/requirements/
RUN pip install --no-cache-dir -r /tmp/requirements/production.txt
COPY --chmod=755 ./compose/entrypoint /entrypoint
RUN sed -i 's/\r$//g' /entrypoint
WORKDIR /srv
VOLUME ["/srv/media", "/srv/static"]
HEALTHCHECK --interval=30s --timeout=3s --start-period=5s --retries=3 \
  CMD curl -f http://localhost:8000/health || exit 1
ENTRYPOINT ["/entrypoint"]
