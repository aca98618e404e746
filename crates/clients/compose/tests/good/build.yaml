# An application that builds its images, in the shape of many web projects.
name: app
services:
  web:
    build:
      context: ./web
      dockerfile: docker/Dockerfile
      target: production
      args: {NODE_VERSION: 22, EMPTY: }
      labels: [org.opencontainers.image.source=https://example.com/app]
      tags: ["app-web:latest"]
      secrets:
        - npm_token
        - {source: sentry, target: sentry_token}
      pull: true
      additional_contexts: {shared: ../shared, base: "docker-image://alpine:3.20", api: "service:api"}
      network: host
      extra_hosts: ["registry.internal:10.0.0.5"]
      shm_size: 128m
      ulimits: {nofile: {soft: 1024, hard: 2048}}
      cache_from: ["type=registry,ref=registry.example.com/app/cache:web", "app-web:latest"]
      cache_to: ["type=registry,ref=registry.example.com/app/cache:web,mode=max"]
      platforms: [linux/amd64]
    ports: ["3000:3000"]
    depends_on: [api]
  api:
    build: ./api
    command: ["./manage.py", "runserver", "0.0.0.0:8000"]
    environment:
      DATABASE_URL: postgres://app:app@db/app
  tools:
    image: tools:dev
    profiles: [tools]
    build:
      no_cache: true
      dockerfile_inline: |
        FROM alpine
        RUN apk add --no-cache curl
  docs:
    build: {context: "git@example.com:app/docs.git#v1:site", ssh: [default, deploy=./deploy-key]}
  db:
    image: postgres:17-alpine
    environment: {POSTGRES_USER: app, POSTGRES_PASSWORD: app}
secrets:
  npm_token: {file: ./npm-token}
  sentry: {file: ./sentry-token}
