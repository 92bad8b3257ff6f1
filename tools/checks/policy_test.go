package checks

import "testing"

func TestCorePolicy(t *testing.T) {
	for expression, setting := range map[string]string{
		"sub.Policy().LongClaims":           "",
		"now.Round(0)":                      "",
		"sub.Trigger.IsAsync()":             "Trigger",
		"c.sub.Trigger == nil":              "Trigger",
		"sub.TriggerRetryDelay(1)":          "TriggerRetryDelay",
		"sub.CompletionTopic":               "CompletionTopic",
		"sub.Round.ID":                      "Round",
		"(*record.Subscription).CountsJobs": "CountsJobs",
		"sub.JobQueue":                      "JobQueue",
		"m.Topic.JobQueueMark().Part":       "JobQueueMark",
		"sub.AwaitsAnnouncement()":          "AwaitsAnnouncement",
	} {
		t.Run(expression, func(t *testing.T) {
			var want []string
			if setting != "" {
				want = []string{"internal/core/a/a.go:2: the core reads " + setting}
			}
			code := "package a\nvar _ = " + expression + "\n"
			src := load(t, tree{"internal/core/a/a.go": code, "internal/core/a/a_test.go": code, "internal/features/a/a.go": code})
			compare(t, CorePolicy(src), want)
		})
	}
}
