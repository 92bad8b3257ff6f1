package rest

import "log/slog"

// logChange notes who has made such a call, once it has succeeded.
func (s *server) logChange(route *route, c *call) {
	if route.audit == "" {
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
	s.Logger.LogAttrs(c.Context(), slog.LevelInfo, route.audit, append(attrs, c.outcome, slog.String("request_id", c.w.(*answer).id))...)
}
