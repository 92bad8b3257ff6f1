package server

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// wantProblems expects exactly these label sets of spillway_problem.
func (w *fixture) wantProblems(want ...string) {
	w.t.Helper()
	text, _ := w.scrape()
	var got []string
	for _, match := range regexp.MustCompile(`(?m)^spillway_problem\{(.*)\} 1$`).FindAllStringSubmatch(text, -1) {
		got = append(got, strings.ReplaceAll(match[1], `"`, ""))
	}
	if !slices.Equal(got, want) {
		w.t.Errorf("got the problems %q, want %q", got, want)
	}
}

// sendBodies sends one batch with bodies of these sizes.
func (w *fixture) sendBodies(topic string, sizes ...int) {
	w.t.Helper()
	var messages []string
	for _, size := range sizes {
		messages = append(messages, `{"body":"`+strings.Repeat("x", size)+`"}`)
	}
	w.do("POST", "/v1/topics/"+topic+"/messages", `{"messages":[`+strings.Join(messages, ",")+`]}`)
}

func TestOneMetricHasEveryProblem(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.wantProblems()
		w.do("PUT", "/v1/topics/full", `{"max_backlog_bytes":1048576}`)
		w.sendBodies("full", slices.Repeat([]int{1 << 17}, 8)...)
		w.do("PUT", "/v1/topics/t", `{}`)
		w.do("PUT", "/v1/topics/t/subscriptions/s", `{}`)
		w.do("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x"}]}`)
		time.Sleep(time.Hour)
		w.options.StoreProblems = func(record.Scope) []wire.Problem {
			behind := wire.Problem{Code: wire.ProblemBackupBehind, Severity: wire.SeverityError}
			return []wire.Problem{behind, behind}
		}
		w.wantProblems(
			"code=backlog_full,severity=error,topic=full",
			"code=no_consumer,severity=error,subscription=s,topic=t",
			"code=backup_behind,component=backup,severity=error",
		)
	})
}

func TestBacklogLimitWarnsBeforeItRefuses(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/a", `{"max_backlog_bytes":2000000}`)
		w.do("PUT", "/v1/topics/b", `{"max_backlog_bytes":2000000}`)
		w.do("PUT", "/v1/topics/b/subscriptions/s", `{}`)
		send := func(sizes ...int) {
			w.sendBodies("a", sizes...)
			w.sendBodies("b", sizes...)
			time.Sleep(5 * time.Second)
		}
		send(append(slices.Repeat([]int{200_000}, 7), 199_999)...)
		w.wantProblems()
		send(1)
		w.wantProblems("code=backlog_nearly_full,severity=warning,topic=a", "code=backlog_nearly_full,severity=warning,subscription=s,topic=b")
		send(200_000, 200_000)
		w.wantProblems("code=backlog_full,severity=error,topic=a", "code=backlog_full,severity=error,subscription=s,topic=b")
	})
}
