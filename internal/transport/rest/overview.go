package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) getOverview(c *requestContext) error {
	q := overview.Query{
		Subscriber: c.snsSubscriber, Scope: c.scope(), Topic: c.query.text("topic"), Search: c.query.text("search"),
		Filter: c.query.text("filter"), Sort: c.query.text("sort"), Cursor: c.cursor, Limit: c.limit,
	}
	if q.Topic != "" {
		if err := queue.ValidateTopicName("topic", q.Topic); err != nil {
			return err
		}
	}
	page, err := s.sys.Overview.Page(c.Context(), q)
	if err != nil {
		return err
	}
	if s.Problems != nil && q.Cursor == "" && q.Topic == "" {
		page.Problems = append(page.Problems, s.serverProblems(c, q.Scope)...)
	}
	if q.Cursor == "" { // these concern every topic
		page.Problems = append(page.Problems, s.sys.Diagnose.HoldProblems(c.Context(), q.Scope)...)
		page.Problems = append(page.Problems, s.Gate.Problems(c.Context(), q.Scope)...)
	}
	for i := range page.Rows {
		page.Rows[i].Problems = problemsForAgent(c.UserAgent(), page.Rows[i].Problems)
	}
	page.NextCursor = encodeCursor(page.NextCursor)
	return s.writeJSON(c.w, http.StatusOK, page)
}

// serverProblems returns the problems that belong to no row.
func (s *server) serverProblems(c *requestContext, scope record.Scope) (problems []wire.Problem) {
	readsAll := c.token().scopeOf(readerRights()...) == scope
	for _, p := range s.Problems(c.Context(), scope) {
		if !readsAll { // the reason of a rejected row can quote its headers
			p.Detail = ""
		}
		problems = append(problems, p)
	}
	return problems
}
