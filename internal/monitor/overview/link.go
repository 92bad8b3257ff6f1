package overview

import (
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A link that leads out of a scope is the only name under which its callers can find their subscriptions on that topic. The cache
// treats it as a topic of that scope alone, which has only those subscriptions, and nothing else of the target's.

// linkPrefix begins the ID of a link's entry. No topic's ID has a space.
const linkPrefix = "link "

// linkID returns the ID of a link's entry, or "" if its target has rows of its own in the scope.
func linkID(scope record.Scope, link *record.Name) queue.TopicID {
	if scope.Covers(link.Link) {
		return ""
	}
	return queue.TopicID(linkPrefix + link.Name + " " + string(scope))
}

// linkScope returns the scope to which the entry of a link belongs. ok is false for a topic.
func (t *Topic) linkScope() (_ record.Scope, ok bool) {
	rest, ok := strings.CutPrefix(string(t.ID), linkPrefix)
	_, scope, _ := strings.Cut(rest, " ")
	return record.Scope(scope), ok
}

func (t *Topic) isLink() bool { return strings.HasPrefix(string(t.ID), linkPrefix) }

// isAt reports whether the entry's name, which has led to m, still belongs to it.
func (t *Topic) isAt(m *catalog.Map) bool {
	if t.isLink() {
		return m.Via != ""
	}
	return m.ID() == t.ID && m.Via == ""
}

// subscriptionNames returns the sorted names of the subscriptions of m that belong to the entry.
func (t *Topic) subscriptionNames(m *catalog.Map) []string {
	names := slices.Sorted(maps.Keys(m.Subscriptions))
	if scope, ok := t.linkScope(); ok {
		return slices.DeleteFunc(names, func(name string) bool { return !scope.Covers(name) })
	}
	return names
}
