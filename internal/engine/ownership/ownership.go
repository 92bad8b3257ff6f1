// Package ownership routes the work of a busy segment to the one server that owns it, so that requests from all servers
// share that server's commits and caches. docs/internals/ownership.md describes the design.
//
// Invariants:
//   - Ownership is only an optimization. Every write keeps its conditions, so any number of servers may believe that
//     they own a segment.
//   - A request travels at most one hop: a server does the work of a call itself, whoever owns the segment by then.
//
// Pitfall: a call that failed may have taken effect, or still may. Its sender must repeat the work in a way that
// recognizes the call's writes.
package ownership

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// ServerID identifies one run of a server.
type ServerID = string

// Router tells the services who owns a segment, and calls other servers for them. It is safe for concurrent use, and
// only Call blocks.
type Router interface {
	// Route returns where the work of a segment belongs.
	Route(seg *record.Segment) Route
	// Observe counts a client's request towards the load of a segment. Calls from other servers do not count.
	Observe(seg *record.Segment)
	// Call runs a method on another server, and gives up if that server does not respond in time. After a failure to
	// reach the server, Route avoids it until it responds again.
	Call(ctx context.Context, to ServerID, method Method, request []byte) (response []byte, _ error)
}

// Route says where the work of a segment belongs. With the zero value, each server does its own.
type Route struct {
	// Remote is the owner if that is another server, and this one can reach it.
	Remote ServerID
	// Local is set if this server is the owner.
	Local bool
}

// Owned reports whether the segment has an owner that this server can use.
func (r Route) Owned() bool { return r.Local || r.Remote != "" }

// Method is a kind of call between servers. An incompatible change of a call needs a new name.
type Method string

// The methods.
const (
	MethodAppend Method = "append"
	MethodClaim  Method = "claim"
	MethodAck    Method = "ack"
	// MethodPing does nothing. It shows that a server can be reached.
	MethodPing Method = "ping"
)

// Handler serves the calls of other servers. It may keep request.
type Handler func(ctx context.Context, method Method, request []byte) (response []byte, _ error)
