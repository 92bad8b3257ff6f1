package sqsapi_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func TestGroupIsBlockedWhileInFlight(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q.fifo")
		r.send(q, "a/1", "a/2", "a/3")
		first := r.receive(q, 2)
		r.send(q, "b/1")
		other := r.receive(q, 10)
		r.equal(bodies(first)+", "+bodies(other), "a/1 a/2, b/1")
		r.equal(r.hide(q, other[0], 100), "")
		time.Sleep(30 * time.Second)
		r.equal(r.delete(q, other[0]), "")
		r.equal(r.delete(q, first[0])+r.hide(q, first[0], 10), badParameter+badParameter)
		again := r.receive(q, 10)
		r.equal(bodies(again), "a/1 a/2 a/3")
		r.equal(*r.deleteAll(q, first)[1].Code, "ReceiptHandleIsInvalid")
		r.equal(r.delete(q, again[0])+r.hide(q, again[2], 0)+bodies(r.receive(q, 10)), "")
		r.equal(r.hide(q, again[1], 0)+bodies(r.receive(q, 10)), "a/2 a/3")
	})
}

func TestOrderAndDeduplicationAcrossSplitsAndRestarts(t *testing.T) {
	for _, delay := range []string{"0", "1"} {
		simulate(t, func(r *rig) {
			q := r.create("q.fifo", "DelaySeconds", delay)
			var sent []types.SendMessageBatchResultEntry
			for i := range 4 {
				pair := []string{fmt.Sprint("g/", 2*i), fmt.Sprint("g/", 2*i+1)}
				sent = append(sent, r.send(q, pair...)...) // by a map from before the split
				other := r.restart()
				other.split("q.fifo", "g")
				r.equal(other.send(q, pair...), sent[2*i:])
			}
			for i, s := range sent {
				m := r.receive(q, 1, waiting)[0]
				r.equal(*m.Body+*m.MessageId+m.Attributes["SequenceNumber"], fmt.Sprint("g/", i, *s.MessageId, *s.SequenceNumber))
				r.equal(len(*s.SequenceNumber) == 30 && (i == 0 || *s.SequenceNumber > *sent[i-1].SequenceNumber), true)
				r.delete(q, m)
			}
			r.equal(r.counts(q), "0 0 0")
		})
	}
}

// Two processes take turns, and one hears of each change late.
func TestOrderWhileTheDelayChanges(t *testing.T) {
	simulate(t, func(r *rig) {
		q, senders := r.create("q.fifo"), []*rig{r, r.restart()}
		var numbers []string
		for _, delay := range []string{"0", "20", "5", "0", "0", "0", "0", "900", "0"} {
			must(senders[1].system.Topics.Reload(r.Context(), "q.fifo"))
			var change sync.WaitGroup
			change.Go(func() { r.equal(r.set(q, "DelaySeconds", delay), "") })
			for i := range 8 {
				time.Sleep(700 * time.Millisecond)
				numbers = append(numbers, *senders[i%2].send(q, fmt.Sprint("g/", len(numbers)))[0].SequenceNumber)
			}
			change.Wait()
		}
		r.equal(slices.IsSorted(numbers), true)
		time.Sleep(15 * time.Minute)
		var got []string
		for batch := r.receive(q, 10); len(batch) > 0; batch = r.receive(q, 10) {
			for _, m := range batch {
				got = append(got, m.Attributes["SequenceNumber"])
			}
			r.deleteAll(q, batch)
		}
		r.equal(got, numbers)
		time.Sleep(24 * time.Hour)
		r.equal(*r.send(q, "g/late")[0].SequenceNumber > slices.Max(numbers), true)
		r.equal(bodies(r.receive(q, 1)), "g/late")
	})
}

func TestPurgedMessagesHoldNoneBack(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q.fifo")
		r.set(q, "DelaySeconds", "900")
		r.send(q, "g/purged")
		r.equal(r.counts(q)+r.try("PurgeQueue", fields{"QueueUrl": q}), "0 0 1")
		for _, delay := range []string{"5", "0"} {
			r.own("PATCH", "q.fifo", `{"default_delay":`+delay+"}")
			r.send(q, "g/"+delay)
		}
		time.Sleep(5 * time.Second)
		r.equal(bodies(r.receive(q, 10)), "g/5 g/0")
	})
}

func TestDeduplicationWindowAndScope(t *testing.T) {
	simulate(t, func(r *rig) {
		q, fast := r.create("q.fifo"), r.create("fast.fifo", "DeduplicationScope", "messageGroup", "FifoThroughputLimit", "perMessageGroupId")
		for i, group := range []string{"a", "b", "a"} {
			for _, url := range []*string{q, fast} {
				r.equal(r.try("SendMessage", fields{"QueueUrl": url, "MessageBody": fmt.Sprint(i), "MessageGroupId": group, "MessageDeduplicationId": "id"}), "")
			}
		}
		r.equal(r.counts(q)+", "+r.counts(fast), "1 0 0, 2 0 0")
		r.equal(r.receive(fast, 1)[0].Attributes["MessageDeduplicationId"], "id")
		r.send(q, "g/1", "g/1")
		time.Sleep(299 * time.Second)
		r.send(q, "g/1")
		r.equal(r.counts(q), "2 0 0")
		time.Sleep(2 * time.Second)
		r.send(q, "g/1")
		r.equal(r.counts(q), "3 0 0")
	})
}

func TestReceiveAttempt(t *testing.T) {
	simulate(t, func(r *rig) {
		attempt := func(in *sqs.ReceiveMessageInput) { in.ReceiveRequestAttemptId = new("try/1") }
		q := r.create("q.fifo", "VisibilityTimeout", "100")
		r.send(q, "a/1", "a/2")
		first := r.receive(q, 10, attempt)
		for range 3 { // each hides them anew
			time.Sleep(99 * time.Second)
			r.equal(r.restart().receive(q, 10, attempt), first)
		}
		time.Sleep(3 * time.Second)
		r.equal(bodies(r.receive(q, 10, attempt)), "")
		r.equal(len(r.deleteAll(q, first)), 0)
		r.send(q, "b/1", "b/2")
		r.delete(q, r.receive(q, 10, attempt)[0])
		time.Sleep(99 * time.Second)
		r.equal(bodies(r.receive(q, 10, attempt)), "")
		time.Sleep(time.Second)
		r.equal(bodies(r.receive(q, 10)), "b/2") // it was not hidden anew
	})
}
