# LocalStack, for `make test SUITE=aws` with AWS_ENDPOINT_URL=http://127.0.0.1:4566 and for trying a deployment.
# It needs a token of a plan that has API Gateway's HTTP APIs.
services:
  localstack:
    image: ${LOCALSTACK_IMAGE:-localstack/localstack:2026.04.0}
    ports:
      - "127.0.0.1:4566:4566" # this machine only: any key and secret get in
    environment:
      LOCALSTACK_AUTH_TOKEN: ${LOCALSTACK_AUTH_TOKEN:?set it to the token of your LocalStack account}
      # Presigned URLs and the stack's outputs name this host; the functions reach it by it, too.
      LOCALSTACK_HOST: localhost.localstack.cloud:4566
    volumes:
      # It runs each function in a container of its own.
      - /var/run/docker.sock:/var/run/docker.sock
    healthcheck:
      test: ["CMD", "curl", "-fsS", "http://127.0.0.1:4566/_localstack/health"]
      interval: 2s
      timeout: 5s
      retries: 60
