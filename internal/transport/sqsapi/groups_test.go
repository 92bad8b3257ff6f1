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
func (r *rig) sendEach(q *string, list string) {
	for body := range strings.FieldsSeq(list) {
		r.send(q, body)
	}
}

// sendInterleaved sends "g0/0" to "g0/n-1" and the same for further groups, in turns. The first round goes one by one.
func (r *rig) sendInterleaved(q *string, groups, n int) {
	var all []string
	for i := range groups * n {
		all = append(all, fmt.Sprintf("g%d/%d", i%groups, i/groups))
	}
	r.sendEach(q, strings.Join(all[:groups], " "))
	for batch := range slices.Chunk(all[groups:], 10) {
		r.send(q, batch...)
	}
}

// series is the bodies of a group from lo up to, but not including, hi.
func series(group string, lo, hi int) string {
	var all []string
	for i := lo; i < hi; i++ {
		all = append(all, fmt.Sprint(group, "/", i))
	}
	return strings.Join(all, " ")
}

func TestReceiveFillsUpGroupByGroup(t *testing.T) {
	for name, c := range map[string]struct {
		sent string
		most int32
		want []string
	}{
		"one group fills the response":  {"a/1 b/1 a/2", 2, []string{"a/1 a/2", "b/1"}},
		"groups are adjacent":           {"a/1 b/1 a/2 a/3", 10, []string{"a/1 a/2 a/3 b/1"}},
		"the next group gets the rest":  {"a/1 b/1 c/1 b/2 b/3 a/2 c/2", 4, []string{"a/1 a/2 b/1 b/2", "c/1 c/2"}},
		"age counts, not size":          {"a/1 b/1 c/1 c/2 c/3 b/2", 3, []string{"a/1 b/1 b/2", "c/1 c/2 c/3"}},
		"groups of one message":         {"a/1 b/1 c/1", 2, []string{"a/1 b/1", "c/1"}},
		"a single message is the first": {"a/1 b/1 a/2", 1, []string{"a/1", "b/1"}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(r *rig) {
				q := r.create("q.fifo")
				r.sendEach(q, c.sent)
				for range 2 { // the second time, all are redeliveries
					for _, want := range append(c.want, "") {
						r.equal(bodies(r.restart().receive(q, c.most)), want)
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
			simulate(t, func(r *rig) {
				q := r.create("q.fifo")
				r.sendInterleaved(q, c.groups, c.each)
				for from := 0; from < c.each; from += 10 {
					var held [][]types.Message
					var got, want []string
					for g := range c.groups {
						held = append(held, r.receive(q, 10))
						got, want = append(got, bodies(held[g])), append(want, series(fmt.Sprint("g", g), from, from+10))
					}
					// Later rounds take turns. With 40 groups the cursor grows, and those that move to leaves alternate with the rest.
					if from > 0 || c.groups == 40 {
						slices.Sort(got)
						slices.Sort(want)
					}
					if r.equal(got, want); r.Failed() {
						return
					}
					for _, batch := range held {
						r.equal(len(r.deleteAll(q, batch)), 0)
					}
				}
				r.equal(r.counts(q), "0 0 0")
			})
		})
	}
}

func TestNativeClaimsOfAFIFOQueueKeepTheirRules(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q.fifo")
		r.sendEach(q, "a/1 a/2")
		r.hide(q, r.receive(q, 2)[0], 0)
		r.sendEach(q, "b/1 c/1 b/2")
		r.has(r.own("POST", "q.fifo/subscriptions/sqs/claims", `{"max_messages":2}`), `"b/1"`, `"c/1"`)
	})
}

func TestQuietGroupAndFloodShareReceives(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q.fifo")
		r.sendInterleaved(q, 1, 300)
		next := func() string {
			got := r.receive(q, 10)
			r.deleteAll(q, got)
			return bodies(got)
		}
		r.send(q, "quiet/0")
		r.equal(next(), series("g0", 0, 9)+" quiet/0")
		for _, group := range []string{"x", "y"} {
			r.send(q, strings.Fields(series(group, 0, 10))...)
		}
		r.equal([]string{next(), next(), next(), next()}, []string{series("x", 0, 10), series("g0", 9, 19), series("y", 0, 10), series("g0", 19, 29)})
	})
}

func TestFailingGroupDoesNotStarveOthers(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q.fifo")
		r.sendEach(q, "bad/1 bad/2 good/1")
		briefly := func(in *sqs.ReceiveMessageInput) { in.VisibilityTimeout = 1 }
		for receives := 1; ; receives++ {
			got := bodies(r.receive(q, 2, briefly))
			if got == "good/1" && receives > 3 {
				return
			}
			if got != "bad/1 bad/2" || receives > 50 { // each from the fourth on has a chance of a half
				r.Fatalf("receive %d got %q", receives, got)
			}
			time.Sleep(time.Second)
		}
	})
}

// With a backlog, the group is in a leaf.
func TestOnlyEarlierMessagesInFlightBlock(t *testing.T) {
	for _, backlog := range []int{4, 40} {
		simulate(t, func(r *rig) {
			q := r.create("q.fifo")
			r.sendInterleaved(q, 1, backlog)
			first := r.receive(q, 3)
			r.equal(r.hide(q, first[2], 600)+r.hide(q, first[1], 0)+bodies(r.receive(q, 10)), "")
			time.Sleep(10 * time.Second)
			r.equal(r.hide(q, first[0], 0)+bodies(r.receive(q, 10)), "g0/0 g0/1")
			time.Sleep(25 * time.Second)
			r.equal(bodies(r.receive(q, 10)), "") // removes the reminder of the first receive's timeout
			time.Sleep(5 * time.Second)
			again := r.receive(q, 10)
			r.equal(bodies(again), "g0/0 g0/1")
			r.equal(r.hide(q, again[1], 0)+r.delete(q, again[0]), "")
			last := r.receive(q, 10)
			r.equal(bodies(last), "g0/1")
			r.equal(r.delete(q, last[0])+bodies(r.receive(q, 10)), "")
			r.equal(r.delete(q, first[2])+bodies(r.receive(q, 1)), "g0/3")
		})
	}
}
