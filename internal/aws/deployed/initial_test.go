package deployed_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

func TestInitialSettings(t *testing.T) {
	const (
		withoutWindow = "dashboard=false metrics=bulk pollPause=5s pollPauseAfter=0s"
		cheaper       = withoutWindow + " recoveryDays=3"
	)
	for name, tc := range map[string]struct {
		create           bool
		now, given, want string
		// notices is the number of settings that the output explains.
		notices    int
		endsWindow bool
	}{
		"a new stack":                 {create: true, want: cheaper, notices: 5},
		"given settings win":          {create: true, given: "recoveryDays=14 dashboard=true", want: "dashboard=true metrics=bulk pollPause=5s pollPauseAfter=0s recoveryDays=14", notices: 3},
		"an empty value wins":         {create: true, given: "recoveryDays=", want: withoutWindow, notices: 4},
		"a new lean stack":            {create: true, given: "preset=lean", want: "preset=lean"},
		"an adopted store":            {create: true, given: "bucket=b table=t", want: "bucket=b " + withoutWindow + " table=t", notices: 4},
		"an older stack":              {given: "logLevel=warn", want: "logLevel=warn"},
		"an older stack by preset":    {given: "preset=standard", want: "preset=standard"},
		"an older stack with a pause": {now: "pollPause=5s", given: "logLevel=warn", want: "logLevel=warn pollPause=5s"},
		"an update":                   {now: cheaper, want: cheaper},
		"back to a default":           {now: cheaper, given: "recoveryDays=", want: withoutWindow},
		"to lean":                     {now: cheaper, given: "preset=lean", want: "preset=lean", endsWindow: true},
		"to lean with the window":     {now: cheaper, given: "preset=lean recoveryDays=3", want: "preset=lean recoveryDays=3"},
		"to lean with other values": {
			now: "dashboard=true metrics=bulk recoveryDays=7", given: "preset=lean", want: "dashboard=true preset=lean recoveryDays=7",
		},
		"lean again":              {now: "preset=lean recoveryDays=3", given: "preset=lean", want: "preset=lean recoveryDays=3"},
		"an update of lean":       {now: "preset=lean", want: "preset=lean"},
		"from lean":               {now: "preset=lean", given: "preset=", want: cheaper, notices: 5},
		"from lean with a window": {now: "preset=lean recoveryDays=30", given: "preset=", want: withoutWindow + " recoveryDays=30", notices: 4},
	} {
		t.Run(name, func(t *testing.T) {
			s := &deployed.Stack{Name: "S", Settings: parse(tc.now)}
			if !tc.create {
				s.Bucket, s.Table = "b", "t"
			}
			next, err := s.Next(parse(tc.given), "")
			if got := deployed.Text(next); err != nil || got != tc.want {
				t.Errorf("got %q and %v, want %q", got, err, tc.want)
			}
			notice := strings.Join(deployed.InitialNotice(s.Initial(parse(tc.given))), "\n")
			if strings.Count(notice, "\n") != tc.notices || strings.Contains(notice, ":  (") {
				t.Errorf("want %d settings with their effects in:\n%s", tc.notices, notice)
			}
			if loss := s.RestoreLoss(next); (loss != "") != tc.endsWindow {
				t.Errorf("got the loss %q, want one: %t", loss, tc.endsWindow)
			}
		})
	}
}
