package diagnose

import (
	"strconv"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// RetentionKeptProblem returns the problem of a topic with a pending retention, which is as topics.ExportLimits returns it.
func RetentionKeptProblem(topicName string, pending *wire.Retention) wire.Problem {
	var flags []string
	if *pending.Age > 0 {
		flags = append(flags, "--retention-age", exactDuration(*pending.Age))
	}
	if *pending.Bytes > 0 {
		flags = append(flags, "--retention-bytes", strconv.FormatInt(*pending.Bytes, 10))
	}
	return wire.Problem{
		Code: wire.ProblemRetentionKept, Severity: wire.SeverityWarning,
		Cause: "The configuration file or stack declares a lower retention, which would have dropped unfinished messages. " +
			"The topic keeps its current retention.",
		Action: "Run the command when the messages are finished, or now to drop them. " +
			"To keep the current retention, declare that instead.",
		Command: commandLine("topic update", []string{topicName}, flags...),
	}
}

// exactDuration formats seconds as a flag's value, without rounding.
func exactDuration(seconds float64) string {
	for _, unit := range []struct {
		suffix  string
		seconds int64
	}{{"d", 86400}, {"h", 3600}, {"m", 60}} {
		if n := int64(seconds) / unit.seconds; float64(n*unit.seconds) == seconds {
			return strconv.FormatInt(n, 10) + unit.suffix
		}
	}
	return strconv.FormatFloat(seconds, 'f', -1, 64) + "s"
}
