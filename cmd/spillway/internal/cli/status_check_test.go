package cli

import (
	"bytes"
	"strings"
	"testing"
)

func TestStatusOfTopicShowsProblems(t *testing.T) {
	days, run := agingServer(t, false)
	run("topic create q", 0)
	run("subscription create q sqs", 0)
	run("status q --fail-on warning", 0)
	run("produce q", 0)
	days.Store(1)
	run("status q", 0, "ERROR: no_consumer in subscription sqs", "spillway status q sqs", "2 stored")
	run("status q --fail-on error -o json", 7, `"code": "no_consumer"`, `"stored": 2`)
	run("status q sqs --fail-on warning", 7)
	run("topic create dead", 0)
	run("purge q sqs --yes", 0)
	run("subscription update q sqs --max-deliveries 1 --dead-letter-topic dead", 0)
	run("topic delete dead --yes", 0)
	for _, command := range []string{"status", "status q", "status q sqs"} {
		run(command+" --fail-on error", 0, "dead_letter_unusable")
		run(command+" --fail-on warning", 7, "dead_letter_unusable")
	}
	run("status --fail-on=", 2)
	run("status nope --fail-on error", 3)
}

func TestFailOnDoesNotPassWhatWasNotChecked(t *testing.T) {
	for _, tc := range []struct{ name, args, path, body string }{
		{"no overview", "", "/v1/topics", cannedTopics},
		{"unchecked topic", "", "/v1/overview", `{"totals":{"topics":1,"unchecked":1}}`},
		{"failed row", "", "/v1/overview", `{"rows":[{"topic":"a","error":{"code":"corrupt"}}]}`},
		{"no subscription list", "a", "/v1/topics/a", `{"name":"a"}`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			line := "status --wait 0 " + tc.args
			endpoint := cannedServer(t, map[string][]string{tc.path: {tc.body}})
			mustRun(t, endpoint, line)
			var out bytes.Buffer
			code := Main(Program{
				Args:   strings.Fields(line + " --fail-on error --endpoint " + endpoint),
				Stdout: &out, Stderr: &out, LookupEnv: func(string) (string, bool) { return "", false },
			})
			if code != 5 {
				t.Errorf("got exit code %d, want 5: %s", code, &out)
			}
		})
	}
}
