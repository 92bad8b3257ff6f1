package features

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// claims leaves an acknowledged message, a claimed one, and enough later ones of the same key to fill a page.
func claims(first *topic) func(*topic) {
	first.create(`{"retention":{"age":86400}}`, `{"ordering":"key"}`)
	var bodies []string
	for i := range 36 {
		bodies = append(bodies, fmt.Sprint(i))
		if i%10 == 5 {
			bodies[i] = large(bodies[i])
		}
	}
	first.send(bodies...)
	first.ack(first.claim(1, 20)[0])
	claimed := first.claim(1, 20)[0]
	return func(second *topic) {
		second.wantBodies() // the claim holds back its key
		second.ack(claimed)
		second.wantBodies(bodies[2:]...)
	}
}

func duplicates(first *topic) func(*topic) {
	first.create(`{"dedup_window":3600}`, "")
	send := func(p *topic) {
		p.do("POST /messages", `{"messages":[{"body":"sequence"}],"producer":{"id":"p","sequence":1}}`)
		p.do("POST /messages", `{"messages":[{"body":"dedup","dedup_id":"d"}]}`)
	}
	send(first)
	return func(second *topic) {
		send(second)
		second.wantBodies("sequence", "dedup")
	}
}

func delays(first *topic) func(*topic) {
	first.create(`{"delays":"allowed","max_delay":86400}`, "")
	var sent struct {
		Results []struct {
			DelayedID string `json:"delayed_id"`
		}
	}
	first.fetch(&sent, "POST /messages", `{"messages":[{"body":%q,"delay":3600},{"body":"canceled","delay":3600}]}`, large("delayed"))
	first.do("DELETE /delayed/"+sent.Results[1].DelayedID, "")
	return func(second *topic) {
		second.wantBodies()
		second.do("PATCH /delayed/"+sent.Results[0].DelayedID, `{"delay":0}`)
		second.wantBodies(large("delayed"))
	}
}

// uploads leaves an upload that is not submitted yet.
func uploads(first *topic) func(*topic) {
	const body = "uploaded"
	first.create("", "")
	var presigned struct{ Uploads []wire.Upload }
	first.fetch(&presigned, "POST /uploads", `{"objects":[{"size":%d}]}`, len(body))
	upload := presigned.Uploads[0]
	req, err := http.NewRequestWithContext(first.t.Context(), upload.Method, upload.URL, strings.NewReader(body))
	if err != nil {
		first.t.Fatal(err)
	}
	for name, value := range upload.Headers {
		req.Header.Set(name, value)
	}
	resp, err := first.server.Pool.RoundTrip(req) // #nosec G704 -- the test's own server or bucket
	if err != nil {
		first.t.Fatal(err)
	}
	_ = resp.Body.Close() // the submission fails if the upload has failed
	return func(second *topic) {
		second.do("POST /references", `{"references":[{"object":%q,"format":"payload"}]}`, upload.Object)
		second.wantBodies(body)
	}
}

// forks leaves a renamed fork of a truncated and deleted topic, and a link with the fork's old name.
func forks(first *topic) func(*topic) {
	first.do("PUT", "")
	first.send("truncated", large("inherited"), "not inherited")
	first.do("POST /truncate", `{"before":1}`)
	first.do("POST /fork", `{"to":%q,"at":2}`, first.name+".fork")
	first.with(".fork").send("own")
	first.with(".fork").do("POST /rename", `{"to":%q,"leave_link":true}`, first.name+".renamed")
	first.do("DELETE", "")
	return func(second *topic) {
		second.with(".renamed").do("PUT /subscriptions/main", `{"start":"earliest","ordering":"key"}`)
		second.with(".fork").wantBodies(large("inherited"), "own")
	}
}

func readerGroups(first *topic) func(*topic) {
	first.do("PUT", "")
	first.send("read", "unread")
	var joined wire.Assignment
	first.fetch(&joined, "POST /readers/group/join", `{"member":"first"}`)
	grant := joined.Segments[0]
	first.do("POST /readers/group/leave", `{"topic_id":%q,"member":"first","epoch":%d,"positions":[{"segment":%q,"epoch":%d,"offset":1}]}`,
		joined.TopicID, joined.Epoch, grant.Segment, grant.Epoch)
	return func(second *topic) {
		var resumed struct{ Segments []struct{ Offset int } }
		second.fetch(&resumed, "POST /readers/group/join", `{"member":"second"}`)
		if len(resumed.Segments) != 1 || resumed.Segments[0].Offset != 1 {
			second.t.Errorf("%s: got %+v, want one segment at offset 1", second.name, resumed)
		}
	}
}

func fences(first *topic) func(*topic) {
	first.create("", "")
	first.do("PUT /fence", `{"token":"writer"}`)
	return func(second *topic) {
		_ = second.try(nil, "POST /messages", `{"messages":[{"body":"fenced"}]}`) // wantBodies shows whether it was rejected
		second.do("POST /messages", `{"messages":[{"body":"accepted"}],"fence":"writer"}`)
		second.wantBodies("accepted")
	}
}

// redrives leaves a dead letter.
func redrives(first *topic) func(*topic) {
	first.with(".dead").do("PUT", "")
	first.create("", fmt.Sprintf(`{"max_deliveries":1,"dead_letter_topic":%q}`, first.name+".dead"))
	first.send(large("failed"))
	first.do("POST /subscriptions/main/release", `{"receipts":[%q],"reason":"a test"}`, first.claim(1, 20)[0].Receipt)
	return func(second *topic) {
		second.wantBodies()
		second.with(".dead").do("POST /redrive", "{}")
		second.wantBodies(large("failed"))
	}
}

// filters leaves a fair subscription with a filter, which has skipped a message.
func filters(first *topic) func(*topic) {
	first.create("", `{"fair":true,"filter":{"headers":{"skip":[{"exists":false}]}}}`)
	first.do("POST /messages", `{"messages":[{"key":"k","body":"skipped","headers":{"skip":"yes"}}]}`)
	first.send("first", "second")
	// The subscription is unordered. If a slow owner's claim is taken back, the second message comes first.
	claimed := first.claim(1, 20)[0]
	first.ack(claimed)
	rest := slices.DeleteFunc([]string{"first", "second"}, func(body string) bool { return body == *claimed.Body })
	if len(rest) != 1 {
		first.t.Errorf("%s: the filter has passed %q", first.name, *claimed.Body)
	}
	return func(second *topic) { second.wantBodies(rest...) }
}

func schedules(first *topic) func(*topic) {
	first.do("PUT", "")
	first.do("PUT /schedules/yearly", `{"interval":31000000}`)
	return func(second *topic) {
		var list struct{ Schedules []struct{ Name string } }
		second.fetch(&list, "GET /schedules", "")
		if len(list.Schedules) != 1 || list.Schedules[0].Name != "yearly" {
			second.t.Errorf("%s: got %+v, want the schedule yearly", second.name, list)
		}
	}
}

// triggers leaves a message in a paused subscription, whose webhook fails its first call.
func triggers(first *topic) func(*topic) {
	var calls atomic.Int32
	delivered := make(chan string, 1)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		event, _ := io.ReadAll(r.Body) // a truncated event fails the comparison
		select {
		case delivered <- string(event):
		default:
		}
	}))
	first.t.Cleanup(hook.Close)
	first.create("", `{"backoff":[0.1]}`)
	first.do("POST /subscriptions/main/pause", "")
	first.do("PUT /subscriptions/main/trigger", `{"webhook":{"url":%q,"secret":"whsec_testtesttesttesttesttesttesttest"}}`, hook.URL)
	first.send("pushed")
	return func(second *topic) {
		second.do("POST /subscriptions/main/resume", "")
		if event := wait.Receive(second.t, "a call of the webhook", delivered); !strings.Contains(event, `"pushed"`) {
			second.t.Errorf("%s: the webhook got %s", second.name, event)
		}
	}
}
