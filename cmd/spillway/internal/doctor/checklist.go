package doctor

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file has the checks of docs/guides/production.md that apply to every deployment. They never report Fail, because a
// deployment may skip an item on purpose.

// Checklist holds what one endpoint has reported about its own setup.
type Checklist struct {
	Endpoint string
	// Authentication is as in wire.Identity.
	Authentication Fact[string]
	Servers        Fact[wire.ServerList]
	Setup          Fact[wire.Setup]
}

// IsChecklistItem reports whether a check of Examine judges the owner's choices, and not whether the stack works.
func IsChecklistItem(name string) bool {
	area, _, _ := strings.Cut(name, ".")
	return area == "topics" || area == "subscriptions" || area == "defaults" || name == "alarms.topic"
}

// advice has the fixes that differ between servers and AWS.
type advice struct{ denied, retention, backlogLimit string }

func serverAdvice() advice {
	return advice{
		denied:       "use a token with the right monitor and no prefixes",
		retention:    "add default-retention: 7d to the server's configuration, and restart it",
		backlogLimit: "add default-max-backlog-bytes: 10GB to the server's configuration, and restart it",
	}
}

func checkStackChecklist(f *Facts) []Finding {
	manager := f.Stack.Value.Manager
	a := advice{
		denied:    "allow yourself " + f.API.permission() + ": GET /v1/servers",
		retention: manager.Change("defaultRetention", "7d"), backlogLimit: manager.Change("defaultMaxBacklogBytes", "10GB"),
	}
	return append(a.checkDefaults("", f.API.Setup), a.checkTopics(f.API.Topics)...)
}

// ExamineTopics checks the topics and subscriptions of a deployment of servers.
func ExamineTopics(topics Fact[wire.TopicCheck]) []Finding { return serverAdvice().checkTopics(topics) }

// examineReported judges a fact that the API reports, or says why it is missing.
func examineReported[T any](a advice, c check, fact Fact[T], judge func(check, T) Finding) Finding {
	switch t := fact.Failure; {
	case t == nil:
		return judge(c, fact.Value)
	case t.Kind == Denied:
		return c.bad(Unknown, a.denied, "not checked: permission denied")
	case t.Kind == NotLookedUp:
		return c.unchecked(t, "", "")
	}
	return c.bad(Unknown, "run this again; if it fails again, check the URL and read the log", "not checked: %s", fact.Failure.Text)
}

func (a advice) checkDefaults(subject string, setup Fact[wire.Setup]) []Finding {
	return []Finding{
		examineReported(a, check{"defaults.retention", subject}, setup, func(c check, s wire.Setup) Finding {
			if !s.DefaultRetention {
				return c.bad(Warn, a.retention, "new topics keep every message forever, even after it is acknowledged")
			}
			return c.ok("new topics get a retention")
		}),
		examineReported(a, check{"defaults.backlog", subject}, setup, func(c check, s wire.Setup) Finding {
			if !s.DefaultBacklogLimit {
				return c.bad(Warn, a.backlogLimit, "new topics get no backlog limit")
			}
			return c.ok("new topics get a backlog limit")
		}),
	}
}

func (a advice) checkTopics(topics Fact[wire.TopicCheck]) (out []Finding) {
	for _, item := range []struct {
		name, noun, setting, effect, fix string
		missing                          wire.MissingSetting
	}{
		{
			"topics.retention", "topic", "retention", "messages are kept forever",
			"unless the messages must be kept forever: spillway topic update TOPIC --retention-age 30d", topics.Value.NoRetention,
		},
		{
			"topics.backlog", "topic", "backlog limit", "a runaway producer can fill the storage",
			"spillway topic update TOPIC --max-backlog-bytes 10GB", topics.Value.NoBacklogLimit,
		},
		{
			"subscriptions.failures", "subscription", "dead-letter topic", "a message that always fails is retried forever",
			"create a topic for the dead letters, then: spillway subscription update TOPIC SUBSCRIPTION --max-deliveries 5 --dead-letter-topic NAME",
			topics.Value.NoDeadLetterTopic,
		},
	} {
		out = append(out, examineReported(a, check{item.name, ""}, topics, func(c check, t wire.TopicCheck) Finding {
			gap, gapFix := a.uncheckedTopics(t)
			passed := fmt.Sprintf("no %s lacks a %s", item.noun, item.setting)
			switch n := item.missing.Count; {
			case n == 1:
				return c.bad(Warn, item.fix, "%s %s has no %s, so %s%s", item.noun, examples(item.missing), item.setting, item.effect, gap)
			case n > 1:
				return c.bad(Warn, item.fix, "%d %ss have no %s, so %s: %s%s", n, item.noun, item.setting, item.effect, examples(item.missing), gap)
			case gap != "":
				return c.bad(Unknown, gapFix, "%s%s", passed, gap)
			}
			return c.ok("%s", passed)
		}))
	}
	return out
}

// uncheckedTopics returns the end of a message that says which topics a check has missed, or "" if it missed none.
func (a advice) uncheckedTopics(t wire.TopicCheck) (gap, fix string) {
	switch {
	case t.TimedOut:
		return fmt.Sprintf("; only the first %d topics were checked in time", t.Checked),
			"run this again when the storage is less busy, or check the others by hand: spillway topic show TOPIC"
	case t.Scoped:
		return "; only the topics that the caller may see were checked", a.denied
	case t.Unreadable > 0:
		return fmt.Sprintf("; damaged records kept %d of the %d topics from being checked", t.Unreadable, t.Checked), "run spillway fsck"
	}
	return "", ""
}

func examples(m wire.MissingSetting) string {
	names := strings.Join(m.Examples, ", ")
	if more := m.Count - len(m.Examples); more > 0 {
		return fmt.Sprintf("%s and %d more", names, more)
	}
	return names
}
