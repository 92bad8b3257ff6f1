package main

import (
	"fmt"
	"go/format"
	"strings"
)

const propsTemplate = `package spillway

import "time"

// TopicProps are the settings of a topic. Each field is the flag of "spillway topic create" that its tag names. In these and
// the other props of declarations, a zero field is not declared. A setting that a later deployment no longer declares returns
// to its default, except that a retention becomes unlimited.
type TopicProps struct {
%s}

// SubscriptionProps are the settings of a subscription. Each field is the flag of "spillway subscription create" that its tag
// names. Start, Ordering and CompletionTopic apply only when the subscription is created. The topics that the fields name must
// be declared or exist.
type SubscriptionProps struct {
%s}

// JobQueueProps are the settings of a job queue's topic and of its workers. Ordering applies only when the queue is created.
type JobQueueProps struct {
%s}
`

// propsSource returns the Go construct's types of the settings.
func propsSource(topic, subscription, jobQueue group) (string, error) {
	source, err := format.Source(fmt.Appendf(nil, propsTemplate, topic.goFields(), subscription.goFields(), jobQueue.goFields()))
	return string(source), err
}

func (g group) goFields() string {
	var names []string
	for _, s := range g.settings {
		names = append(names, "`"+s.property()+"`", s.field)
	}
	var b strings.Builder
	for _, s := range g.settings {
		text := strings.NewReplacer(names...).Replace(g.description(s) + " Default: " + g.defaultOf(s) + ".")
		if s.goType == "time.Duration" || s.goType == "int64" { // a field of 0 is not declared
			text = strings.Replace(text, "0 = no limit", "Unlimited = no limit", 1)
			if g.defaults[s.key] != "" {
				text = strings.Replace(text, "0 = off", "Unlimited = off", 1)
			}
		}
		fmt.Fprintf(&b, "// %s\n%s %s `key:%q`\n", strings.TrimSuffix(text, " Default: not declared."), s.field, s.goType, s.key)
	}
	return b.String()
}
