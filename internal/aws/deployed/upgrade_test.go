package deployed_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// A deployment records only the settings that it is given, so it changes a restore window only on request.
func TestDeploymentKeepsTheRestoreWindow(t *testing.T) {
	const recorded = "dashboard=false metrics=bulk pollPause=5s pollPauseAfter=0s"
	for name, tc := range map[string]struct {
		create           bool
		now, given, want string
		endsWindow       bool
	}{
		"a new stack":             {create: true},
		"the default window":      {given: "logLevel=warn", want: "logLevel=warn"},
		"the preset is named":     {given: "preset=standard", want: "preset=standard"},
		"a shorter window":        {now: recorded + " recoveryDays=3", want: recorded + " recoveryDays=3"},
		"back to the default":     {now: recorded + " recoveryDays=3", given: "recoveryDays=", want: recorded},
		"to lean":                 {given: "preset=lean", want: "preset=lean", endsWindow: true},
		"to lean with a window":   {now: "recoveryDays=3", given: "preset=lean", want: "preset=lean recoveryDays=3"},
		"to lean without it":      {now: "recoveryDays=3", given: "preset=lean recoveryDays=", want: "preset=lean", endsWindow: true},
		"from lean":               {now: "preset=lean", given: "preset="},
		"from lean with a window": {now: "preset=lean recoveryDays=30", given: "preset=", want: "recoveryDays=30"},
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
			if loss := s.RestoreLoss(next); (loss != "") != tc.endsWindow {
				t.Errorf("got the loss %q, want one: %t", loss, tc.endsWindow)
			}
		})
	}
}
