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

// scenario uses every feature that stores something, and collects the calls that later versions must answer in the same way.
type scenario struct {
	*node
	t     *testing.T
	after []call
	// half is when the log had half of its messages.
	half time.Time
}

// answers are the fields of answers that later calls need.
type answers struct {
	Results []struct {
		DelayedID string `json:"delayed_id"`
	}
	Messages []struct{ ID, Receipt string }
	Segments []struct{ ID string }
	Made     []string
	Uploads  []struct {
		Object, URL, Method string
		Headers             map[string]string
	}
}

func (s *scenario) do(do, body string, headers ...string) (out answers) {
	s.t.Helper()
	var raw json.RawMessage
	s.ok(s.t, &raw, do, body, headers...)
	err := json.Unmarshal(raw, &out)
	if _, other := errors.AsType[*json.UnmarshalTypeError](err); !other { // some answers use these names for other types
		must(s.t, err)
	}
	return out
}

// again makes a call, and has later versions repeat it: the answer must stay the same.
func (s *scenario) again(do, body string, headers ...string) answers {
	s.t.Helper()
	c := call{Do: do, Body: body, Headers: map[string]string{}}
	for i := 0; i < len(headers); i += 2 {
		c.Headers[headers[i]] = headers[i+1]
	}
	if !utf8.ValidString(body) {
		c.Body, c.Binary = "", []byte(body)
	}
	s.later(c)
	return s.do(do, body, headers...)
}

func (s *scenario) later(calls ...call) { s.after = append(s.after, calls...) }

func (s *scenario) run() []call {
	s.forks()
	s.histories()
	s.kept()
	s.scoped() // before redrives, which leaves one unfinished
	s.redrives()
	s.schedules()
	s.triggers()
	s.gates()
	if s.table != nil {
		return append(s.reads(), append(s.after, s.finish()...)...)
	}
	s.shared()
	s.log()
	s.orders()
	s.delayed()
	s.switched()
	s.allowed()
	s.deduplicated()
	s.crowded()
	s.archived()
	s.scattered()
	s.selective()
	s.consumed()
	s.queues()
	s.again("POST /v1/topics/orders/messages", `{"messages":[{"key":"again","body":"once"}]}`, "Idempotency-Key", "key-1")
	s.later(call{Do: "POST /v1/topics/orders/messages", Body: `{"messages":[{"key":"again","body":"other"}]}`, Headers: map[string]string{"Idempotency-Key": "key-1"}})
	return append(s.reads(), append(s.after, s.finish()...)...)
}

// orders has every config field, several generations of segments, and messages of every kind and size.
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
	s.again(messages, `{"messages":[{"key":"c1","body":"one","headers":{"a":"1","b":"ü"},"ttl":3600000,"dedup_id":"d1"},{"body":"{\"user\":\"u7\"}"},
		{"key_base64":"/wA=","body_base64":"AP/+"},{},{"key":"c2","body":"two"}],"producer":{"id":"p1","sequence":1}}`)
	s.do(messages, fmt.Sprintf(`{"messages":[{"key":"c1","body":%q},{"key":"c3","body":"short, beside a long one"}]}`, strings.Repeat("long ", 2000)))
	first := s.do("GET /v1/topics/orders/segments", "").Segments[0].ID
	parts := s.do("POST /v1/topics/orders/segments/"+first+"/split", `{"into":3}`).Made
	s.sleep(time.Second)
	for _, key := range []string{"c1", "c2", "c3", "c4", "c5"} {
		s.do(messages, fmt.Sprintf(`{"messages":[{"key":%q,"body":"after the split"}]}`, key))
	}
	s.again(messages, string(s.encoded(batch.CodecZstd)), "Content-Type", wire.MediaTypeBatch, "Spillway-Producer-Id", "p2", "Spillway-Producer-Sequence", "7")
	s.do("POST /v1/topics/orders/segments/merge", fmt.Sprintf(`{"segments":[%q,%q]}`, parts[1], parts[2]))
	s.do("PATCH /v1/topics/orders", `{"scaling":{"min_segments":3},"attributes":{"stage":null,"owner":"b"}}`)
	s.upload("orders", `"format":"payload","key":"c1","headers":{"kind":"file"}`, []byte(strings.Repeat("uploaded ", 1200)))
	s.upload("orders", `"format":"batch"`, s.encoded(batch.CodecNone))
	s.do(messages, `{"messages":[{"key":"c1","body":"last"},{"key":"c2","body":"last"}]}`)
}

func (s *scenario) encoded(codec batch.Codec) []byte {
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

func (s *scenario) upload(topic, reference string, data []byte) {
	place := s.do("POST /v1/topics/"+topic+"/uploads", fmt.Sprintf(`{"objects":[{"size":%d,"checksum":%q}]}`, len(data), blob.FormatChecksum(blob.CRC32C(data)))).Uploads[0]
	var headers []string
	for name, value := range place.Headers {
		headers = append(headers, name, value)
	}
	s.do(place.Method+" "+place.URL, string(data), headers...)
	s.again("POST /v1/topics/"+topic+"/references", fmt.Sprintf(`{"references":[{"object":%q,%s}],"producer":{"id":%q,"sequence":1}}`, place.Object, reference, blob.FormatChecksum(blob.CRC32C(data))))
}

// shared has an object with the bodies of two delayed messages, one of them canceled and cleaned up.
func (s *scenario) shared() {
	s.do("PUT /v1/topics/shared", `{"default_delay":80000,"max_delay":864000}`)
	s.do("PUT /v1/topics/shared/subscriptions/read", "")
	both := s.do("POST /v1/topics/shared/messages", fmt.Sprintf(`{"messages":[{"body":%q},{"body":"canceled","delay":90000}]}`, strings.Repeat("wait ", 2000)))
	s.do("DELETE /v1/topics/shared/delayed/"+both.Results[1].DelayedID, "")
}

// deduplicated has the records of dedup ids, which later versions must answer from.
func (s *scenario) deduplicated() {
	const messages = `{"messages":[{"body":"now","dedup_id":"a"},{"body":"later","dedup_id":"b","delay":800}]}`
	s.do("PUT /v1/topics/once", `{"dedup_window":604800,"delays":"allowed"}`)
	s.do("PUT /v1/topics/once/subscriptions/read", "")
	s.do("POST /v1/topics/once/messages", messages)
	s.again("POST /v1/topics/once/messages", messages)
}

// histories has a table of keys, and a topic with files and a short retention, both two days old.
func (s *scenario) histories() {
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
			s.sleep(2 * time.Hour)
			s.work(s.t)
		}
	}
	s.do("POST /v1/topics/table/messages", `{"messages":[{"key":"k1","body":"newest"}]}`)
	s.do("POST /v1/topics/history/messages", `{"messages":[{"key":"k1","body":"newest"}]}`)
}

// log has rolled pages; if it is long enough, some of them are compacted.
func (s *scenario) log() {
	s.do("PUT /v1/topics/log", "")
	s.do("PUT /v1/topics/log/subscriptions/read", `{"start":"earliest"}`)
	for i := range *lines {
		if i == 30 {
			s.sleep(time.Minute)
			s.half = time.Unix(0, s.clock.Load()).UTC()
		}
		s.do("POST /v1/topics/log/messages", fmt.Sprintf(`{"messages":[{"body":"line %d"}]}`, i))
	}
	s.sleep(queue.CompactAge + time.Minute)
	s.work(s.t)
	s.sleep(queue.GracePeriod + time.Minute)
	s.work(s.t)
}

// delayed has delayed messages: single ones, and a group with one canceled and one edited message.
func (s *scenario) delayed() {
	const messages = "POST /v1/topics/later/messages"
	s.do("PUT /v1/topics/later", `{"default_delay":7200,"max_delay":864000}`)
	s.do("PUT /v1/topics/later/subscriptions/read", "")
	s.do(messages, `{"messages":[{"key":"a","body":"soon","delay":5},{"key":"b","body":"at once","delay":0}]}`)
	group := s.again(messages, `{"messages":[{"key":"a","body":"in a group, 0"},{"key":"a","body":"in a group, 1"},{"key":"a","body":"in a group, 2"},
		{"key":"a","body":"in a group, 3"},{"key":"z","body":"far","delay":86400.25,"ttl":8640000}],"producer":{"id":"p1","sequence":4}}`).Results
	big := s.do(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":%q,"delay":9000}]}`, strings.Repeat("late ", 2000))).Results[0]
	one := "/v1/topics/later/delayed/"
	s.upload("later", `"format":"payload","key":"a","delay":10000`, []byte("uploaded, and late"))
	s.again(messages, `{"messages":[{"key":"c","body":"late, but once"}]}`, "Idempotency-Key", "key-2")
	s.do("DELETE "+one+group[1].DelayedID, "")
	s.do("PATCH "+one+group[2].DelayedID, `{"body":"edited","headers":{"x":"y"},"delay":7300}`)
	s.sleep(10 * time.Second)
	s.do("POST /v1/topics/later/subscriptions/read/claims", `{"max_messages":1,"visibility_timeout":40000}`)
	s.later(call{Do: "GET " + one + group[0].DelayedID}, call{Do: "GET " + one + group[1].DelayedID}, call{Do: "GET " + one + big.DelayedID},
		call{Do: "PATCH " + one + group[3].DelayedID, Body: `{"body":"edited by a later version"}`}, call{Do: "DELETE " + one + group[4].DelayedID})
}

// switched has topics whose default_delay changed recently, in both directions, between calls of idempotent producers.
func (s *scenario) switched() {
	for _, name := range []string{"on", "off"} {
		messages := "POST /v1/topics/" + name + "/messages"
		s.do("PUT /v1/topics/"+name, "")
		s.do("PUT /v1/topics/"+name+"/subscriptions/read", "")
		produce := func(sequence int) {
			s.again(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":"first of %[1]d"},{"key":"b","body":"second of %[1]d"}],"producer":{"id":"p%[1]d","sequence":%[1]d}}`, sequence))
		}
		produce(1)
		s.do("PATCH /v1/topics/"+name, `{"default_delay":800}`)
		s.sleep(3 * time.Second)
		produce(2)
		if name == "off" {
			s.do("PATCH /v1/topics/"+name, `{"default_delay":0}`)
			s.sleep(3 * time.Second)
			produce(3)
		}
	}
}

// allowed has a topic that delays only the messages that ask for it, and a delayed index of two shards.
func (s *scenario) allowed() {
	const messages = "POST /v1/topics/allowed/messages"
	s.do("PUT /v1/topics/allowed", `{"delays":"allowed"}`)
	s.do("PUT /v1/topics/allowed/subscriptions/read", "")
	s.do(messages, `{"messages":[{"key":"a","body":"now"},{"key":"a","body":"first shard","delay":500}]}`)
	topic, err := s.system.Topics.Reload(s.t.Context(), "allowed")
	must(s.t, err)
	_, err = s.system.Topics.AddDelayShards(s.t.Context(), topic)
	must(s.t, err)
	for i := range 4 {
		s.again(messages, fmt.Sprintf(`{"messages":[{"key":"a","body":"now, %[1]d"},{"key":"a","body":"one of two shards, %[1]d","delay":600}],"producer":{"id":"p","sequence":%[2]d}}`, i, i+1))
	}
}

// kept has topics with a retention, whose small payloads expire by themselves, and a dead letter that has a copy of one.
func (s *scenario) kept() {
	s.do("PUT /v1/topics/lost", "")
	s.do("PUT /v1/topics/lost/subscriptions/look", "")
	for name, retention := range map[string]string{"kept": `{"age":5184000,"bytes":1000000}`, "brief": `{"age":100000,"consumed":50000}`} {
		path := "/v1/topics/" + name
		s.do("PUT "+path, `{"delays":"allowed","retention":`+retention+`}`)
		s.do("PUT "+path+"/subscriptions/read", `{"max_deliveries":1,"dead_letter_topic":"lost"}`)
		s.do("POST "+path+"/messages", `{"messages":[{"key":"a","body":"rejected"},{"key":"a","body":"left"}]}`)
		s.do("POST "+path+"/messages", `{"messages":[{"key":"a","body":"beside a delayed one"},{"key":"a","body":"delayed","delay":600}]}`)
		s.again("POST "+path+"/messages", `{"messages":[{"key":"b","body":"once"}]}`, "Idempotency-Key", name)
		r := s.do("POST "+path+"/subscriptions/read/claims", `{"max_messages":1,"visibility_timeout":40000}`).Messages[0].Receipt
		s.do("POST "+path+"/subscriptions/read/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, r))
	}
	s.do("PATCH /v1/topics/brief", `{"retention":{"age":200000}}`) // on a table, this starts a move of its payloads
}

// crowded has a segment with more producers than its head remembers.
func (s *scenario) crowded() {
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
			s.later(call{Do: messages, Body: body(producer, sequence+1)})
		}
	}
}

// archived has a topic most of whose sealed segments are archived, and a subscription that starts with them.
func (s *scenario) archived() {
	const topic = "/v1/topics/archived"
	s.do("PUT "+topic, "")
	open := s.do("GET "+topic+"/segments", "").Segments[0].ID
	for i := range 7 {
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":"a","body":"%d"},{"key":"b","body":"%d"}]}`, i, i))
		parts, err := json.Marshal(s.do("POST "+topic+"/segments/"+open+"/split", `{"into":16}`).Made)
		must(s.t, err)
		open = s.do("POST "+topic+"/segments/merge", fmt.Sprintf(`{"segments":%s}`, parts)).Made[0]
		s.sleep(time.Second)
	}
	s.work(s.t)
	s.do("PUT "+topic+"/subscriptions/read", `{"ordering":"key"}`)
	s.later(call{Do: "GET " + topic}, call{Do: "GET " + topic + "/segments?state=sealed&limit=20"}, call{Do: "GET " + topic + "/messages"})
	m, err := s.system.Topics.Reload(s.t.Context(), "archived")
	must(s.t, err)
	if m.HasAllSegments() {
		s.t.Error("no segment is archived")
	}
}

// scattered has cursors with leaves: of many small claims, and of a key that others wait for.
func (s *scenario) scattered() {
	const topic = "/v1/topics/scattered"
	s.do("PUT "+topic, "")
	s.do("PUT "+topic+"/subscriptions/single", `{"visibility_timeout":40000}`)
	s.do("PUT "+topic+"/subscriptions/keyed", `{"ordering":"key","visibility_timeout":40000}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"hot","body":"first"}]}`)
	for i := range 200 { // a call's messages are sorted by key, so one call would not mix them
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":"hot","body":"hot %[1]d"},{"key":"k%[1]d","body":"%[1]d"}]}`, i))
	}
	single, keyed := "POST "+topic+"/subscriptions/single", "POST "+topic+"/subscriptions/keyed"
	var r []string
	for range 60 {
		r = append(r, s.do(single+"/claims", `{"max_messages":1}`).Messages[0].Receipt)
	}
	s.do(single+"/ack", fmt.Sprintf(`{"receipts":[%q,%q]}`, r[1], r[40]))
	s.do(single+"/release", fmt.Sprintf(`{"receipts":[%q],"delay":600}`, r[2]))
	hot := s.do(keyed+"/claims", `{"max_messages":1}`).Messages[0].Receipt
	s.do(keyed+"/claims", `{"max_messages":195}`)
	s.do(keyed+"/claims", `{"max_messages":2}`)
	s.later(
		call{Do: single + "/ack", Body: fmt.Sprintf(`{"receipts":[%q,%q,%q,%q]}`, r[0], r[1], r[2], r[59])},
		call{Do: single + "/extend", Body: fmt.Sprintf(`{"receipts":[%q,%q],"visibility_timeout":50}`, r[5], r[40])},
		call{Do: keyed + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, hot)},
	)
	m, err := s.system.Topics.Reload(s.t.Context(), "scattered")
	must(s.t, err)
	for name, sub := range m.Subscriptions {
		leaves := 0
		for _, err := range meta.Items(s.t.Context(), s.records, record.AllLeaves(sub.ID, m.Segments[0].ID)) {
			must(s.t, err)
			leaves++
		}
		if leaves == 0 {
			s.t.Errorf("the cursor of %s has no leaves", name)
		}
	}
}

// consumed has subscriptions with claims in flight, gaps, retries and dead letters.
func (s *scenario) consumed() {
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
		s.later(
			call{Do: path + "/ack", Body: fmt.Sprintf(`{"receipts":[%q,%q,%q]}`, r[0], r[1], r[2])},
			call{Do: path + "/extend", Body: fmt.Sprintf(`{"receipts":[%q,%q],"visibility_timeout":50}`, r[5], r[4])},
			call{Do: path + "/release", Body: fmt.Sprintf(`{"receipts":[%q],"delay":5}`, r[6])},
		)
	}
	s.drain(s.t, "/v1/topics/orders/subscriptions/done")
	end := s.do("GET /v1/topics/log/segments", "").Segments[0].ID
	s.do("PUT /v1/topics/log/subscriptions/part", fmt.Sprintf(`{"start":{%q:30}}`, end))
	s.do("PUT /v1/topics/log/subscriptions/since", "")
	s.do("POST /v1/topics/log/subscriptions/since/seek", fmt.Sprintf(`{"to":%q}`, s.half.Format(time.RFC3339)))
	strict := "POST /v1/topics/orders/subscriptions/strict"
	m := s.do(strict+"/claims", `{"max_messages":3}`).Messages
	s.do(strict+"/release", fmt.Sprintf(`{"receipts":[%q],"reason":"cannot be read"}`, m[0].Receipt))
	s.do(strict+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true}`, m[1].Receipt))
	s.do("PUT /v1/topics/gone", "")
	s.do("POST /v1/topics/gone/messages", `{"messages":[{"body":"gone"}]}`)
	s.do("DELETE /v1/topics/gone", "")
	s.do("POST /v1/topics/orders/uploads", `{"objects":[{"size":5}]}`)
	s.node.do(s.t, call{Do: "sweep"})
	s.work(s.t)
}

// reads are calls that show all data and change nothing.
func (s *scenario) reads() (calls []call) {
	calls = append(calls, call{Do: "GET /v1/topics"}, call{Do: "GET /v1/events"})
	for _, topic := range []string{"orders", "lost", "log", "shared", "later", "on", "off", "allowed", "kept", "brief", "table", "history", "branch", "twig", "fenced", "sealed"} {
		path := "GET /v1/topics/" + topic
		if s.node.do(s.t, call{Do: path}).Status == http.StatusNotFound {
			continue // the scenario of a table is a shorter one
		}
		calls = append(calls, call{Do: path}, call{Do: path + "/segments"}, call{Do: path + "/subscriptions"}, call{Do: path + "/delayed"})
		for _, segment := range s.do(path+"/segments", "").Segments {
			calls = append(calls, call{Do: path + "/segments/" + segment.ID + "/records?limit=5"})
		}
		if topic == "log" {
			continue
		}
		for _, m := range s.do(path+"/messages?limit=1000", "").Messages {
			calls = append(calls, call{Do: path + "/messages/" + m.ID})
		}
	}
	return append(calls, s.positions()...)
}

func (s *scenario) subscriptions() []string {
	all := []string{
		"orders/subscriptions/billing", "orders/subscriptions/audit", "orders/subscriptions/strict", "orders/subscriptions/done", "lost/subscriptions/look",
		"log/subscriptions/read", "log/subscriptions/part", "log/subscriptions/since", "shared/subscriptions/read", "later/subscriptions/read", "on/subscriptions/read", "off/subscriptions/read",
		"allowed/subscriptions/read", "kept/subscriptions/read", "brief/subscriptions/read", "history/subscriptions/read", "archived/subscriptions/read", "scattered/subscriptions/single", "scattered/subscriptions/keyed",
		"twig/subscriptions/read", "fenced/subscriptions/read", "sealed/subscriptions/read",
	}
	return slices.DeleteFunc(all, func(path string) bool {
		return s.node.do(s.t, call{Do: "GET /v1/topics/" + path}).Status == http.StatusNotFound
	})
}

func (s *scenario) positions() (calls []call) {
	for _, path := range s.subscriptions() {
		calls = append(calls, call{Do: "GET /v1/topics/" + path})
	}
	return calls
}

// finish are the calls at the end: background work after some time, then every subscription is consumed to its end.
func (s *scenario) finish() (calls []call) {
	calls = append(calls, call{Do: "work", After: 4000})
	calls = append(calls, s.positions()...)
	calls = append(calls, call{Do: "sweep", After: 1e6}, call{Do: "work"})
	for _, path := range s.subscriptions() {
		calls = append(calls, call{Do: "drain /v1/topics/" + path})
	}
	return append(calls, s.positions()...)
}
