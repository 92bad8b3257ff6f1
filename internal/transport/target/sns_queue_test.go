package target

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestSNSQueuesReceiveRawMessagesOrEnvelopes(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.targets.o.SNSCertificateURL = "https://localhost:2/"
		for _, name := range []string{"raw", "wrapped"} {
			f.createQueue(name, topics.Config{})
			f.subscribe(name, record.SNSSubscription{RawMessageDelivery: name == "raw", FilterPolicy: `{"kind":["a"]}`})
		}
		sent := snsmsg.Message{
			Body: []byte(`{"default":"other","sqs":"text"}`), Structured: true, Subject: "subject", Trace: "Root=1",
			Attributes: []sqsmsg.Attribute{ // large enough to be stored after the body
				{Name: "image", Type: "Binary", Value: make([]byte, 20_000)}, {Name: "kind", Type: "String", Value: []byte("a")},
			},
		}
		stored := produce.Message{Key: []byte("tenant")}
		stored.Headers, stored.Body = sent.Encode()
		id := f.Send(snsTopic, stored).Runs[0].ID
		f.publish("filtered")
		f.Send(snsTopic, produce.Message{Body: []byte{0xff}, Headers: headers{"kind": "a", queue.HeaderHops: "3"}})
		f.dispatch("raw")
		f.dispatch("wrapped")

		raw, wrapped := f.receive("raw"), f.receive("wrapped")
		f.want("messages", []int{len(raw), len(wrapped)}, []int{2, 2})
		if len(raw[0].Key) == 0 { // a batch is sorted by key
			raw[0], raw[1] = raw[1], raw[0]
		}
		if len(wrapped[0].Key) == 0 {
			wrapped[0], wrapped[1] = wrapped[1], wrapped[0]
		}
		f.want("raw", snsmsg.Decode(raw[0].Headers, raw[0].Body), snsmsg.Message{Body: []byte("text"), Attributes: sent.Attributes, Trace: "Root=1"})
		f.want("group", string(raw[0].Key), "tenant")
		f.want("hops", raw[1].Headers.Map(), headers{"kind": "a", queue.HeaderHops: "4"})
		f.want("an envelope's headers", wrapped[0].Headers.Map(), headers{sqsmsg.HeaderTrace: "Root=1"})
		e := f.parse(wrapped[0].Body)
		f.want("envelope", []string{e.Message, e.Subject, e.SignatureVersion, e.SequenceNumber}, []string{"text", "subject", "1", ""})
		f.want("MessageId", e.MessageID, string(sqsmsg.Identity{ID: id}.AppendMessageID(nil)))
		f.want("UnsubscribeURL", e.UnsubscribeURL, "http://localhost:1/?Action=Unsubscribe&SubscriptionArn="+topicARN+":wrapped")
		f.want(e.SigningCertURL, strings.HasPrefix(e.SigningCertURL, "https://localhost:2/Simple"), true)
		f.want("binary body", f.parse(wrapped[1].Body).Message, "/w==")
	})
}

func TestSNSQueueDeliveryIsExactlyOnceWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateSNS(t, func(f *snsFixture) {
			f.createQueue("q", topics.Config{MaxMessageBytes: 2000})
			f.createQueue("dead", topics.Config{MaxMessageBytes: 20_000})
			f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
			large := strings.Repeat("x", 10_000)
			f.publish("first", large, large+large+"x", "last")
			_ = f.dispatchIn(f.NewProcess(testsys.WithFaults(plan)))
			time.Sleep(2 * time.Minute)
			health := f.dispatch("q")
			f.want("drops and dead letters", []uint64{health.Drops.Messages, health.DeadLetters.Messages}, []uint64{1, 1})
			f.wantMessages("q", "first", "last")
			f.wantMessages("dead", large)
		})
	})
}

func TestLateSNSDeliveryToAFIFOQueueKeepsRepeats(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.ordering = record.OrderingKey
		f.createQueue("q", topics.Config{DedupWindow: 5 * time.Minute})
		f.subscribe("q", record.SNSSubscription{RawMessageDelivery: true})
		sent := []string{"open", "closed", "open", "closed", "open"}
		for _, state := range sent {
			time.Sleep(10 * time.Minute)
			f.Send(snsTopic, produce.Message{Key: []byte("door"), Body: []byte(state), DedupID: state})
		}
		f.dispatch("q")
		var received []string
		for _, m := range f.receive("q") {
			received = append(received, string(m.Body))
		}
		f.want("messages", received, sent)
	})
}

func TestSNSFIFOQueueKeepsItsDelayOrderAndDeduplication(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("standard", topics.Config{})
		f.ordering = record.OrderingKey
		f.createQueue("q", topics.Config{DedupWindow: 5 * time.Minute, DefaultDelay: time.Minute})
		f.subscribe("q", record.SNSSubscription{})
		f.subscribe("standard", record.SNSSubscription{RawMessageDelivery: true})
		time.Sleep(time.Minute)
		for i := range 26 {
			number := strconv.Itoa(i % 25)
			f.Send(snsTopic, produce.Message{Key: []byte("group"), Body: []byte(number), DedupID: number})
		}
		calls := f.Count(func() {
			f.dispatch("q")
			f.dispatch("standard")
		})
		f.want("reads the signing key", strings.Contains(teststore.Ops(calls), "signing key"), false)
		f.wantMessages("q")
		time.Sleep(time.Minute)
		received, previous := f.receive("q"), ""
		f.want("messages", len(received), 25)
		for i, m := range received {
			e, number := f.parse(m.Body), strconv.Itoa(i)
			f.want("message", []any{e.Message, string(m.DedupID), string(m.Key), e.Signature, len(e.SequenceNumber)}, []any{number, number, "group", "", 30})
			sequence := sqsmsg.IdentityOf(m.ID, m.Created, m.Headers).SequenceNumber(nil)
			f.want(sequence+" follows "+previous, sequence > previous, true)
			previous = sequence
		}
		m := f.receive("standard")[0]
		f.want("IDs in a standard queue", string(m.Key)+string(m.DedupID), "")
	})
}

func TestSNSRejectionsAreDeadLetteredOrCounted(t *testing.T) {
	cases := map[string]func(*snsFixture){
		"does not exist":                         func(*snsFixture) {},
		"accepts messages of at most 1024 bytes": func(f *snsFixture) { f.createQueue("q", topics.Config{MaxMessageBytes: 1024}) },
		"accepts at most 10 message attributes":  func(f *snsFixture) { f.createQueue("q", topics.Config{}) },
		"is sealed or has an exclusive writer": func(f *snsFixture) {
			f.createQueue("q", topics.Config{})
			f.Must(f.Delay.Seal(f.ctx, "q", false))
		},
		"is a FIFO queue, which needs a FIFO topic": func(f *snsFixture) {
			f.CreateTopic("q", topics.Config{})
			f.Subscribe("q", record.SQSSubscription, topics.SubscriptionConfig{Ordering: record.OrderingKey})
		},
		"is outside the prefixes of the token that subscribed": func(f *snsFixture) {
			f.createQueue("private", topics.Config{})
			f.Must(f.Topics.Link(f.ctx, "q", "private"))
			f.ctx = catalog.WithScope(f.ctx, record.NewScope([]string{"t", "q", "dead"}))
		},
	}
	for reason, prepare := range cases {
		t.Run(reason, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				prepare(f)
				f.subscribe("q", record.SNSSubscription{RawMessageDelivery: true, RedrivePolicy: toDeadJSON})
				m := produce.Message{Body: []byte(strings.Repeat("x", 1020)), Headers: headers{}}
				for i := range 11 {
					m.Headers["a"+strconv.Itoa(i)] = "v"
				}
				f.Send(snsTopic, m)
				f.want("reason", f.dispatch("q").Drops.Reason, "the queue "+reason+", and the dead-letter queue does not exist")
				f.createQueue("dead", topics.Config{})
				f.Send(snsTopic, m)
				health := f.dispatch("q")
				f.want("health", []any{health.Drops.Messages, health.LastError}, []any{uint64(1), "the queue " + reason})
				dead := f.receive("dead")[0]
				attributes, _ := sqsmsg.Encode(sqsmsg.Decode(dead.Headers, dead.Body))
				f.want("the dead letter's attributes", attributes, m.Headers)
				f.want("the dead letter's reason", dead.Headers.Map()[queue.HeaderDeadReason], "the queue "+reason)
			})
		})
	}
}

func TestSNSFindsAQueueThatIsMissingFromTheCache(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.subscribe("q", record.SNSSubscription{})
		f.CreateTopic("q", topics.Config{})
		f.Topic("q")
		f.NewProcess().Subscribe("q", record.SQSSubscription, topics.SubscriptionConfig{})
		f.publish("a")
		f.dispatch("q")
		f.wantMessages("q", "a")
	})
}

// failingStore denies the queries of one partition, and has no room in one segment.
type failingStore struct {
	meta.Store
	denied string
	full   queue.SegmentID
}

func (s failingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.denied {
		return meta.Page{}, &queue.Error{Kind: queue.KindDenied}
	}
	return s.Store.Query(ctx, q)
}

func (s failingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if a, ok := op.(record.Append); ok && a.Segment == s.full {
			return nil, &queue.Error{Kind: queue.KindFull}
		}
	}
	return s.Store.Transact(ctx, ops)
}

func TestSNSFailingQueuesDelayNoOtherAndLoseNothing(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		names := []string{"missing", "full", "denied", "good"}
		for _, name := range names {
			if name != "missing" {
				f.createQueue(name, topics.Config{})
			}
			f.subscribe(name, record.SNSSubscription{})
		}
		p := f.NewProcess(testsys.WithMeta(failingStore{f.Meta, record.TopicPK(f.Topic("denied").ID()), f.Topic("full").Open[0].ID}))
		f.publish("a")
		var dispatchers sync.WaitGroup
		dispatchers.Go(func() { f.want("error", f.dispatchIn(p), nil) })
		synctest.Wait() // no time passes
		f.wantMessages("good", "a")
		dispatchers.Wait()
		time.Sleep(time.Minute)
		f.wantMessages("full")
		f.wantMessages("denied")
		f.want("drops", f.dispatch("missing").Drops.Messages, uint64(1))
		for _, name := range []string{"full", "denied"} {
			f.dispatch(name)
			f.wantMessages(name, "a")
		}
	})
}
