package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/jobs/overview"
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
	if s.Problems != nil && q.Cursor == "" && q.Topic == "" && q.Search == "" {
		readsAll := c.token().scopeOf(readerRights()...) == q.Scope
		for _, p := range s.Problems(c.Context(), q.Scope) {
			if !readsAll { // the reason of a rejected row can quote its headers
				p.Detail = ""
			}
			page.Problems = append(page.Problems, p)
		}
	}
	for i := range page.Rows {
		page.Rows[i].Problems = problemsForAgent(c.UserAgent(), page.Rows[i].Problems)
	}
	page.NextCursor = encodeCursor(page.NextCursor)
	return s.writeJSON(c.w, http.StatusOK, page)
}
