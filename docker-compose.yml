# Postgres, NATS, the migration and the relay: `docker compose up --build --wait`.
# Then insert a row and read the stream: see docs/docker.md.
# For development, Postgres, NATS and `outbox-relay dev` instead: `docker compose up dev`.
#
# POSTGRES_PORT, NATS_PORT and HTTP_PORT are the ports on this machine; an empty one lets Docker choose.
# A second relay as a spare: HTTP_PORT= docker compose up --wait --scale relay=2
name: outbox-relay

services:
  postgres:
    image: postgres:18-alpine
    command: ["postgres", "-c", "wal_level=logical"]
    environment:
      POSTGRES_USER: app
      POSTGRES_PASSWORD: app
      POSTGRES_DB: app
    ports: ["127.0.0.1:${POSTGRES_PORT-5432}:5432"]
    volumes: ["postgres:/var/lib/postgresql"]
    healthcheck:
      test: ["CMD", "pg_isready", "--host=127.0.0.1", "--username=app", "--dbname=app"]
      interval: 1s
      timeout: 5s
      retries: 60

  nats:
    image: nats:2.15-alpine
    command: ["--jetstream", "--store_dir=/data", "--http_port=8222"]
    ports: ["127.0.0.1:${NATS_PORT-4222}:4222"]
    volumes: ["nats:/data"]
    healthcheck:
      test: ["CMD", "wget", "--quiet", "--spider", "http://127.0.0.1:8222/healthz?js-enabled-only=true"]
      interval: 1s
      timeout: 5s
      retries: 60

  # Runs as the owner of the database, once.
  migrate:
    build:
      context: .
      args: { VERSION: "${VERSION-}", COMMIT: "${COMMIT-}" }
    image: outbox-relay
    command: ["migrate"]
    healthcheck: { disable: true }
    environment: &environment
      OUTBOX_POSTGRES_URL: postgres://app:app@postgres:5432/app?sslmode=disable
      OUTBOX_NATS_URL: nats://nats:4222
      OUTBOX_HTTP_ADDR: :8080
    depends_on:
      postgres: { condition: service_healthy }

  # The relay's own role can do no more than it must.
  roles:
    image: postgres:18-alpine
    command: ["psql", "--set=ON_ERROR_STOP=1", "--file=/roles.sql", "--command=ALTER ROLE relay PASSWORD 'relay'",
      "postgres://app:app@postgres:5432/app"]
    volumes: ["./deploy/postgres/roles.sql:/roles.sql:ro"]
    tmpfs: ["/var/lib/postgresql"] # otherwise each run leaves a volume that the image declares
    depends_on:
      migrate: { condition: service_completed_successfully }

  relay:
    image: outbox-relay
    pull_policy: never # migrate builds it
    command: ["run"]
    environment:
      <<: *environment
      OUTBOX_POSTGRES_URL: postgres://relay:relay@postgres:5432/app?sslmode=disable
    ports: ["127.0.0.1:${HTTP_PORT-8080}:8080"]
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 20s
    healthcheck:
      test: ["CMD", "/outbox-relay", "healthcheck"]
      interval: 5s
      timeout: 6s
      retries: 3
      start_period: 10s
    depends_on:
      roles: { condition: service_completed_successfully }
      nats: { condition: service_healthy }

  dev:
    profiles: ["dev"]
    build: .
    command: ["dev", "--yes"] # the database is this file's
    environment: *environment
    ports: ["127.0.0.1:${HTTP_PORT-8080}:8080"]
    depends_on:
      postgres: { condition: service_healthy }
      nats: { condition: service_healthy }

volumes:
  postgres:
  nats:
