// Command requestpath reports how much code one send, claim and ack execute: functions, files, and stack frames above the store's
// driver. The requests use a plain subscription with warm caches, and the embedded profile on memory stores. It needs coverage counters:
//
//	go run -cover -covermode=atomic -coverpkg=./internal/...,./tools/requestpath ./tools/requestpath [-v]
//
// The figures help to judge a refactoring. They are not targets.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/coverage"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const internal = "github.com/spillway-mq/spillway/internal/"

func main() {
	verbose := flag.Bool("v", false, "list the functions, and the stack of the write")
	flag.Parse()
	ctx := context.Background()
	store := &stackRecorder{Store: memmeta.New(reporter{})}
	start := time.Now()
	clock := func() time.Time { return start } // no cache expires
	s := system.New(system.Deps{Meta: store, Blob: memblob.New(reporter{}, clock, memblob.Options{}), Clock: clock, Profile: system.Embedded()})
	_, _, err := s.Topics.Create(ctx, "jobs", topics.Config{})
	check(err)
	_, _, err = s.Topics.CreateSubscription(ctx, "jobs", "workers", topics.SubscriptionConfig{}, topics.Start{})
	check(err)

	var claimed consume.Claimed
	requests := []struct {
		name string
		run  func()
	}{
		{"send", func() {
			_, err = s.Produce.Produce(ctx, produce.Request{Topic: "jobs", Messages: []produce.Message{{Body: []byte("job")}}})
		}},
		{"claim", func() {
			claimed, err = s.Consume.Claim(ctx, consume.ClaimRequest{Topic: "jobs", Subscription: "workers"})
		}},
		{"ack", func() { _, err = s.Consume.Ack(ctx, "jobs", "workers", testsys.Receipts(claimed)) }},
	}
	for _, r := range slices.Repeat(requests, 3) { // warms the caches
		r.run()
		check(err)
	}
	fmt.Println("request  functions  files  frames")
	for _, r := range requests {
		store.deepest = nil
		functions, files := executedBy(r.run)
		check(err)
		fmt.Printf("%-7s  %9d  %5d  %6d\n", r.name, len(functions), files, len(store.deepest))
		if *verbose {
			fmt.Printf("\t%s\n\n\t%s\n", strings.Join(functions, "\n\t"), strings.Join(store.deepest, "\n\t"))
		}
	}
}

// executedBy returns the functions that run executes outside the stores and small libraries, and the number of their files.
func executedBy(run func()) (functions []string, files int) {
	dir, err := os.MkdirTemp("", "requestpath")
	check(err)
	defer func() { check(os.RemoveAll(dir)) }()
	check(coverage.ClearCounters())
	run()
	check(coverage.WriteCountersDir(dir))
	check(coverage.WriteMetaDir(dir))
	report, err := exec.CommandContext(context.Background(), "go", "tool", "covdata", "func", "-i", dir).Output()
	check(err)

	seen := make(map[string]bool)
	for line := range strings.Lines(string(report)) {
		fields := strings.Fields(line) // FILE:LINE: FUNCTION PERCENT
		path, ok := strings.CutPrefix(fields[0], internal)
		if !ok || fields[2] == "0.0%" || strings.HasPrefix(path, "store/") || strings.HasPrefix(path, "lib/") || strings.HasPrefix(path, "system/") {
			continue
		}
		file, _, _ := strings.Cut(path, ":")
		functions, seen[file] = append(functions, file+" "+fields[1]), true
	}
	return functions, len(seen)
}

// stackRecorder keeps the deepest stack from which the store was written. The requests write on the caller's goroutine.
type stackRecorder struct {
	meta.Store
	deepest []string
}

func (s *stackRecorder) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.record()
	return s.Store.Apply(ctx, op)
}

func (s *stackRecorder) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.record()
	return s.Store.Transact(ctx, ops)
}

func (s *stackRecorder) record() {
	callers := make([]uintptr, 100)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	var stack []string
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		if name, ok := strings.CutPrefix(frame.Function, internal); ok {
			stack = append(stack, name)
		}
	}
	if len(stack) > len(s.deepest) {
		slices.Reverse(stack)
		s.deepest = stack
	}
}

// reporter stops the program if a store's contract is violated.
type reporter struct{}

func (reporter) Helper()                           {}
func (reporter) Errorf(format string, args ...any) { check(fmt.Errorf(format, args...)) }

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "requestpath:", err)
		os.Exit(1)
	}
}
