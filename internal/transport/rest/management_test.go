package rest_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestTopicSettingsReachTheStoreAndReturn(t *testing.T) {
	a := newAPI(t)
	const path = "/v1/topics/shop.orders.eu"
	got := a.do(t, "PUT", path, `{"default_delay":1.5,"max_delay":60,"default_ttl":3600,"max_message_bytes":4096,
		"partition_key":"$.customer","dedup_window":0,"compaction":"latest_per_key","tombstone_grace":60,"compact_unread":true,
		"retention":{"age":86400,"bytes":1000000},"attributes":{"team":"a"},
		"scaling":{"min_segments":4,"max_segments":9,"target_messages_per_second":1000,"target_bytes_per_second":1048576}}`)
	if got.StatusCode != 201 {
		t.Fatalf("got %d %s, want 201", got.StatusCode, got.body)
	}
	want := topics.Config{
		DefaultDelay: 1500 * time.Millisecond, MaxDelay: time.Minute, DefaultTTL: time.Hour, MaxMessageBytes: 4096,
		PartitionKey: "$.customer", MinSegments: 4, MaxSegments: 9, TargetMessages: 1000, TargetBytes: 1 << 20,
		Attributes: map[string]string{"team": "a"}, Retention: record.Retention{Age: 24 * time.Hour, Bytes: 1_000_000},
		Compaction: record.LatestPerKey, TombstoneGrace: time.Minute, CompactUnread: true,
	}
	wantEqual(t, "stored config", a.Topic("shop.orders.eu").Topic.Config, want)
	a.ok(t, nil, "PUT", "/v1/topics/filed", `{"files":"parquet"}`)
	wantEqual(t, "stored files setting", a.Topic("filed").Topic.Config.Files, record.FilesParquet)

	for _, path := range []string{path, orders} {
		config, err := json.Marshal(get[wire.Topic](t, a, path).Config)
		a.Must(err)
		wantEqual(t, "status for a PUT of the returned config", a.do(t, "PUT", path, string(config)).StatusCode, 200)
	}

	a.ok(t, nil, "PATCH", path, `{"attributes":{"team":null,"cost":"7"},"scaling":{"max_segments":5,"target_bytes_per_second":0}}`)
	want.Attributes, want.MaxSegments, want.TargetBytes = map[string]string{"cost": "7"}, 5, 0
	wantEqual(t, "patched config", a.Topic("shop.orders.eu").Topic.Config, want)
	wantEqual(t, "status of DELETE", a.do(t, "DELETE", path, "").StatusCode, 204)
}

func TestExplicitZeroRetentionOverridesTheServerDefault(t *testing.T) {
	a := newAPI(t)
	a.Restart(func(d *system.Deps) { d.Retention.Age = time.Hour })
	a = a.withDeps(rest.Deps{})
	a.ok(t, nil, "PUT", "/v1/topics/default", "")
	a.ok(t, nil, "PUT", "/v1/topics/zero", `{"retention":{"age":0}}`)
	wantEqual(t, "age by default", a.Topic("default").Topic.Config.Retention.Age, time.Hour)
	wantEqual(t, "age 0", a.Topic("zero").Topic.Config.Retention.Age, 0)
}

func TestTopicStatusHasCountsAndEffectivePolicy(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed","scaling":{"target_messages_per_second":100}}`)
	a.produce(t, `{"body":"ab"},{"body":"cd"},{"body":"e"},{"delay":60},{"delay":60}`)
	a.ok(t, nil, "POST", a.segmentPath()+"/split", "")
	got := get[wire.Topic](t, a, orders)
	wantEqual(t, "messages", got.Messages, wire.MessageCounts{Stored: 3, Delayed: 2, Bytes: 5})
	wantEqual(t, "segments", got.Segments, wire.SegmentCounts{Open: 2, Sealed: 1})
	wantEqual(t, "policy", got.Scaling, wire.Policy{MinSegments: 1, MaxSegments: 256, TargetMessagesPerSecond: 100, TargetBytesPerSecond: 5 << 20})
	wantEqual(t, "configured max_segments", *got.Config.Scaling.MaxSegments, 0)
	wantEqual(t, "configured target", *got.Config.Scaling.TargetMessagesPerSecond, 100)
	wantEqual(t, "unbounded", got.Unbounded, true)
}

func TestSubscriptionSettingsReachTheStoreAndReturn(t *testing.T) {
	a := newAPI(t)
	a.CreateTopic("dead", topics.Config{})
	a.produce(t, strings.Repeat(`{},`, 7)+`{}`)
	const path = orders + "/subscriptions/s"
	var sub wire.Subscription
	got := a.ok(t, &sub, "PUT", path, `{"ordering":"none","visibility_timeout":10,"max_deliveries":5,"dead_letter_topic":"dead",
		"max_in_flight":7,"backoff":[1,2.5],"start":{"`+string(a.segment())+`":5}}`)
	wantEqual(t, "status", got.StatusCode, 201)
	stored := a.Topic("orders").Subscriptions["s"]
	wantEqual(t, "stored settings", fmt.Sprint(stored.VisibilityTimeout, stored.MaxDeliveries, stored.MaxInFlight, stored.Backoff), "10s 5 7 [1s 2.5s]")
	wantEqual(t, "returned config", sub.Config, wire.SubscriptionConfig{
		Ordering: new(wire.OrderingNone), VisibilityTimeout: new(10.0), MaxDeliveries: new(5), DeadLetterTopic: new("dead"),
		MaxInFlight: new(7), Backoff: &[]float64{1, 2.5},
	})
	wantEqual(t, "ready messages after offset 5", sub.Status.Ready, 3)

	a.ok(t, nil, "PATCH", path, `{"backoff":[]}`)
	sub = get[wire.Subscription](t, a, path)
	wantEqual(t, "backoff after the patch", len(*sub.Config.Backoff), 0)
	wantEqual(t, "max_deliveries after the patch", *sub.Config.MaxDeliveries, 5)

	var keyed wire.Subscription
	a.ok(t, &keyed, "PUT", orders+"/subscriptions/keyed", `{"ordering":"key","start":"latest"}`)
	wantEqual(t, "stored ordering", a.Topic("orders").Subscriptions["keyed"].Ordering, record.OrderingKey)
	wantEqual(t, "returned ordering and start", *keyed.Config.Ordering+" "+keyed.Config.Start.Word, "key latest")
}

func TestSeekAcceptsEveryKindOfPosition(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{},{}`)
	a.Advance(time.Hour)
	a.produce(t, `{}`)
	zoned := (now + 60_000).Time().In(time.FixedZone("", 7200)).Format(time.RFC3339)
	for to, ready := range map[string]uint64{
		`"earliest"`: 3, `"latest"`: 0, `"` + zoned + `"`: 1, `{}`: 3, `{"` + string(a.segment()) + `":1.0}`: 2,
	} {
		var sub wire.Subscription
		a.ok(t, &sub, "POST", billing+"/seek", `{"skip_unfinished":true,"to":`+to+`}`)
		wantEqual(t, "ready messages after a seek to "+to, sub.Status.Ready, ready)
	}
	// The service calls the position "start".
	e := a.do(t, "POST", billing+"/seek", `{"to":{"`+string(segmentA)+`":1}}`).apiError()
	wantError(t, "unknown segment", &e, queue.CodeInvalidArgument, "to")
	if !strings.HasPrefix(e.Message, "to: ") {
		t.Errorf("got message %q, want it to name the field to", e.Message)
	}
}

func TestListingsCanBePagedByTheirCursors(t *testing.T) {
	a := newPopulatedAPI(t)
	a.ok(t, nil, "POST", a.segmentPath()+"/split", "")
	a.produce(t, `{"delay":700}`)
	a.ok(t, nil, "POST", orders+"/redrive", "")
	a.ok(t, nil, "PUT", orders+"/subscriptions/other", "")
	a.ok(t, nil, "PUT", orders+"/subscriptions/other/trigger", `{"lambda":"fn"}`)
	a.ok(t, nil, "PUT", orders+"/schedules/hourly", `{"interval":3600,"message":{}}`)
	a.ok(t, nil, "POST", orders+"/readers/other/join", `{"member":"a"}`)
	for listing, want := range map[string]int{
		"/v1/topics?prefix=o": 3, "/v1/events?": 2, "/v1/events?topic=orders": 2,
		orders + "/segments?": 5, orders + "/segments?state=open": 3, orders + "/delayed?": 3, orders + "/subscriptions?": 2,
		orders + "/triggers?": 2, orders + "/schedules?": 2, orders + "/readers?": 2, orders + "/redrive?": 2,
	} {
		var entries []string
		for cursor, pages := "", 0; pages == 0 || cursor != "" && pages < 10; pages++ {
			page := get[map[string]any](t, a, listing+"&limit=1&cursor="+cursor)
			cursor, _ = page["next_cursor"].(string)
			for _, value := range page {
				if list, _ := value.([]any); len(list) > 0 {
					wantEqual(t, "entries on a page of "+listing, len(list), 1)
					entries = append(entries, fmt.Sprint(list[0]))
				}
			}
		}
		slices.Sort(entries)
		if len(entries) != want || len(slices.Compact(entries)) != want {
			t.Errorf("%s: got %q, want %d different entries", listing, entries, want)
		}
	}
}

func TestSplitAndMergeReportTheirSegmentsAndEvents(t *testing.T) {
	a := newAPI(t)
	first, split := a.segment(), a.segmentPath()+"/split"
	change := func(target, body string) (out wire.SegmentChange) {
		t.Helper()
		a.Advance(time.Second)
		a.ok(t, &out, "POST", target, body)
		return out
	}
	wantEqual(t, "dry run of a split", change(split, `{"at":[100,65535],"dry_run":true}`), wire.SegmentChange{
		Topic: "orders", Action: "split", DryRun: true, Segments: []queue.SegmentID{first}, Made: []queue.SegmentID{},
		Ranges: []queue.SlotRange{{Hi: 100}, {Lo: 100, Hi: 65535}, {Lo: 65535, Hi: 65536}},
	})
	sixteen := change(split, `{"into":16}`)
	if len(sixteen.Made) != 16 || sixteen.DryRun {
		t.Fatalf("got %+v, want 16 new segments", sixteen)
	}
	events := get[wire.EventList](t, a, "/v1/events").Events
	wantEqual(t, "events", events, []wire.Event{{
		ID: events[0].ID, At: wire.Time(now + 2000), Topic: "orders", TopicID: a.Topic("orders").ID(), Action: "split",
		Reason: events[0].Reason, LeaderEpoch: events[0].LeaderEpoch, Segments: sixteen.Segments, Made: sixteen.Made, Ranges: sixteen.Ranges,
	}})
	wantEqual(t, "segments from a split without a body", len(change(orders+"/segments/"+string(sixteen.Made[15])+"/split", "").Made), 2)
	merge := change(orders+"/segments/merge", fmt.Sprintf(`{"segments":[%q,%q],"dry_run":true}`, sixteen.Made[1], sixteen.Made[0]))
	if merge.Action != "merge" || !merge.DryRun || len(merge.Made) != 0 || !slices.Equal(merge.Ranges, []queue.SlotRange{{Hi: 8192}}) {
		t.Errorf("got %+v, want a dry run that merges the slots below 8192", merge)
	}
}

func TestSegmentConflictsAreNotRetryable(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"scaling":{"max_segments":2}}`)
	sealed := a.segmentPath()
	a.ok(t, nil, "POST", sealed+"/split", "")
	for segment, code := range map[string]queue.Code{sealed: queue.CodeSegmentSealed, a.segmentPath(): queue.CodeSegmentBounds} {
		got := a.do(t, "POST", segment+"/split", "{}")
		if e := got.apiError(); got.StatusCode != 409 || e.Code != code || e.Retryable || code.Kind() != queue.KindConflict {
			t.Errorf("got %d %s, want 409 with %s, not retryable", got.StatusCode, got.body, code)
		}
	}
}

func TestRedriveRequests(t *testing.T) {
	const all = `"to":"x","filter":{"from":"2026-01-01T00:00:00.000Z","until":"2026-01-02T00:00:00.000Z","reason":"r",` +
		`"key_base64":"/w==","headers":{"a":["b"]}},"rate":7`
	a, id := newAPI(t), ""
	a.CreateTopic("x", topics.Config{})
	a.produce(t, `{},{}`)
	for _, c := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"POST", "", `{"to":"a b"}`, 400, `"field":"to"`},
		{"POST", "", `{"subscription":"a b"}`, 400, `"field":"subscription"`},
		{"POST", "", `{"filter":{"cause":"x"}}`, 400, `cause`},
		{"POST", "", "", 201, `"moved":0,"left":2`},
		{"POST", "", `{"to":null}`, 200, `"running"`},
		{"DELETE", "/ID", "", 200, `"cancelled"`},
		{"POST", "", "{" + all + "}", 201, all},
		{"GET", "/ID", "", 200, all},
		{"GET", "?limit=1", "", 200, `"next_cursor"`},
	} {
		got := a.do(t, c.method, orders+"/redrive"+strings.Replace(c.path, "ID", id, 1), c.body)
		if got.StatusCode != c.status || !strings.Contains(string(got.body), c.want) {
			t.Fatalf("%s %s %s: got %d %s, want %d with %s", c.method, c.path, c.body, got.StatusCode, got.body, c.status, c.want)
		}
		if c.status == 201 {
			var started wire.Redrive
			got.into(t, &started)
			id = started.ID
		}
	}
}

func TestTriggerSettingsReturnWithoutTheSecret(t *testing.T) {
	const settings = `},"batch_size":2,"window":0.5,"concurrency":3,"timeout":4,"max_hops":5`
	a := newAPI(t)
	got := a.do(t, "PUT", billing+"/trigger", `{"webhook":{"url":"https://example.com","secret":"private"`+settings+`}`)
	if want := `"webhook":{"url":"https://example.com"` + settings; !strings.Contains(string(got.body), want) {
		t.Errorf("got %s, want %s", got.body, want)
	}
	got = a.do(t, "PUT", billing+"/trigger", `{"lambda":"fn","window":301}`)
	wantError(t, "long window", new(got.apiError()), queue.CodeInvalidArgument, "window")
}

func TestReaderRequests(t *testing.T) {
	const group, member = "/readers/index", `{"topic_id":"` + string(segmentB) + `","member":"a","epoch":1,`
	for _, c := range []struct{ method, path, body, field string }{
		{"GET", "/readers", "", ""},
		{"GET", group, "", ""},
		{"DELETE", group, "", ""},
		{"GET", "/readers/a%2Fb", "", "group"},
		{"POST", group + "/join", `{"member":"a/b"}`, "member"},
		{"POST", group + "/heartbeat", member + `"expired":{"b":"soon"}}`, "expired"},
		{"POST", group + "/heartbeat", member + `"release":[{"segment":"x","epoch":1,"offset":0}]}`, "release[0]"},
		{"POST", group + "/checkpoint", member + `"positions":[{"segment":"` + string(segmentA) + `","offset":1}]}`, "positions[0]"},
		{"POST", group + "/leave", `{"member":"a"}`, "epoch"},
		{"POST", "/follow", `{"start":"latest","cursor":"c"}`, "start"},
		{"POST", "/follow", `{"finished":["` + string(segmentA) + `"]}`, "cursor"},
		{"POST", "/poll", `{"segments":[{"segment":"x"}]}`, "segments[0].segment"},
	} {
		got := newPopulatedAPI(t).do(t, c.method, "/v1/topics/orders"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.apiError().Details.Field != c.field) {
			t.Errorf("%s %s %s: got %d %s, want an error for the field %q, if any", c.method, c.path, c.body, got.StatusCode, got.body, c.field)
		}
	}
}

func TestScheduleRequests(t *testing.T) {
	for _, c := range []struct{ method, path, body, field string }{
		{"GET", "", "", ""},
		{"GET", "/daily", "", ""},
		{"DELETE", "/daily", "", ""},
		{"PUT", "/daily", `{"interval":60,"message":{"key_base64":"/w==","body_base64":"/w==","ttl":5,"headers":{"a":"b"}}}`, ""},
		{"PUT", "/daily", `{"interval":0}`, "interval"},
		{"PUT", "/daily", `{"interval":60,"message":{"ttl":0}}`, "message.ttl"},
		{"PUT", "/daily", `{"interval":60,"message":{"delay":1}}`, "message.delay"},
	} {
		got := newPopulatedAPI(t).do(t, c.method, "/v1/topics/orders/schedules"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.apiError().Details.Field != c.field) {
			t.Errorf("%s %s %s: got %d %s, want an error for the field %q, if any", c.method, c.path, c.body, got.StatusCode, got.body, c.field)
		}
	}
}

func deadLettersTo(topic string) string {
	return fmt.Sprintf(`{"max_deliveries": 1, "dead_letter_topic": %q}`, topic)
}

func TestStatusNamesBlockedDeadLetterTopic(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/orders", "")
		a.ok(t, nil, "PUT", "/v1/topics/dead", "")
		a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/s", deadLettersTo("dead"))
		for _, step := range []struct{ method, path, body, want string }{
			{"PUT", "dead/fence", `{"token": "me"}`, wire.DeadLetterFenced},
			{"PUT", "dead/fence", `{"token": ""}`, ""},
			{"DELETE", "dead", "", wire.DeadLetterDeleted},
			{"PUT", "dead", "", ""},
			{"POST", "dead/seal", "", wire.DeadLetterSealed},
			{"PATCH", "orders/subscriptions/s", `{"max_deliveries": 0, "dead_letter_topic": ""}`, ""},
		} {
			a.ok(t, nil, step.method, "/v1/topics/"+step.path, step.body)
			var sub wire.Subscription
			a.ok(t, &sub, "GET", "/v1/topics/orders/subscriptions/s", "")
			if got := sub.Status.DeadLetterBlocked; got != step.want {
				t.Errorf("after %s %s %s: dead_letter_blocked is %q, want %q", step.method, step.path, step.body, got, step.want)
			}
		}
	})
}

// The status already reads the dead-letter topic for its name, so only the search for dead letters costs a further call.
func TestStatusReadsDeadLetterTopicOnce(t *testing.T) {
	store, at := memmeta.New(t), time.Now()
	clock := func() time.Time { return at }
	a := newSystemOn(t, store, clock)
	a.ok(t, nil, "PUT", "/v1/topics/orders", "")
	a.ok(t, nil, "PUT", "/v1/topics/dead", "")
	a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/plain", "")
	a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/s", deadLettersTo("dead"))
	storeCalls := func(subscription string) int64 {
		counts := meter.New()
		newSystemOn(t, counts.Meta(store), clock).ok(t, nil, "GET", "/v1/topics/orders/subscriptions/"+subscription, "")
		return counts.Snapshot().Calls()
	}
	if extra := storeCalls("s") - storeCalls("plain"); extra != 3 {
		t.Errorf("a dead-letter topic adds %d store calls, want its name, its partition and its head", extra)
	}
}

func TestDeadLetterSources(t *testing.T) {
	a, root := withRight(t, rest.RightAdmin, "shop."), []string{"Authorization", "Bearer root"}
	for _, topic := range []string{"hr.pay", "shop.a", "shop.b", "shop.dead", "shop.other", "tax"} {
		a.ok(t, nil, "PUT", "/v1/topics/"+topic, "", root...)
	}
	subscribe := func(topic, name, dead string) {
		a.ok(t, nil, "PUT", "/v1/topics/"+topic+"/subscriptions/"+name, deadLettersTo(dead), root...)
	}
	subscribe("shop.a", "inherited", "shop.dead")
	a.ok(t, nil, "DELETE", "/v1/topics/shop.dead", "", root...)
	a.ok(t, nil, "PUT", "/v1/topics/shop.dead", "", root...)
	subscribe("hr.pay", "secret", "shop.dead")
	subscribe("shop.b", "own", "shop.dead")
	subscribe("shop.b", "unrelated", "shop.other")
	a.ok(t, nil, "PUT", "/v1/links/shop.link", `{"target": "shop.b"}`, root...)

	for secret, want := range map[string]string{"root": "hr.pay/secret shop.a/inherited shop.b/own", "s3cret": "shop.a/inherited shop.b/own"} {
		for _, limit := range []int{1, 2, 100} {
			var got []string
			for cursor := ""; cursor != "&cursor="; {
				var page wire.DeadLetterSourceList
				a.ok(t, &page, "GET", fmt.Sprintf("/v1/topics/shop.dead/dead-letter-sources?limit=%d%s", limit, cursor), "", "Authorization", "Bearer "+secret)
				for _, source := range page.Sources {
					got = append(got, source.Topic+"/"+source.Subscription)
				}
				if name, _ := base64.RawURLEncoding.DecodeString(page.NextCursor); secret != "root" && strings.Contains(string(name), "hr.") {
					t.Errorf("the cursor reveals %q", name)
				}
				cursor = "&cursor=" + page.NextCursor
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s, pages of %d: %v, want %s", secret, limit, got, want)
			}
		}
	}
}

func TestSubscriptionSettingsDoNotCountTheBacklog(t *testing.T) {
	const path = "/v1/topics/orders/subscriptions/s"
	store, at := memmeta.New(t), time.Now()
	clock := func() time.Time { return at }
	a := newSystemOn(t, store, clock)
	a.ok(t, nil, "PUT", "/v1/topics/orders", "")
	a.ok(t, nil, "PUT", path, "")

	counts := meter.New()
	newSystemOn(t, counts.Meta(store), clock).ok(t, nil, "GET", path, "", "Accept", wire.MediaTypeSettings)
	if got := counts.Snapshot(); got.Calls() != 2 || got.Ops("get name") != 1 || got.Ops("query topic") != 1 {
		t.Errorf("want only reads of the topic's name and partition, got:\n%s", got)
	}
	// Generated clients list all media types of an operation.
	for accept, want := range map[string]bool{wire.MediaTypeSettings: false, "*/*": true, wire.MediaTypeSettings + ", application/json": true} {
		var got wire.Subscription
		a.ok(t, &got, "GET", path, "", "Accept", accept)
		if (got.Status != nil) != want || got.Config.VisibilityTimeout == nil {
			t.Errorf("Accept: %s: got %+v, want the settings, and a status: %t", accept, got, want)
		}
	}
	for _, target := range []string{path, "/v1/topics/orders"} {
		for _, step := range []struct{ action, want string }{{"/pause", "true"}, {"/resume", ""}} {
			a.ok(t, nil, "POST", target+step.action, "")
			if got := a.do(t, "GET", path, "", "Accept", wire.MediaTypeSettings).Header.Get(wire.HeaderPaused); got != step.want {
				t.Errorf("after %s: got %s %q, want %q", target+step.action, wire.HeaderPaused, got, step.want)
			}
		}
	}
}
