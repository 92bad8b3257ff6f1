package rest

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The ETag of a topic or subscription stands for its configuration alone: the counts beside it change all the time, and who
// changes the configuration does not mean them.

func topicTag(t *record.Topic) string { return entityTag(string(t.ID), topicConfig(&t.Config)) }

// subscriptionTag hashes the configuration as the caller sees it, or a hidden name could be found by trial.
func (c *call) subscriptionTag(sub *record.Subscription) string {
	return entityTag(fmt.Sprint(sub.Topic, sub.Name, sub.Created), subscription(c, sub).Config)
}

func entityTag(id string, config any) string {
	text, err := json.Marshal(config)
	if err != nil {
		return `""` // no configuration has what JSON lacks
	}
	sum := sha256.Sum256(append([]byte(id+" "), text...))
	return `"` + hex.EncodeToString(sum[:8]) + `"`
}

// precondition is what the If-Match of a call demands of the record that it changes; nil if it has none.
func precondition[T any](c *call, tag func(T) string) func(T) error {
	given := strings.Split(strings.Join(c.Header.Values(wire.HeaderIfMatch), ","), ",")
	for i := range given {
		// A proxy that compresses responses marks their tags as weak.
		given[i] = strings.TrimPrefix(strings.TrimSpace(given[i]), "W/")
	}
	if len(c.Header.Values(wire.HeaderIfMatch)) == 0 || slices.Contains(given, "*") {
		return nil
	}
	return func(record T) error {
		if slices.Contains(given, tag(record)) {
			return nil
		}
		return &queue.Error{
			Kind: queue.KindConflict, Code: queue.CodePreconditionFailed, Field: wire.HeaderIfMatch,
			Message: "the configuration was changed since it was read; read it again",
		}
	}
}
