package record

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ClusterPK is the partition that describes the running servers, so that one query reads all of it. Servers create its
// records again if they are lost, and backups omit them.
const ClusterPK = "cluster"

const (
	serverPrefix  = "server/"
	assignmentsSK = "assignments"
	peerSecretSK  = "secret"
)

// Server is the registration of one run of a server. Each heartbeat overwrites it.
type Server struct {
	ID string `json:"id"`
	// Address is the base URL for calls from other servers. A server without one owns no topics.
	Address string `json:"address,omitempty"`
	Version string `json:"version,omitempty"`
	// Reads is the highest format that the server can read. It is 0 for servers from before format 11.
	Reads     FormatNumber `json:"reads,omitempty"`
	Started   queue.Millis `json:"started"`
	Heartbeat queue.Millis `json:"heartbeat"`
	// Interval is the longest planned time until the next heartbeat.
	Interval time.Duration `json:"interval"`
	// Leader is set while the server runs the background tasks.
	Leader bool `json:"leader,omitempty"`
	// Disabled is set if the server neither forwards requests nor owns topics.
	Disabled bool `json:"disabled,omitempty"`
	// Only old registrations have Leaving, Busiest and Unreachable, which nothing uses.
	Leaving bool `json:"leaving,omitempty"`
	// Load is the number of client requests per second.
	Load        int           `json:"load,omitempty"`
	Busiest     []BusySegment `json:"busiest,omitempty"`
	Unreachable []string      `json:"unreachable,omitempty"`
}

// BusySegment is an entry of Server.Busiest.
type BusySegment struct {
	Topic     queue.TopicID   `json:"topic"`
	Segment   queue.SegmentID `json:"segment"`
	Load      int             `json:"load"`
	Inherited string          `json:"inherited,omitempty"`
}

// ServerKey returns the key of a server's registration.
func ServerKey(id string) meta.Key { return meta.Key{PK: ClusterPK, SK: serverPrefix + id} }

// Key implements meta.Record.
func (s *Server) Key() meta.Key { return ServerKey(s.ID) }

// Kind implements meta.Record.
func (s *Server) Kind() meta.Kind { return meta.KindServer }

// Assignments is a record of old data, which nothing uses.
type Assignments struct {
	Segments []Assignment `json:"segments,omitempty"`
}

// Assignment is an entry of Assignments.
type Assignment struct {
	Topic   queue.TopicID   `json:"topic"`
	Segment queue.SegmentID `json:"segment"`
	Owner   string          `json:"owner"`
}

// Key implements meta.Record.
func (a *Assignments) Key() meta.Key { return meta.Key{PK: ClusterPK, SK: assignmentsSK} }

// Kind implements meta.Record.
func (a *Assignments) Kind() meta.Kind { return meta.KindAssignments }

// PeerSecret holds the key with which the servers of a deployment sign their calls to each other.
type PeerSecret struct {
	Secret []byte `json:"secret"`
}

// Key implements meta.Record.
func (s *PeerSecret) Key() meta.Key { return meta.Key{PK: ClusterPK, SK: peerSecretSK} }

// Kind implements meta.Record.
func (s *PeerSecret) Kind() meta.Kind { return meta.KindPeerSecret }

// String keeps the secret out of formatted messages.
func (s *PeerSecret) String() string { return "peer secret (redacted)" }
