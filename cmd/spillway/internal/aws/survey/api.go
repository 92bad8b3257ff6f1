package survey

import (
	"context"
	"errors"
	"net/url"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/lib/manual"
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
		f.API.Same.Failure, f.API.Setup.Failure, f.API.Topics.Failure = t, t, t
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
	document, err := c.Document(ctx)
	f.API.Same.Failure = probeResult(err).Failure
	if err == nil {
		// Two versions with the same API still link to different manuals.
		f.API.Same.Value = manual.Unresolve(string(document)) == string(s.o.Document)
	} else if f.API.Same.Failure == nil {
		f.API.Same.Failure = &doctor.LookupError{Text: doctor.OneLine(err)}
	}
	checklist := doctor.ReadChecklist(ctx, c, f.API.URL)
	f.API.Setup, f.API.Topics = checklist.Setup, checklist.ReadTopics(ctx, c)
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
