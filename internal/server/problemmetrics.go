package server

import (
	"context"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// serverProblemsTimeout is short, because the other collectors of a scrape have just cached what the problems need, or have
// already waited for a store that does not respond.
const serverProblemsTimeout = time.Second

// problem exports a problem of the subject that the writer's labels name.
func (w seriesWriter) problem(p *wire.Problem) {
	w.with("severity", p.Severity).with("code", p.Code).put("spillway_problem",
		"1 for each problem that spillway status shows. The series is absent otherwise.", 1)
}

func (w seriesWriter) topicProblems(t *overview.Topic) {
	for subject, p := range t.Problems() {
		if subject.Kind == "" {
			w.problem(&p)
		} else {
			w.with(subject.Kind, subject.Name).problem(&p)
		}
	}
}

// writeServerProblems exports the problems that belong to no topic. Their label component is the first word of the code, so
// that disk_nearly_full and disk_full are the same alert.
func (c *topicGatherer) writeServerProblems(w seriesWriter) {
	ctx, cancel := context.WithTimeout(context.Background(), serverProblemsTimeout)
	defer cancel()
	seen := make(map[[2]string]bool) // several outboxes can have the same problem, and a duplicate series is invalid
	for _, p := range c.serverProblems(ctx) {
		if key := [2]string{p.Code, p.Severity}; !seen[key] {
			seen[key] = true
			component, _, _ := strings.Cut(p.Code, "_")
			w.with("component", component).problem(&p)
		}
	}
}
