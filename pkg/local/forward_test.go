package local_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The backup has one message that was forwarded and one that was not. After a restore, each has arrived once.
func TestForwardContinuesAfterRestore(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const subscription = "/v1/topics/src/subscriptions/out"
		s := startTriggered(t, t.TempDir(), 0)
		send := func(body, want string) {
			t.Helper()
			s.do("POST", "/v1/topics/src/messages", fmt.Sprintf(`{"messages":[{"key":"k","body":%q}]}`, body))
			time.Sleep(time.Minute)
			var page struct{ Messages []struct{ Body string } }
			succeeds(t, json.Unmarshal([]byte(s.do("GET", "/v1/topics/dst/messages", "")), &page))
			if got := fmt.Sprint(page.Messages); got != want {
				t.Fatalf("the destination has %s, want %s", got, want)
			}
		}
		s.do("PUT", "/v1/topics/src", "{}")
		s.do("PUT", "/v1/topics/dst", "{}")
		s.do("PUT", subscription, `{"ordering":"key"}`)
		s.do("PUT", subscription+"/trigger", `{"forward":{"topic":"dst"}}`)
		send("a", "[{a}]")
		s.do("POST", subscription+"/pause", "{}")
		send("b", "[{a}]")

		var backup bytes.Buffer
		succeeds(t, s.Backup(t.Context(), &backup))
		dir := filepath.Join(t.TempDir(), "restored")
		_, err := new(local.Restorer).Restore(t.Context(), &backup, dir)
		succeeds(t, err)
		s = startTriggered(t, dir, 0)
		s.do("POST", subscription+"/resume", "{}")
		send("c", "[{a} {b} {c}]")
	})
}
