package rest

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Proposal is a management request of a token with prefixes, before it is executed.
type Proposal struct {
	// Names are the topics and links in the request, and the other names of the same topics.
	Names []string
	// Request is a copy of the request, for a dry run.
	Request *http.Request
}

// Guard returns a description of the conflict if the configuration file could no longer be applied after a request, and
// otherwise "". A conflicting request is rejected, because it would keep the server from starting for all tenants. ctx
// carries the client's scope.
type Guard func(ctx context.Context, p Proposal) (conflict string, err error)

// isGuarded reports whether a management request must pass Deps.Guard.
func (s *server) isGuarded(ctx context.Context, t *Token) bool {
	return s.Guard != nil && t != nil && catalog.ScopeOf(ctx) != ""
}

// handleGuarded decodes the request body into in, unless in is nil, and calls handle if Deps.Guard accepts the request.
func (s *server) handleGuarded(c *requestContext, in any, handle func() error) error {
	var body []byte
	if in != nil {
		buf, err := s.readBody(c.w, c.Request)
		if err != nil {
			return err
		}
		body = buf.Bytes()
		if err := decodeJSON(c.Request, body, in, s.json.Decode); err != nil {
			return err
		}
		if err := c.authorizeBody(in); err != nil {
			return err
		}
	}
	names := []string{c.topic + c.link}
	switch in := in.(type) {
	case *wire.RenameRequest:
		names = append(names, in.To)
	case *wire.ForkRequest:
		names = append(names, in.To)
	case *wire.LinkRequest:
		names = append(names, in.Target)
	case *wire.JobQueueConfig:
		names = append(names, jobqueue.CompanionNames(c.topic)...)
	case *wire.SealRequest:
		body = nil // a dry run has no message bodies, so it cannot move delayed messages to a dead-letter topic
	}
	return s.runGuarded(c.w, c.token(), Proposal{names, replayOf(c.Request, body)}, handle)
}

// Guarded calls change, which modifies the named queue, if Deps.Guard accepts the request.
func (x *Exchange) Guarded(token *Token, queue string, change func() error) error {
	if !x.s.isGuarded(x.Request.Context(), token) {
		return change()
	}
	return x.s.runGuarded(x.Writer.(*responseWriter), token, Proposal{[]string{queue}, replayOf(x.Request, x.Body)}, change)
}

// runGuarded calls change if Deps.Guard accepts the request. Requests with the same prefixes are serialized, because
// two changes that are harmless separately may conflict when combined.
func (s *server) runGuarded(rw *responseWriter, token *Token, p Proposal, change func() error) error {
	ctx, names := p.Request.Context(), p.Names
	stored, _ := s.guardLocks.LoadOrStore(token.Scope(), make(chan struct{}, 1))
	lock := stored.(chan struct{})
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for _, name := range names {
		aliases, err := s.sys.Topics.Aliases(ctx, name)
		if err != nil && !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindInvalid) {
			return err
		}
		p.Names = append(p.Names, aliases...)
	}
	// The details may name any topic, so they go only to the log.
	conflict, err := s.Guard(ctx, p)
	attrs := []slog.Attr{slog.String("name", names[0]), slog.String("request_id", rw.requestID), slog.String("token", token.Name)}
	switch {
	case err != nil:
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "a change could not be compared with the configuration file",
			append(attrs, slog.Any("error", err))...)
		return &queue.Error{
			Kind:    queue.KindUnavailable,
			Message: "the change could not be compared with the server's configuration file; nothing was changed",
		}
	case conflict != "":
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "rejected a change that conflicts with the configuration file",
			append(attrs, slog.String("conflict", conflict))...)
		return token.forbidden("may not make this change, because the server's configuration file could no longer be applied after it; " +
			"ask the operator to change the file (the server's log has the details)")
	}
	return change()
}

// replayOf copies a request whose body has been read and decompressed.
func replayOf(r *http.Request, body []byte) *http.Request {
	replay := r.Clone(r.Context())
	replay.Body, replay.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	replay.Header.Del("Content-Encoding")
	replay.Header.Del("Accept-Encoding")
	return replay
}

// Change is the subject of a management request that has succeeded.
type Change struct {
	// Names are the name in the request, followed by the other names of the same topic.
	Names []string
	// Subscription or Schedule is set if the request concerns only that part of the topic.
	Subscription, Schedule string
	// Renamed reports that Names[0] was the topic's own name before the request.
	Renamed bool
}

// Reviewer compares the server's state after a change with its configuration file. It returns a warning if the file
// will undo the change or can no longer be applied, and otherwise "".
type Reviewer func(context.Context, Change) string

const (
	// maxWarningBytes keeps the header within what proxies accept.
	maxWarningBytes = 2000
	// restrictedWarning replaces the details, which may name any topic, for a token that may not see all of them.
	restrictedWarning = "this conflicts with the server's configuration file, which may undo it at the next start or reload; " +
		"the server's log has the details"
)

// reviewOnSuccess arranges for Deps.Review to run after a change and before its response.
func (s *server) reviewOnSuccess(route *route, c *requestContext) {
	if s.Review == nil || route.review == reviewNever {
		return
	}
	ctx, rw := c.Context(), c.w
	change := Change{
		Names: []string{c.topic + c.link}, Subscription: c.subscription, Schedule: c.PathValue("schedule"),
		Renamed: route.Pattern == pathTopic+"/rename",
	}
	deletesTopic := route.Pattern == pathTopic && route.Method == http.MethodDelete
	if deletesTopic { // its links cannot be found afterwards
		change.Names = s.namesOf(ctx, c.topic)
	}
	rw.beforeSuccess = func(status int) {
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
		s.review(ctx, rw, rw.token, change)
	}
}

// ReviewOnSuccess arranges for Deps.Review to examine a queue after the request has changed it.
func (x *Exchange) ReviewOnSuccess(token *Token, queue string) {
	if x.s.Review == nil {
		return
	}
	ctx, rw := x.Request.Context(), x.Writer.(*responseWriter)
	change := Change{Names: x.s.namesOf(ctx, queue)}
	rw.beforeSuccess = func(int) { x.s.review(ctx, rw, token, change) }
}

// namesOf returns a name and its aliases, or only the name if the topic cannot be read.
func (s *server) namesOf(ctx context.Context, topic string) []string {
	aliases, _ := s.sys.Topics.Aliases(ctx, topic)
	return append([]string{topic}, aliases...)
}

// review runs Deps.Review and sets the warning header. It also logs the warning, because SQS clients and most HTTP
// clients do not show the header.
func (s *server) review(ctx context.Context, rw *responseWriter, token *Token, change Change) {
	warning := s.Review(catalog.WithScope(ctx, ""), change) // the file is applied with the operator's rights, not the client's
	if warning == "" {
		return
	}
	attrs := []slog.Attr{slog.String("name", change.Names[0]), slog.String("warning", warning), slog.String("request_id", rw.requestID)}
	if token != nil && token.Name != "" {
		attrs = append(attrs, slog.String("token", token.Name))
	}
	s.Logger.LogAttrs(ctx, slog.LevelWarn, "a manual change conflicts with the configuration file", attrs...)
	if !token.has(allTopics) {
		warning = restrictedWarning
	}
	AddWarning(rw, warning)
}

// AddWarning adds a warning, unless it is empty, to a response. Warnings share one header, because clients read only the first.
func AddWarning(w http.ResponseWriter, warning string) {
	if warning == "" {
		return
	}
	if earlier := w.Header().Get(wire.HeaderWarning); earlier != "" {
		warning = earlier + "; " + warning
	}
	w.Header().Set(wire.HeaderWarning, headerText(warning))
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
