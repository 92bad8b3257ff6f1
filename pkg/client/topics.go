package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of topics.
type (
	// TopicConfig holds the settings of a topic. Nil fields are unset.
	TopicConfig = wire.TopicConfig
	// TopicPatch describes changes to a topic's config. Nil fields are left unchanged.
	TopicPatch = wire.TopicPatch
	// TopicEntry is a topic or a link in a listing.
	TopicEntry = wire.TopicEntry
	// Scaling holds the settings that control how a topic's segments adapt to its load.
	Scaling = wire.Scaling
	// Retention limits the messages that a topic keeps.
	Retention = wire.Retention
	// Dropped counts the messages that retention has dropped for one reason.
	Dropped = wire.Dropped
	// Lost counts the messages that a raised retention age cannot save.
	Lost = wire.Lost
	// LostRange names the lost messages of one segment.
	LostRange = wire.LostRange
	// Policy is the scaling policy in effect.
	Policy = wire.Policy
	// Topic is the status of a topic.
	Topic = wire.Topic
)

// The values of TopicConfig.Delays.
const (
	DelaysIgnored = wire.DelaysIgnored
	DelaysAllowed = wire.DelaysAllowed
)

// The values of TopicConfig.Files and TopicConfig.Compaction.
const (
	FilesNone              = wire.FilesNone
	FilesParquet           = wire.FilesParquet
	CompactionNone         = wire.CompactionNone
	CompactionLatestPerKey = wire.CompactionLatestPerKey
)

// Of returns a pointer to v, for the optional fields of a config.
func Of[T any](v T) *T { return &v }

// Seconds returns a pointer to d in seconds, for the optional duration fields of a config.
func Seconds(d time.Duration) *float64 { return Of(d.Seconds()) }

// CreateTopic creates a topic. Nil fields of config take their defaults, which for Retention is the server's. If the topic
// exists, CreateTopic returns it unchanged, or fails with ErrTopicExists if it differs in a field that config sets.
func (c *Client) CreateTopic(ctx context.Context, name string, config TopicConfig) (*Topic, error) {
	out := new(Topic)
	return out, c.onTopic(ctx, name, &request{
		op: "create topic", method: http.MethodPut, path: topicPath(name), in: &config, out: out,
	})
}

// UpdateTopic changes the fields that patch sets. With IfModifiedAt, the error is ErrConflict if the topic has changed
// since then, and ErrOutcomeUnknown if an earlier attempt of this request may have made that change.
func (c *Client) UpdateTopic(ctx context.Context, name string, patch TopicPatch) (*Topic, error) {
	out := new(Topic)
	r := &request{op: "update topic", method: http.MethodPatch, path: topicPath(name), in: &patch, out: out, idempotent: true}
	if patch.IfModifiedAt != 0 {
		return out, c.change(ctx, name, r)
	}
	return out, c.onTopic(ctx, name, r)
}

// GetTopic returns a topic's status, including its segments and message counts.
func (c *Client) GetTopic(ctx context.Context, name string) (*Topic, error) {
	out := new(Topic)
	return out, c.onTopic(ctx, name, &request{
		op: "get topic", method: http.MethodGet, path: topicPath(name), out: out,
	})
}

// DeleteTopic deletes a topic with its messages. If a retry after a lost response finds no topic, DeleteTopic assumes
// that the earlier attempt deleted it and returns nil.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	return c.onTopic(ctx, name, &request{
		op: "delete topic", method: http.MethodDelete, path: topicPath(name),
	})
}

// ListTopics iterates over the topics and links whose names start with prefix, sorted by name. An error ends the
// iteration.
func (c *Client) ListTopics(ctx context.Context, prefix string) iter.Seq2[*TopicEntry, error] {
	return pages(ctx, c, &request{op: "list topics", path: "/v1/topics", query: queryOf("prefix", prefix)},
		func(page *wire.TopicList) ([]TopicEntry, string) { return page.Topics, page.NextCursor })
}

// onTopic validates the topic name and sends an idempotent request. A delete succeeds if the resource is missing after
// an attempt that may have deleted it.
func (c *Client) onTopic(ctx context.Context, topic string, r *request) error {
	r.idempotent = true
	maybeApplied, err := c.doOnTopic(ctx, topic, r)
	if maybeApplied && r.method == http.MethodDelete && queue.Is(err, queue.KindNotFound) && queue.CodeOf(err) != queue.CodeRouteNotFound {
		return nil
	}
	return err
}

// change validates the topic name and sends a change. Unless r.idempotent is set, it is retried only while no attempt can
// have taken effect. A rejection after such an attempt becomes ErrOutcomeUnknown, because that attempt may have caused it.
func (c *Client) change(ctx context.Context, topic string, r *request) error {
	maybeApplied, err := c.doOnTopic(ctx, topic, r)
	if err == nil || !maybeApplied || ambiguous(err) {
		return err
	}
	// The rejection is not wrapped, because a caller that tests for it would conclude that nothing has changed.
	return &clientError{&queue.Error{
		Op: r.op, Subject: topic, Kind: queue.KindOutcomeUnknown,
		Message: fmt.Sprintf("an attempt whose response was lost may have taken effect, and the retry failed: %v", err),
	}}
}

// maxPages limits a listing, so that an endless sequence of cursors cannot block the caller forever.
const maxPages = 1 << 20

// pages iterates over all entries of a paged listing. T is an entry, P a page.
func pages[T, P any](ctx context.Context, c *Client, first *request, split func(*P) ([]T, string)) iter.Seq2[*T, error] {
	return func(yield func(*T, error) bool) {
		cursor := ""
		for range maxPages {
			next := *first
			next.method, next.idempotent = http.MethodGet, true
			next.query = url.Values{"limit": {strconv.Itoa(queue.MaxPageSize)}}
			maps.Copy(next.query, first.query)
			if cursor != "" {
				next.query.Set("cursor", cursor)
			}
			page := new(P)
			next.out = page
			if _, err := c.do(ctx, &next); err != nil {
				yield(nil, err)
				return
			}
			entries, more := split(page)
			for i := range entries {
				if !yield(&entries[i], nil) {
					return
				}
			}
			if more == "" {
				return
			}
			if more == cursor {
				yield(nil, malformed(first.op, errors.New("the cursor does not advance")))
				return
			}
			cursor = more
		}
	}
}

// topicPages is pages for a listing below a topic, whose name it validates first.
func topicPages[T, P any](ctx context.Context, c *Client, topic string, first *request, split func(*P) ([]T, string)) iter.Seq2[*T, error] {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return errorSeq[*T](err)
	}
	return pages(ctx, c, first, split)
}

// errorSeq returns an iterator that yields only err.
func errorSeq[T any](err error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		yield(zero, err)
	}
}

// maxDocumentBytes limits how much of the OpenAPI document is read.
const maxDocumentBytes = 4 << 20

// Document returns the OpenAPI document that the server serves, up to 4 MiB.
func (c *Client) Document(ctx context.Context) (document []byte, err error) {
	r := &request{op: "read API document", method: http.MethodGet, path: "/v1/openapi.yaml", accept: "*/*", idempotent: true}
	r.read = func(resp *http.Response) (err error) {
		document, err = readResponse(ctx, r.op, resp, maxDocumentBytes)
		return err
	}
	if _, err := c.do(ctx, r); err != nil {
		return nil, err
	}
	return document, nil
}

// PauseTopic stops deliveries to all subscriptions of a topic. Producing, acknowledging and reading as a log still
// work.
func (c *Client) PauseTopic(ctx context.Context, name string) (*Topic, error) {
	return c.changeTopic(ctx, name, "pause", nil)
}

// ResumeTopic undoes PauseTopic, but not PauseSubscription.
func (c *Client) ResumeTopic(ctx context.Context, name string) (*Topic, error) {
	return c.changeTopic(ctx, name, "resume", nil)
}

// PauseSubscription stops deliveries to a subscription. Claimed messages can still be acknowledged, released and
// extended.
func (c *Client) PauseSubscription(ctx context.Context, topic, name string) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &request{op: "pause subscription", method: http.MethodPost, out: out}, "pause")
}

// ResumeSubscription undoes PauseSubscription, but not PauseTopic.
func (c *Client) ResumeSubscription(ctx context.Context, topic, name string) (*Subscription, error) {
	out := new(Subscription)
	return out, c.onSubscription(ctx, topic, name, &request{op: "resume subscription", method: http.MethodPost, out: out}, "resume")
}

// DismissProblem ends the problem wire.ProblemDropped or wire.ProblemDeadLetters of a subscription, until further messages
// are dropped or become dead letters.
//
// It also ends wire.ProblemCursorAhead once the cursor has been repaired. The result's Dismissed is false if there was
// nothing to dismiss. If the response is lost, the error is ErrOutcomeUnknown: a
// retry would find nothing to dismiss, or dismiss a newer problem.
func (c *Client) DismissProblem(ctx context.Context, topic, name, code string) (*Subscription, error) {
	out := new(Subscription)
	req := &request{op: "dismiss problem", method: http.MethodPost, in: wire.DismissRequest{Code: code}, out: out}
	return out, c.changeSubscription(ctx, topic, name, req, "dismiss")
}

// Purge reports how many messages a purge dropped.
type Purge = wire.PurgeAnswer

// PurgeTopic drops all stored and delayed messages of a topic, and returns their number. If the response is lost, the
// error is ErrOutcomeUnknown: a retry would also drop messages produced in the meantime.
func (c *Client) PurgeTopic(ctx context.Context, name string) (Purge, error) {
	var out Purge
	err := c.change(ctx, name, &request{op: "purge topic", method: http.MethodPost, path: topicPath(name, "purge"), out: &out})
	return out, err
}

// PurgeSubscription makes a subscription skip all its unfinished messages, and returns their number. The topic keeps
// its messages, and delayed ones are delivered when they are due. A lost response is handled as in PurgeTopic.
func (c *Client) PurgeSubscription(ctx context.Context, topic, name string) (Purge, error) {
	var out Purge
	err := c.changeSubscription(ctx, topic, name, &request{op: "purge subscription", method: http.MethodPost, out: &out}, "purge")
	return out, err
}

// DeleteTopicIfEmpty is like DeleteTopic, but fails with ErrTopicNotEmpty if the topic has stored or delayed messages.
// Messages that are produced during the request may be deleted with the topic.
func (c *Client) DeleteTopicIfEmpty(ctx context.Context, name string) error {
	return c.onTopic(ctx, name, &request{
		op: "delete topic", method: http.MethodDelete, path: topicPath(name), query: url.Values{wire.QueryIfEmpty: {"true"}},
	})
}

// DeadLetterSource is a subscription that sends its dead letters to a given topic.
type DeadLetterSource = wire.DeadLetterSource

// ListDeadLetterSources iterates over the subscriptions that use a topic as their dead-letter topic, sorted by topic
// and subscription. The server reads the subscriptions of every topic that the token may see.
func (c *Client) ListDeadLetterSources(ctx context.Context, topic string) iter.Seq2[*DeadLetterSource, error] {
	return topicPages(ctx, c, topic, &request{op: "list dead-letter sources", path: topicPath(topic, "dead-letter-sources")},
		func(page *wire.DeadLetterSourceList) ([]DeadLetterSource, string) {
			return page.Sources, page.NextCursor
		})
}
