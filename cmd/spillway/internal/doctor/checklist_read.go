package doctor

import (
	"context"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReadChecklist asks the API at an endpoint about its setup. Servers and stacks respond in the same way.
func ReadChecklist(ctx context.Context, api *client.Client, endpoint string) *Checklist {
	l := &Checklist{Endpoint: endpoint}
	identity, err := api.Identity(ctx)
	l.Authentication = Fact[string]{identity.Authentication, lookupErrorOf(err)}
	list, err := api.Servers(ctx)
	l.Servers = Fact[wire.ServerList]{*list, lookupErrorOf(err)}
	l.Setup = reportedFact(list.Setup, err)
	return l
}

// ReadTopics has the API check the settings of all topics, unless l shows that it cannot.
func (l *Checklist) ReadTopics(ctx context.Context, api *client.Client) Fact[wire.TopicCheck] {
	if l.Setup.Failure != nil {
		return Fact[wire.TopicCheck]{Failure: l.Setup.Failure}
	}
	return reportedFact(api.CheckTopics(ctx))
}

// reportedFact returns the fact for a part of a response.
func reportedFact[T any](value *T, err error) Fact[T] {
	switch {
	case err != nil:
		return Fact[T]{Failure: lookupErrorOf(err)}
	case value == nil:
		return Fact[T]{Failure: &LookupError{Text: "the response is incomplete"}}
	}
	return Fact[T]{Value: *value}
}

func lookupErrorOf(err error) *LookupError {
	switch {
	case err == nil:
		return nil
	case queue.Is(err, queue.KindDenied):
		return &LookupError{Kind: Denied, Text: OneLine(err)}
	}
	return &LookupError{Text: OneLine(err)}
}
