package scale

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// storedRequest is a rebalance request or a throttle report, as it was read.
type storedRequest struct {
	*record.RebalanceRequest
	version meta.Version
}

// request is a watched topic.
type request struct {
	storedRequest
	// throttled lists the segments that stay throttled. Some may have been split since.
	throttled []queue.SegmentID
}

// requests returns the watched topics, those with throttled segments first, and the throttle reports that have expired.
func (s *Service) requests(ctx context.Context, rep *Report) (watched []request, expired []storedRequest, err error) {
	var all []storedRequest
	throttled := make(map[queue.TopicID][]queue.SegmentID)
	redrives := 0
	for item, err := range meta.Items(ctx, s.Meta, meta.Range{PK: record.RebalancePK, IncludeDamaged: true}) {
		if err != nil {
			return nil, nil, err
		}
		switch r := item.Record.(type) {
		case *record.RebalanceRequest:
			switch topic, segment := r.Subject(); {
			case segment == "":
				all = append(all, storedRequest{r, item.Version})
			case elapsed(r.LastContention, s.Clock.Millis()) >= reportLifetime:
				expired = append(expired, storedRequest{r, item.Version})
			case r.LastContention.Sub(r.Written) >= catalog.SustainedThrottling:
				throttled[topic] = append(throttled[topic], segment)
			}
		case *record.RedriveRequest:
			redrives++
		}
	}
	rep.Requests, rep.Redrives = max(rep.Requests, len(all)), redrives
	for _, r := range all {
		watched = append(watched, request{r, throttled[r.Topic]})
	}
	slices.SortStableFunc(watched, func(a, b request) int { return len(b.throttled) - len(a.throttled) })
	return watched, expired, nil
}

// positionName names the progress record with the first topic that the last unfinished run did not reach.
const positionName = "rebalance"

// sortRequests orders topics that are equally throttled so that they begin where the last unfinished run stopped.
func (s *Service) sortRequests(ctx context.Context, requests []request) {
	if len(requests) < 2 {
		return
	}
	position, _, err := meta.Fetch[*record.Progress](ctx, s.Meta, record.ProgressKey(positionName))
	if err != nil {
		return // usually no run has been unfinished, and any order is correct
	}
	rank := func(r request) int {
		if string(r.Topic) < position.After {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(requests, func(a, b request) int { return cmp.Or(len(b.throttled)-len(a.throttled), rank(a)-rank(b)) })
}

func (s *Service) savePosition(ctx context.Context, next queue.TopicID) error {
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	_, err := s.Meta.Apply(ctx, meta.Put{Record: &record.Progress{Name: positionName, After: string(next)}, Version: meta.NewVersion(s.IDs)})
	return err
}

// deleteRequest deletes a request or a report, unless it was rewritten since it was read.
func (s *Service) deleteRequest(ctx context.Context, r storedRequest) error {
	_, err := s.Meta.Apply(ctx, meta.Delete{Key: r.Key(), If: meta.At(r.version), Kind: meta.KindRebalanceRequest})
	if _, failed := meta.AsConditionFailed(err); failed {
		return nil
	}
	return err
}
