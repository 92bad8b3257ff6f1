package doctor

import (
	"cmp"
	"strings"
)

// checkSources checks the stack's SQS sources. Names of topics and queues appear only in the subjects, which the
// self-test omits from its report.
func checkSources(f *Facts) []Finding {
	var out []Finding
	for _, source := range f.Sources {
		out = append(out, checkSource(source))
	}
	for _, a := range f.SourceAlarms {
		if a.State == "ALARM" {
			const fix = "check that the topic exists and that the source function may read the queue, and read that function's log"
			out = append(out, check{"source.alarm", a.Name}.bad(Warn, fix, "in alarm: messages from an SQS source are failing or late"))
		}
	}
	return out
}

func checkSource(fact Fact[Source]) Finding {
	s := fact.Value
	c := check{"source", cmp.Or(s.QueueARN, s.UUID)}
	if fact.Failure != nil {
		return c.unchecked(fact.Failure, "lambda:GetEventSourceMapping", "deploy without this SQS source, and then with it again")
	}
	switch state := strings.ToLower(s.State); state {
	case "enabled":
		return c.ok("enabled")
	case "disabled", "disabling":
		return c.bad(Fail, "aws lambda update-event-source-mapping --enabled --uuid "+s.UUID, "is disabled: its messages stay in SQS until they expire")
	default:
		return c.bad(Warn, "wait until it has finished, then run this again", "Lambda is %s its event source mapping", state)
	}
}
