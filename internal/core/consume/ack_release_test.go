package consume_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func TestReleaseWithoutAReasonKeepsThePreviousOne(t *testing.T) {
	for name, c := range map[string]struct {
		how  consume.ReleaseOptions
		want string
	}{
		"a stopping consumer or trigger":       {consume.ReleaseOptions{HasDelay: true, Uncounted: true}, "no such customer"},
		"visibility timeout 0 in a FIFO queue": {consume.ReleaseOptions{HasDelay: true}, "no such customer"},
		"another failure":                      {consumetest.FailFor(0, "timeout"), "timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, _ := f.CreateWithDeadLetters(9, 1)
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
			f.Release("a", f.Claim("a", 1), consumetest.FailFor(0, "no such customer"))
			f.Release("a", f.Claim("a", 1), c.how)
			if got := f.ListPending("", 10); len(got) != 1 || got[0].Reason != c.want {
				t.Errorf("pending = %+v, want one message with the reason %q", got, c.want)
			}
		})
	}
}

// Together the reasons exceed what claims may copy into a record.
func TestLongReasonsSurviveOneClaim(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(9, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	reason := func(i int) string { return strings.Repeat("abc"[i:i+1], 200) }
	for i, msg := range f.Claim("a", 3) {
		f.Release("a", []consumetest.Received{msg}, consumetest.FailFor(0, reason(i)))
	}
	f.Release("a", f.Claim("a", 3), consume.ReleaseOptions{HasDelay: true, Delay: time.Minute, Uncounted: true})
	pending := f.ListPending("", 10)
	if len(pending) != 3 {
		t.Fatalf("pending = %+v, want 3 messages", pending)
	}
	for i, got := range pending {
		if got.Reason != reason(i) {
			t.Errorf("message %d has the reason %q, want %q", i, got.Reason, reason(i))
		}
	}
}
