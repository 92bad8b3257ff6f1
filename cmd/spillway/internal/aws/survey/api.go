package survey

import (
	"bytes"
	"context"
	"errors"
	"net/url"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// api probes each function with a request for a missing topic. The probes write nothing, even if the topic exists.
func (s *surveyor) api(ctx context.Context) {
	f := s.facts
	s.invoke(ctx)
	var t *doctor.LookupError
	var c *client.Client
	switch u, err := url.Parse(f.API.URL); {
	case f.API.URL == "" && s.place.Emulated:
		t = notLookedUp("AWS_ENDPOINT_URL names an emulator: specify the API's address in the emulator with --endpoint")
	case f.API.URL == "":
		t = notLookedUp("specify the API's URL with --endpoint, or name the stack with --stack")
	case err != nil || u.Host == "":
		t = notLookedUp("--endpoint is not a URL")
	default:
		if c, err = s.o.Dial(ctx, f.API.URL); err != nil {
			t = &doctor.LookupError{Text: doctor.OneLine(err)}
		}
	}
	if t != nil {
		f.API.Probes = each(doctor.Probed(), doctor.Fact[string]{Failure: t})
		f.API.Same.Failure, f.API.Growth.Failure = t, t
		return
	}
	defer c.Close()
	_, leader := c.GetTopic(ctx, doctor.ProbeTopic)
	_, consume := c.GetSubscription(ctx, doctor.ProbeTopic, "doctor")
	_, produce := c.Reference(ctx, doctor.ProbeTopic, []client.Reference{{Object: client.Object{Name: "uploads/none"}}},
		client.Guard{IdempotencyKey: "spillway-doctor"})
	f.API.Probes = map[doctor.Function]doctor.Fact[string]{
		doctor.Leader: probeResult(leader), doctor.Consume: probeResult(consume), doctor.Produce: probeResult(produce),
	}
	f.API.Growth = growthOf(ctx, c)
	document, err := c.Document(ctx)
	f.API.Same.Failure = probeResult(err).Failure
	if err == nil {
		f.API.Same.Value = bytes.Equal(document, s.o.Document)
	} else if f.API.Same.Failure == nil {
		f.API.Same.Failure = &doctor.LookupError{Text: doctor.OneLine(err)}
	}
}

// maxTopics bounds the number of topics that growthOf inspects.
const maxTopics = 100

// growthOf sums up the unbounded topics among the first maxTopics.
func growthOf(ctx context.Context, c *client.Client) (fact doctor.Fact[doctor.Growth]) {
	g, inspected, largest := &fact.Value, 0, uint64(0)
	for entry, err := range c.ListTopics(ctx, "") {
		if err == nil && entry.Link != nil {
			continue // a link's target is counted under its own name
		}
		if err == nil && inspected == maxTopics {
			g.Partial = true
			return fact
		}
		var topic *client.Topic
		if err == nil {
			inspected++
			topic, err = c.GetTopic(ctx, entry.Name)
		}
		switch {
		case errors.Is(err, client.ErrTopicNotFound): // deleted since it was listed
		case err != nil:
			fact.Failure = probeResult(err).Failure
			if fact.Failure == nil {
				fact.Failure = &doctor.LookupError{Text: doctor.OneLine(err)}
			}
			return fact
		case topic.Unbounded && topic.Messages.Bytes > 0:
			g.Topics++
			g.Bytes += topic.Messages.Bytes
			if topic.Messages.Bytes > largest {
				g.Largest, largest = topic.Name, topic.Messages.Bytes
			}
		}
	}
	return fact
}

// probeResult converts the error of a probe into a fact. "Not found" is the expected response.
func probeResult(err error) (fact doctor.Fact[string]) {
	var api *client.APIError
	switch {
	case err == nil, errors.Is(err, client.ErrTopicNotFound), errors.Is(err, client.ErrSubscriptionNotFound):
	case queue.Is(err, queue.KindDenied):
		fact.Failure = &doctor.LookupError{Kind: doctor.Denied, Text: doctor.OneLine(err)}
	case errors.As(err, &api) && api.RequestID != "":
		fact.Value = doctor.OneLine(err)
	default:
		fact.Failure = &doctor.LookupError{Text: doctor.OneLine(err)}
	}
	return fact
}
