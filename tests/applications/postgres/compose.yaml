services:
  db:
    image: ${REGISTRY}/postgres:${VERSION}
    command: postgres -c shared_buffers=8MB -c max_connections=20
    restart: always
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD: correct-horse
    ports: ["5432:5432"]
    x-wharf-allow: [10.88.0.0/16]
    volumes:
      - data:/var/lib/postgresql/data
      - ./schema.sql:/etc/postgresql/schema.sql:ro
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      start_period: 5m
      start_interval: 1s
    stop_grace_period: 1m
volumes:
  data:
