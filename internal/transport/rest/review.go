package rest

import (
	"context"
	"log/slog"
	"net/http"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Change is the subject of a management request that has succeeded.
type Change struct {
	// Names are the name in the request, followed by the other names of the same topic.
	Names []string
	// Subscription or Schedule is set if the request concerns only that part of the topic.
	Subscription, Schedule string
	// Renamed reports that Names[0] was the topic's own name before the request.
	Renamed bool
}

// Reviewer compares the server's state after a change with its configuration file. It returns a warning if the file will undo
// the change or can no longer be applied, and otherwise "".
type Reviewer func(context.Context, Change) string

const (
	// maxWarningBytes keeps the header within what proxies accept.
	maxWarningBytes = 2000
	// restrictedWarning replaces the details, which may name any topic, for a token that may not see all of them.
	restrictedWarning = "this conflicts with the server's configuration file, which may undo it at the next start or reload; " +
		"the server's log has the details"
)

// reviewOnSuccess arranges for Deps.Review to run between a change and its response.
func (s *server) reviewOnSuccess(route *route, c *call) {
	if s.Review == nil || route.review == reviewNever {
		return
	}
	ctx, a := c.Context(), c.w.(*answer)
	change := Change{
		Names: []string{c.topic + c.link}, Subscription: c.subscription, Schedule: c.PathValue("schedule"),
		Renamed: route.Pattern == pathTopic+"/rename",
	}
	deletesTopic := route.Pattern == pathTopic && route.Method == http.MethodDelete
	if deletesTopic { // its links cannot be found afterwards
		change.Names = s.namesOf(ctx, c.topic)
	}
	a.beforeSuccess = func(status int) {
		switch {
		case route.review == reviewIfCreated && status != http.StatusCreated:
			return
		case c.newName != "" && change.Renamed:
			change.Names = append(change.Names, s.namesOf(ctx, c.newName)...)
		case c.newName != "": // a fork leaves its parent as it is
			change.Names = []string{c.newName}
		case c.topic != "" && !deletesTopic:
			change.Names = s.namesOf(ctx, c.topic)
		}
		s.review(ctx, a, a.token, change)
	}
}

// ReviewOnSuccess has Deps.Review examine a queue once the request has changed it.
func (x *Exchange) ReviewOnSuccess(token *Token, queue string) {
	if x.s.Review == nil {
		return
	}
	ctx, a := x.Request.Context(), x.Writer.(*answer)
	change := Change{Names: x.s.namesOf(ctx, queue)}
	a.beforeSuccess = func(int) { x.s.review(ctx, a, token, change) }
}

// namesOf returns a name and its aliases. If the topic cannot be read, the review goes by the name alone.
func (s *server) namesOf(ctx context.Context, topic string) []string {
	aliases, _ := s.Relations.Aliases(ctx, topic)
	return append([]string{topic}, aliases...)
}

// review also logs the warning, because SQS clients and most HTTP clients do not show the header.
func (s *server) review(ctx context.Context, a *answer, token *Token, change Change) {
	warning := s.Review(topics.WithScope(ctx, ""), change) // the file is applied with the operator's rights, not the caller's
	if warning == "" {
		return
	}
	attrs := []slog.Attr{slog.String("name", change.Names[0]), slog.String("warning", warning), slog.String("request_id", a.id)}
	if token != nil && token.Name != "" {
		attrs = append(attrs, slog.String("token", token.Name))
	}
	s.Logger.LogAttrs(ctx, slog.LevelWarn, "a manual change conflicts with the configuration file", attrs...)
	if token != nil && (len(token.Prefixes) > 0 || token.has(nil) != nil) {
		warning = restrictedWarning
	}
	a.Header().Set(wire.HeaderWarning, headerText(warning))
}

// headerText escapes all but printable ASCII, and truncates a long text.
func headerText(text string) string {
	var b strings.Builder
	for _, r := range text {
		switch {
		case b.Len() >= maxWarningBytes:
			return b.String() + "..."
		case r < ' ' || r > '~':
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}
