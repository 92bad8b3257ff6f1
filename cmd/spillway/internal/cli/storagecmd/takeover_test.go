package storagecmd

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
)

func TestFirstTakeoverSaysWhetherItOpensSegments(t *testing.T) {
	for name, c := range map[string]struct {
		signOfCopy, notice string
		opens              bool
	}{
		"in use":   {notice: "run this command a second time"},
		"restored": {signOfCopy: "it was restored", notice: "table t may be a copy: it was restored", opens: true},
	} {
		t.Run(name, func(t *testing.T) {
			gate := &bucketowner.Status{State: bucketowner.StateClosed, NeverChosen: true}
			takeover := &fleet.Takeover{Store: "table t", Gate: gate, SignOfCopy: c.signOfCopy}
			if notices := strings.Join(takeoverNotices(takeover, "b"), "\n"); !strings.Contains(notices, c.notice) {
				t.Errorf("got the notices %q, want %q", notices, c.notice)
			}
			if effect := takeoverEffect(takeover, "b"); strings.Contains(effect, "open new segments") != c.opens {
				t.Errorf("got the effect %q, want new segments: %t", effect, c.opens)
			}
		})
	}
}
