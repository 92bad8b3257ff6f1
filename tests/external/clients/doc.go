// Package clients generates clients from docs/openapi.yaml with common generators, and runs a worker with each:
// python/worker.py on openapi-python-client, typescript/worker.ts on openapi-typescript with openapi-fetch, and
// go/worker.go on oapi-codegen. The workers are type-checked and also serve as examples. Generated code is not kept.
// The responses that the workers receive contain unknown fields, because a client generated today must work with later
// servers.
//
// The package also installs and tests the SDKs in sdk/, runs one set of scenarios with each SDK (see scenarios/), and runs
// the programs in examples/, the SQS clients in sqs/ and the SNS clients in sns/.
//
// The tests need the build tag clients, because they require Node.js, Python and what tools/clients installs. The suites
// sdk-go, sdk-python and sdk-typescript of `make test` run the test of one SDK, which needs only what `tools/clients sdks` installs.
// `make test SUITE=clients` runs the others.
package clients
