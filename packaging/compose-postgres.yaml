# Two servers that share one PostgreSQL database:
#
#   SPILLWAY_TOKEN=... POSTGRES_PASSWORD=... docker compose -f packaging/compose-postgres.yaml up -d
#
# Either server can fail, but the database has no standby. See docs/guides/high-availability.md.
name: spillway-postgres

x-server: &server
  build: ..
  restart: unless-stopped
  # The server drains for 5 s, then waits up to 25 s for requests in flight.
  stop_grace_period: 40s
  depends_on:
    postgres: {condition: service_healthy}
  environment: &environment
    SPILLWAY_CONFIG: /etc/spillway/spillway.yaml
    SPILLWAY_TOKEN: ${SPILLWAY_TOKEN:?set it to a long random text}
    SPILLWAY_POSTGRES: postgres://spillway@postgres:5432/spillway
    # Outside the URL, the password needs no escaping.
    PGPASSWORD: ${POSTGRES_PASSWORD:?set it to a long random text}
  volumes:
    - ./spillway.yaml:/etc/spillway/spillway.yaml:ro
  healthcheck:
    test: [CMD, /usr/local/bin/spillway, health]
    interval: 5s
    start_period: 60s
  cap_drop: [ALL]

services:
  postgres:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: spillway
      POSTGRES_DB: spillway
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it to a long random text}
    volumes:
      - database:/var/lib/postgresql/data
    healthcheck:
      # Check over TCP: while the image initializes the database, a temporary server answers on the Unix socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=spillway]
      interval: 2s
      retries: 30
  # For other machines remove the addresses, and set up TLS.
  spillway-1:
    <<: *server
    environment:
      <<: *environment
      SPILLWAY_ADVERTISE_URL: spillway-1
    ports: ["127.0.0.1:8080:8080"]
  spillway-2:
    <<: *server
    environment:
      <<: *environment
      SPILLWAY_ADVERTISE_URL: spillway-2
    ports: ["127.0.0.1:8081:8080"]

volumes:
  database:
