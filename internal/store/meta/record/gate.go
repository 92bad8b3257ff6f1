package record

import (
	"crypto/sha256"
	"encoding/hex"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Step is a step of a seal or of a change of the fence (docs/internals/decisions/0038). Each may be done any number of times, by anybody.
type Step string

// The steps. A fence takes StepRaiseFence or StepBlockDelayed. A seal takes StepSealHeads, after StepBlockDelayed and StepDrain if the topic ever delayed.
const (
	// StepRaiseFence raises the gates of all heads to the topic's.
	StepRaiseFence Step = "gate"
	// StepBlockDelayed does so, too, and waits until no producer puts delayed entries by an older map.
	StepBlockDelayed Step = "bar"
	// StepDrain lasts while delayed messages wait.
	StepDrain Step = "drain"
	// StepSealHeads seals all heads.
	StepSealHeads Step = "close"
)

// HeadFenceEpoch is the gate of the topic's heads once nothing is pending. Producers append with FenceEpoch, so only promotion passes the
// gate of a sealed topic.
func (t *Topic) HeadFenceEpoch() uint64 {
	if t.State == TopicSealed {
		return t.FenceEpoch + 1
	}
	return t.FenceEpoch
}

// Fenced reports whether the topic has an exclusive writer.
func (t *Topic) Fenced() bool { return t.FencingTokenHash != "" }

// SealedOrFenced reports whether the topic refuses what comes without a token: that includes delayed messages and dead letters.
func (t *Topic) SealedOrFenced() bool { return t.State != TopicOpen || t.Fenced() }

// Closed reports whether the topic is sealed and promotes nothing any more.
func (t *Topic) Closed() bool {
	return t.State == TopicSealed && (t.Pending == "" || t.Pending == StepSealHeads)
}

// HashFencingToken is Fence for a token. The topic's id goes into it, so that equal tokens of two topics cannot be recognised.
func (t *Topic) HashFencingToken(token string) string {
	if token == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(string(t.ID) + "\x00" + token))
	return hex.EncodeToString(sum[:])
}

// RaiseFenceEpoch raises a head's gate to Gate, which is not 0. Refused if the head is absent. It does not change one whose gate is as
// high.
type RaiseFenceEpoch struct {
	Segment    queue.SegmentID
	FenceEpoch uint64
}

// Target implements Op.
func (g RaiseFenceEpoch) Target() meta.Key { return HeadKey(g.Segment) }

// Name implements Op.
func (g RaiseFenceEpoch) Name() string { return "raise gate" }

// Validate rejects a fence epoch of 0.
func (g RaiseFenceEpoch) Validate() error {
	if g.FenceEpoch == 0 {
		return queue.Invalid("fence epoch", nil, "is 0")
	}
	return nil
}

// Change implements Op.
func (g RaiseFenceEpoch) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	h, err := headOf(g, cur)
	if err != nil {
		return nil, meta.Result{}, err
	}
	if h.FenceEpoch >= g.FenceEpoch {
		return cur, meta.Result{Item: *cur}, nil
	}
	n := *h
	n.FenceEpoch = g.FenceEpoch
	next := &meta.Item{Record: &n, Version: cur.Version}
	return next, meta.Result{Item: *next}, nil
}

// CheckNext is a condition on a head, for transactions. Refused if the head is absent or sealed, or its next offset is
// another. Its result is empty.
type CheckNext struct {
	Segment queue.SegmentID
	Next    queue.Offset
}

// Target implements Op.
func (c CheckNext) Target() meta.Key { return HeadKey(c.Segment) }

// Name implements Op.
func (c CheckNext) Name() string { return "check next" }

// Change implements Op.
func (c CheckNext) Change(cur *meta.Item) (*meta.Item, meta.Result, error) {
	switch h, err := headOf(c, cur); {
	case err != nil:
		return nil, meta.Result{}, err
	case h.Sealed:
		return nil, meta.Result{}, meta.FailCondition(c, cur, meta.ReasonSealed)
	case h.Next != c.Next:
		return nil, meta.Result{}, meta.FailCondition(c, cur, meta.ReasonNext)
	}
	return cur, meta.Result{}, nil
}
