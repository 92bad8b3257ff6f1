//go:build localstack

package localstack

import (
	"encoding/base64"
	"maps"
	"net/http"
	"testing"
	"time"

	schedulertypes "github.com/aws/aws-sdk-go-v2/service/scheduler/types"

	"github.com/spillway-mq/spillway/tests/support/targets"
)

// TestDeployed is a single test because its subtests share two deployments, which are slow to create. The first has all
// monitoring and long polls, and the second the lean preset. At the end each is switched to the other form.
func TestDeployed(t *testing.T) {
	w := newDeployer(t)
	keys := w.sqsKeys(t)
	one := w.validating().deploy(t, "SpillwayOne", fastCompaction, declaredTrigger("SpillwayOne"), "forwardAdmins=*", keys,
		"dashboard=true", "metrics=all", "pollPause=0s")
	granted := grantedRights{}
	granted.add(t, one)
	one.speedUpSchedule(t, one.stack, "Leader", "rate(1 minute)")
	one.speedUpSchedule(t, one.stack, "Compactor", "rate(5 minutes)")
	testAPI(t, w, one)
	p := newProgram(t, w, one)
	for name, part := range map[string]func(*testing.T, *program){"formats": formats, "commands": commands, "connection errors": connectionErrors, "one topic": oneTopic(one)} {
		t.Run("the program, "+name, func(t *testing.T) { part(t, p) })
	}
	// These run sequentially, because each temporarily changes a function's settings.
	t.Run("store throttles", func(t *testing.T) { storeThrottles(t, one) })
	t.Run("killed in mid-call", func(t *testing.T) { killedInMidCall(t, one) })
	t.Run("consumer killed", func(t *testing.T) { consumerKilled(t, one) })
	t.Run("wrong settings", func(t *testing.T) { wrongSettings(t, one) })
	t.Run("schedules", func(t *testing.T) { schedules(t, one) })
	// These invoke the compactor directly, which is faster than its schedule.
	editor := newResourceEditor(t, one)
	editor.schedule(t, "Compactor", "rate(5 minutes)", schedulertypes.ScheduleStateDisabled)
	t.Run("compacted", func(t *testing.T) { compacted(t, one) })
	t.Run("Parquet files", func(t *testing.T) { parquetFiles(t, editor) })
	t.Run("a merged SQS backlog", func(t *testing.T) { mergedSQSBacklog(t, editor) })
	t.Run("scaled", func(t *testing.T) { scaled(t, one) })
	t.Run("everything fits together", func(t *testing.T) {
		p.run(t, 0, "", "fsck", "--aws", "--table", one.TableName, "--bucket", one.BucketName, "--bodies")
	})
	t.Run("the doctor", func(t *testing.T) { doctor(t, p, one) })
	t.Run("a checked configuration", func(t *testing.T) { checkedConfiguration(t, p, one) })
	// These follow the doctor, because their failures can raise alarms.
	t.Run("a failed multipart forward", func(t *testing.T) { failedMultipartForward(t, editor) })
	t.Run("a failed multipart compaction", func(t *testing.T) { failedMultipartCompaction(t, editor) })
	t.Run("abandoned parts", func(t *testing.T) { abandonedParts(t, editor) })

	two := w.validating().deploy(t, "SpillwayTwo", "preset=lean", declaredTrigger("SpillwayTwo"), keys)
	granted.add(t, two)
	t.Run("lean", func(t *testing.T) { lean(t, w, p.with("SPILLWAY_ENDPOINT="+two.api), two) })
	t.Run("side by side", func(t *testing.T) { sideBySide(t, one, two) })
	t.Run("switched to the standard form", func(t *testing.T) { two = switchedToStandard(t, w, two) })
	t.Run("destroyed", func(t *testing.T) { destroyed(t, w, two) })
	t.Run("switched to the lean form", func(t *testing.T) { switchedToLean(t, w, one) })
	checkRightsAreUsed(t, granted, unusedRights())
}

// testAPI runs the subtests that hold for every deployment.
func testAPI(t *testing.T, w *deployer, d *deployment) {
	t.Run("triggers", func(t *testing.T) { triggers(t, w, d) })
	t.Run("asynchronous triggers", func(t *testing.T) { asyncTrigger(t, w, d) })
	t.Run("large bodies", func(t *testing.T) { largeBodies(t, w, d) })
	for name, part := range map[string]func(*testing.T, *deployment){
		"journey":           journey,
		"idempotency":       idempotency,
		"deduplication":     deduplication,
		"redrive by search": redriveBySearch,
		"an upload to SQS":  sqsReceivesUpload,
		"delayed":           delayed,
		"dead letter":       deadLetter,
		"results":           jobResults,
		"upload":            upload,
		"upload in parts":   uploadInParts,
		"renewed URL":       renewedURL,
		"large claim":       largeClaim,
		"sizes":             sizes,
		"rejected requests": rejectedRequests,
		"unusual requests":  unusualRequests,
		"the SDK":           sdk,
		"limits":            limits,
		"every call":        everyCall,
		"reader groups":     readerGroups,
		"rate limits":       rateLimits,
		"streams":           streams,
		"the API document":  document,
		"sqs":               sqsAPI,
		"forwarding":        forwarding,
		"fan-out takeover":  fanOutTakeover,
		"sns":               snsAPI,
		"bodies":            bodies,
	} {
		t.Run(name, func(t *testing.T) { part(t, d) })
	}
}

// message is a message as claims and peeks show it.
type message struct {
	ID         string            `json:"id"`
	Key        string            `json:"key"`
	Body       string            `json:"body"`
	BodyBase64 string            `json:"body_base64"`
	Headers    map[string]string `json:"headers"`
	Attempt    int               `json:"attempt"`
	Receipt    string            `json:"receipt"`
	Reference  *struct {
		URL      string            `json:"url"`
		Headers  map[string]string `json:"headers"`
		Offset   int               `json:"offset"`
		Length   int               `json:"length"`
		Checksum string            `json:"checksum"`
		Format   string            `json:"format"`
	} `json:"reference"`
}

type result struct {
	ID        string    `json:"id"`
	DelayedID string    `json:"delayed_id"`
	OK        bool      `json:"ok"`
	Error     *apiError `json:"error"`
}

type apiError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

type results struct {
	Results []result `json:"results"`
}

type object = map[string]any

// longClaim is a visibility timeout, in seconds, that does not expire while a slow emulator serves a test.
const longClaim = 600

// topic creates a topic with a subscription "s".
func (d *deployment) topic(t *testing.T, name string, config, subscription object) {
	t.Helper()
	d.call(t, "PUT", "/v1/topics/"+name, config).into(t, &object{})
	d.call(t, "PUT", "/v1/topics/"+name+"/subscriptions/s", subscription).into(t, &object{})
}

// produce sends messages, each of which must be accepted.
func (d *deployment) produce(t *testing.T, topic string, messages ...object) []result {
	t.Helper()
	var out results
	d.call(t, "POST", "/v1/topics/"+topic+"/messages", object{"messages": messages}).into(t, &out)
	if len(out.Results) != len(messages) {
		t.Fatalf("%d results for %d messages", len(out.Results), len(messages))
	}
	for _, r := range out.Results {
		if r.Error != nil || r.ID == "" && r.DelayedID == "" {
			t.Fatalf("produce: %+v, error %+v", r, r.Error)
		}
	}
	return out.Results
}

func (d *deployment) claim(t *testing.T, topic string, in object) []message {
	t.Helper()
	var out struct {
		Messages []message `json:"messages"`
	}
	d.call(t, "POST", "/v1/topics/"+topic+"/subscriptions/s/claims", in).into(t, &out)
	return out.Messages
}

// settle acks or releases messages and returns a result per receipt.
func (d *deployment) settle(t *testing.T, topic, how string, in object) []result {
	t.Helper()
	var out results
	d.call(t, "POST", "/v1/topics/"+topic+"/subscriptions/s/"+how, in).into(t, &out)
	return out.Results
}

// ack acks claimed messages and expects each ack to succeed.
func (d *deployment) ack(t *testing.T, topic string, messages ...message) {
	t.Helper()
	for _, m := range messages {
		if r := d.settle(t, topic, "ack", object{"receipts": []string{m.Receipt}}); len(r) != 1 || !r[0].OK {
			t.Errorf("ack of %s: %+v", m.ID, r)
		}
	}
}

func journey(t *testing.T, d *deployment) {
	d.topic(t, "orders", object{}, object{"visibility_timeout": longClaim})
	binary := []byte{0, 0xff, 0xfe, '"', 0x80}
	sent := d.produce(t, "orders",
		object{"key": "c42", "body": "héllo ☃", "headers": object{"kind": "new"}},
		object{"body_base64": base64.StdEncoding.EncodeToString(binary)})
	got := d.claim(t, "orders", object{"max_messages": 10, "wait": 5})
	if len(got) != 2 {
		t.Fatalf("claimed %+v", got)
	}
	if got[0].ID != sent[0].ID { // without an order either may come first
		got[0], got[1] = got[1], got[0]
	}
	if m := got[0]; m.ID != sent[0].ID || m.Key != "c42" || m.Body != "héllo ☃" || m.Headers["kind"] != "new" || m.Attempt != 1 || m.Receipt == "" {
		t.Errorf("the first message: %+v", m)
	}
	if m := got[1]; m.ID != sent[1].ID || m.BodyBase64 != base64.StdEncoding.EncodeToString(binary) {
		t.Errorf("the second message: %+v", m)
	}
	if again := d.claim(t, "orders", object{"max_messages": 10}); len(again) != 0 {
		t.Errorf("claimed twice: %+v", again)
	}
	var extended results
	d.call(t, "POST", "/v1/topics/orders/subscriptions/s/extend", object{"receipts": []string{got[0].Receipt}, "visibility_timeout": 2 * longClaim}).into(t, &extended)
	d.ack(t, "orders", got[0])
	mixed := d.settle(t, "orders", "ack", object{"receipts": []string{got[1].Receipt, "nonsense"}})
	if len(mixed) != 2 || !mixed[0].OK || mixed[1].Error == nil {
		t.Errorf("one good and one bad receipt: %+v", mixed)
	}
	var peeked struct {
		Messages []message `json:"messages"`
	}
	d.call(t, "GET", "/v1/topics/orders/messages?limit=10", nil).into(t, &peeked)
	if len(peeked.Messages) != 2 {
		t.Errorf("peek returned %+v", peeked.Messages)
	}
	// A long poll returns when a message arrives, and returns empty if none does.
	began := time.Now()
	if late := d.claim(t, "orders", object{"wait": 2}); len(late) != 0 {
		t.Errorf("claimed %+v after all was acked", late)
	}
	if waited := time.Since(began); waited < 1500*time.Millisecond || waited > targets.Timeout(20*time.Second) {
		t.Errorf("a poll of 2 s took %v", waited)
	}
}

func idempotency(t *testing.T, d *deployment) {
	d.topic(t, "once", object{}, object{})
	send := func(body string) response {
		return d.call(t, "POST", "/v1/topics/once/messages", object{"messages": []object{{"body": body}}}, "Idempotency-Key", "k-1")
	}
	var first, second results
	send("a").into(t, &first)
	send("a").into(t, &second)
	if len(first.Results) != 1 || len(second.Results) != 1 || first.Results[0].ID != second.Results[0].ID {
		t.Errorf("the same key and body got different responses: %+v, %+v", first, second)
	}
	if a := send("b"); a.status != http.StatusUnprocessableEntity || a.code() != "idempotency_mismatch" {
		t.Errorf("the key with another body: %v", a)
	}
	sequenced := object{"messages": []object{{"body": "s"}}, "producer": object{"id": "p-1", "sequence": 1}}
	d.call(t, "POST", "/v1/topics/once/messages", sequenced).into(t, &first)
	d.call(t, "POST", "/v1/topics/once/messages", sequenced).into(t, &second)
	if first.Results[0].ID != second.Results[0].ID {
		t.Errorf("the same sequence got different responses: %+v, %+v", first, second)
	}
	if got := d.claim(t, "once", object{"max_messages": 10}); len(got) != 2 {
		t.Errorf("two messages were sent, %d claimed: %+v", len(got), got)
	}
}

func deduplication(t *testing.T, d *deployment) {
	d.topic(t, "deduplicated", object{"dedup_window": 300}, object{})
	first := d.produce(t, "deduplicated", object{"key": "k", "body": "a", "dedup_id": "1"})
	second := d.produce(t, "deduplicated", object{"key": "k", "body": "a again", "dedup_id": "1"}, object{"key": "k", "body": "b", "dedup_id": "2"})
	if second[0].ID != first[0].ID {
		t.Errorf("the duplicate got the ID %s, want %s", second[0].ID, first[0].ID)
	}
	if got, want := d.readAll(t, "deduplicated"), (map[string]string{first[0].ID: "k a", second[1].ID: "k b"}); !maps.Equal(got, want) {
		t.Errorf("stored %v, want %v", got, want)
	}
}

func delayed(t *testing.T, d *deployment) {
	d.topic(t, "later", object{"default_delay": 6}, object{})
	sent := d.produce(t, "later", object{"body": "due"}, object{"body": "cancelled"})
	if sent[0].DelayedID == "" {
		t.Fatalf("not delayed: %+v", sent)
	}
	if got := d.claim(t, "later", object{"max_messages": 10}); len(got) != 0 {
		t.Errorf("claimed before it was due: %+v", got)
	}
	if a := d.call(t, "DELETE", "/v1/topics/later/delayed/"+sent[1].DelayedID, nil); a.status/100 != 2 {
		t.Errorf("cancel: %v", a)
	}
	// The claim itself must promote the message, because the leader's schedule runs only once a minute.
	got := d.claim(t, "later", object{"max_messages": 10, "wait": 15})
	if len(got) != 1 || got[0].Body != "due" {
		t.Fatalf("claimed %+v", got)
	}
	d.ack(t, "later", got...)
}

func deadLetter(t *testing.T, d *deployment) {
	d.topic(t, "dead", object{}, object{})
	d.topic(t, "risky", object{}, object{"max_deliveries": 2, "dead_letter_topic": "dead"})
	d.produce(t, "risky", object{"key": "k", "body": "poison", "headers": object{"h": "1"}})
	for attempt := 1; attempt <= 2; attempt++ {
		got := d.claim(t, "risky", object{"wait": 5})
		if len(got) != 1 || got[0].Attempt != attempt {
			t.Fatalf("attempt %d: %+v", attempt, got)
		}
		if r := d.settle(t, "risky", "release", object{"receipts": []string{got[0].Receipt}, "delay": 0, "reason": "no good"}); !r[0].OK {
			t.Fatalf("release: %+v", r)
		}
	}
	if got := d.claim(t, "risky", object{}); len(got) != 0 {
		t.Errorf("claimed a third time: %+v", got)
	}
	got := d.claim(t, "dead", object{"wait": 5})
	if len(got) != 1 || got[0].Body != "poison" || got[0].Key != "k" || got[0].Headers["h"] != "1" {
		t.Fatalf("the dead letter: %+v", got)
	}
	d.ack(t, "dead", got...)
}
