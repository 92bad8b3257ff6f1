package claimplan

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Input is a record and a request.
type Input struct {
	// Cursors reads leaves, and has the clock, the source of IDs and the deployment's settings.
	Cursors      *cursors.Store
	Map          *catalog.Map
	Subscription *record.Subscription
	Now          queue.Millis

	// Record is nil if the cursor does not exist yet. InFlightElsewhere counts the messages in flight in the cursor's other records.
	Record            *record.Cursor
	InFlightElsewhere int
	Source            *Source

	// Budget is what the plan may add to the response.
	Budget cursors.Budget
	Pass   Pass
	// Each new claim expires after Visibility. Its ID names Consumer, unless Tag replaces its first bytes.
	Visibility time.Duration
	Consumer   record.ConsumerHash
	Tag        []byte
	// HandOver and Selector are nil unless the request is a trigger's.
	HandOver *HandOver
	Selector *Selector
	// FIFO selects by message group (fifo.go). JumpsBacklog lets scans get past a backlog of any length.
	FIFO, JumpsBacklog bool
	// HasAcks is set if the request acknowledges messages too, and Distributes if the plan selects the messages of a distribution.
	HasAcks, Distributes bool
	// FreeSlots, unless nil, counts the consumer's free handlers that the response has not filled.
	FreeSlots *int
	// Lookahead is nil unless the request's lookahead could waste the tokens of keys.
	Lookahead *admission.Lookahead
}

// Source has the surroundings of a record. All plans of one attempt on the record share it. They fill its caches, advance Horizon, and
// reserve the tokens for their claims in Allowance, which the caller then commits or resets.
type Source struct {
	Segment *record.Segment
	View    *logview.View
	// Allowance is nil unless the subscription has a rate limit.
	Allowance *ratelimit.Allowance
	// Ahead counts the unfinished messages of a chain's key that precede the record.
	Ahead int
	// KnowsKey lets the scan of a chain take the key from its name.
	KnowsKey bool

	// First is the cursor's first record, if the record is a shared leaf. Ancestors and Shared are set for both.
	First     *record.Cursor
	Ancestors cursors.Ancestors
	Shared    *SharedCache

	// The following fields are set only for a first record.

	Deadline cursors.Deadline
	Horizon  *Horizon
	// MaySort lets a scan that finds mostly blocked messages fail with ErrDistribute. MaxSkips limits the scan of a sort.
	MaySort  bool
	MaxSkips int
	// Continuation is set if a FIFO claim follows one key from its leaves into the first record.
	Continuation *Continuation
	// finders keeps what the scans have read of the chains.
	finders cursors.ChainFinders
}

// Pass answers the questions about a request's pass over the topic that only some plans ask.
type Pass interface {
	// Choose, Share and Reorders decide between competing messages. what names the decision. Random returns a number in [0, n).
	Choose(what string, seg queue.SegmentID, n int) int
	Share(what string, seg queue.SegmentID, messages int, contested bool) int
	Reorders(what string, seg queue.SegmentID) bool
	Random(n int) int
	// NeedsOtherResponse and SlotsLeft depend on the claims that the response already has.
	NeedsOtherResponse(seg *record.Segment, d *cursors.DueEntry) bool
	SlotsLeft() (slots int, hasLastAttempt bool)
	// KeptKeys counts the messages of each key that a seek has left running and a scan would overlook. The first expires at until.
	KeptKeys(ctx context.Context, seg *record.Segment, cur *record.Cursor) (keys map[logview.KeyHash]int, until queue.Millis, _ error)
}

// SharedCache caches the shared leaves of a cursor.
type SharedCache struct {
	cursors.SharedLeaves
	// readAfter is the value of the first record after which they were read.
	readAfter record.Leaves
}

// Read fills the cache for a state of the first record, unless it already has that state's leaves.
func (d *SharedCache) Read(ctx context.Context, s *cursors.Store, sub *record.Subscription, v *logview.View, first *record.Cursor) error {
	if d.readAfter == first.Leaves {
		return nil
	}
	leaves, err := s.ReadSharedLeaves(ctx, sub, v, first)
	if err == nil {
		*d = SharedCache{leaves, first.Leaves}
	}
	return err
}

// IsFor reports whether the cache has the leaves of that state of the first record.
func (d *SharedCache) IsFor(first *record.Cursor) bool { return d.readAfter == first.Leaves }
