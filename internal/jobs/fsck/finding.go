package fsck

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Kind says what is wrong.
type Kind string

// The kinds of findings.
const (
	Missing      Kind = "missing"
	Corrupt      Kind = "corrupt"
	Unreferenced Kind = "unreferenced"
	Inconsistent Kind = "inconsistent"
)

// Finding is one thing that is wrong.
type Finding struct {
	Kind Kind `json:"kind"`
	// Harmless: only room is lost.
	Harmless bool `json:"harmless,omitempty"`
	// Topic, Subscription and Segment are where it is, as far as there are any.
	Topic        string          `json:"topic,omitempty"`
	Subscription string          `json:"subscription,omitempty"`
	Segment      queue.SegmentID `json:"segment,omitempty"`
	// First and Last are the ids of the first and last message concerned, Messages is their number.
	First    string `json:"first,omitempty"`
	Last     string `json:"last,omitempty"`
	Messages uint64 `json:"messages,omitempty"`
	// Key is the object's, or the record's; File is where that is, for local storage.
	Key  string `json:"key,omitempty"`
	File string `json:"file,omitempty"`
	// Text says what is wrong, Effect what that means, and Remedy what to do.
	Text   string `json:"text"`
	Effect string `json:"effect"`
	Remedy string `json:"remedy"`
	// Repaired says that this run has repaired it.
	Repaired bool `json:"repaired,omitempty"`

	fix func(context.Context) error
}

// id tells whether two looks have found the same.
func (f *Finding) id() string {
	return fmt.Sprintf("%s %s %s %s %s", f.Kind, f.Segment, f.Key, f.First, f.Text)
}

// of names the messages [lo, hi) of a segment.
func (f *Finding) of(seg queue.SegmentID, lo, hi queue.Offset) {
	f.Segment, f.Messages = seg, uint64(hi-lo)
	f.First = queue.MessageID{Segment: seg, Offset: lo}.String()
	f.Last = queue.MessageID{Segment: seg, Offset: hi - 1}.String()
}

// The texts that several findings share.
const (
	unreadable  = "these messages cannot be read; consumers get all others"
	roomOnly    = "no message is affected, only room is lost"
	restore     = "restore it from a backup (on AWS the bucket keeps what was deleted: docs/guides/aws.md#restoring-lost-data)"
	byCompactor = "--repair has the compactor remove it"
	fault       = "please report this: it is a fault of Spillway"
)
