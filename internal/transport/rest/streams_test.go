package rest_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// TestStreamShapes takes a topic through its life with the real use cases. SEG stands for its segment.
func TestStreamShapes(t *testing.T) {
	a := newSystem(t)
	var topic wire.Topic
	var made wire.ProduceAnswer
	a.ok(t, &topic, "PUT", "/v1/topics/a", "")
	a.ok(t, &made, "POST", "/v1/topics/a/messages", `{"messages":[{},{},{},{}]}`)
	at := made.Results[0].VisibleAt.String()
	known := strings.NewReplacer("SEG", strings.TrimSuffix(made.Results[0].ID, "-0"), "MODIFIED", topic.ModifiedAt.String(), "TOPIC", string(topic.ID))
	for _, c := range []struct {
		call, body string
		status     int
		has        string
	}{
		{"GET topics/a", "", 200, `"held_by":[{"reason":"no_retention"}],"oldest_at":"` + at + `","newest_at":"` + at + `"}`},
		{"PATCH topics/a", `{"attributes":{"v":"1"},"if_modified_at":"MODIFIED"}`, 200, `"v":"1"`},
		{"PATCH topics/a", `{"attributes":{"v":"2"},"if_modified_at":"MODIFIED"}`, 409, `"code":"conflict"`},
		{"PATCH topics/a", `{"if_modified_at":"today"}`, 400, `"field":"if_modified_at"`},
		{"PUT topics/z", `{"if_modified_at":"MODIFIED"}`, 400, `"field":"if_modified_at"`},

		{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{"SEG":3}}`, 409, `"current":{"offsets":{"SEG":4}}`},
		{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{"SEG":null}}`, 400, `"field":"expected_offset"`},
		{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{}}`, 400, `"field":"expected_offset"`},
		{"POST topics/a/messages", `{"messages":[{}],"expected_offset":4}`, 400, `"field":"expected_offset"`},
		{"POST topics/a/messages?expected_offset=SEG-4", `{"messages":[{}]}`, 400, `encoded batches only`},
		{"POST topics/a/messages", `{"messages":[{},{"ttl":0}],"expected_offset":{"SEG":4}}`, 400, `"field":"messages[1].ttl"`},
		{"PUT topics/a/fence", `{}`, 400, `"field":"token"`},
		{"PUT topics/a/fence", `{"token":"one","if":""}`, 200, `{"epoch":1,"active":true}`},
		{"PUT topics/a/fence", `{"token":"two","if":""}`, 409, `"code":"fenced"`},
		{"POST topics/a/messages", `{"messages":[{}]}`, 409, `"current":{"epoch":1}`},
		{"POST topics/a/messages", `{"messages":[{}],"fence":"one","expected_offset":{"SEG":4}}`, 200, `"id":"SEG-4"`},
		{"PUT topics/a/fence", `{"token":""}`, 200, `{"epoch":2,"active":false}`},

		{"POST topics/a/fork", `{}`, 400, `"field":"to"`},
		{"POST topics/a/fork", `{"to":"f","at":"soon"}`, 400, `"field":"at"`},
		{"POST topics/a/fork", `{"to":"f"}`, 201, `"fork":{"parent":"a","parent_id":"TOPIC","cut":{"SEG":5}}`},
		{"POST topics/a/fork", `{"to":"f"}`, 200, `"oldest_at":"` + at},
		{"POST topics/a/fork", `{"to":"f","at":2}`, 409, `topic_exists`},
		{"POST topics/a/fork", `{"to":"e","at":"earliest"}`, 201, `"cut":{}`},
		{"DELETE topics/e", "", 204, ""},
		{"GET topics/a", "", 200, `{"reason":"fork","name":"f"},{"reason":"deleted_fork","name":"e"}]`},

		{"POST topics/a/truncate", `{}`, 400, `"field":"before"`},
		{"POST topics/a/truncate", `{"before":6}`, 400, `"field":"before"`},
		{"POST topics/a/truncate", `{"before":1}`, 200, `"start":{"SEG":1}`},
		{"POST topics/a/truncate", `{"before":"SEG-2"}`, 200, `"reason":"truncated","messages":2`},
		{"POST topics/a/truncate", `{"before":{"SEG":1}}`, 200, `"start":{"SEG":2}`},
		{"PUT topics/a/subscriptions/s", `{"start":"SEG-3"}`, 201, `"ready":2`},
		{"POST topics/a/subscriptions/s/seek", `{"to":5}`, 200, `"ready":0`},

		{"POST topics/a/rename", `{"to":"f"}`, 409, `topic_exists`},
		{"POST topics/a/rename", `{"to":"b","leave_link":true}`, 200, `"links":["a"],"forks":["f"],"fence":{"epoch":2,"active":false}`},
		{"GET topics/a", "", 200, `"link":{"name":"a","target":"b"}`},
		{"PUT links/l", `{"target":"f"}`, 201, `"target":"f"`},
		{"PUT links/l", `{"target":"a"}`, 200, `"target":"b"`},
		{"PUT links/b", `{"target":"f"}`, 409, `topic_exists`},
		{"GET links/b", "", 404, `link_not_found`},

		{"POST topics/l/seal", "", 400, `is a link`},
		{"POST topics/b/seal", `{"delayed":"drop"}`, 400, `"field":"delayed"`},
		{"POST topics/b/seal", `{"delayed":"dead_letter"}`, 400, `no dead-letter topic`},
		{"POST topics/b/seal", "", 200, `"state":"sealed"`},
		{"POST topics/l/messages", `{"messages":[{}]}`, 409, `topic_sealed`},
		{"POST topics/l/subscriptions/s/claims", "", 200, `{"messages":[],"end":true}`},
		{"GET topics/b/subscriptions/s", "", 200, `"end":true`},
		{"POST topics/b/fork", `{"to":"g"}`, 201, `"cut":{"SEG":5}`},
		{"POST topics/b/truncate", `{"before":"latest"}`, 200, `"start":{"SEG":5},"links"`},
		{"GET topics?prefix=a", "", 200, `"link":{"name":"a","target":"b"}`},
		{"GET topics?prefix=b", "", 200, `"state":"sealed"}`},
		{"GET topics?prefix=f", "", 200, `"state":"open","forked":true`},

		{"PUT topics/q", "", 201, ""},
		{"PUT topics/q/subscriptions/s", "", 201, ""},
		{"POST topics/q/pause", "", 200, `"paused":true`},
		{"POST topics/q/messages", `{"messages":[{},{}]}`, 200, `"id"`},
		{"POST topics/q/subscriptions/s/pause", "{}", 200, `"topic_paused":true},"paused":true`},
		{"POST topics/q/resume", "", 200, ""},
		{"GET topics/q/subscriptions", "", 200, `"paused":true`},
		{"POST topics/q/subscriptions/s/claims", "", 200, `{"messages":[],"paused":true}`},
		{"POST topics/q/subscriptions/s/purge", "", 200, `{"purged":2}`},
		{"POST topics/q/subscriptions/s/resume", "", 200, `"ready":0`},
		{"POST topics/q/subscriptions/s/claims", "", 200, `{"messages":[]}`},
		{"POST topics/q/subscriptions/x/pause", "", 404, `subscription_not_found`},
		{"DELETE topics/q?if_empty=true", "", 409, `topic_not_empty`},
		{"DELETE topics/q?if_empty", "", 400, `if_empty`},
		{"POST topics/q/purge", `{"before":1}`, 400, `before`},
		{"POST topics/l/purge", "", 400, `is a link`},
		{"POST topics/q/purge", "", 200, `{"purged":2}`},
		{"POST topics/q/purge", "", 200, `{"purged":0}`},
		{"DELETE topics/q?if_empty=true", "", 204, ""},

		{"DELETE topics/b", "", 204, ""},
		{"GET topics/f", "", 200, `"parent":"b","parent_id":"TOPIC","parent_deleted":true`},
		{"GET links/l", "", 200, `"target":"b","dangling":true`},
		{"DELETE links/l", "", 204, ""},
	} {
		method, path, _ := strings.Cut(known.Replace(c.call), " ")
		got := a.do(t, method, "/v1/"+path, known.Replace(c.body))
		if got.StatusCode != c.status || !strings.Contains(string(got.body), known.Replace(c.has)) {
			t.Errorf("%s %s: %d %s\nwant %d with %s", c.call, c.body, got.StatusCode, got.body, c.status, c.has)
		}
	}
}

func TestBatchConditionsAreChecked(t *testing.T) {
	enc := batch.NewEncoder(batch.Options{})
	if err := enc.Add(&batch.Record{}); err != nil {
		t.Fatal(err)
	}
	data, err := enc.Finish(nil, [batch.NonceSize]byte{})
	if err != nil {
		t.Fatal(err)
	}
	const one = string(segmentA) + "-1"
	for name, c := range map[string]struct{ query, fence, field string }{
		"no offsets":    {"", "a", wire.QueryExpectedOffset},
		"no segment":    {"17", "a", wire.QueryExpectedOffset},
		"segment twice": {one + "," + one, "a", wire.QueryExpectedOffset},
		"not encoded":   {one, "100%", wire.HeaderFence},
	} {
		got := newAPI(t).do(t, "POST", "/v1/topics/a/messages?expected_offset="+c.query, string(data), "Content-Type", wire.MediaTypeBatch, wire.HeaderFence, c.fence)
		if d := got.apiError().Details; d == nil || d.Field != c.field {
			t.Errorf("%s: %s", name, got.body)
		}
	}
}
