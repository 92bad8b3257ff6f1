package server

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/seed"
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

func TestOneMetricHasEveryProblem(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.ok(record.RaiseFormatLevel(t.Context(), w.options.Meta, seed.IDs(t), 8))
		w.wantProblems()
		w.do("PUT", "/v1/topics/full", `{"max_backlog_bytes":1048576}`)
		w.do("POST", "/v1/topics/full/messages", `{"messages":[`+strings.Repeat(`{"body":"`+strings.Repeat("x", 1<<17)+`"},`, 8)+`{"body":"x"}]}`)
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
