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
	simulate(t, func(f *fixture) {
		q := f.create("q.fifo")
		f.send(q, "a/1", "a/2", "a/3")
		first := f.receive(q, 2)
		f.send(q, "b/1")
		other := f.receive(q, 10)
		f.wantEqual(bodies(first)+", "+bodies(other), "a/1 a/2, b/1")
		f.wantEqual(f.changeVisibility(q, other[0], 100), "")
		time.Sleep(30 * time.Second)
		f.wantEqual(f.delete(q, other[0]), "")
		f.wantEqual(f.delete(q, first[0])+f.changeVisibility(q, first[0], 10), badParameter+badParameter)
		again := f.receive(q, 10)
		f.wantEqual(bodies(again), "a/1 a/2 a/3")
		f.wantEqual(*f.deleteAll(q, first)[1].Code, "ReceiptHandleIsInvalid")
		f.wantEqual(f.delete(q, again[0])+f.changeVisibility(q, again[2], 0)+bodies(f.receive(q, 10)), "")
		f.wantEqual(f.changeVisibility(q, again[1], 0)+bodies(f.receive(q, 10)), "a/2 a/3")
	})
}

func TestOrderAndDeduplicationAcrossSplitsAndRestarts(t *testing.T) {
	for _, delay := range []string{"0", "1"} {
		simulate(t, func(f *fixture) {
			q := f.create("q.fifo", "DelaySeconds", delay)
			var sent []types.SendMessageBatchResultEntry
			for i := range 4 {
				pair := []string{fmt.Sprint("g/", 2*i), fmt.Sprint("g/", 2*i+1)}
				sent = append(sent, f.send(q, pair...)...) // uses a map from before the split
				other := f.newProcess()
				other.split("q.fifo", "g")
				f.wantEqual(other.send(q, pair...), sent[2*i:])
			}
			for i, s := range sent {
				m := f.receive(q, 1, waiting)[0]
				f.wantEqual(*m.Body+*m.MessageId+m.Attributes["SequenceNumber"], fmt.Sprint("g/", i, *s.MessageId, *s.SequenceNumber))
				f.wantEqual(len(*s.SequenceNumber) == 30 && (i == 0 || *s.SequenceNumber > *sent[i-1].SequenceNumber), true)
				f.delete(q, m)
			}
			f.wantEqual(f.counts(q), "0 0 0")
		})
	}
}

// Two processes send in turn, and one of them sees each change late.
func TestOrderWhileTheDelayChanges(t *testing.T) {
	simulate(t, func(f *fixture) {
		q, senders := f.create("q.fifo"), []*fixture{f, f.newProcess()}
		var numbers []string
		for _, delay := range []string{"0", "20", "5", "0", "0", "0", "0", "900", "0"} {
			must(senders[1].system.Catalog.Reload(f.Context(), "q.fifo"))
			var change sync.WaitGroup
			change.Go(func() { f.wantEqual(f.setAttribute(q, "DelaySeconds", delay), "") })
			for i := range 8 {
				time.Sleep(700 * time.Millisecond)
				numbers = append(numbers, *senders[i%2].send(q, fmt.Sprint("g/", len(numbers)))[0].SequenceNumber)
			}
			change.Wait()
		}
		f.wantEqual(slices.IsSorted(numbers), true)
		time.Sleep(15 * time.Minute)
		var got []string
		for batch := f.receive(q, 10); len(batch) > 0; batch = f.receive(q, 10) {
			for _, m := range batch {
				got = append(got, m.Attributes["SequenceNumber"])
			}
			f.deleteAll(q, batch)
		}
		f.wantEqual(got, numbers)
		time.Sleep(24 * time.Hour)
		f.wantEqual(*f.send(q, "g/late")[0].SequenceNumber > slices.Max(numbers), true)
		f.wantEqual(bodies(f.receive(q, 1)), "g/late")
	})
}

func TestPurgedDelayedMessagesDoNotDelayNewOnes(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q.fifo")
		f.setAttribute(q, "DelaySeconds", "900")
		f.send(q, "g/purged")
		f.wantEqual(f.counts(q)+f.errorCode("PurgeQueue", fields{"QueueUrl": q}), "0 0 1")
		for _, delay := range []string{"5", "0"} {
			f.native("PATCH", "q.fifo", `{"default_delay":`+delay+"}")
			f.send(q, "g/"+delay)
		}
		time.Sleep(5 * time.Second)
		f.wantEqual(bodies(f.receive(q, 10)), "g/5 g/0")
	})
}

func TestDeduplicationWindowAndScope(t *testing.T) {
	simulate(t, func(f *fixture) {
		q, fast := f.create("q.fifo"), f.create("fast.fifo", "DeduplicationScope", "messageGroup", "FifoThroughputLimit", "perMessageGroupId")
		for i, group := range []string{"a", "b", "a"} {
			for _, url := range []*string{q, fast} {
				f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": url, "MessageBody": fmt.Sprint(i), "MessageGroupId": group, "MessageDeduplicationId": "id"}), "")
			}
		}
		f.wantEqual(f.counts(q)+", "+f.counts(fast), "1 0 0, 2 0 0")
		f.wantEqual(f.receive(fast, 1)[0].Attributes["MessageDeduplicationId"], "id")
		f.send(q, "g/1", "g/1")
		time.Sleep(299 * time.Second)
		f.send(q, "g/1")
		f.wantEqual(f.counts(q), "2 0 0")
		time.Sleep(2 * time.Second)
		f.send(q, "g/1")
		f.wantEqual(f.counts(q), "3 0 0")
	})
}

func TestRepeatedReceiveAttemptReturnsTheSameMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		attempt := func(in *sqs.ReceiveMessageInput) { in.ReceiveRequestAttemptId = new("try/1") }
		q := f.create("q.fifo", "VisibilityTimeout", "100")
		f.send(q, "a/1", "a/2")
		first := f.receive(q, 10, attempt)
		for range 3 { // each repetition restarts the visibility timeout
			time.Sleep(99 * time.Second)
			f.wantEqual(f.newProcess().receive(q, 10, attempt), first)
		}
		time.Sleep(3 * time.Second)
		f.wantEqual(bodies(f.receive(q, 10, attempt)), "")
		f.wantEqual(len(f.deleteAll(q, first)), 0)
		f.send(q, "b/1", "b/2")
		f.delete(q, f.receive(q, 10, attempt)[0])
		time.Sleep(99 * time.Second)
		f.wantEqual(bodies(f.receive(q, 10, attempt)), "")
		time.Sleep(time.Second)
		f.wantEqual(bodies(f.receive(q, 10)), "b/2") // its visibility timeout was not restarted
	})
}
