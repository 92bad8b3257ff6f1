package rest

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The ETag of a topic or subscription covers only its configuration. The counts in the same response change all the
// time, and are irrelevant to a conditional update.

func topicTag(t *record.Topic) string { return entityTag(string(t.ID), topics.ExportConfig(&t.Config)) }

// subscriptionTag hashes the configuration as the client sees it. Otherwise a hidden name could be found by guessing.
func (c *requestContext) subscriptionTag(sub *record.Subscription) string {
	return entityTag(fmt.Sprint(sub.Topic, sub.Name, sub.Created), subscriptionOf(c, sub).Config)
}

func entityTag(id string, config any) string {
	text, err := json.Marshal(config)
	if err != nil {
		return `""` // unreachable: every configuration can be encoded
	}
	sum := sha256.Sum256(append([]byte(id+" "), text...))
	return `"` + hex.EncodeToString(sum[:8]) + `"`
}

// precondition returns a function that validates a record against the request's If-Match header, or nil if any record
// matches.
func precondition[T any](c *requestContext, tag func(T) string) func(T) error {
	tags := strings.Split(strings.Join(c.Header.Values(wire.HeaderIfMatch), ","), ",")
	for i := range tags {
		// A proxy that compresses responses marks their tags as weak.
		tags[i] = strings.TrimPrefix(strings.TrimSpace(tags[i]), "W/")
	}
	if len(c.Header.Values(wire.HeaderIfMatch)) == 0 || slices.Contains(tags, "*") {
		return nil
	}
	return func(record T) error {
		if slices.Contains(tags, tag(record)) {
			return nil
		}
		return &queue.Error{
			Kind: queue.KindConflict, Code: queue.CodePreconditionFailed, Field: wire.HeaderIfMatch,
			Message: "the configuration was changed since it was read; read it again",
		}
	}
}
