package rest

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestOnlyEarlierCLIsGetExplanationsAsWarnings(t *testing.T) {
	problems := []wire.Problem{{Severity: wire.SeverityError}, {Severity: wire.SeverityInfo}}
	for agent, want := range map[string]string{
		"spillway-cli/dev": wire.SeverityWarning, "spillway-cli/dev (severity-info)": wire.SeverityInfo, "curl/8": wire.SeverityInfo,
	} {
		got := problemsForAgent(agent, problems)
		if got[0].Severity != wire.SeverityError || got[1].Severity != want || problems[1].Severity != wire.SeverityInfo {
			t.Errorf("%s: got %+v from %+v, want an error and %s, and the input unchanged", agent, got, problems, want)
		}
	}
}
