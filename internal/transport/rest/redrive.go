package rest

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"

	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) startRedrive(c *requestContext) error {
	cfg, upTo, err := s.readRedriveConfig(c, false)
	if err != nil {
		return err
	}
	r, created, err := s.sys.Redrive.StartUpTo(c.Context(), c.topic, cfg, upTo)
	if err != nil {
		return err
	}
	if e := c.w.audit; e != nil {
		e.subject.ID = r.ID
	}
	if r.Discard {
		AddAuditDetails(c.w, "discard", true)
	}
	return s.writeJSON(c.w, statusOf(created), redriveOf(c, r))
}

func (s *server) readRedriveConfig(c *requestContext, dryRun bool) (cfg record.RedriveConfig, upTo string, _ error) {
	in, err := s.readRedriveRequest(c, dryRun)
	if err != nil {
		return cfg, "", err
	}
	if err := queue.ValidateTopicName("to", in.To); err != nil && in.To != "" {
		return cfg, "", err
	}
	if err := queue.ValidateSubscriptionName("subscription", in.Subscription); err != nil && in.Subscription != "" {
		return cfg, "", err
	}
	f := &in.Filter
	key, err := keyOf(f.Key, f.KeyBase64)
	if err != nil {
		return cfg, "", err
	}
	return record.RedriveConfig{
		Subscription: in.Subscription, To: in.To, Rate: in.Rate, Discard: in.Discard,
		Filter: record.RedriveFilter{
			From: f.From.Millis(), Until: f.Until.Millis(), Reason: f.Reason, Key: key, Headers: f.Headers, IDs: f.IDs,
			Pattern: f.Pattern, Search: f.Search,
		},
	}, in.UpTo, nil
}

// readRedriveRequest decodes and authorizes the request. It decodes the body twice, because wire.RedriveFilter does not
// distinguish an empty selector from an absent one.
func (s *server) readRedriveRequest(c *requestContext, dryRun bool) (*wire.RedriveRequest, error) {
	body, err := s.readBody(c.w, c.Request)
	if err != nil {
		return nil, err
	}
	in := new(wire.RedriveRequest)
	if err := decodeJSON(c.Request, body.Bytes(), in, s.json.Decode); err != nil {
		return nil, err
	}
	var sent struct {
		Filter map[string]json.RawMessage `json:"filter"`
		UpTo   json.RawMessage            `json:"up_to"`
	}
	if err := decodeJSON(c.Request, body.Bytes(), &sent, json.Unmarshal); err != nil {
		return nil, err
	}
	if sent.UpTo != nil && in.UpTo == "" {
		return nil, queue.Invalid("up_to", nil, "is empty, and would limit nothing; pass the value from a dry run, or omit it")
	}
	return in, cmp.Or(s.authorizeRedrive(c, in, dryRun), rejectEmptySelectors(in, sent.Filter))
}

// rejectEmptySelectors keeps a caller's unset variable from selecting every dead letter. For compatibility, a redrive
// that does not discard may leave selectors other than pattern and search empty.
func rejectEmptySelectors(in *wire.RedriveRequest, sent map[string]json.RawMessage) error {
	f := &in.Filter
	for _, selector := range []struct {
		name     string
		rejected bool
	}{
		{"pattern", f.Pattern == ""},
		{"search", f.Search == ""},
		{"reason", in.Discard && f.Reason == ""},
		{"key", in.Discard && f.Key == ""},
		{"key_base64", in.Discard && f.KeyBase64 == ""},
		{"headers", in.Discard && len(f.Headers) == 0},
		{"ids", in.Discard && len(f.IDs) == 0},
		{"from", in.Discard && f.From == 0},
		{"until", in.Discard && f.Until == 0},
	} {
		if selector.rejected && sent[selector.name] != nil {
			return queue.Invalid("filter."+selector.name, nil, "is empty, and would match every dead letter; give it a value, or omit it")
		}
	}
	return nil
}

func onRedrive(do func(*redrive.Service, context.Context, string, string) (*record.Redrive, error)) handlerFunc {
	return func(s *server, c *requestContext) error {
		if !queue.ValidID(c.PathValue("id")) {
			return queue.Invalid("id", nil, "is not the id of a redrive")
		}
		r, err := do(s.sys.Redrive, c.Context(), c.topic, c.PathValue("id"))
		if err != nil {
			return err
		}
		return s.writeJSON(c.w, http.StatusOK, redriveOf(c, r))
	}
}

func (s *server) listRedrives(c *requestContext) error {
	page, next, err := s.sys.Redrive.List(c.Context(), c.topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.RedriveList{Redrives: make([]wire.Redrive, len(page)), NextCursor: encodeCursor(next)}
	for i, r := range page {
		out.Redrives[i] = redriveOf(c, r)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func redriveOf(c *requestContext, r *record.Redrive) wire.Redrive {
	r = c.redactRedrive(r)
	f := wire.RedriveFilter{
		From: wire.Time(r.Filter.From), Until: wire.Time(r.Filter.Until), Reason: r.Filter.Reason,
		Headers: r.Filter.Headers, IDs: r.Filter.IDs, Pattern: r.Filter.Pattern, Search: r.Filter.Search,
	}
	f.Key, f.KeyBase64 = textOrBase64(r.Filter.Key)
	out := wire.Redrive{
		ID: r.ID, State: r.State.String(),
		RedriveRequest: wire.RedriveRequest{Subscription: r.Subscription, To: r.To, Filter: f, Rate: r.Rate, Discard: r.Discard},
		Moved:          r.Moved, Left: r.Remaining(), Unmatched: r.Unmatched, Skipped: r.Skipped, SkippedIDs: r.SkippedIDs, Reason: r.Reason,
		CreatedAt: wire.Time(r.Created), ModifiedAt: wire.Time(r.Modified),
	}
	if r.Discard {
		out.Moved, out.Discarded = 0, r.Moved
	}
	if out.MatchedNothing() {
		out.Reason = "no dead letter matches the selection"
		if r.Reason != "" {
			out.Reason += "; " + r.Reason
		}
	}
	return out
}
