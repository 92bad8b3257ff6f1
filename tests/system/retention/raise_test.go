package retention_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	oneDay     = 24 * time.Hour
	eventsPath = "/v1/topics/events"
	sevenDays  = `{"retention":{"age":604800}}`
	thirtyDays = `{"retention":{"age":2592000}}`
)

// request sends a request to the API, and decodes the response into out unless that is nil.
func (p *place) request(method, path, body string, out any, headers ...string) {
	p.t.Helper()
	req := httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	response := httptest.NewRecorder()
	rest.New(p.System, rest.Deps{SQS: sqsapi.Over(p.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})}).ServeHTTP(response, req)
	if response.Code >= http.StatusMultipleChoices {
		p.t.Fatalf("%s %s: %d %s", method, path, response.Code, response.Body)
	}
	if out != nil {
		p.must(json.Unmarshal(response.Body.Bytes(), out))
	}
}

func (p *place) send(n int) {
	p.t.Helper()
	for i := range n {
		p.request("POST", eventsPath+"/messages", fmt.Sprintf(`{"messages":[{"body":"message %d"}]}`, i), nil)
	}
}

// wantMessages checks how many messages the topic counts, and how many a new subscription receives.
func (p *place) wantMessages(n int) {
	p.t.Helper()
	var status wire.Topic
	var claimed struct{ Messages []json.RawMessage }
	sub := fmt.Sprintf("%s/subscriptions/s%d", eventsPath, p.now.Unix())
	p.request("GET", eventsPath, "", &status)
	p.request("PUT", sub, `{"start":"earliest"}`, nil)
	p.request("POST", sub+"/claims", `{"max_messages":100}`, &claimed)
	if status.Messages.Stored != uint64(n) || len(claimed.Messages) != n {
		p.t.Errorf("the topic counts %d messages and delivers %d, want %d", status.Messages.Stored, len(claimed.Messages), n)
	}
}

// operate lets time pass with a compactor: every five minutes at first, and then daily.
func (p *place) operate(d time.Duration) {
	p.t.Helper()
	for i, end := 0, p.now.Add(d); p.now.Before(end); i++ {
		step := oneDay
		if i < 6 {
			step = 5 * time.Minute
		}
		p.now = p.now.Add(step)
		p.sweep()
		_, err := p.Compact.Run(p.t.Context())
		p.must(err)
		_, err = p.Compact.Sweep(p.t.Context())
		p.must(err)
	}
}

// upgrade replaces a system that expires payload records by one that keeps them, as on the embedded store.
func (p *place) upgrade() {
	p.t.Helper()
	swept, err := record.FindSweptUntil(p.t.Context(), p.meta, queue.MillisOf(p.now))
	p.must(err)
	p.System = system.New(system.Deps{Meta: p.meta, Blob: p.blob, Clock: p.clock, PayloadsSweptUntil: swept})
	p.sweep = func() {}
}

// wantNoPayloads checks that all payload records were deleted, and that the stores are consistent.
func (p *place) wantNoPayloads() {
	p.t.Helper()
	for shard := range record.PayloadShards {
		for payload, err := range meta.Records[*record.Payload](p.t.Context(), p.meta, meta.Range{PK: record.PayloadPK(shard)}) {
			p.must(err)
			p.t.Errorf("payload record %s is left", payload.ID)
		}
	}
	records, _ := p.meta.(meta.Scanner)
	_, err := p.Check(p.t.Context(), records, nil, fsck.Options{Data: true}, found{p.t})
	p.must(err)
}

// TestRaiseWithoutTTL: on a store without a TTL the new age holds at once, with no compactor running, also for payload records that an
// earlier version wrote with an expiry. The compactor deletes those in the end, and their orphans too.
func TestRaiseWithoutTTL(t *testing.T) {
	p := newPlace(t, "memory")
	p.request("PUT", eventsPath, sevenDays, nil)
	p.send(40)
	orphan := &record.Payload{ID: record.ExpiringPayloadID(queue.MillisOf(p.now), 7*oneDay, "orphan"), Data: []byte{1}}
	_, err := p.meta.Apply(t.Context(), meta.Put{Record: orphan, Version: 1})
	p.must(err)
	p.upgrade()
	p.send(5)
	var status wire.Topic
	if p.request("PATCH", eventsPath, thirtyDays, &status); status.Lost != nil || status.MovingPayloads {
		t.Errorf("lost %+v, moving %t", status.Lost, status.MovingPayloads)
	}
	p.now = p.now.Add(8 * oneDay)
	p.wantMessages(45)
	p.upgrade() // a restart
	p.operate(20 * oneDay)
	p.wantMessages(45)
	p.operate(6 * oneDay)
	p.wantMessages(0)
	p.wantNoPayloads()
}

// TestNewPayloadsHaveNoExpiryWithoutTTL: such a store gets no record that a TTL would delete.
func TestNewPayloadsHaveNoExpiryWithoutTTL(t *testing.T) {
	p := newPlace(t, "memory without TTL")
	p.request("PUT", eventsPath, sevenDays, nil)
	p.send(3)
	p.request("PATCH", eventsPath, thirtyDays, nil)
	p.now = p.now.Add(8 * oneDay)
	p.sweep()
	p.wantMessages(3)
}

// TestRaiseNamesLostMessages: the response to the update names the messages whose payload records are gone, whether a TTL deleted
// them or the sweep of an earlier version. They are neither counted nor delivered, and end up among the dropped ones.
func TestRaiseNamesLostMessages(t *testing.T) {
	for name, ttl := range map[string]bool{"with a TTL": true, "after an upgrade": false} {
		t.Run(name, func(t *testing.T) {
			p := newPlace(t, "memory")
			p.request("PUT", eventsPath, sevenDays, nil)
			p.send(4)
			p.now = p.now.Add(oneDay)
			p.send(2)
			p.now = p.now.Add(6*oneDay + 3*time.Hour)
			if p.sweep(); !ttl {
				p.upgrade()
			}
			m, err := p.Topics.Open(t.Context(), topic)
			p.must(err)
			id := func(offset queue.Offset) string {
				return queue.MessageID{Segment: m.Open[0].ID, Offset: offset}.String()
			}
			var status wire.Topic
			p.request("PATCH", eventsPath, thirtyDays, &status)
			if lost := status.Lost; lost == nil || lost.Messages != 4 || lost.Bytes != 36 || status.MovingPayloads != ttl ||
				!slices.Equal(lost.Ranges, []wire.LostRange{{First: id(0), Last: id(3), Messages: 4}}) {
				t.Errorf("lost %+v, moving %t", lost, status.MovingPayloads)
			}
			p.wantMessages(2)
			p.operate(10 * oneDay)
			p.wantMessages(2)
			var later wire.Topic
			if p.request("GET", eventsPath, "", &later); later.Lost != nil || len(later.Dropped) != 1 || later.Dropped[0].Messages != 4 {
				t.Errorf("lost %+v, dropped %+v", later.Lost, later.Dropped)
			}
		})
	}
}

// TestRaiseOfQueue: a longer MessageRetentionPeriod holds for the messages that an SQS queue already has.
func TestRaiseOfQueue(t *testing.T) {
	p := newPlace(t, "memory")
	sqs := func(action, body string, out any) {
		t.Helper()
		p.request("POST", "/", body, out, "Content-Type", "application/x-amz-json-1.0", "X-Amz-Target", "AmazonSQS."+action)
	}
	var created struct{ QueueURL string }
	var received struct{ Messages []struct{ Body string } }
	sqs("CreateQueue", `{"QueueName":"jobs"}`, &created)
	sqs("SendMessage", fmt.Sprintf(`{"QueueUrl":%q,"MessageBody":"job"}`, created.QueueURL), nil)
	p.operate(2 * oneDay)
	sqs("SetQueueAttributes", fmt.Sprintf(`{"QueueUrl":%q,"Attributes":{"MessageRetentionPeriod":"1209600"}}`, created.QueueURL), nil)
	p.operate(10 * oneDay)
	if sqs("ReceiveMessage", fmt.Sprintf(`{"QueueUrl":%q}`, created.QueueURL), &received); len(received.Messages) != 1 {
		t.Errorf("received %+v on day 12", received.Messages)
	}
}
