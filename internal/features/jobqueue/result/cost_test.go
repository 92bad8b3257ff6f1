package result_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestAckStoreCalls(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		run(t, setup{}, func(f *fixture) {
			f.send(strings.Fields("a b c d e f g")...)
			f.Must(f.ack(f.Process, f.work(1)...))
			want := func(what, calls string, all []result.Result) {
				t.Helper()
				f.WantOps(what, calls, func() { f.Must(f.ack(f.Process, all...)) })
			}
			want("one claim", "append 1, get head 1, put payload 1, settle 1, transact 1", f.work(2))
			want("two claims", "append 1, get cursor 1, get head 1, put payload 1, take 1, transact 1", append(f.work(1), f.work(1)...))
			known := f.work(1)
			known[0].Job = &result.Job{}
			want("a known job", "append 1, put payload 1, settle 1, transact 1", known)
		})
	})
}

func TestAckReadsNoLargeBody(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		body := make([]byte, 900<<10)
		for i := 0; i < len(body); i += 16 { // random, so that it is not compressed
			nonce := f.IDs.Nonce()
			copy(body[i:], nonce[:])
		}
		f.Send(jobs, produce.Message{Key: []byte("k"), Body: body})
		r := f.work(1)[0]
		r.Body = nil
		calls := f.Count(func() { f.Must(f.ack(f.NewProcess(), r)) })
		if n := calls.Total().Bytes; n > 16<<10 {
			t.Errorf("the ack has transferred %d bytes: %s", n, teststore.Ops(calls))
		}
		if got := f.drain(results); len(got) != 1 || string(got[0].Key) != "k" {
			t.Errorf("results: %+v", got)
		}
	})
}

func TestUnknownSegmentsCostNoReadEach(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		cost := func(n int) string {
			all := make([]result.Result, n)
			for i := range all {
				all[i].Receipt = queue.Receipt{Segment: queue.SegmentID(f.IDs.ID()), Claim: f.IDs.Claim(), Hi: 1}
			}
			return teststore.Ops(f.Count(func() { f.wantCode(f.ack(f.NewProcess(), all...), queue.CodeClaimLost) }))
		}
		if one, many := cost(1), cost(50); one != many {
			t.Errorf("one receipt: %s; fifty: %s", one, many)
		}
	})
}

// A result topic without a backlog limit is checked in the cache, and a plain ack does not look at it.
func TestClaimsAndPlainAcksCostTheSame(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		run(t, setup{}, func(f *fixture) {
			f.Subscribe(jobs, "plain", topics.SubscriptionConfig{})
			f.send("a", "b")
			cost := func(name string) string {
				return teststore.Ops(f.Count(func() {
					f.Ack(jobs, name, testsys.Receipts(f.Claim(jobs, name, 1))...)
				}))
			}
			cost("plain") // fills the caches
			cost(sub)
			if plain, withTopic := cost("plain"), cost(sub); plain != withTopic {
				t.Errorf("without a result topic: %s; with one: %s", plain, withTopic)
			}
		})
	})
}
