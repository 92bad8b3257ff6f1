//go:build localstack

package localstack

import "testing"

// everyCall sends one successful request to each API operation that the other subtests do not use. This shows that the
// route exists, leads to the right function, and that the function has the permissions it needs.
func everyCall(t *testing.T, d *deployment) {
	const topic = "/v1/topics/every"
	d.topic(t, "every", object{"default_delay": 900}, object{})
	const name = "cart%2F..%2F4%202%2B%25%C3%A9"
	delayed := d.produce(t, "every", object{"body": "x"}, object{"body": "now", "delay": 0})
	if delayed[0].DelayedID == "" || delayed[1].ID == "" {
		t.Fatalf("produced %+v", delayed)
	}
	var segments struct{ Segments []struct{ ID string } }
	d.call(t, "GET", topic+"/segments", nil).into(t, &segments)
	if len(segments.Segments) == 0 {
		t.Fatal("no segments")
	}
	for _, c := range []struct {
		method, path string
		body         any
	}{
		{"GET", "/v1/topics?prefix=ev&limit=5", nil},
		{"PATCH", topic, object{"max_message_bytes": 100000, "default_ttl": 3600}},
		{"GET", topic + "/messages/" + delayed[1].ID, nil},
		{"GET", topic + "/messages?include_delayed=true", nil},
		{"GET", topic + "/segments/" + segments.Segments[0].ID + "/records?offset=0&limit=5", nil},
		{"GET", topic + "/delayed?limit=5", nil},
		{"GET", topic + "/delayed/" + delayed[0].DelayedID, nil},
		{"PATCH", topic + "/delayed/" + delayed[0].DelayedID, object{"body": "edited", "delay": 800}},
		// The body is stored as an object, and changing the headers requires reading it.
		{"PATCH", topic + "/delayed/" + delayed[0].DelayedID, object{"body": noise(20_000), "delay": 700}},
		{"PATCH", topic + "/delayed/" + delayed[0].DelayedID, object{"headers": object{"h": "1"}}},
		{"DELETE", topic + "/delayed/" + delayed[0].DelayedID, nil},
		{"PUT", topic + "/named?name=" + name, object{"body": "first", "delay": 800}},
		{"PUT", topic + "/named?name=" + name, object{"body": noise(20_000), "delay": 800}},
		{"GET", topic + "/named?name=" + name, nil},
		{"DELETE", topic + "/named?name=" + name, nil},
		{"GET", topic + "/subscriptions", nil},
		{"GET", topic + "/subscriptions/s", nil},
		{"PATCH", topic + "/subscriptions/s", object{"visibility_timeout": 60}},
		{"POST", topic + "/subscriptions/s/claims", object{}},
		{"GET", topic + "/subscriptions/s/pending?state=in_flight", nil},
		{"PUT", topic + "-dead", object{}},
		{"PATCH", topic + "/subscriptions/s", object{"max_deliveries": 5, "dead_letter_topic": "every-dead"}},
		{"POST", topic + "/subscriptions/s/pending", object{"action": "dead_letter", "all": true}},
		{"GET", topic + "-dead/dead-letters?body_bytes=2", nil},
		{"GET", topic + "-dead/dead-letters/reasons", nil},
		{"GET", topic + "/messages?header=h:1&budget=10&body_bytes=2", nil},
		{"GET", "/v1/servers", nil},
		{"GET", "/v1/overview?topic=every", nil},
		{"POST", topic + "/subscriptions/s/seek", object{"to": "earliest"}},
		{"DELETE", topic + "/subscriptions/s", nil},
		{"DELETE", topic, nil},
		{"DELETE", topic + "-dead", nil},
	} {
		if a := d.call(t, c.method, c.path, c.body); a.status/100 != 2 {
			t.Errorf("%s %s: %v", c.method, c.path, a)
		}
	}
	if a := d.call(t, "GET", topic, nil); a.status != 404 {
		t.Errorf("the deleted topic: %v", a)
	}
	var identity struct{ Authentication string }
	d.call(t, "GET", "/v1/identity", nil).into(t, &identity)
	if identity.Authentication != "iam" {
		t.Errorf("got the authentication %q, want iam", identity.Authentication)
	}
}
