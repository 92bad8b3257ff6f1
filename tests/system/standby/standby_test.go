package standby

import (
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// testCase is a request that a client repeats.
type testCase struct {
	request
	variant string
	// prepare runs while the standby works, and beforeRetry after the first attempt has failed. Both may be nil.
	prepare, beforeRetry func(*fixture)
	// success is set if a response has a result for each message. It is text that only a successful result contains.
	success string
	// frequent requests must not wait for a barrier at their first attempt, because that costs a commit.
	frequent bool
	// readOnly requests must write nothing, although their method is not GET.
	readOnly bool
}

// The standby stalls at each write of a request in turn. That write and the later ones can be read, so the request or its
// retries may find them. If any attempt reports that the change is applied, the standby must have it.
func TestSuccessSurvivesAFailover(t *testing.T) {
	cases := slices.Concat(sendCases(), consumeCases(), managementCases(), jobCases(), readerCases(), readOnlyCases(), sqsCases(), snsCases())
	for _, operation := range writingOperations() {
		if !slices.ContainsFunc(cases, func(c testCase) bool { return c.operation == operation }) {
			t.Errorf("%s has no case: add one for each way in which it can succeed", operation)
		}
	}
	for _, c := range cases {
		t.Run(strings.TrimSpace(c.operation+" "+c.variant), func(t *testing.T) {
			var writes int
			faketime.Test(t, func(t *testing.T) { writes = c.runWithStandby(t) })
			for replicated := 0; replicated < writes && !t.Failed(); replicated++ {
				faketime.Test(t, func(t *testing.T) { c.stallAfter(t, replicated) })
			}
		})
	}
}

func writingOperations() (operations []string) {
	// Package server supplies the handlers of these routes. A backup only reads, and a lost repair is found by the next check.
	exempt := []string{"backup", "fsck"}
	for _, route := range httpapi.Routes() {
		if route.Method != http.MethodGet && !slices.Contains(exempt, route.Operation) {
			operations = append(operations, route.Operation)
		}
	}
	for _, action := range sqsapi.WritingActions() {
		operations = append(operations, "sqs:"+action)
	}
	for _, action := range snsapi.WritingActions() {
		operations = append(operations, "sns:"+action)
	}
	return operations
}

// runWithStandby checks that the case is valid, and returns the number of writes that its request makes.
func (c testCase) runWithStandby(t *testing.T) int {
	f := newFixture(t, c.prepare)
	writes, waits := f.store.Writes(), f.store.Waits()
	got := f.send(c.request)
	writes, waits = f.store.Writes()-writes, f.store.Waits()-waits
	switch {
	case !got.succeeded(c.success):
		t.Errorf("the request fails although the standby works: %v", got)
	case c.readOnly != (writes == 0):
		t.Errorf("the request makes %d writes, but readOnly is %t", writes, c.readOnly)
	case c.frequent && waits > 0:
		t.Errorf("the request waits for %d barriers, want none", waits)
	}
	return writes
}

// stallAfter repeats the request with a standby that stalls after the given number of writes.
func (c testCase) stallAfter(t *testing.T, writes int) {
	f := newFixture(t, c.prepare)
	f.store.DisconnectAfter(writes)
	beforeRetries := []func(){
		func() { // the first retry goes to the same server, with its caches
			if c.beforeRetry != nil {
				c.beforeRetry(f)
			}
		},
		func() { f.startServer(f.store) },
		func() { f.Advance(queue.CommitTimeout) }, // an attempt with an Idempotency-Key can now be taken over
		func() { f.startServer(f.store) },
	}
	for attempt := 0; ; attempt++ {
		if got := f.send(c.request); got.succeeded(c.success) || got.impliesEarlierSuccess() {
			if lost := f.unreplicated(); len(lost) > 0 {
				t.Errorf("the standby stalled after %d writes, and lacks %v, but attempt %d got %v", writes, lost, attempt+1, got)
			}
			return
		}
		if attempt == len(beforeRetries) {
			return
		}
		beforeRetries[attempt]()
	}
}

// unreplicated lists the records in which the standby differs from the primary, except for those that a request may lose.
func (f *fixture) unreplicated() (records []string) {
	for _, item := range slices.Concat(f.Records.All(), f.standby.All()) {
		key := item.Record.Key()
		onPrimary, _ := f.Records.Get(f.t.Context(), key) // a missing record is an empty item
		onStandby, _ := f.standby.Get(f.t.Context(), key)
		if !reflect.DeepEqual(onPrimary, onStandby) && !isBestEffort(item.Record, onStandby.Record != nil) {
			records = append(records, reflect.TypeOf(item.Record).String()+" "+key.String())
		}
	}
	slices.Sort(records)
	return slices.Compact(records)
}

// isBestEffort reports whether a request may succeed although its last write of a record is lost.
func isBestEffort(r meta.Record, existsOnStandby bool) bool {
	switch r.(type) {
	case *record.Attempt: // the stored response only saves a retry from finding the commit
		return existsOnStandby
	case *record.DedupOutcome: // the head also has the outcome
		return true
	case *record.RetentionWork: // a request for background work, which is repeated
		return true
	}
	return false
}
