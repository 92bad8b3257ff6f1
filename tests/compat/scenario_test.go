package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scenario uses every feature that stores data. It also records the steps to which later versions must respond in the
// same way when they run on that data.
type scenario struct {
	*node
	t        *testing.T
	recorded []step
	// logMidpoint is a time between two messages of the log topic.
	logMidpoint time.Time
}

// response holds the fields of any response that subsequent requests need.
type response struct {
	Results []struct {
		ID        string
		DelayedID string `json:"delayed_id"`
		Receipt   string
	}
	Messages []struct{ ID, Receipt string }
	Segments []struct{ ID string }
	Made     []string
	Uploads  []struct {
		Object, URL, Method string
		Headers             map[string]string
	}
}

// do sends a request that must succeed.
func (s *scenario) do(request, body string, headers ...string) (out response) {
	s.t.Helper()
	var raw json.RawMessage
	s.mustDo(s.t, &raw, request, body, headers...)
	err := json.Unmarshal(raw, &out)
	if _, mismatch := errors.AsType[*json.UnmarshalTypeError](err); !mismatch { // some routes use these names for other types
		must(s.t, err)
	}
	return out
}

// doAndRecord sends a request, and also records it for later versions to repeat.
func (s *scenario) doAndRecord(request, body string, headers ...string) response {
	s.t.Helper()
	c := step{Do: request, Body: body, Headers: map[string]string{}}
	for i := 0; i < len(headers); i += 2 {
		c.Headers[headers[i]] = headers[i+1]
	}
	if !utf8.ValidString(body) {
		c.Body, c.Binary = "", []byte(body)
	}
	s.record(c)
	return s.do(request, body, headers...)
}

// record adds steps to the transcript without running them.
func (s *scenario) record(steps ...step) { s.recorded = append(s.recorded, steps...) }

// run writes the data, and returns the steps of the transcript.
func (s *scenario) run() []step {
	s.useAdvisoryData()
	s.registerServer()
	s.forksAndLinks()
	s.compactedAndFileTopics()
	s.retention()
	s.scopedTokens() // runs the redrive job, so it must precede redrives, which leaves a redrive unfinished
	s.redrives()
	s.diagnosis()
	s.discards()
	s.stackTraces()
	s.schedules()
	s.triggers()
	s.fencesAndSeals()
	afterExpiry := s.excusedClaim()
	s.formerTopics()
	if s.table != nil {
		s.namedConsumers()
		s.distributions()
		gate := s.deletionGate() // a data folder has none
		s.keyHashes()
		s.results()
		s.jobQueue()
		// The emulator reads all items for each query, so a table gets only the features that need further attributes.
		return slices.Concat(s.readSteps(), s.recorded, s.finalSteps(), gate, afterExpiry)
	}
	s.sharedObject()
	s.longLog()
	s.orders()
	s.delayedMessages()
	s.changedDefaultDelay()
	s.optionalDelays()
	s.ignoredDelays()
	s.editInPlace()
	s.dedupIDs()
	s.manyProducers()
	s.archivedSegments()
	s.cursorLeaves()
	s.filtersAndFairness()
	s.claimsInFlight()
	s.sqsQueues()
	s.forwards()
	s.snsTopics()
	afterRefill := s.rateLimits()
	s.outboxCheckpoint()
	s.namedConsumers()
	s.primaries()
	s.lossReport()
	s.cursorGroup()
	s.pendingAppends()
	s.functionSubscriber()
	s.backlogLimit()
	s.namedMessages()
	s.freedSpace()
	s.distributions()
	s.activityIndex()
	s.keyHashes()
	s.asyncTriggers()
	s.claimThroughPurge()
	s.pendingRetention()
	s.results()
	s.jobQueue()
	s.doAndRecord("POST /v1/topics/orders/messages", `{"messages":[{"key":"again","body":"once"}]}`, "Idempotency-Key", "key-1")
	s.record(step{Do: "POST /v1/topics/orders/messages", Body: `{"messages":[{"key":"again","body":"other"}]}`, Headers: map[string]string{"Idempotency-Key": "key-1"}})
	return slices.Concat([]step{{Do: "activity"}}, s.readSteps(), s.recorded, s.finalSteps(), afterRefill, afterExpiry,
		[]step{{Do: "scan-overdue"}})
}

// orders creates a topic with many settings, several generations of segments, and messages of every kind and size.
func (s *scenario) orders() {
	const messages = "POST /v1/topics/orders/messages"
	s.do("PUT /v1/topics/orders", `{"max_delay":3600,"default_ttl":8640000,"max_message_bytes":2000000,"partition_key":"$.user",
		"scaling":{"min_segments":2,"max_segments":9,"target_messages_per_second":500,"target_bytes_per_second":1000000},
		"attributes":{"team":"a","stage":"test"}}`)
	s.do("PUT /v1/topics/lost", "")
	s.do("PUT /v1/topics/orders/subscriptions/billing", `{"visibility_timeout":40000,"max_in_flight":500,"backoff":[30,600.5],"start":"earliest"}`)
	s.do("PUT /v1/topics/orders/subscriptions/audit", `{"ordering":"key","visibility_timeout":40000}`)
	s.do("PUT /v1/topics/orders/subscriptions/strict", `{"max_deliveries":1,"dead_letter_topic":"lost"}`)
	s.do("PUT /v1/topics/lost/subscriptions/look", "")
	s.do("PUT /v1/topics/orders/subscriptions/done", "")
	s.do(messages, `{"messages":[{"key":"c1","body":"expired","ttl":0.5}]}`)
	s.doAndRecord(messages+"?copies=true", `{"messages":[{"key":"c1","body":"one","headers":{"a":"1","b":"ü"},"ttl":3600000,"dedup_id":"d1"},{"body":"{\"user\":\"u7\"}"},
		{"key_base64":"/wA=","body_base64":"AP/+"},{},{"key":"c2","body":"two"}],"producer":{"id":"p1","sequence":1}}`)
	s.do(messages, fmt.Sprintf(`{"messages":[{"key":"c1","body":%q},{"key":"c3","body":"short, beside a long one"}]}`, strings.Repeat("long ", 2000)))
	first := s.do("GET /v1/topics/orders/segments", "").Segments[0].ID
	parts := s.do("POST /v1/topics/orders/segments/"+first+"/split", `{"into":3}`).Made
	s.advance(time.Second)
	for _, key := range []string{"c1", "c2", "c3", "c4", "c5"} {
		s.do(messages, fmt.Sprintf(`{"messages":[{"key":%q,"body":"after the split"}]}`, key))
	}
	s.doAndRecord(messages, string(s.encodeBatch(batch.CodecZstd)), "Content-Type", wire.MediaTypeBatch, "Spillway-Producer-Id", "p2", "Spillway-Producer-Sequence", "7")
	s.do("POST /v1/topics/orders/segments/merge", fmt.Sprintf(`{"segments":[%q,%q]}`, parts[1], parts[2]))
	s.do("PATCH /v1/topics/orders", `{"scaling":{"min_segments":3},"attributes":{"stage":null,"owner":"b"}}`)
	s.upload("orders", `"format":"payload","key":"c1","headers":{"kind":"file"}`, []byte(strings.Repeat("uploaded ", 1200)))
	s.upload("orders", `"format":"batch"`, s.encodeBatch(batch.CodecNone))
	s.do(messages, `{"messages":[{"key":"c1","body":"last"},{"key":"c2","body":"last"}]}`)
}

func (s *scenario) encodeBatch(codec batch.Codec) []byte {
	e := batch.NewEncoder(batch.Options{Codec: codec})
	for i := range 12 {
		key := fmt.Appendf(nil, "c%d", i%5)
		headers, err := batch.MakeHeaders(map[string]string{"n": fmt.Sprint(i)})
		must(s.t, err)
		must(s.t, e.Add(&batch.Record{Slot: queue.SlotOf(key), Key: key, Headers: headers, Body: fmt.Appendf(nil, "record %d of codec %d", i, codec)}))
	}
	data, err := e.Finish(nil, [batch.NonceSize]byte{byte(codec), 1})
	must(s.t, err)
	return data
}

// upload stores data through a presigned URL, and produces it by reference. reference holds further JSON members.
func (s *scenario) upload(topic, reference string, data []byte) {
	checksum := blob.FormatChecksum(blob.CRC32C(data))
	target := s.do("POST /v1/topics/"+topic+"/uploads", fmt.Sprintf(`{"objects":[{"size":%d,"checksum":%q}]}`, len(data), checksum)).Uploads[0]
	var headers []string
	for name, value := range target.Headers {
		headers = append(headers, name, value)
	}
	s.do(target.Method+" "+target.URL, string(data), headers...)
	s.doAndRecord("POST /v1/topics/"+topic+"/references",
		fmt.Sprintf(`{"references":[{"object":%q,%s}],"producer":{"id":%q,"sequence":1}}`, target.Object, reference, checksum))
}

// sharedObject stores the bodies of two delayed messages in one object, and cancels one of the messages.
func (s *scenario) sharedObject() {
	s.do("PUT /v1/topics/shared", `{"default_delay":80000,"max_delay":864000}`)
	s.do("PUT /v1/topics/shared/subscriptions/read", "")
	both := s.do("POST /v1/topics/shared/messages", fmt.Sprintf(`{"messages":[{"body":%q},{"body":"canceled","delay":90000}]}`, strings.Repeat("wait ", 2000)))
	s.do("DELETE /v1/topics/shared/delayed/"+both.Results[1].DelayedID, "")
}

// dedupIDs stores dedup IDs, from which later versions must recognize duplicates.
func (s *scenario) dedupIDs() {
	const messages = `{"messages":[{"body":"now","dedup_id":"a"},{"body":"later","dedup_id":"b","delay":800}]}`
	s.do("PUT /v1/topics/once", `{"dedup_window":604800,"delays":"allowed"}`)
	s.do("PUT /v1/topics/once/subscriptions/read", "")
	s.do("POST /v1/topics/once/messages", messages)
	s.doAndRecord("POST /v1/topics/once/messages", messages)
}

// compactedAndFileTopics writes two days of messages to a topic that is compacted by key, and to one with a short
// retention. Both write Parquet files.
func (s *scenario) compactedAndFileTopics() {
	s.do("PUT /v1/topics/table", `{"compaction":"latest_per_key","tombstone_grace":7200,"files":"parquet"}`)
	s.do("PUT /v1/topics/history", `{"files":"parquet","retention":{"age":80000,"consumed":3600}}`)
	s.do("PUT /v1/topics/history/subscriptions/read", "")
	for day := range 2 {
		for i := range 40 {
			s.do("POST /v1/topics/table/messages", fmt.Sprintf(`{"messages":[{"key":"k%d","body":"%d on day %d"},{"body":"without a key"}]}`, i%4, i, day))
			s.do("POST /v1/topics/history/messages", fmt.Sprintf(`{"messages":[{"key":"k%d","body":"%d on day %d"}]}`, i%4, i, day))
		}
		s.do("POST /v1/topics/table/messages", `{"messages":[{"key":"k0","body":""}]}`)
		for range 12 {
			s.advance(2 * time.Hour)
			s.runTasks(s.t)
		}
	}
	s.do("POST /v1/topics/table/messages", `{"messages":[{"key":"k1","body":"newest"}]}`)
	s.do("POST /v1/topics/history/messages", `{"messages":[{"key":"k1","body":"newest"}]}`)
}

// longLog writes enough messages to roll pages. With a large -lines, some of the pages are compacted.
func (s *scenario) longLog() {
	s.do("PUT /v1/topics/log", "")
	s.do("PUT /v1/topics/log/subscriptions/read", `{"start":"earliest"}`)
	for i := range *logLines {
		if i == 30 {
			s.advance(time.Minute)
			s.logMidpoint = time.Unix(0, s.clock.Load()).UTC()
		}
		s.do("POST /v1/topics/log/messages", fmt.Sprintf(`{"messages":[{"body":"line %d"}]}`, i))
	}
	s.advance(queue.CompactAge + time.Minute)
	s.runTasks(s.t)
	s.advance(queue.GracePeriod + time.Minute)
	s.runTasks(s.t)
}

// delayedMessages stores single delayed messages, and a group in which one is canceled and one is edited.
func (s *scenario) delayedMessages() {
	const messages = "POST /v1/topics/later/messages"
	s.do("PUT /v1/topics/later", `{"default_delay":7200,"max_delay":864000}`)
	s.do("PUT /v1/topics/later/subscriptions/read", "")
	s.do(messages, `{"messages":[{"key":"a","body":"soon","delay":5},{"key":"b","body":"at once","delay":0}]}`)
	group := s.doAndRecord(messages, `{"messages":[{"key":"a","body":"in a group, 0"},{"key":"a","body":"in a group, 1"},{"key":"a","body":"in a group, 2"},
		{"key":"a","body":"in a group, 3"},{"key":"z","body":"far","delay":86400.25,"ttl":8640000}],"producer":{"id":"p1","sequence":4}}`).Results
	big := s.do(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":%q,"delay":9000}]}`, strings.Repeat("late ", 2000))).Results[0]
	delayed := "/v1/topics/later/delayed/"
	s.upload("later", `"format":"payload","key":"a","delay":10000`, []byte("uploaded, and late"))
	s.doAndRecord(messages, `{"messages":[{"key":"c","body":"late, but once"}]}`, "Idempotency-Key", "key-2")
	s.do("DELETE "+delayed+group[1].DelayedID, "")
	s.do("PATCH "+delayed+group[2].DelayedID, `{"body":"edited","headers":{"x":"y"},"delay":7300}`)
	s.advance(10 * time.Second)
	s.do("POST /v1/topics/later/subscriptions/read/claims", `{"max_messages":1,"visibility_timeout":40000}`)
	s.record(step{Do: "GET " + delayed + group[0].DelayedID}, step{Do: "GET " + delayed + group[1].DelayedID}, step{Do: "GET " + delayed + big.DelayedID},
		step{Do: "PATCH " + delayed + group[3].DelayedID, Body: `{"body":"edited by a later version"}`}, step{Do: "DELETE " + delayed + group[4].DelayedID})
}

// changedDefaultDelay turns default_delay on, and in one topic off again, between requests of idempotent producers.
func (s *scenario) changedDefaultDelay() {
	for _, name := range []string{"on", "off"} {
		messages := "POST /v1/topics/" + name + "/messages"
		s.do("PUT /v1/topics/"+name, "")
		s.do("PUT /v1/topics/"+name+"/subscriptions/read", "")
		produce := func(sequence int) {
			s.doAndRecord(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":"first of %[1]d"},{"key":"b","body":"second of %[1]d"}],"producer":{"id":"p%[1]d","sequence":%[1]d}}`, sequence))
		}
		produce(1)
		s.do("PATCH /v1/topics/"+name, `{"default_delay":800}`)
		s.advance(3 * time.Second)
		produce(2)
		if name == "off" {
			s.do("PATCH /v1/topics/"+name, `{"default_delay":0}`)
			s.advance(3 * time.Second)
			produce(3)
		}
	}
}

// optionalDelays creates a topic that delays only messages with a delay of their own. Its delay index has two shards.
func (s *scenario) optionalDelays() {
	const messages = "POST /v1/topics/allowed/messages"
	s.do("PUT /v1/topics/allowed", `{"delays":"allowed"}`)
	s.do("PUT /v1/topics/allowed/subscriptions/read", "")
	s.do(messages, `{"messages":[{"key":"a","body":"now"},{"key":"a","body":"first shard","delay":500}]}`)
	topic, err := s.system.Catalog.Reload(s.t.Context(), "allowed")
	must(s.t, err)
	_, err = s.system.Catalog.AddDelayShards(s.t.Context(), topic)
	must(s.t, err)
	for i := range 4 {
		s.doAndRecord(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":"now, %[1]d"},{"key":"a","body":"one of two shards, %[1]d","delay":600}],"producer":{"id":"p","sequence":%[2]d}}`, i, i+1))
	}
}

// ignoredDelays creates a topic that is set to ignore delays.
func (s *scenario) ignoredDelays() {
	const topic = "/v1/topics/ignoring"
	s.do("PUT "+topic, `{"delays":"ignored"}`)
	s.record(step{Do: "GET " + topic}, step{Do: "POST " + topic + "/messages", Body: `{"messages":[{"body":"now","delay":500}]}`})
}

// editInPlace edits the middle one of three delayed messages, which moves it to an annex. A later version must keep their order.
func (s *scenario) editInPlace() {
	const topic = "/v1/topics/annexed"
	s.do("PUT "+topic, `{"default_delay":7200,"max_delay":7200}`)
	s.do("PUT "+topic+"/subscriptions/read", `{"ordering":"key"}`)
	sent := s.do("POST "+topic+"/messages", `{"messages":[{"key":"a","body":"first"},{"key":"a","body":"second"},{"key":"a","body":"third"}]}`)
	edited := topic + "/delayed/" + sent.Results[1].DelayedID
	s.do("PATCH "+edited, `{"body":"second, edited"}`)
	s.record(step{Do: "GET " + edited}, step{Do: "GET " + topic + "/delayed"})
}

// retention creates topics with a retention, in which small payloads expire by themselves, and dead letters that hold
// copies of such payloads.
func (s *scenario) retention() {
	s.do("PUT /v1/topics/lost", "")
	s.do("PUT /v1/topics/lost/subscriptions/look", "")
	for name, retention := range map[string]string{"kept": `{"age":5184000,"bytes":1000000}`, "brief": `{"age":100000,"consumed":50000}`} {
		path := "/v1/topics/" + name
		s.do("PUT "+path, `{"delays":"allowed","retention":`+retention+`}`)
		s.do("PUT "+path+"/subscriptions/read", `{"max_deliveries":1,"dead_letter_topic":"lost"}`)
		s.do("POST "+path+"/messages", `{"messages":[{"key":"a","body":"rejected"},{"key":"a","body":"left"}]}`)
		s.do("POST "+path+"/messages", `{"messages":[{"key":"a","body":"beside a delayed one"},{"key":"a","body":"delayed","delay":600}]}`)
		s.doAndRecord("POST "+path+"/messages", `{"messages":[{"key":"b","body":"once"}]}`, "Idempotency-Key", name)
		r := s.do("POST "+path+"/subscriptions/read/claims", `{"max_messages":1,"visibility_timeout":40000}`).Messages[0].Receipt
		s.do("POST "+path+"/subscriptions/read/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, r))
	}
	s.do("PATCH /v1/topics/brief", `{"retention":{"age":200000}}`) // on a table, this starts moving the topic's payloads
}

// manyProducers writes to one segment from more producers than its head can track.
func (s *scenario) manyProducers() {
	const messages = "POST /v1/topics/crowded/messages"
	s.do("PUT /v1/topics/crowded", "")
	body := func(producer, sequence int) string {
		return fmt.Sprintf(`{"messages":[{"body":"%[1]d"}],"producer":{"id":"p%[1]d","sequence":%[2]d}}`, producer, sequence)
	}
	for producer := range 3 * queue.RollRefs {
		s.do(messages, body(producer, 2))
	}
	for _, producer := range []int{0, 40, 3*queue.RollRefs - 1} {
		for sequence := range 3 {
			s.record(step{Do: messages, Body: body(producer, sequence+1)})
		}
	}
}

// archivedSegments creates a topic in which most sealed segments are archived, and a subscription that starts in them.
func (s *scenario) archivedSegments() {
	const topic = "/v1/topics/archived"
	s.do("PUT "+topic, "")
	open := s.do("GET "+topic+"/segments", "").Segments[0].ID
	for i := range 7 {
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":"a","body":"%d"},{"key":"b","body":"%d"}]}`, i, i))
		parts, err := json.Marshal(s.do("POST "+topic+"/segments/"+open+"/split", `{"into":16}`).Made)
		must(s.t, err)
		open = s.do("POST "+topic+"/segments/merge", fmt.Sprintf(`{"segments":%s}`, parts)).Made[0]
		s.advance(time.Second)
	}
	s.runTasks(s.t)
	s.do("PUT "+topic+"/subscriptions/read", `{"ordering":"key"}`)
	s.record(step{Do: "GET " + topic}, step{Do: "GET " + topic + "/segments?state=sealed&limit=20"}, step{Do: "GET " + topic + "/messages"})
	m, err := s.system.Catalog.Reload(s.t.Context(), "archived")
	must(s.t, err)
	if m.HasAllSegments() {
		s.t.Error("got no archived segment, want some")
	}
}

// cursorLeaves creates two cursors with leaves: one through many small claims, and one through a claimed message that
// blocks the later messages of its key. Without fairness, those messages wait in the first record of a third cursor.
func (s *scenario) cursorLeaves() {
	const topic = "/v1/topics/scattered"
	s.do("PUT "+topic, "")
	s.do("PUT "+topic+"/subscriptions/single", `{"visibility_timeout":40000}`)
	s.do("PUT "+topic+"/subscriptions/keyed", `{"ordering":"key","fair":true,"visibility_timeout":40000}`)
	s.do("PUT "+topic+"/subscriptions/skipping", `{"ordering":"key","visibility_timeout":40000}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"hot","body":"first"}]}`)
	for i := range 200 { // a request's messages are sorted by key, so a single request would not interleave them
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":"hot","body":"hot %[1]d"},{"key":"k%[1]d","body":"%[1]d"}]}`, i))
	}
	single := "POST " + topic + "/subscriptions/single"
	var r []string
	for range 60 {
		r = append(r, s.do(single+"/claims", `{"max_messages":1}`).Messages[0].Receipt)
	}
	s.do(single+"/ack", fmt.Sprintf(`{"receipts":[%q,%q]}`, r[1], r[40]))
	s.do(single+"/release", fmt.Sprintf(`{"receipts":[%q],"delay":600}`, r[2]))
	for _, name := range []string{"keyed", "skipping"} {
		keyed := "POST " + topic + "/subscriptions/" + name
		first := s.do(keyed+"/claims", `{"max_messages":1}`).Messages[0].Receipt
		s.do(keyed+"/claims", `{"max_messages":195}`)
		s.do(keyed+"/claims", `{"max_messages":2}`)
		s.record(step{Do: keyed + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, first)})
	}
	s.record(
		step{Do: single + "/ack", Body: fmt.Sprintf(`{"receipts":[%q,%q,%q,%q]}`, r[0], r[1], r[2], r[59])},
		step{Do: single + "/extend", Body: fmt.Sprintf(`{"receipts":[%q,%q],"visibility_timeout":50}`, r[5], r[40])},
	)
	m, err := s.system.Catalog.Reload(s.t.Context(), "scattered")
	must(s.t, err)
	for name, sub := range m.Subscriptions {
		leaves := 0
		for _, err := range meta.Items(s.t.Context(), s.records, record.AllLeaves(sub.ID, m.Segments[0].ID)) {
			must(s.t, err)
			leaves++
		}
		if leaves == 0 && name != "skipping" {
			s.t.Errorf("cursor of %s: got no leaves, want some", name)
		}
	}
}

// claimsInFlight leaves subscriptions with claims in flight, gaps, retries and dead letters.
func (s *scenario) claimsInFlight() {
	for _, name := range []string{"billing", "audit"} {
		path := "POST /v1/topics/orders/subscriptions/" + name
		var r []string
		for len(r) < 8 {
			for _, m := range s.do(path+"/claims", `{"max_messages":4}`).Messages {
				r = append(r, m.Receipt)
			}
		}
		s.do(path+"/ack", fmt.Sprintf(`{"receipts":[%q,%q]}`, r[1], r[3]))
		s.do(path+"/release", fmt.Sprintf(`{"receipts":[%q],"delay":600,"reason":"busy"}`, r[2]))
		s.do(path+"/release", fmt.Sprintf(`{"receipts":[%q],"delay":0,"count_delivery":false}`, r[4]))
		s.record(
			step{Do: path + "/ack", Body: fmt.Sprintf(`{"receipts":[%q,%q,%q]}`, r[0], r[1], r[2])},
			step{Do: path + "/extend", Body: fmt.Sprintf(`{"receipts":[%q,%q],"visibility_timeout":50}`, r[5], r[4])},
			step{Do: path + "/release", Body: fmt.Sprintf(`{"receipts":[%q],"delay":5}`, r[6])},
		)
	}
	s.drain(s.t, "/v1/topics/orders/subscriptions/done")
	segment := s.do("GET /v1/topics/log/segments", "").Segments[0].ID
	s.do("PUT /v1/topics/log/subscriptions/part", fmt.Sprintf(`{"start":{%q:30}}`, segment))
	s.do("PUT /v1/topics/log/subscriptions/since", "")
	s.do("POST /v1/topics/log/subscriptions/since/seek", `{"to":"latest"}`) // the next seek must pass no unfinished message
	s.do("POST /v1/topics/log/subscriptions/since/seek", fmt.Sprintf(`{"to":%q}`, s.logMidpoint.Format(time.RFC3339)))
	strict := "POST /v1/topics/orders/subscriptions/strict"
	m := s.do(strict+"/claims", `{"max_messages":3}`).Messages
	s.do(strict+"/release", fmt.Sprintf(`{"receipts":[%q],"reason":"cannot be read"}`, m[0].Receipt))
	s.do(strict+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, m[1].Receipt))
	s.do("PUT /v1/topics/gone", "")
	s.do("POST /v1/topics/gone/messages", `{"messages":[{"body":"gone"}]}`)
	s.do("DELETE /v1/topics/gone", "")
	s.do("POST /v1/topics/orders/uploads", `{"objects":[{"size":5}]}`)
	s.node.do(s.t, step{Do: "sweep"})
	s.runTasks(s.t)
}

// readSteps returns steps that read all data and change nothing.
func (s *scenario) readSteps() (steps []step) {
	steps = append(steps, step{Do: "GET /v1/topics"}, step{Do: "GET /v1/events"})
	for _, topic := range []string{"orders", "lost", "log", "shared", "later", "on", "off", "allowed", "kept", "brief", "table", "history", "branch", "twig", "fenced", "sealed"} {
		path := "GET /v1/topics/" + topic
		if s.node.do(s.t, step{Do: path}).Status == http.StatusNotFound {
			continue // the scenario for a table creates fewer topics
		}
		steps = append(steps, step{Do: path}, step{Do: path + "/segments"}, step{Do: path + "/subscriptions"}, step{Do: path + "/delayed"})
		for _, segment := range s.do(path+"/segments", "").Segments {
			steps = append(steps, step{Do: path + "/segments/" + segment.ID + "/records?limit=5"})
		}
		if topic == "log" {
			continue
		}
		for _, m := range s.do(path+"/messages?limit=1000", "").Messages {
			steps = append(steps, step{Do: path + "/messages/" + m.ID})
		}
	}
	return append(steps, s.statusSteps()...)
}

// subscriptions returns the paths of the subscriptions that exist, relative to /v1/topics/.
func (s *scenario) subscriptions() []string {
	all := []string{
		"orders/subscriptions/billing", "orders/subscriptions/audit", "orders/subscriptions/strict", "orders/subscriptions/done",
		"lost/subscriptions/look", "log/subscriptions/read", "log/subscriptions/part", "log/subscriptions/since",
		"shared/subscriptions/read", "later/subscriptions/read", "on/subscriptions/read", "off/subscriptions/read",
		"allowed/subscriptions/read", "kept/subscriptions/read", "brief/subscriptions/read", "history/subscriptions/read",
		"archived/subscriptions/read", "scattered/subscriptions/single", "scattered/subscriptions/keyed", "scattered/subscriptions/skipping",
		"twig/subscriptions/read", "fenced/subscriptions/read", "sealed/subscriptions/read", "annexed/subscriptions/read",
	}
	return slices.DeleteFunc(all, func(path string) bool {
		return s.node.do(s.t, step{Do: "GET /v1/topics/" + path}).Status == http.StatusNotFound
	})
}

// statusSteps returns steps that read the status of each subscription.
func (s *scenario) statusSteps() (steps []step) {
	for _, path := range s.subscriptions() {
		steps = append(steps, step{Do: "GET /v1/topics/" + path})
	}
	return steps
}

// finalSteps returns the last steps: they advance the clock, run the background tasks, and drain every subscription.
func (s *scenario) finalSteps() (steps []step) {
	steps = append(steps, step{Do: "work", After: 4000})
	steps = append(steps, s.statusSteps()...)
	steps = append(steps, step{Do: "sweep", After: 1e6}, step{Do: "work"})
	for _, path := range s.subscriptions() {
		steps = append(steps, step{Do: "drain /v1/topics/" + path})
	}
	return append(steps, s.statusSteps()...)
}
