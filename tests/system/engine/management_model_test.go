package engine

import (
	"maps"
	"slices"
	"time"
)

// model is the expected content of every topic. It has no pointers between topics, so that a backup is a simple copy.
type model struct {
	topics map[topicID]*modelTopic
	links  map[string]topicID
}

// topicID identifies a topic across renames. The zero value is no topic.
type topicID int

type modelTopic struct {
	id   topicID
	name string
	// formerNames are the topic's earlier names, oldest first.
	formerNames []string
	// log has the messages in the order in which they were appended.
	log []modelMessage
	// age and consumed are the retention settings; 0 is no limit.
	age, consumed time.Duration
	subs          map[string]*modelSubscription
}

type modelSubscription struct {
	name    string
	ordered bool
	// color is the only value of the header "color" that the filter matches; empty matches all.
	color       string
	deadLetters topicID
	// done has the serial numbers of the messages that the subscription has finished or skipped.
	done map[int]bool
}

// content is what stays the same when a message becomes a dead letter or is redriven.
type content struct {
	// number is unique to the produced message, and determines its body together with size.
	number, size int
	key, color   string
}

// modelMessage is one entry of a topic's log.
type modelMessage struct {
	content
	serial  int
	visible time.Time
	// recipient is the only subscription that receives a redriven message; empty means all.
	recipient string
	// originTopic and originSub identify where a dead letter failed. originName is the topic's name at that time.
	originTopic           topicID
	originName, originSub string
	// optional is set once retention may have dropped the message. If the retention is then raised, or a subscription
	// seeks back, delivery depends on whether the compactor ran first. This is the only nondeterminism that the model
	// allows.
	optional bool
}

func (m *model) clone() *model {
	out := &model{topics: make(map[topicID]*modelTopic), links: maps.Clone(m.links)}
	for id, t := range m.topics {
		copied := *t
		copied.log, copied.formerNames, copied.subs = slices.Clone(t.log), slices.Clone(t.formerNames), make(map[string]*modelSubscription)
		for name, s := range t.subs {
			sub := *s
			sub.done = maps.Clone(s.done)
			copied.subs[name] = &sub
		}
		out.topics[id] = &copied
	}
	return out
}

func (m *model) sortedTopics() (out []*modelTopic) {
	for _, id := range slices.Sorted(maps.Keys(m.topics)) {
		out = append(out, m.topics[id])
	}
	return out
}

// namesOf lists a topic's own name, and then its links.
func (m *model) namesOf(t *modelTopic) []string {
	links := slices.DeleteFunc(slices.Sorted(maps.Keys(m.links)), func(name string) bool { return m.links[name] != t.id })
	return append([]string{t.name}, links...)
}

func (m *model) isTopic(name string) bool {
	return slices.ContainsFunc(m.sortedTopics(), func(t *modelTopic) bool { return t.name == name })
}

func (m *model) isTaken(name string) bool { return m.isTopic(name) || m.links[name] != 0 }

// isReferenced reports whether a topic receives dead letters, or is the origin of one.
func (m *model) isReferenced(id topicID) bool {
	for _, t := range m.topics {
		if slices.ContainsFunc(t.log, func(msg modelMessage) bool { return msg.originTopic == id }) ||
			slices.ContainsFunc(t.sortedSubs(), func(s *modelSubscription) bool { return s.deadLetters == id }) {
			return true
		}
	}
	return false
}

// applyRetention marks the messages that retention may drop from now on.
func (m *model) applyRetention(now time.Time) {
	for _, t := range m.topics {
		for i, msg := range t.log {
			if t.isTooOld(msg, now) || t.consumed != 0 && now.Sub(msg.visible) > t.consumed && t.isFinished(msg) {
				t.log[i].optional = true
			}
		}
	}
}

// isAmbiguous reports whether the name in a dead letter may no longer identify its origin: another topic has had that
// name too, or it is neither the origin's first name nor its current one. A redrive may then skip the message.
func (m *model) isAmbiguous(msg modelMessage) bool {
	for _, t := range m.topics {
		names := append(slices.Clone(t.formerNames), t.name)
		if t.id == msg.originTopic && msg.originName != names[0] && msg.originName != t.name ||
			t.id != msg.originTopic && slices.Contains(append(names, m.namesOf(t)...), msg.originName) {
			return true
		}
	}
	return false
}

// acceptsRedrive reports whether a dead letter in the topic from can go back to the subscription in which it failed.
func (m *model) acceptsRedrive(from *modelTopic, msg modelMessage) bool {
	origin := m.topics[msg.originTopic]
	if origin == nil {
		return false
	}
	sub := origin.subs[msg.originSub]
	return sub != nil && sub.deadLetters == from.id && sub.matches(msg.content)
}

func (t *modelTopic) sortedSubs() (out []*modelSubscription) {
	for _, name := range slices.Sorted(maps.Keys(t.subs)) {
		out = append(out, t.subs[name])
	}
	return out
}

func (t *modelTopic) isTooOld(msg modelMessage, now time.Time) bool {
	return t.age != 0 && now.Sub(msg.visible) > t.age
}

// isFinished reports whether the topic has subscriptions, and none of them waits for the message.
func (t *modelTopic) isFinished(msg modelMessage) bool {
	return len(t.subs) > 0 && !slices.ContainsFunc(t.sortedSubs(), func(s *modelSubscription) bool { return s.waitsFor(msg) })
}

// wants reports whether a redrive to the topic moves a message. It does unless every subscription filters it out.
func (t *modelTopic) wants(c content) bool {
	return len(t.subs) == 0 || slices.ContainsFunc(t.sortedSubs(), func(s *modelSubscription) bool { return s.matches(c) })
}

// before returns the messages that became visible before at.
func (t *modelTopic) before(at time.Time) []modelMessage {
	return slices.DeleteFunc(slices.Clone(t.log), func(msg modelMessage) bool { return !msg.visible.Before(at) })
}

// pending returns the messages that a subscription has yet to receive.
func (t *modelTopic) pending(s *modelSubscription, now time.Time) []modelMessage {
	return slices.DeleteFunc(slices.Clone(t.log), func(msg modelMessage) bool { return t.isTooOld(msg, now) || !s.waitsFor(msg) })
}

func (s *modelSubscription) matches(c content) bool { return s.color == "" || s.color == c.color }

func (s *modelSubscription) waitsFor(msg modelMessage) bool {
	return !s.done[msg.serial] && s.matches(msg.content) && (msg.recipient == "" || msg.recipient == s.name)
}

// moveTo makes the subscription skip these messages, and wait for all others.
func (s *modelSubscription) moveTo(skipped []modelMessage) {
	s.done = make(map[int]bool)
	for _, msg := range skipped {
		s.done[msg.serial] = true
	}
}

func required(msgs []modelMessage) []modelMessage {
	return slices.DeleteFunc(slices.Clone(msgs), func(msg modelMessage) bool { return msg.optional })
}
