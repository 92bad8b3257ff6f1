// Package admission has the rules by which optional features hold back messages that are due. Each implements
// cursors.Admission, and has a function that adds it to a scan:
//
//	DeferFloods  fairness, also through Turns.AddTo
//	Exclude      the probes of a trigger
//	LimitKeys    ordering by key, and the limit on a key's messages in flight
//	LimitMessageGroups  FIFO claims
//	LimitRate    the rate limit of each key
//
// A plain subscription has no rules, so a reader who follows a claim can skip this package.
//
// Pitfall: add the rules in the order above. The later ones read the store, and must not do that for a message which an
// earlier one holds back.
package admission

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// admitAll provides the methods of cursors.Admission that a rule has no use for.
type admitAll struct{}

func (admitAll) Withheld(record.OffsetRange) record.OffsetRange { return record.OffsetRange{} }

func (admitAll) Admit(context.Context, cursors.Message) (bool, error) { return true, nil }

func (admitAll) Observe(queue.Offset, logview.KeyHash, bool) {}
