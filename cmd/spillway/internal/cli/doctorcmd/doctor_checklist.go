package doctorcmd

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// checklist collects the findings of the production checklist from the servers of one deployment.
type checklist struct {
	env    *app.Env
	config app.Config
	// source is the first server that has reported its setup, or else the last one that was asked. topics comes from it.
	source *doctor.Checklist
	topics doctor.Fact[wire.TopicCheck]
	// gate is the first problem of the deletion gate that a server has reported, or nil.
	gate *wire.Problem
}

// serverFindings returns the problems that one server reports, and the findings about its own settings.
func (l *checklist) serverFindings(ctx context.Context, endpoint string) []doctor.Finding {
	problems, gate := problemFindings(ctx, l.env, l.config, endpoint)
	l.gate = cmp.Or(l.gate, gate)
	c := l.config
	c.Endpoint = endpoint
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	api, err := c.NewClient(ctx, l.env.Version)
	if err != nil {
		return append(problems, uncheckedChecklist(doctor.OneLine(err), doctor.ServerFix(err)))
	}
	defer api.Close()
	facts := doctor.ReadChecklist(ctx, api, endpoint)
	if l.source == nil || l.source.Setup.Failure != nil {
		l.source, l.topics = facts, facts.ReadTopics(ctx, api)
	}
	// A backup that is configured but does not work must not also be reported as ok.
	settings := slices.DeleteFunc(doctor.ExamineServer(facts), func(f doctor.Finding) bool {
		return f.Status == doctor.OK && slices.ContainsFunc(problems, func(p doctor.Finding) bool { return p.Check == f.Check })
	})
	return append(problems, settings...)
}

// sharedFindings returns the findings that are the same for all servers. It follows the calls of serverFindings.
func (l *checklist) sharedFindings() []doctor.Finding {
	if l.source == nil {
		return []doctor.Finding{uncheckedChecklist("authentication, TLS, retention, backlog limits and dead-letter topics",
			"name a running server with --endpoint, and use a token with the right monitor")}
	}
	return append(doctor.ExamineFleet(l.source), doctor.ExamineTopics(l.topics)...)
}

// gateFindings returns what the servers report about the deletion gate. It follows the calls of serverFindings.
func (l *checklist) gateFindings() []doctor.Finding {
	if l.source == nil {
		return nil
	}
	return doctor.ExamineReportedGate(l.source, l.gate)
}

func uncheckedChecklist(what, fix string) doctor.Finding {
	return doctor.Finding{Check: "checklist", Status: doctor.Unknown, Message: "not checked: " + what, Fix: fix}
}
