package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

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
func (fx *retentionFixture) request(method, path, body string, out any, headers ...string) {
	fx.T.Helper()
	req := httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	response := httptest.NewRecorder()
	rest.New(fx.Process.System, rest.Deps{SQS: sqsapi.ForSystem(fx.Process.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})}).ServeHTTP(response, req)
	if response.Code >= http.StatusMultipleChoices {
		fx.T.Fatalf("%s %s: %d %s", method, path, response.Code, response.Body)
	}
	if out != nil {
		fx.Must(json.Unmarshal(response.Body.Bytes(), out))
	}
}

func (fx *retentionFixture) send(n int) {
	fx.T.Helper()
	for i := range n {
		fx.request("POST", eventsPath+"/messages", fmt.Sprintf(`{"messages":[{"body":"message %d"}]}`, i), nil)
	}
}

// wantMessages checks how many messages the topic counts, and how many a new subscription receives.
func (fx *retentionFixture) wantMessages(n int) {
	fx.T.Helper()
	var status wire.Topic
	var claimed struct{ Messages []json.RawMessage }
	sub := fmt.Sprintf("%s/subscriptions/s%d", eventsPath, fx.Now().Unix())
	fx.request("GET", eventsPath, "", &status)
	fx.request("PUT", sub, `{"start":"earliest"}`, nil)
	fx.request("POST", sub+"/claims", `{"max_messages":100}`, &claimed)
	if status.Messages.Stored != uint64(n) || len(claimed.Messages) != n {
		fx.T.Errorf("the topic counts %d messages and delivers %d, want %d", status.Messages.Stored, len(claimed.Messages), n)
	}
}

// operate lets time pass while the compactor runs: every five minutes at first, and then daily.
func (fx *retentionFixture) operate(d time.Duration) {
	fx.T.Helper()
	for i, end := 0, fx.Now().Add(d); fx.Now().Before(end); i++ {
		step := oneDay
		if i < 6 {
			step = 5 * time.Minute
		}
		fx.Advance(step)
		fx.sweep()
		fx.Must(fx.Compact.Run(fx.T.Context()))
		fx.Must(fx.Compact.Sweep(fx.T.Context()))
	}
}

// upgrade replaces a system that expires payload records by one that keeps them, as on the embedded store.
func (fx *retentionFixture) upgrade() {
	fx.T.Helper()
	swept, err := record.FindSweptUntil(fx.T.Context(), fx.meta, fx.Millis())
	fx.Must(err)
	fx.Restart(func(d *system.Deps) { d.Profile.PayloadTTL, d.PayloadsSweptUntil = false, swept })
	fx.sweep = func() {}
}

// wantNoPayloads checks that all payload records were deleted, and that the stores are consistent.
func (fx *retentionFixture) wantNoPayloads() {
	fx.T.Helper()
	for shard := range record.PayloadShards {
		for payload, err := range meta.Records[*record.Payload](fx.T.Context(), fx.meta, meta.Range{PK: record.PayloadPK(shard)}) {
			fx.Must(err)
			fx.T.Errorf("payload record %s is left", payload.ID)
		}
	}
	fx.wantConsistent()
}

// On a store without a TTL, a raised age applies at once and without the compactor, even to payload records that an
// earlier version wrote with an expiry. The compactor eventually deletes those records, including orphaned ones.
func TestRaisedAgeAppliesAtOnceWithoutTTL(t *testing.T) {
	fx := newRetentionFixture(t, "memory")
	fx.request("PUT", eventsPath, sevenDays, nil)
	fx.send(40)
	orphan := &record.Payload{ID: record.ExpiringPayloadID(fx.Millis(), 7*oneDay, "orphan"), Data: []byte{1}}
	_, err := fx.meta.Apply(t.Context(), meta.Put{Record: orphan, Version: 1})
	fx.Must(err)
	fx.upgrade()
	fx.send(5)
	var status wire.Topic
	fx.request("PATCH", eventsPath, thirtyDays, &status)
	if status.Lost != nil || status.MovingPayloads {
		t.Errorf("got lost %+v and moving %t, want neither", status.Lost, status.MovingPayloads)
	}
	fx.Advance(8 * oneDay)
	fx.wantMessages(45)
	fx.upgrade() // a restart
	fx.operate(20 * oneDay)
	fx.wantMessages(45)
	fx.operate(6 * oneDay)
	fx.wantMessages(0)
	fx.wantNoPayloads()
}

// A store without a TTL gets no record that a TTL would delete.
func TestNewPayloadsHaveNoExpiryWithoutTTL(t *testing.T) {
	fx := newRetentionFixture(t, "memory without TTL")
	fx.request("PUT", eventsPath, sevenDays, nil)
	fx.send(3)
	fx.request("PATCH", eventsPath, thirtyDays, nil)
	fx.Advance(8 * oneDay)
	fx.sweep()
	fx.wantMessages(3)
}

// The response to the update names the messages whose payload records are gone, whether a TTL or an earlier version's
// sweep deleted them. Those messages are neither counted nor delivered, and are later reported as dropped.
func TestRaiseNamesLostMessages(t *testing.T) {
	for name, ttl := range map[string]bool{"with a TTL": true, "after an upgrade": false} {
		t.Run(name, func(t *testing.T) {
			fx := newRetentionFixture(t, "memory")
			fx.request("PUT", eventsPath, sevenDays, nil)
			fx.send(4)
			fx.Advance(oneDay)
			fx.send(2)
			fx.Advance(6*oneDay + 3*time.Hour)
			fx.sweep()
			if !ttl {
				fx.upgrade()
			}
			m, err := fx.Catalog.Open(t.Context(), eventsTopic)
			fx.Must(err)
			id := func(offset queue.Offset) string {
				return queue.MessageID{Segment: m.Open[0].ID, Offset: offset}.String()
			}
			var status wire.Topic
			fx.request("PATCH", eventsPath, thirtyDays, &status)
			if lost := status.Lost; lost == nil || lost.Messages != 4 || lost.Bytes != 36 || status.MovingPayloads != ttl ||
				!slices.Equal(lost.Ranges, []wire.LostRange{{First: id(0), Last: id(3), Messages: 4}}) {
				t.Errorf("got lost %+v and moving %t, want the first 4 messages and %t", lost, status.MovingPayloads, ttl)
			}
			fx.wantMessages(2)
			fx.operate(10 * oneDay)
			fx.wantMessages(2)
			var later wire.Topic
			fx.request("GET", eventsPath, "", &later)
			if later.Lost != nil || len(later.Dropped) != 1 || later.Dropped[0].Messages != 4 {
				t.Errorf("got lost %+v and dropped %+v, want none lost and 4 dropped", later.Lost, later.Dropped)
			}
		})
	}
}

// A longer MessageRetentionPeriod applies to the messages that an SQS queue already has.
func TestRaisedQueueRetentionKeepsExistingMessages(t *testing.T) {
	fx := newRetentionFixture(t, "memory")
	sqs := func(action, body string, out any) {
		t.Helper()
		fx.request("POST", "/", body, out, "Content-Type", "application/x-amz-json-1.0", "X-Amz-Target", "AmazonSQS."+action)
	}
	var created struct{ QueueURL string }
	var received struct{ Messages []struct{ Body string } }
	sqs("CreateQueue", `{"QueueName":"jobs"}`, &created)
	sqs("SendMessage", fmt.Sprintf(`{"QueueUrl":%q,"MessageBody":"job"}`, created.QueueURL), nil)
	fx.operate(2 * oneDay)
	sqs("SetQueueAttributes", fmt.Sprintf(`{"QueueUrl":%q,"Attributes":{"MessageRetentionPeriod":"1209600"}}`, created.QueueURL), nil)
	fx.operate(10 * oneDay)
	sqs("ReceiveMessage", fmt.Sprintf(`{"QueueUrl":%q}`, created.QueueURL), &received)
	if len(received.Messages) != 1 {
		t.Errorf("received %+v on day 12, want the one message", received.Messages)
	}
}
