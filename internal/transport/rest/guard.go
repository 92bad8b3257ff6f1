package rest

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Proposal is a management request of a token with prefixes that has not been carried out yet.
type Proposal struct {
	// Names are the topics and links in the request, and the other names of the same topics.
	Names []string
	// Request is a copy of the request, for a dry run.
	Request *http.Request
}

// Guard returns the reason why the configuration file could no longer be applied after a request, and otherwise "". The request
// is then refused, because the server would not start again for anybody. ctx has the caller's scope.
type Guard func(ctx context.Context, p Proposal) (conflict string, err error)

// guards reports whether the token's management requests must pass Deps.Guard.
func (s *server) guards(t *Token) bool { return s.Guard != nil && t.Scope() != "" }

// handleGuarded decodes the body of a request into in, if that is not nil, and calls handle unless Deps.Guard refuses.
func (s *server) handleGuarded(c *call, in any, handle func() error) error {
	var body bytes.Buffer
	if in != nil {
		if err := readBody(c.w, c.Request, &body); err != nil {
			return err
		}
		if err := decodeJSON(c.Request, body.Bytes(), in, s.json.Decode); err != nil {
			return err
		}
		if err := c.permitBody(in); err != nil {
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
	case *wire.SealRequest:
		body.Reset() // a dry run has no message bodies, so it cannot move delayed messages to a dead-letter topic
	}
	return s.admit(c.w.(*answer), c.token(), Proposal{names, replayOf(c.Request, body.Bytes())}, handle)
}

// Guarded calls change, which changes a queue, unless Deps.Guard refuses the request.
func (x *Exchange) Guarded(token *Token, queue string, change func() error) error {
	if !x.s.guards(token) {
		return change()
	}
	return x.s.admit(x.Writer.(*answer), token, Proposal{[]string{queue}, replayOf(x.Request, x.Body)}, change)
}

// admit calls change if Deps.Guard accepts the request. Requests with the same prefixes take turns, because two changes that are
// harmless one by one may conflict together.
func (s *server) admit(a *answer, token *Token, p Proposal, change func() error) error {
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
		aliases, err := s.Relations.Aliases(ctx, name)
		if err != nil && !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindInvalid) {
			return err
		}
		p.Names = append(p.Names, aliases...)
	}
	// The details may name any topic, so they go only to the log.
	conflict, err := s.Guard(ctx, p)
	attrs := []slog.Attr{slog.String("name", names[0]), slog.String("request_id", a.id), slog.String("token", token.Name)}
	switch {
	case err != nil:
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "a change could not be compared with the configuration file", append(attrs, slog.Any("error", err))...)
		return &queue.Error{Kind: queue.KindUnavailable, Message: "the change could not be compared with the server's configuration file; nothing was changed"}
	case conflict != "":
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "refused a change that conflicts with the configuration file", append(attrs, slog.String("conflict", conflict))...)
		return token.refuse("may not make this change, because the server's configuration file could no longer be applied after it; " +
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
