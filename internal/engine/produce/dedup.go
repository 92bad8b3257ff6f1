package produce

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A call with dedup ids goes in rounds (docs/internals/decisions/0046). Each reads the ids' records, answers for the messages that are
// stored already (outcomes.go), and then reserves the other ids and commits their messages (reserve.go). It takes another round
// if it loses a race, or meets a split.

const maxRounds = 12

var roundBackoff = queue.Backoff{First: 4 * time.Millisecond, Last: 500 * time.Millisecond}

// errLeftOut marks the messages that a round does not store. No caller sees it.
var errLeftOut = &queue.Error{Op: "produce", Kind: queue.KindInternal, Message: "the message is left out"}

// identify notes the dedup id of a message that was accepted. scope is its key if the id counts for that key alone.
func (c *call) identify(pos int, id, scope []byte) {
	switch r := &c.results[pos]; {
	case len(id) == 0:
	case c.times.DedupWindow == 0:
		r.warnings = append(r.warnings, WarnDedupIgnored)
	case c.conditional():
		r.err = queue.Invalid("dedup_id", nil, "cannot be combined with %s on a topic with a dedup_window", fieldExpected)
	default:
		r.dedup, c.dedups = dedupHash(id, scope), true
	}
}

func dedupHash(id, scope []byte) string {
	sum := sha256.Sum256(slices.Concat(id, []byte{0}, scope))
	return hex.EncodeToString(sum[:16])
}

// deduplication is a call with dedup ids under way.
type deduplication struct {
	*call
	plan func(*call) error
	// hashes has the id of each message; open says which have no result yet.
	hashes []string
	open   []bool
	// replaces are the versions of the records that may be replaced, by message: their window is over, or their commit void.
	replaces map[int]meta.Version
	// unsettled are the records of the last round's messages, also of those without an id. Their commits may have taken effect.
	unsettled map[int]*record.Dedup
}

// deduplicate stores the messages of a planned call whose ids are new.
func (c *call) deduplicate(ctx context.Context, plan func(*call) error) error {
	if g := c.guard; g != nil && g.producer != "" && g.attempt != nil && g.attempt.Hash != "" && g.attempt.Hash != c.dedupDigest() {
		return c.orBarred(usedBefore(c.topic.Name))
	}
	d := &deduplication{call: c, plan: plan, hashes: make([]string, len(c.results)), open: make([]bool, len(c.results))}
	first := make(map[string]int)
	for pos := range c.results {
		r := &c.results[pos]
		if r.err != nil {
			continue
		}
		hash := r.dedup
		if hash == "" && c.guard != nil {
			// Tries differ in what they append, so no head can tell them by the guard.
			hash = dedupHash(nil, strconv.AppendInt(c.nonce[:], int64(pos), 10))
		}
		if _, seen := first[hash]; !seen || hash == "" {
			first[hash], d.open[pos] = pos, true
		}
		d.hashes[pos] = hash
	}
	if err := d.rounds(ctx); err != nil {
		for pos, open := range d.open {
			if open {
				c.results[pos].err = queue.Unsure(err, d.unsettled[pos] != nil)
			}
		}
	}
	for pos, hash := range d.hashes {
		if hash != "" && first[hash] != pos {
			c.results[pos] = c.results[first[hash]]
			c.results[pos].duplicate = true
		}
	}
	return nil
}

// dedupDigest tells the call from another one under the same sequence, as a head does: by the number of messages.
func (c *call) dedupDigest() string { return strconv.Itoa(len(c.results)) }

// rounds ends when all messages have a result, or with the error of those that have none.
func (d *deduplication) rounds(ctx context.Context) error {
	for n := range maxRounds {
		if err := d.readIDs(ctx, n); err != nil || !slices.Contains(d.open, true) {
			return err
		}
		if err := d.barred(); err != nil {
			return err
		}
		r, err := d.newRound(n)
		if err != nil {
			return err
		}
		failure := r.store(ctx)
		if d.topic = r.topic; !slices.Contains(d.open, true) {
			return nil
		}
		if err := d.answerFrom(ctx, d.unsettled, 0, false); err != nil {
			return err
		}
		if d.unsettled = nil; failure != nil || !slices.Contains(d.open, true) {
			return failure
		}
		if roundBackoff.Wait(ctx, n, d.IDs.Jitter) != nil {
			return meta.Canceled(ctx, "produce")
		}
	}
	return &queue.Error{Op: "produce", Subject: d.topic.Name, Kind: queue.KindThrottled, Message: "too much contention on the dedup ids"}
}

// readIDs answers for the open messages that are duplicates.
func (d *deduplication) readIDs(ctx context.Context, round int) error {
	var keys []meta.Key
	var places []int
	for pos, hash := range d.hashes {
		if d.open[pos] && hash != "" {
			keys, places = append(keys, record.DedupKey(d.topic.ID(), hash)), append(places, pos)
		}
	}
	items, err := d.getAll(ctx, keys)
	if err != nil {
		return err
	}
	d.replaces = make(map[int]meta.Version)
	taken := make(map[int]*record.Dedup)
	for i, item := range items {
		if record, ok := item.Record.(*record.Dedup); ok {
			if d.replaces[places[i]] = item.Version; d.counts(record) {
				taken[places[i]] = record
			}
		}
	}
	if err := d.answerFrom(ctx, taken, patience+round, true); err != nil {
		return err
	}
	return d.readOtherScope(ctx, round)
}

// counts reports whether a record makes the call's message a duplicate if its commit was stored. If the clock was set back to
// before dedupSince, new records would be ignored too, so then all count.
func (d *deduplication) counts(record *record.Dedup) bool {
	return record.Commit.Until > d.created && (record.Commit.Created >= d.dedupSince || d.created < d.dedupSince)
}

// readOtherScope answers for the open messages whose ids were used in the other scope. Those records are never replaced.
func (d *deduplication) readOtherScope(ctx context.Context, round int) error {
	var keys []meta.Key
	places := make(map[string][]int) // messages of several keys may have one id
	for pos, open := range d.open {
		if hash := d.results[pos].otherDedup; open && hash != "" {
			if places[hash] = append(places[hash], pos); len(places[hash]) == 1 {
				keys = append(keys, record.DedupKey(d.topic.ID(), hash))
			}
		}
	}
	if len(keys) == 0 {
		return nil
	}
	items, err := d.getAll(ctx, keys)
	if err != nil {
		return err
	}
	taken := make(map[int]*record.Dedup)
	for _, item := range items {
		if record, ok := item.Record.(*record.Dedup); ok && d.counts(record) {
			for _, pos := range places[record.Hash] {
				taken[pos] = record
			}
		}
	}
	err = d.answerFrom(ctx, taken, patience+round, true)
	for pos := range taken {
		d.results[pos].otherScope = !d.open[pos]
	}
	return err
}

// answerFrom gives messages the results that their records lead to. Those whose commit is void stay open.
func (d *deduplication) answerFrom(ctx context.Context, records map[int]*record.Dedup, waits int, earlier bool) error {
	var commits []record.DedupCommit
	seen := make(map[record.DedupCommit]bool)
	for pos, open := range d.open {
		if record := records[pos]; record != nil && open && !seen[record.Commit] {
			commits, seen[record.Commit] = append(commits, record.Commit), true
		}
	}
	outcomes, err := d.outcomes(ctx, commits, waits)
	if err != nil {
		return err
	}
	late := make(map[queue.EntryID]error)
	for pos, open := range d.open {
		record := records[pos]
		if record == nil || !open || !outcomes[record.Commit].Stored {
			continue
		}
		if _, checked := late[record.Entry]; !checked && record.Entry != "" {
			late[record.Entry] = queue.Unsure(d.inTime(ctx, record), true)
		}
		d.settle(pos, record, outcomes[record.Commit].Offset)
		r := &d.results[pos]
		r.err, r.duplicate = late[record.Entry], earlier && r.dedup != ""
	}
	return nil
}

// settle gives a message its place, in a commit that begins at offset.
func (d *deduplication) settle(pos int, record *record.Dedup, offset queue.Offset) {
	r := &d.results[pos]
	r.created, r.visible, r.expires, d.open[pos] = record.Commit.Created, record.Visible, record.Expires, false
	if record.Entry != "" {
		r.delayed = &queue.DelayedID{Visible: record.Visible, Entry: record.Entry, Index: record.Index}
	} else {
		r.id = queue.MessageID{Segment: record.Commit.Segment, Offset: offset + queue.Offset(record.Index)}
	}
}

// inTime is nil unless a delayed message was stored too late for a seal, or its topic is deleted.
func (c *call) inTime(ctx context.Context, record *record.Dedup) error {
	if err := c.stillOpen(ctx); queue.Is(err, queue.KindNotFound) {
		return c.perhapsLate(err)
	} else if c.barred() == nil {
		return err
	}
	if held, err := c.Topics.KeepDraining(ctx, c.topic); held || err != nil {
		return err
	}
	if waits, err := c.stillWaits(ctx, record.Visible, record.Entry); waits || err != nil {
		return cmp.Or(err, c.barred())
	}
	return nil
}
