# Keycloak in front of its database, whose password is a file that both read.
services:
  keycloak:
    image: quay.io/keycloak/keycloak:26.3
    command: ["start", "--optimized", "--http-enabled=true", "--hostname-strict=false"]
    environment:
      KC_DB: postgres
      KC_DB_URL: jdbc:postgresql://postgres:5432/keycloak
      KC_DB_USERNAME: keycloak
      KC_BOOTSTRAP_ADMIN_USERNAME: ${KEYCLOAK_ADMIN:-admin}
      JAVA_OPTS_APPEND: "-Djgroups.dns.query=keycloak"
    secrets:
      - source: db_password
        target: /run/secrets/db_password
        uid: "1000"
        gid: "0"
        mode: 0440
    ports:
      - target: 8080
        published: "8080"
        protocol: tcp
        mode: host
    healthcheck:
      test: ["CMD-SHELL", "exec 3<>/dev/tcp/127.0.0.1/9000; echo -e 'GET /health/ready HTTP/1.1\r\nhost: x\r\n\r\n' >&3; grep -q UP <&3"]
      start_period: 40s
      start_interval: 2s
    depends_on:
      postgres: {condition: service_healthy, restart: true}
    deploy:
      replicas: 2
      resources:
        limits: {cpus: '2', memory: 2G}
        reservations: {memory: 1250M}
  postgres:
    image: postgres:17
    environment:
      POSTGRES_DB: keycloak
      POSTGRES_USER: keycloak
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -d keycloak -U keycloak
      interval: 5s
secrets:
  db_password:
    file: ./db-password
volumes:
  data: {}
