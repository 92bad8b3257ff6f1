# SPILLWAY_TOKEN=... docker compose -f packaging/compose.yaml up -d
name: spillway
services:
  spillway:
    build: ..
    restart: unless-stopped
    # The server waits up to 25 s for calls in flight.
    stop_grace_period: 40s
    # For other machines remove the address, and set up TLS.
    ports: ["127.0.0.1:8080:8080"]
    environment:
      SPILLWAY_CONFIG: /etc/spillway/spillway.yaml
      SPILLWAY_TOKEN: ${SPILLWAY_TOKEN:?set it to a long random text}
    # For the AWS credentials of backup-to:
    # env_file: /path/to/spillway.env
    volumes:
      # For your own configuration, with its token and TLS files: /path/to/your/folder:/etc/spillway:ro
      - ./spillway.yaml:/etc/spillway/spillway.yaml:ro
      - data:/var/lib/spillway
    healthcheck:
      test: [CMD, /usr/local/bin/spillway, health]
      interval: 5s
      start_period: 60s
    cap_drop: [ALL]
volumes:
  data:
