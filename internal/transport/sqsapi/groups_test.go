package sqsapi_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

// sendEach sends messages one by one, because a batch stores its messages sorted by the hash of their group.
func (f *fixture) sendEach(q *string, list string) {
	for body := range strings.FieldsSeq(list) {
		f.send(q, body)
	}
}

// sendInterleaved sends "g0/0" to "g0/n-1", and the same for further groups, round-robin. The first round is sent one
// by one.
func (f *fixture) sendInterleaved(q *string, groups, n int) {
	var all []string
	for i := range groups * n {
		all = append(all, fmt.Sprintf("g%d/%d", i%groups, i/groups))
	}
	f.sendEach(q, strings.Join(all[:groups], " "))
	for batch := range slices.Chunk(all[groups:], 10) {
		f.send(q, batch...)
	}
}

// series returns the bodies of a group from lo up to, but not including, hi.
func series(group string, lo, hi int) string {
	var all []string
	for i := lo; i < hi; i++ {
		all = append(all, fmt.Sprint(group, "/", i))
	}
	return strings.Join(all, " ")
}

func TestReceiveFillsUpGroupByGroup(t *testing.T) {
	for name, c := range map[string]struct {
		sent  string
		limit int32
		want  []string
	}{
		"one group fills the response":  {"a/1 b/1 a/2", 2, []string{"a/1 a/2", "b/1"}},
		"groups are adjacent":           {"a/1 b/1 a/2 a/3", 10, []string{"a/1 a/2 a/3 b/1"}},
		"the next group gets the rest":  {"a/1 b/1 c/1 b/2 b/3 a/2 c/2", 4, []string{"a/1 a/2 b/1 b/2", "c/1 c/2"}},
		"age counts, not size":          {"a/1 b/1 c/1 c/2 c/3 b/2", 3, []string{"a/1 b/1 b/2", "c/1 c/2 c/3"}},
		"groups of one message":         {"a/1 b/1 c/1", 2, []string{"a/1 b/1", "c/1"}},
		"a single message is the first": {"a/1 b/1 a/2", 1, []string{"a/1", "b/1"}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				q := f.create("q.fifo")
				f.sendEach(q, c.sent)
				for range 2 { // the second time, all are redeliveries
					for _, want := range append(c.want, "") {
						f.wantEqual(bodies(f.newProcess().receive(q, c.limit)), want)
					}
					time.Sleep(30 * time.Second)
				}
			})
		})
	}
}

// From 20 messages on a group counts as a flood and moves to leaves, and from 112 on it has several.
func TestEachConsumerGetsOneGroup(t *testing.T) {
	for _, c := range []struct{ groups, each int }{{4, 10}, {8, 30}, {3, 130}, {40, 20}} {
		t.Run(fmt.Sprint(c.groups, " groups of ", c.each), func(t *testing.T) {
			simulate(t, func(f *fixture) {
				q := f.create("q.fifo")
				f.sendInterleaved(q, c.groups, c.each)
				for from := 0; from < c.each; from += 10 {
					var held [][]types.Message
					var got, want []string
					for g := range c.groups {
						held = append(held, f.receive(q, 10))
						got, want = append(got, bodies(held[g])), append(want, series(fmt.Sprint("g", g), from, from+10))
					}
					// Later rounds rotate. With 40 groups the cursor grows, and the groups that move to leaves
					// alternate with the rest.
					if from > 0 || c.groups == 40 {
						slices.Sort(got)
						slices.Sort(want)
					}
					f.wantEqual(got, want)
					if f.Failed() {
						return
					}
					for _, batch := range held {
						f.wantEqual(len(f.deleteAll(q, batch)), 0)
					}
				}
				f.wantEqual(f.counts(q), "0 0 0")
			})
		})
	}
}

func TestNativeClaimsOfAFIFOQueueKeepTheirRules(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q.fifo")
		f.sendEach(q, "a/1 a/2")
		f.changeVisibility(q, f.receive(q, 2)[0], 0)
		f.sendEach(q, "b/1 c/1 b/2")
		f.wantContains(f.native("POST", "q.fifo/subscriptions/sqs/claims", `{"max_messages":2}`), `"b/1"`, `"c/1"`)
	})
}

func TestQuietGroupAndFloodShareReceives(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q.fifo")
		f.sendInterleaved(q, 1, 300)
		next := func() string {
			got := f.receive(q, 10)
			f.deleteAll(q, got)
			return bodies(got)
		}
		f.send(q, "quiet/0")
		f.wantEqual(next(), series("g0", 0, 9)+" quiet/0")
		for _, group := range []string{"x", "y"} {
			f.send(q, strings.Fields(series(group, 0, 10))...)
		}
		f.wantEqual([]string{next(), next(), next(), next()}, []string{series("x", 0, 10), series("g0", 9, 19), series("y", 0, 10), series("g0", 19, 29)})
	})
}

func TestFailingGroupDoesNotStarveOthers(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q.fifo")
		f.sendEach(q, "bad/1 bad/2 good/1")
		briefly := func(in *sqs.ReceiveMessageInput) { in.VisibilityTimeout = 1 }
		for receives := 1; ; receives++ {
			got := bodies(f.receive(q, 2, briefly))
			if got == "good/1" && receives > 3 {
				return
			}
			if got != "bad/1 bad/2" || receives > 50 { // from the fourth receive on, each has a 50% chance
				f.Fatalf("receive %d: got %q, want the failing group first and the good one within 50 receives", receives, got)
			}
			time.Sleep(time.Second)
		}
	})
}

// With a backlog, the group is in a leaf.
func TestOnlyEarlierMessagesInFlightBlock(t *testing.T) {
	for _, backlog := range []int{4, 40} {
		simulate(t, func(f *fixture) {
			q := f.create("q.fifo")
			f.sendInterleaved(q, 1, backlog)
			first := f.receive(q, 3)
			f.wantEqual(f.changeVisibility(q, first[2], 600)+f.changeVisibility(q, first[1], 0)+bodies(f.receive(q, 10)), "")
			time.Sleep(10 * time.Second)
			f.wantEqual(f.changeVisibility(q, first[0], 0)+bodies(f.receive(q, 10)), "g0/0 g0/1")
			time.Sleep(25 * time.Second)
			f.wantEqual(bodies(f.receive(q, 10)), "") // removes the reminder of the first receive's timeout
			time.Sleep(5 * time.Second)
			again := f.receive(q, 10)
			f.wantEqual(bodies(again), "g0/0 g0/1")
			f.wantEqual(f.changeVisibility(q, again[1], 0)+f.delete(q, again[0]), "")
			last := f.receive(q, 10)
			f.wantEqual(bodies(last), "g0/1")
			f.wantEqual(f.delete(q, last[0])+bodies(f.receive(q, 10)), "")
			f.wantEqual(f.delete(q, first[2])+bodies(f.receive(q, 1)), "g0/3")
		})
	}
}
