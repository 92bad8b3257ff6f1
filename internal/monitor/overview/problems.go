package overview

import (
	"iter"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The kinds of subjects within a topic. They are the names of a metric's labels.
const (
	KindSubscription = "subscription"
	KindReaderGroup  = "reader_group"
	KindSchedule     = "schedule"
)

// Subject is the part of a topic that has a problem. The zero value is the topic itself.
type Subject struct{ Kind, Name string }

// describe returns a phrase such as "subscription orders/billing".
func (s Subject) describe(topic string) string {
	if s.Kind == "" {
		return "topic " + topic
	}
	return strings.ReplaceAll(s.Kind, "_", " ") + " " + topic + "/" + s.Name
}

// topicProblem is a problem that appears in the row of the topic instead of a subscription's.
type topicProblem struct {
	subject Subject
	wire.Problem
}

// Problems yields every problem in the topic's rows. The metrics and the alarms on AWS are both derived from it.
func (t *Topic) Problems() iter.Seq2[Subject, wire.Problem] {
	return func(yield func(Subject, wire.Problem) bool) {
		for i := range t.problems {
			if !yield(t.problems[i].subject, t.problems[i].Problem) {
				return
			}
		}
		for _, s := range t.Subscriptions {
			for _, p := range s.Problems {
				if !yield(Subject{KindSubscription, s.Name}, p) {
					return
				}
			}
		}
	}
}

// ownProblems returns the problems for the topic's own row.
func (t *Topic) ownProblems() (problems []wire.Problem) {
	for i := range t.problems {
		problems = append(problems, t.problems[i].Problem)
	}
	return problems
}

func withSubject(subject Subject, problems []wire.Problem) (out []topicProblem) {
	for _, p := range problems {
		out = append(out, topicProblem{subject, p})
	}
	return out
}
