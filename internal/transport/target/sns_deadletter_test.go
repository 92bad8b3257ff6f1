package target

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

// redrive runs a redrive of a queue to its end.
func (f *snsFixture) redrive(ctx context.Context, name string) *record.Redrive {
	f.t.Helper()
	r, _, err := f.Redrive.Start(ctx, name, record.RedriveConfig{})
	f.Must(err)
	f.Must(f.Redrive.Run(f.ctx))
	r, err = f.Redrive.Get(f.ctx, name, r.ID)
	f.Must(err)
	return r
}

func (f *snsFixture) wantRedriven(n uint64) {
	f.t.Helper()
	r := f.redrive(f.ctx, "dead")
	f.want("moved, and why others were skipped", []any{r.Moved, r.Reason}, []any{n, ""})
}

// publishOrder publishes a message that uses every field. Its body passes orderFilter.
func (f *snsFixture) publishOrder(state string) {
	content := snsmsg.Message{
		Body: fmt.Appendf(nil, `{"n":1,"state":%q,"text":%q}`, state, strings.Repeat("é", 5000)), Subject: "order", Trace: "Root=1",
		Attributes: []sqsmsg.Attribute{{Name: "a", Type: "Binary", Value: []byte{0}}, {Name: "b", Type: "Number", Value: []byte("2")}},
	}
	m := produce.Message{Key: []byte("group")}
	if f.ordering == record.OrderingKey {
		m.DedupID = state
	}
	m.Headers, m.Body = content.Encode()
	f.Send(snsTopic, m)
}

const orderFilter = `{"n":[1]}`

// contents receives a queue's messages, and describes them without what differs between subscribers.
func (f *snsFixture) contents(name string) (all []string) {
	for _, m := range f.receive(name) {
		body := strings.ReplaceAll(string(m.Body), topicARN+":"+name, "")
		all = append(all, fmt.Sprintf("%s %s %v %s", m.Key, m.DedupID, m.Headers.Map(), strings.ReplaceAll(body, "éééééééééé", "")))
	}
	return all
}

func TestSNSRedriveDeliversWhatAWorkingSubscriberGot(t *testing.T) {
	for name, c := range map[string]struct {
		rawBefore, rawAfter    bool
		ordering, deadOrdering record.Ordering
		deadDelay              time.Duration
	}{
		"envelope":                  {},
		"raw":                       {rawBefore: true, rawAfter: true},
		"changed to raw":            {rawAfter: true},
		"changed to envelope":       {rawBefore: true},
		"delayed dead letters":      {deadDelay: time.Second},
		"FIFO":                      {ordering: record.OrderingKey, deadOrdering: record.OrderingKey},
		"FIFO via a standard queue": {ordering: record.OrderingKey, rawBefore: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				f.ordering = c.deadOrdering
				f.createQueue("dead", topics.Config{DedupWindow: 5 * time.Minute, DefaultDelay: c.deadDelay})
				f.ordering = c.ordering
				f.createQueue("working", topics.Config{DedupWindow: 5 * time.Minute})
				f.subscribe("working", record.SNSSubscription{RawMessageDelivery: c.rawAfter})
				s := record.SNSSubscription{
					RawMessageDelivery: c.rawBefore, RedrivePolicy: toDeadJSON, FilterPolicy: orderFilter, FilterPolicyScope: "MessageBody",
				}
				f.subscribe("q", s)
				for _, state := range []string{"open", "closed", "open"} {
					f.publishOrder(state)
					time.Sleep(10 * time.Minute)
				}
				f.dispatch("working")
				want := f.contents("working")
				f.want("delivered", len(want), 3)

				for range 2 { // the messages fail again after the first redrive
					f.dispatch("q")
					time.Sleep(time.Minute)
					f.Must(delaytest.PromoteAll(f.ctx, f.Delay))
					reasons, _, err := f.Redrive.Reasons(f.ctx, redrive.Listing{Topic: "dead", SourceTopic: snsTopic, SourceSubscription: "q"})
					f.Must(err)
					f.want("dead letters", fmt.Sprint(reasons[0].Messages, " ", reasons[0].Reason), "3 the queue does not exist")
					f.wantRedriven(3)
				}
				f.createQueue("q", topics.Config{DedupWindow: 5 * time.Minute})
				s.RawMessageDelivery, s.FilterPolicy = c.rawAfter, `{"n":[2]}`
				f.subscribe("q", s)
				f.dispatch("q")
				f.want("redriven", f.contents("q"), want)
				f.dispatch("working")
				f.wantMessages("working")
				f.wantMessages("dead")
			})
		})
	}
}

func TestSNSDeliversAndRedrivesEveryReplacement(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{}) // a standard queue, which keeps no dedup IDs
		f.ordering = record.OrderingKey
		f.createQueue("working", topics.Config{DedupWindow: 5 * time.Minute})
		f.subscribe("working", record.SNSSubscription{RawMessageDelivery: true})
		f.subscribe("q", record.SNSSubscription{RawMessageDelivery: true, RedrivePolicy: toDeadJSON})
		for _, body := range []string{"v1", "v2"} {
			f.Must(f.Named.Replace(f.ctx, snsTopic, produce.Message{Key: []byte("group"), Body: []byte(body), DedupID: "doc"}, ""))
		}
		f.dispatch("q")
		f.wantRedriven(2)
		f.createQueue("q", topics.Config{DedupWindow: 5 * time.Minute})
		for _, name := range []string{"working", "q"} {
			f.dispatch(name)
			received := f.receive(name)
			f.want("messages in "+name, len(received), 2)
			attributes, _ := sqsmsg.Decode(received[0].Headers, received[0].Body)
			f.want("attributes", len(attributes), 0)
		}
	})
}

func TestSNSRedriveRepeatsTheRequestAfterTheTopicHasDroppedTheMessage(t *testing.T) {
	for _, raw := range []bool{false, true} {
		simulateSNS(t, func(f *snsFixture) {
			f.Must(f.Topics.Delete(f.ctx, snsTopic))
			f.CreateTopic(snsTopic, topics.Config{Retention: record.Retention{Consumed: time.Hour}})
			f.createQueue("dead", topics.Config{})
			e := f.subscribeHTTP(http.StatusNotFound, record.SNSSubscription{RawMessageDelivery: raw, RedrivePolicy: toDeadJSON})
			f.Must(f.confirm(f.Process))
			f.publishOrder("open")
			f.dispatch("h")
			failed := e.header
			for range 3 {
				time.Sleep(12 * time.Hour)
				f.Must(f.Compact.Run(f.ctx))
			}
			f.want("messages in the topic", f.Status(snsTopic).Messages, uint64(0))

			e.status = http.StatusOK
			f.wantRedriven(1)
			f.dispatch("h")
			f.want("requests", e.bodies, []string{e.bodies[0], e.bodies[0]})
			f.want("headers", e.header, failed)
			f.Audit()
		})
	}
}

func TestSNSRedriveInvokesAFunctionWithTheOriginalMessage(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		l := f.subscribeFunction(`{"b":[2]}`)
		*l = asyncLambda{failures: 1, status: http.StatusNotFound, errorType: "ResourceNotFoundException"}
		f.publishOrder("open")
		f.dispatch("fn")
		time.Sleep(time.Minute)
		f.wantRedriven(1)
		f.Must(f.Topics.Seek(f.ctx, snsTopic, "fn", topics.Start{})) // delivers the original too, for comparison
		f.dispatch("fn")
		f.want("events", l.events, []string{l.events[0], l.events[0]})
	})
}

func TestSNSDeadLettersOfOneBatchKeepTheirReasons(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{})
		f.createQueue("q", topics.Config{MaxMessageBytes: 2000})
		f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
		f.Send(snsTopic, produce.Message{Body: make([]byte, 2001)}, produce.Message{Body: []byte("cycle"), Headers: map[string]string{queue.HeaderHops: "99"}})
		f.dispatch("q")
		reasons, _, err := f.Redrive.Reasons(f.ctx, redrive.Listing{Topic: "dead"})
		f.Must(err)
		f.want("reasons", []string{reasons[0].Reason, reasons[1].Reason}, []string{"max_hops", "the queue accepts messages of at most 2000 bytes"})
		f.wantRedriven(2)
		f.dispatch("q")
		f.wantMessages("q", "cycle")
	})
}

func TestSNSRedriveSaysWhyADeadLetterStays(t *testing.T) {
	for want, change := range map[string]func(f *snsFixture){
		"outside the prefixes":                func(f *snsFixture) { f.ctx = catalog.WithScope(f.ctx, "dead q") },
		"no longer exists":                    func(f *snsFixture) { f.Must(f.Topics.DeleteSubscription(f.ctx, snsTopic, "q")) },
		"does not send its dead letters here": func(f *snsFixture) { f.subscribe("q", record.SNSSubscription{}) },
		"until its endpoint confirms": func(f *snsFixture) {
			f.subscribe("q", record.SNSSubscription{Protocol: "http", Endpoint: "http://127.0.0.1/hook", RedrivePolicy: toDeadJSON})
		},
		"from older versions": func(f *snsFixture) { // nor does a producer's copy of a dead letter have a source
			m := f.receive("dead")[0]
			f.Send("dead", produce.Message{Body: m.Body, Headers: m.Headers.Map()})
		},
	} {
		t.Run(want, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				f.createQueue("dead", topics.Config{})
				f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
				f.publish("a")
				f.dispatch("q")
				change(f)
				r := f.redrive(f.ctx, "dead")
				f.want(r.Reason, strings.Contains(r.Reason, want), true)
				f.wantMessages("dead", "a")
			})
		})
	}
}

func TestSNSRedriveFollowsARenamedTopic(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("dead", topics.Config{})
		f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
		f.publish("a")
		f.dispatch("q")
		f.Must(f.Topics.Rename(f.ctx, snsTopic, "other.sns", false))
		f.CreateTopic(snsTopic, topics.Config{})
		f.subscribe("q", record.SNSSubscription{RedrivePolicy: toDeadJSON})
		f.want("with a token for the old name", f.redrive(catalog.WithScope(f.ctx, "dead t."), "dead").Cause, queue.CodeForbidden)
		f.wantRedriven(1)
		f.want("stored", []uint64{f.Status("other.sns").Messages, f.Status(snsTopic).Messages}, []uint64{2, 0})
	})
}

func TestSNSProducersCannotImitateARedrive(t *testing.T) {
	simulateSNS(t, func(f *snsFixture) {
		f.createQueue("q", topics.Config{})
		f.subscribe("q", record.SNSSubscription{FilterPolicy: orderFilter, FilterPolicyScope: "MessageBody"})
		headers := map[string]string{
			move.HeaderSNSTopic: string(f.Topic(snsTopic).ID()), snsmsg.HeaderOrigin: `{"id":"chosen"}`,
			queue.HeaderRedriveSubscription: "q", queue.HeaderRedriveMoved: f.Millis().String(),
		}
		f.Send(snsTopic, produce.Message{Body: []byte(`{"n":2}`), Headers: headers}, produce.Message{Body: []byte(`{"n":1}`), Headers: headers})
		f.dispatch("q")
		got := f.receive("q")
		f.want("messages, and the length of the ID", []int{len(got), len(f.parse(got[0].Body).MessageID)}, []int{1, 36})
	})
}
