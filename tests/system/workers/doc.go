// Package workers tests, through the HTTP API, what the SDKs' workers and senders rely on when something goes wrong around them: the last
// progress of a job, handlers that hang, and copies of a process that share a producer ID. Unless a test says otherwise, each request has a
// process of its own, as on Lambda.
package workers
