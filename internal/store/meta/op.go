package meta

import "github.com/spillway-mq/spillway/pkg/queue"

// Op is an atomic, conditional change of one record. Put, Delete and Check work on any record. Package record has the
// ops for heads and cursors.
type Op interface {
	// Target returns the key of the record that the op changes.
	Target() Key
	// Name returns a short constant name, such as "append" or "put page". It is a metric label value, and selects the
	// calls for injected faults.
	Name() string
	// Change computes the op's effect on cur, which is nil if the record does not exist, and never modifies cur. A nil
	// next deletes the record, and next == cur leaves it unchanged. If the condition does not hold, err is a
	// *ConditionFailed without Index.
	Change(cur *Item) (next *Item, res Result, err error)
}

// Result is the result of an op.
type Result struct {
	// Item is the record after the op, or the zero Item after a Delete. The driver sets its Size.
	Item Item
	// Before is the record as it was before the op. Only AckUpdate and ClaimUpdate set it.
	Before Record
	// Offset is the offset of the first message that an Append added.
	Offset queue.Offset
}

// NoResend reports whether a driver must not resend op after an attempt that may have taken effect, because the store
// could not recognize a late duplicate. Such an op ends with KindOutcomeUnknown instead. Its caller must read before it
// continues, and must never repeat the same op.
func NoResend(op Op) bool {
	o, ok := op.(interface{ NoResend() bool })
	return ok && o.NoResend()
}

// Put writes a whole record. With Absent it creates the record, and with At it is a compare-and-swap.
type Put struct {
	Record Record
	If     Condition
	// Version is the record's new version. Use NewVersion for each Put.
	Version Version
}

// Target implements Op.
func (p Put) Target() Key { return p.Record.Key() }

// Name implements Op.
func (p Put) Name() string { return "put " + p.Record.Kind().String() }

// Change implements Op.
func (p Put) Change(cur *Item) (*Item, Result, error) {
	if reason, ok := p.If.Holds(cur); !ok {
		return nil, Result{}, FailCondition(p, cur, reason)
	}
	next := &Item{Record: p.Record, Version: p.Version}
	return next, Result{Item: *next}, nil
}

// NoResend reports whether the put creates a record that is consumed by deleting it, such as a delayed entry. A late
// duplicate of the put would bring the record back.
func (p Put) NoResend() bool {
	switch p.Record.Kind() {
	case KindDelayed, KindGarbage, KindRemoval, KindSchedule, KindOccurrence:
		return p.If.kind == condAbsent
	}
	return false
}

// Delete removes a record. With Any, it succeeds even if the record does not exist.
type Delete struct {
	Key Key
	If  Condition
	// Kind is used only for the op's name.
	Kind Kind
}

// Target implements Op.
func (d Delete) Target() Key { return d.Key }

// Name implements Op.
func (d Delete) Name() string { return "delete " + d.Kind.String() }

// Change implements Op.
func (d Delete) Change(cur *Item) (*Item, Result, error) {
	if reason, ok := d.If.Holds(cur); !ok {
		return nil, Result{}, FailCondition(d, cur, reason)
	}
	return nil, Result{}, nil
}

// Check makes a transaction conditional on a record without changing that record. Its result is empty.
type Check struct {
	Key Key
	If  Condition
	// Kind is used only for the op's name.
	Kind Kind
}

// Target implements Op.
func (c Check) Target() Key { return c.Key }

// Name implements Op.
func (c Check) Name() string { return "check " + c.Kind.String() }

// Change implements Op.
func (c Check) Change(cur *Item) (*Item, Result, error) {
	if reason, ok := c.If.Holds(cur); !ok {
		return nil, Result{}, FailCondition(c, cur, reason)
	}
	return cur, Result{}, nil
}

// Condition is the condition of a Put, Delete or Check. The zero value is Any.
type Condition struct {
	kind    conditionKind
	version Version
}

type conditionKind uint8

const (
	condAny conditionKind = iota
	condAbsent
	condVersion
	condPresent
	condNotAt
)

// Any returns the condition that always holds.
func Any() Condition { return Condition{} }

// Absent returns the condition that the record does not exist.
func Absent() Condition { return Condition{kind: condAbsent} }

// Present returns the condition that the record exists.
func Present() Condition { return Condition{kind: condPresent} }

// At returns the condition that the record exists and has version v.
func At(v Version) Condition { return Condition{kind: condVersion, version: v} }

// NotAt returns the condition that the record does not exist, or has another version than v.
func NotAt(v Version) Condition { return Condition{kind: condNotAt, version: v} }

// AtOrAbsent returns At(v), or Absent if v is 0, which no record has.
func AtOrAbsent(v Version) Condition {
	if v == 0 {
		return Absent()
	}
	return At(v)
}

// Version returns the version of an At condition, and false for other conditions.
func (c Condition) Version() (Version, bool) { return c.version, c.kind == condVersion }

// ExcludedVersion returns the version of a NotAt condition, and false for other conditions.
func (c Condition) ExcludedVersion() (Version, bool) { return c.version, c.kind == condNotAt }

// Holds reports whether the condition holds for cur. The reason is meaningful only if it does not.
func (c Condition) Holds(cur *Item) (Reason, bool) {
	switch c.kind {
	case condAbsent:
		return ReasonExists, cur == nil
	case condPresent:
		return ReasonAbsent, cur != nil
	case condVersion:
		if cur == nil {
			return ReasonAbsent, false
		}
		return ReasonVersion, cur.Version == c.version
	case condNotAt:
		return ReasonVersion, cur == nil || cur.Version != c.version
	case condAny:
	}
	return 0, true
}
