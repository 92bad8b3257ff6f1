package rest

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// problemsForAgent returns problems with severities that the client understands. In CLIs from before wire.SeverityInfo,
// "status --fail-on error" fails for every severity but warning. Later ones name the severity in their User-Agent.
func problemsForAgent(userAgent string, problems []wire.Problem) []wire.Problem {
	if !strings.HasPrefix(userAgent, "spillway-cli/") || strings.HasSuffix(userAgent, " (severity-info)") {
		return problems
	}
	problems = slices.Clone(problems) // the overview shares them among callers
	for i := range problems {
		if !problems[i].Harmful() {
			problems[i].Severity = wire.SeverityWarning
		}
	}
	return problems
}
