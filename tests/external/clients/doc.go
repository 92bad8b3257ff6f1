// Package clients generates clients from docs/openapi.yaml with the generators that people use, and runs a worker with each:
// python/worker.py on openapi-python-client, typescript/worker.ts on openapi-typescript with openapi-fetch, and go/worker.go on
// oapi-codegen. The workers are checked by the type checkers of their languages, and are examples for those who write one.
//
// It also installs and tests the SDKs of sdk/, and runs the clients of SQS in sqs/.
//
// The tests are built with the tag clients alone, since they want Node.js, Python and what tools/clients installs:
// `make test-clients`.
//
// Invariants: nothing that is generated is kept. The server's answers reach the workers with fields that no version has, since
// a client that is made today must work with the servers of tomorrow.
package clients
