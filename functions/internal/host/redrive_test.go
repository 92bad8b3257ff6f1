package host_test

import (
	"strings"
	"testing"

	lambdaevent "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestLeaderRunsPendingRedrives(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/a", "", nil))
		call(t, h, event("PUT", "/v1/topics/b", "", nil))
		call(t, h, event("POST", "/v1/topics/a/messages", `{"messages":[{"body":"x"}]}`, nil))
		call(t, h, event("POST", "/v1/topics/a/redrive", `{"to":"b"}`, nil))
		if err := h.Maintain(t.Context()); err != nil {
			t.Fatal(err)
		}
		if a := call(t, h, event("GET", "/v1/topics/a/redrive", "", nil)); !strings.Contains(a.Body, `"moved":1`) {
			t.Errorf("the message was not moved: %s", a.Body)
		}
	})
}

// A flood wakes the leader twice a second, and a redrive could occupy each of those invocations until its deadline.
func TestLeaderThatIsWokenToScaleLeavesRedrives(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHost(t)
		call(t, h, event("PUT", "/v1/topics/a", "", nil))
		call(t, h, event("PUT", "/v1/topics/b", "", nil))
		call(t, h, event("POST", "/v1/topics/a/messages", `{"messages":[{"body":"x"}]}`, nil))
		call(t, h, event("POST", "/v1/topics/a/redrive", `{"to":"b"}`, nil))
		for _, scaleOnly := range []bool{true, false} {
			if err := h.Run(t.Context(), lambdaevent.Leader{Source: lambdaevent.Wake, ScaleOnly: scaleOnly}); err != nil {
				t.Fatal(err)
			}
			if a := call(t, h, event("GET", "/v1/topics/a/redrive", "", nil)); strings.Contains(a.Body, `"moved":0`) != scaleOnly {
				t.Errorf("woken only to scale: %v; got %s", scaleOnly, a.Body)
			}
		}
	})
}
