package main

import (
	"os"
	"runtime"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/lib/gctune"
)

const (
	// serverMinHeap is the heap size below which a server does not collect garbage.
	serverMinHeap = 64 << 20
	// embeddedMinProcs is the lowest GOMAXPROCS of a server with embedded storage and a small heap. A goroutine that waits for the
	// disk keeps its scheduler slot until the runtime notices. With two slots, a commit and a flush would leave none for requests.
	embeddedMinProcs = 4
)

// tuneRuntime adjusts the Go runtime for a server's memory limit and tail latency. GOGC and GOMAXPROCS in the environment take
// precedence.
func tuneRuntime(o *servercmd.ServerOptions) {
	sizeMemory(o)
	if o.Pprof == nil {
		runtime.MemProfileRate = 0 // linking pprof turns on the sampling of allocations
	}
	if o.TestMode {
		return // memory matters more than tail latency, and nothing waits for a disk
	}
	if os.Getenv("GOGC") == "" {
		gctune.SetMinHeap(serverMinHeap)
	}
	if o.Shared == nil && os.Getenv("GOMAXPROCS") == "" && needsSpareProcs(runtime.NumCPU(), runtime.GOMAXPROCS(0)) {
		gctune.AddSpareProcs(embeddedMinProcs)
	}
}

// needsSpareProcs reports whether GOMAXPROCS is low because the machine is small. If it is low because of a container's CPU
// quota, more threads would run in parallel and get the process throttled.
func needsSpareProcs(cpus, procs int) bool {
	return procs < embeddedMinProcs && procs >= cpus
}
