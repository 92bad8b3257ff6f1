// Package localstack deploys Spillway to an AWS emulator with the real CDK and tests it from the outside only: through
// API Gateway, function URLs, presigned URLs, the functions' logs and the schedules.
//
// Despite the folder's name, these tests and those of package fleet run on MiniStack, which `make test SUITE=aws` starts if
// AWS_ENDPOINT_URL is not set. Only the folder s3 runs on LocalStack, in `make test SUITE=s3`: its community edition has no HTTP APIs,
// and needs Docker for Lambda. docker-compose.yml starts the edition that has them, but no check runs the tests on it.
//
// The tests need the build tag localstack, because they require an emulator and Node.js and take minutes.
// TestDeployed_Smoke is a short scenario on one deployment.
//
// Emulators do not implement memory limits, concurrency limits or freezing. Those are covered by tests/sim, the
// template assertions in infra, and real AWS.
package localstack
