// Package engine tests features that span several packages of the engine, on whole systems and without the HTTP API.
// Each subject has its own files and fixture. They share one package because every test binary takes seconds to link.
//
// # Differential test
//
// The files differential*_test.go run generated workloads on every path that can serve a request, such as coalesced,
// piggybacked, handed off and forwarded, and check the same guarantees on each. differential_test.go lists the paths.
//
// # Distributed cursors
//
// The files distributed*_test.go test the features that read, change or delete cursors, on cursors with leaves in shards.
// distributed_sorted_test.go does that for the key lists and the states that sorts leave.
//
// # Dropped messages
//
// The files dropped*_test.go test that a purged, truncated or expired message holds nothing back, in every state and cursor layout.
//
// # Seals
//
// The files seal*_test.go test seals, fences and conditional appends. Several processes, each with its own cached topic
// maps, share memory stores in simulated time. The tests inject a fault, or run a competing operation, at every store
// call. Random schedules are left to tests/sim.
//
// # Streams
//
// The files stream_*_test.go test renames, links, truncations, forks, purges and redrives: against a model of each
// topic's contents, with a fault injected into every store call, and for their store call counts. Concurrent requests
// are covered by tests/sim.
//
// # Management model
//
// The files management*_test.go test random sequences of management operations (fork, truncate, rename, link, retention
// changes, redrive, purge, backup and restore) over several topics, against a model of what every subscription must
// receive. Each operation changes both the model and a deployment, which is the real code on embedded or memory stores
// in simulated time. Concurrent requests and store faults are covered by tests/sim and the tests of streams.
//
// `make test SUITE=model` selects these tests by the prefix TestManagementModel.
package engine
