package lambdasim

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestEachConcurrentCallHasAnInstanceWithinTheQuota(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := New(t, Config{Seed: seed.Value(t), Quota: 20})
		_, err := a.Admin().Native().CreateTopic(t.Context(), "t", client.TopicConfig{})
		a.check(err)
		var sends sync.WaitGroup
		var stored atomic.Int64
		for range 30 {
			sends.Go(func() {
				if _, err := a.Remote().Native().Produce(t.Context(), "t", []client.Message{{Body: []byte("x")}}, client.Guard{}); err == nil {
					stored.Add(1)
				}
			})
		}
		sends.Wait()
		u := a.Usage()
		f := u.Functions[Produce]
		if stored.Load() != 20 || u.ErrorResponses["quota 503"] != 10 || f.Peak != 20 || f.Calls.Ops("get name") != 20 {
			t.Errorf("%d stored by %d instances, with the responses %v and the calls\n%v", stored.Load(), f.Peak, u.ErrorResponses, f.Calls)
		}
		if f.Duration < 20*coldStart || f.Duration > 20*time.Second || math.Abs(u.Bill["gateway"]-30e-6) > 1e-12 {
			t.Errorf("billed %v of the function, and %v", f.Duration, u.Bill)
		}
	})
}

// The period lies between two sweeps, and has 60 runs of the compactor. "spillway cost" counts the same requests.
func TestIdleCompactorRotatesTheTokenOfTheGate(t *testing.T) {
	for _, lean := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			a := New(t, Config{Seed: seed.Value(t), Lean: lean})
			a.sleep(33 * time.Minute)
			a.ResetUsage()
			a.sleep(5 * time.Hour)
			got := make(map[string]int64)
			for _, row := range a.Usage().Functions[Compactor].Calls.Rows {
				if !strings.HasPrefix(row.Op, "query") { // the gate makes no queries
					got[row.Op] = row.Calls
				}
			}
			want := map[string]int64{
				"get progress": 60 + 20, "put progress": 20,
				"list objects": 20, "get object": 20, "put object": 20, "delete objects": 20,
			}
			if !maps.Equal(got, want) {
				t.Errorf("lean %t: got the calls %v, want %v", lean, got, want)
			}
		})
	}
}

func TestCPUIsProportionalToMemory(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		small, large := newCPU(256), newCPU(1024)
		got := []time.Duration{small.schedule(256 * time.Millisecond), large.schedule(512 * time.Millisecond), large.schedule(512 * time.Millisecond)}
		if text := fmt.Sprint(got[0].Round(time.Millisecond), got[2].Round(time.Millisecond)); text != "1.769s 1.769s" {
			t.Errorf("got %v, want a quarter of the work to take as long with a quarter of the memory", got)
		}
	})
}

func TestLedgerFindsViolations(t *testing.T) {
	const size = 20
	first, second := bodyOf(0, size), bodyOf(1, size)
	for name, row := range map[string]struct {
		delay                   time.Duration
		received                [][]byte
		violation               string
		undelivered, duplicates int
	}{
		"none":      {received: [][]byte{first, second}},
		"lost":      {received: [][]byte{first}, undelivered: 1},
		"repeated":  {received: [][]byte{first, first, second}, duplicates: 1},
		"reordered": {received: [][]byte{second, first}, violation: "delivered after"},
		"altered":   {received: [][]byte{first, second[:size-1]}, violation: "not sent", undelivered: 1},
		"early":     {received: [][]byte{first, second}, delay: time.Minute, violation: "early"},
	} {
		faketime.Test(t, func(t *testing.T) {
			l := newLedger(Load{Size: size, Queues: 1, Ordered: true}, time.Now())
			for _, err := range []error{nil, nil, errors.New("refused")} {
				l.finishSend(l.offer(0, noProducer, []int{7}, row.delay), err)
				time.Sleep(time.Second)
			}
			for _, body := range row.received {
				l.deliver(0, body)
			}
			var r Result
			err := l.report(&r)
			if (err == nil) != (row.violation == "") || !strings.Contains(fmt.Sprint(err), row.violation) ||
				r.Undelivered != row.undelivered || r.Duplicates != row.duplicates || r.Failed != 1 {
				t.Errorf("%s: got %v, with %d undelivered, %d repeated and %d failed", name, err, r.Undelivered, r.Duplicates, r.Failed)
			}
		})
	}
}

func TestInvalidLoadsAreRefused(t *testing.T) {
	for flags, want := range map[string]string{
		"-api kafka":             "-api must be",
		"-rate -1":               "negative",
		"-workers 1 -fail 5":     "below 1",
		"-down tabel":            "-down must be",
		"-zipf 1 -keys 5":        "above 1",
		"-partitions -4":         "negative",
		"-replay":                "needs -backlog",
		"-backlog-producer":      "needs -backlog",
		"-poison 0.1":            "needs -workers",
		"-event-drops 5":         "from 0 to 1",
		"-trigger {} -extend 1m": "asynchronous -trigger",
		"-job-queue -topics 2":   "excludes -topics",
		"-progress 10s":          "needs -job-queue",
		"-ordered":               "need -keys",
		"-api sqs -batch 11":     "at most 10",
		`-topic {"delais":1}`:    "unknown field",
		"-rate 5 producers 50":   "unexpected argument",
	} {
		if _, err := ParseLoad(flags); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", flags, err, want)
		}
	}
}
