package deployed

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// RestoreOutput is the name of an output that a stack has only if its settings turn point-in-time restore off.
const RestoreOutput = "PointInTimeRestore"

// NoRecovery reports whether the settings turn point-in-time restore off. A setting that is given overrides the preset.
func NoRecovery(settings map[string]string) bool {
	if settings["recoveryDays"] == "" {
		return preset.Defaults(settings["preset"]).RecoveryDays == 0
	}
	days, err := strconv.Atoi(settings["recoveryDays"])
	return err == nil && days == 0
}

// RestoreLoss describes how a deployment with the settings next would end the stack's restore window, as a phrase that
// follows "this would". It returns "" if the stack has no such window or keeps it. A deployment never changes an adopted
// store, or one that it stops using.
func (s *Stack) RestoreLoss(next map[string]string) string {
	if s.Table == "" || s.Settings["table"] != "" || next["table"] != "" || NoRecovery(s.Settings) || !NoRecovery(next) {
		return ""
	}
	return fmt.Sprintf("end the restore window of %s: the continuous backups of table %s and the deleted objects in bucket %s are discarded, "+
		"and switching back does not recover them (recoveryDays=%s keeps the window)",
		s.Name, s.Table, s.Bucket, cmp.Or(s.Settings["recoveryDays"], strconv.Itoa(preset.Defaults(s.Settings["preset"]).RecoveryDays)))
}

// Tradeoffs lists what a deployment with these settings gives up to save money, in lines of text. It returns nil for
// the standard preset with a restore window.
func Tradeoffs(settings map[string]string) []string {
	const restore = "point-in-time restore: messages that are deleted by mistake cannot be recovered"
	adopted := settings["table"] != ""
	if settings["preset"] != preset.Lean {
		if NoRecovery(settings) && !adopted {
			return []string{"recoveryDays=0 gives up " + restore}
		}
		return nil
	}
	lines := []string{"The lean preset gives up the following. The setting in parentheses keeps each part."}
	if NoRecovery(settings) && !adopted {
		lines = append(lines, "  - "+restore+" (recoveryDays=1 to 35)")
	}
	standard := preset.Defaults(preset.Standard).Values()
	for _, part := range []struct{ key, what string }{
		{"accessLog", "the access log"},
		{"alarms", "all but three alarms"},
		{"functionUrls", "rate limits and the access log for requests to the function URLs"},
	} {
		if settings[part.key] != standard[part.key] {
			lines = append(lines, fmt.Sprintf("  - %s (%s=%s)", part.what, part.key, standard[part.key]))
		}
	}
	if len(lines) == 1 {
		lines = nil
	}
	if adopted {
		lines = append(lines, "The preset does not change the existing table and bucket, so their backups and deleted objects are still billed.")
	}
	return lines
}

// Endpoint returns the URL that clients should use, given the outputs of a stack. Function URLs accept only IAM, so a
// stack that authorizes by tokens is called at API Gateway.
func Endpoint(outputs map[string]string) string {
	url := outputs["FunctionUrl"]
	if url == "" || UsesTokens(outputs) {
		url = outputs["ApiUrl"]
	}
	return strings.TrimSuffix(url, "/")
}

// UsesTokens reports whether the outputs are those of a stack with auth=jwt.
func UsesTokens(outputs map[string]string) bool {
	return strings.Contains(outputs[Output], `"auth":"jwt"`)
}

// URLAdvice tells which of a stack's URLs to use, in lines of text. It returns nil for a stack without function URLs.
func URLAdvice(outputs map[string]string) []string {
	if outputs["FunctionUrl"] == "" {
		return nil
	}
	lines := []string{"Use FunctionUrl as the endpoint: it has no gateway charge."}
	if UsesTokens(outputs) {
		lines = []string{"Use FunctionUrl as the endpoint of callers with AWS credentials: it has no gateway charge, but it accepts no tokens."}
	}
	if outputs["SqsFunctionUrl"] != "" {
		lines = append(lines, "Use SqsFunctionUrl as the endpoint of SQS clients.")
	}
	return append(lines, "ApiUrl still works, and API Gateway bills every request to it.")
}
