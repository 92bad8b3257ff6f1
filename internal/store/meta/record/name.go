package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Name is an entry of the namespace: the name of a topic, or a link to one (docs/internals/decisions/0036). It has all that a list
// of topics shows.
type Name struct {
	Name string `json:"name"`
	// Topic is empty for a link.
	Topic queue.TopicID `json:"topic,omitempty"`
	// Target is the topic of a link, and Link that topic's name, which the link goes by once the topic is gone.
	Target  queue.TopicID `json:"target,omitempty"`
	Link    string        `json:"link,omitempty"`
	Created queue.Millis  `json:"created"`
	// Scope is that of the token that set the link.
	Scope Scope `json:"scope,omitempty"`
	// Sealed and Forked say that the topic is sealed, and a fork.
	Sealed bool `json:"sealed,omitempty"`
	Forked bool `json:"forked,omitempty"`
	// First and Former are the first and the previous name of a topic that was renamed.
	First  string `json:"first,omitempty"`
	Former string `json:"former,omitempty"`
}

// NamespacePK is the partition of all names.
const NamespacePK = "n"

// NameKey is the key of a name.
func NameKey(name string) meta.Key { return meta.Key{NamespacePK, name} }

// Key implements Record.
func (n *Name) Key() meta.Key { return NameKey(n.Name) }

// Kind implements Record.
func (n *Name) Kind() meta.Kind { return meta.KindName }

// IsLink reports whether the name is not a topic's own.
func (n *Name) IsLink() bool { return n.Link != "" }
