package rest

import (
	"log/slog"
	"net/http"
)

// change is the log's word for a call after which somebody may ask where messages went; empty for others.
func (r *Route) change() string {
	switch r.Pattern {
	case pathTopic, pathSubscription, pathLink, pathGroup, pathSchedule:
		if r.Method == http.MethodDelete {
			return "deleted"
		}
	case pathTopic + "/purge", pathSubscription + "/purge":
		return "purged"
	case pathTopic + "/pause", pathSubscription + "/pause":
		return "paused"
	case pathTopic + "/resume", pathSubscription + "/resume":
		return "resumed"
	case pathTrigger:
		return map[string]string{http.MethodPut: "trigger set", http.MethodDelete: "trigger removed"}[r.Method]
	case pathTopic + "/redrive":
		if r.Method == http.MethodPost {
			return "redrive started"
		}
	case pathTopic + "/truncate":
		return "truncated"
	case pathTopic + "/seal":
		return "sealed"
	case pathTopic + "/rename":
		return "renamed"
	}
	return ""
}

// logChange notes who has made such a call, once it has succeeded.
func (s *server) logChange(route *Route, c *call) {
	did := route.change()
	if did == "" {
		return
	}
	var attrs []slog.Attr
	for _, name := range [][2]string{
		{"topic", c.topic}, {"subscription", c.subscription}, {"group", c.group}, {"link", c.link}, {"schedule", c.PathValue("schedule")}, {"token", deref(c.token()).Name},
	} {
		if name[1] != "" {
			attrs = append(attrs, slog.String(name[0], name[1]))
		}
	}
	s.Logger.LogAttrs(c.Context(), slog.LevelInfo, did, append(attrs, c.outcome, slog.String("request_id", c.w.(*answer).id))...)
}
