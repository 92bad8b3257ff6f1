package system

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
)

// Embedded is the profile of a server that owns a data folder.
func Embedded() Profile {
	return Profile{CacheWrites: true, Handoff: true, HeadProducers: 96, ActivityIndex: true, LocalBodies: true}
}

// PostgreSQL is the profile of a server that shares a PostgreSQL database with other servers. One with a bucket clears LocalBodies.
func PostgreSQL() Profile {
	return Profile{
		Shared: true, GroupPayload: produce.PayloadInOneTransaction, CacheWrites: true, Handoff: true, SaveRoundTrips: true,
		HeadProducers: 64, ActivityIndex: true, LocalBodies: true,
	}
}

// AWSProcess is the profile of a server on DynamoDB and S3. Unlike a function, it serves both producers and consumers.
// It makes no handoffs, because DynamoDB charges twice as much for a transaction.
func AWSProcess() Profile {
	p := Lambda()
	p.CacheWrites, p.ProcessPerRequest = true, false
	return p
}

// Lambda is the profile of a function on DynamoDB and S3, where each store call costs money.
func Lambda() Profile {
	return Profile{
		Shared:             true,
		PayloadTTL:         true,
		GroupPayload:       produce.PayloadBeforeAppends,
		TuneForDynamoDB:    true,
		SaveCompactorCalls: true,
		SaveMonitorCalls:   true,
		ActivityIndex:      true,
		ProcessPerRequest:  true,
	}
}

// Profile holds the settings that depend on the kind of deployment. No field implies another.
//
// Servers and functions use one of the four profiles above. Other values are for tests, and for tools that serve no
// messages. The zero value describes a single process that uses none of these mechanisms.
type Profile struct {
	// Shared means that other processes use the stores too. A change of a topic then waits until their caches have
	// expired, and a server takes leases for its background tasks.
	Shared bool
	// PayloadTTL means that the metadata store deletes payload records at the time in their IDs, as DynamoDB does.
	// Without it, payload records stay until the compactor deletes them.
	PayloadTTL bool
	// LocalBodies means that objects are in the data folder or the database, and not in a bucket.
	LocalBodies bool
	// GroupPayload selects the write that stores the payload record of a group commit.
	GroupPayload produce.PayloadWrite
	// CacheWrites keeps produced batches in the cache, for the consumers of the same process.
	CacheWrites bool
	// Handoff lets an append share a transaction with the claim of a waiting long poll.
	Handoff bool
	// HeadProducers is how many idempotent producers a roll leaves in a head; 0 means 32. An evicted producer costs a record and
	// a read, but each commit writes the whole head.
	HeadProducers int
	// SaveRoundTrips reads a cursor and its head in one call, even if the head turns out to be unnecessary.
	SaveRoundTrips bool
	// TuneForDynamoDB selects the mechanisms that suit three properties of that store.
	//
	// Requests are billed by their number and size:
	//   - Payloads are compressed, and those of prepared batches are shared.
	//   - Heads roll early, also to evict producers, and reading ahead crosses the resulting small pages.
	//   - Claims skip reads that are unlikely to find a message: of leaves, ancestors, empty segments and further keys.
	//   - The marks of chains are listed instead of being looked up.
	//
	// A transaction costs twice as much, and conflicts with every other write of its records:
	//   - Sends with dedup IDs use single writes and join no group, and payloads are written before their transaction.
	//   - The replacement of a named message has no condition on its topic.
	//   - Chains are updated with single writes, or in small transactions.
	//   - A fan-out announces pending appends, and makes them outside its transaction.
	//
	// A busy record is throttled:
	//   - A process sheds sends, and a long poll waits instead of failing.
	//   - Claims yield a contended cursor, distribute its backlog, and ask for a split of its segment.
	//   - Ordered claims wait for active keys, and only the request that has made a cursor too large splits it.
	TuneForDynamoDB bool
	// SaveCompactorCalls leaves topics of up to 14 days unmerged, and payload records to expire (see compact.Deps.PaidCalls).
	SaveCompactorCalls bool
	// SaveMonitorCalls makes the overview, and a server's metrics and background tasks, poll the stores less often.
	// The lists of consumers are also updated less often (see presence.Deps.PaidCalls).
	SaveMonitorCalls bool
	// ActivityIndex maintains and uses the activity index. All processes that send messages or
	// change topics must set it, or none.
	ActivityIndex bool
	// ProcessPerRequest means that requests cannot coordinate in memory. They use the store to take turns at promoting due
	// messages, measuring a backlog, replacing a named message and joining a reader group.
	// Claims write the tokens of rate limits outside transactions.
	ProcessPerRequest bool

	commitInterval time.Duration
	noGroupCommit  bool
}

// WithCommitInterval returns the profile with a shortest time between two commits of a topic, or two updates of a cursor,
// while three or more requests overlap. With 0, only the requests that arrive during a write share the next one.
// An interval turns Handoff off, because a handoff would update the cursor without waiting.
func (p Profile) WithCommitInterval(interval time.Duration) Profile {
	p.commitInterval = interval
	if interval > 0 {
		p.Handoff = false
	}
	return p
}

// WithoutGroupCommit returns the profile with a commit for each request. It is for models in which one process stands for
// many Lambda instances.
func (p Profile) WithoutGroupCommit() Profile {
	p.noGroupCommit = true
	return p
}
