// Package rest implements the HTTP API: it decodes requests, calls the services of a system.System and encodes their
// results. The routes are declared in pkg/httpapi and described in docs/openapi.yaml; tests keep the three consistent.
// The SQS API is served through the same handler (see SQS).
//
// Invariants:
//   - Every response has a request ID. Every failure, whatever the request was, is sent in the API's error format with
//     a code from pkg/queue.
//   - A rejected request has changed nothing.
//   - In a request with per-entry results, one invalid entry does not fail the others.
//   - No log line contains a payload, a query string or a credential.
//   - The memory of one request is a small multiple of queue.MaxRequestBytes and queue.MaxClaimBytes. Deps.BodyBytes
//     bounds that of all requests together.
//
// Pitfalls:
//   - The status in the response to a change is read after the change. If that read fails, the error must not claim
//     that nothing was changed (see afterChange).
//   - A 200 response may contain errors of single entries. Server errors among them must go through recordEntryError,
//     or neither the log nor the metrics show them.
//   - A timeout is not a cancellation: a client would take status 499 to mean that it disconnected (see timeoutError).
//
// The package stores nothing, and leaves retries, TLS, rate limits and serving objects to its callers.
package rest
