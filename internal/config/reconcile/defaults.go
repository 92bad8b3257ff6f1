package reconcile

import (
	"context"
	"log/slog"
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/client"
)

// LogMissedDefaults names the declared topics that lack a retention or a backlog limit although the server has a default
// for it, because defaults apply only when a topic is created. It omits a topic whose entry chooses the setting. api serves
// the data before the declarations are applied.
func (d Declarations) LogMissedDefaults(ctx context.Context, api http.Handler, o Options, logger *slog.Logger) {
	c := newAPIClient(api)
	var noRetention, noLimit []string
	for _, r := range d {
		declared := r.topicConfig
		wantsRetention := o.Retention != (topics.Retention{}) && declared.Retention == nil &&
			orEmpty(declared.Compaction) != client.CompactionLatestPerKey
		wantsLimit := o.MaxBacklogBytes > 0 && declared.MaxBacklogBytes == nil
		if r.kind != "topic" || r.deleted || !wantsRetention && !wantsLimit {
			continue
		}
		t, err := c.GetTopic(ctx, r.name)
		if err != nil { // a new topic gets the defaults, and applying the declarations reports any other error
			continue
		}
		if wantsRetention && !hasRetention(t.Config) {
			noRetention = append(noRetention, r.name)
		}
		if wantsLimit && !isPositive(t.Config.MaxBacklogBytes) {
			noLimit = append(noLimit, r.name)
		}
	}
	if len(noRetention) > 0 {
		logger.Warn("default-retention applies only to new topics, and these existing topics have no retention; "+
			"set retention-age for each in the file (forever keeps everything)", "topics", strings.Join(noRetention, ", "))
	}
	if len(noLimit) > 0 {
		logger.Warn("default-max-backlog-bytes applies only to new topics, and these existing topics have no backlog limit; "+
			"set max-backlog-bytes for each in the file (0 means no limit)", "topics", strings.Join(noLimit, ", "))
	}
}

// hasRetention counts compaction by key as a retention, because the default retention does not apply to such a topic.
func hasRetention(c client.TopicConfig) bool {
	r := c.Retention
	return orEmpty(c.Compaction) == client.CompactionLatestPerKey || r != nil && (isPositive(r.Age) || isPositive(r.Bytes) || isPositive(r.Consumed))
}

func isPositive[T int64 | float64](n *T) bool { return n != nil && *n > 0 }
