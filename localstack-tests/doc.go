// Package localstack deploys Spillway to an AWS emulator with the real CDK and tests it from the outside only: through
// API Gateway, function URLs, presigned URLs, the functions' logs and the schedules.
//
// The tests work with any emulator at AWS_ENDPOINT_URL. They need the build tag localstack, because they require an
// emulator and Node.js and take minutes. `make test-aws` starts an emulator if AWS_ENDPOINT_URL is not set.
// TestDeployed_Smoke is a short scenario on one deployment.
//
// Emulators do not implement memory limits, concurrency limits or freezing. Those are covered by tests/sim, the
// template assertions in infra, and real AWS.
package localstack
