package rest_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestLoggedValuesReadAsUsersTypeThem(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		system := newAPI(t)
		a := newLoggedAPI(system.NewProcess())
		for _, tt := range []struct{ path, body, key, old, next string }{
			{orders, `{"retention":{"age":604800}}`, "topic.retention.age", "forever", "7d"},
			{orders, `{"retention":{"age":0}}`, "topic.retention.age", "7d", "forever"},
			{orders, `{"retention":{"consumed":5400}}`, "topic.retention.consumed", "forever", "1h30m"},
			{orders, `{"retention":{"bytes":10000000000}}`, "topic.retention.bytes", "unlimited", "10GB"},
			{orders, `{"max_backlog_bytes":1073741824}`, "topic.max_backlog_bytes", "unlimited", "1GiB"},
			{orders, `{"default_ttl":60}`, "topic.default_ttl", "none", "1m"},
			{orders, `{"dedup_window":300}`, "topic.dedup_window", "off", "5m"},
			{orders, `{"scaling":{"max_segments":8}}`, "topic.max_segments", "default", "8"},
			{orders, `{"files":"parquet"}`, "topic.files", "none", "parquet"},
			{orders, `{"delays":"ignored"}`, "topic.delays", "allowed", "ignored"},
			{billing, `{"max_latency":900}`, "subscription.max_latency", "default", "15m"},
			{billing, `{"backoff":[1,60]}`, "subscription.backoff", "none", "1s,1m"},
			{billing, `{"rate_limit":{"deliveries":100,"period":60,"burst":5}}`, "subscription.rate_limit", "off", "100/1m"},
			{billing, `{"rate_limit":{"deliveries":100,"period":60,"burst":7}}`, "subscription.rate_limit.burst", "5", "7"},
		} {
			_, line := a.do("PATCH", tt.path, tt.body)
			wantEqual(t, tt.body, loggedValue(line, "old."+tt.key)+" to "+loggedValue(line, "new."+tt.key), tt.old+" to "+tt.next)
		}

		_, line := a.do("DELETE", orders, "")
		wantLogged(t, line, "old.topic.retention.bytes=10GB ", "old.topic.default_ttl=1m ")
		wantEqual(t, "a deletion has new values", strings.Contains(line, " new."), false)
	})
}

// loggedValue returns the value of a key in a log line, or "". The value must have no space.
func loggedValue(line, key string) string {
	match := regexp.MustCompile(` ` + regexp.QuoteMeta(key) + `=(\S+)`).FindStringSubmatch(line)
	if match == nil {
		return ""
	}
	return strings.Trim(match[1], `"`)
}

func TestLoggedPositionUndoesASeek(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		system := newPopulatedAPI(t)
		a := newLoggedAPI(system.NewProcess())
		a.do("POST", claims, `{"max_messages":2}`)
		a.do("POST", billing+"/pending", `{"action":"skip","all":true}`)
		ready := func() uint64 {
			st, err := system.NewProcess().Backlog.Status(t.Context(), "orders", "billing")
			system.Must(err)
			return st.Ready
		}
		wantEqual(t, "ready before the seek", ready(), 28)

		_, line := a.do("POST", billing+"/seek", `{"to":"latest"}`)
		wantEqual(t, "ready after the seek", ready(), 0)
		cut := make(map[string]int)
		for pair := range strings.SplitSeq(loggedValue(line, "old.subscription.position"), ",") {
			segment, text, _ := strings.Cut(pair, "=")
			offset, err := strconv.Atoi(text)
			if err != nil {
				t.Fatalf("the line has no position: %s", line)
			}
			cut[segment] = offset
		}
		to, err := json.Marshal(cut)
		system.Must(err)
		a.do("POST", billing+"/seek", fmt.Sprintf(`{"to":%s}`, to))
		wantEqual(t, "ready after seeking back", ready(), 28)
	})
}

func TestRescheduledMessageLogsBothDueTimes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		system := newPopulatedAPI(t)
		a := newLoggedAPI(system.NewProcess())
		moved := func(body string) time.Duration {
			_, line := a.do("PATCH", system.fill(orders+"/delayed/{id}"), body)
			wantLogged(t, line, "operation=editDelayed")
			// A missing time parses as the zero time.
			old, _ := time.Parse(time.RFC3339, loggedValue(line, "old.message.visible_at"))
			next, _ := time.Parse(time.RFC3339, loggedValue(line, "new.message.visible_at"))
			return next.Sub(old)
		}
		wantEqual(t, "the first edit", moved(`{"delay":900}`), 5*time.Minute)
		wantEqual(t, "an edit of the body", moved(`{"body":"hush"}`), 0)
		wantEqual(t, "a later edit", moved(`{"delay":780}`), -2*time.Minute)
	})
}
