// Command spillway-sim runs the simulator: the real code on simulated stores, clocks and a network, all controlled by a
// seed. The same seed repeats the same run, byte for byte.
//
//	go run ./cmd/spillway-sim --seed 7 --history
//	go run ./cmd/spillway-sim --seeds 1000
//
// It exits with 1 if a guarantee was violated, and prints the seed, a smaller run that still fails, and how to repeat it.
package main

import (
	"flag"
	"os"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/tests/sim"
)

// main runs the program as a test, because only tests can create the testing/synctest bubble that a run needs.
func main() {
	testing.Init()
	if err := flag.CommandLine.Parse(nil); err != nil { // package testing requires parsed flags; cobra parses the program's own
		panic(err)
	}
	matchAll := func(string, string) (bool, error) { return true, nil }
	testing.Main(matchAll, []testing.InternalTest{{Name: "spillway-sim", F: program}}, nil, nil)
}

func program(t *testing.T) {
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr, func(opts sim.Options) (res *sim.Result) {
		// With one processor, goroutine IDs increase in the order in which the goroutines were started.
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
		synctest.Test(t, func(*testing.T) { res = sim.Run(opts) }) //nolint:forbidigo // already on one processor
		return res
	}))
}
