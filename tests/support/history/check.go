package history

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Options describe the system that produced a history, and configure Check.
type Options struct {
	// Tolerance is the maximum difference between two clocks of the system.
	Tolerance time.Duration
	// Stale is how long a process may keep using the old state of a subscription or name after it has changed.
	Stale time.Duration
	// DeadLetterTopics lists the dead-letter topics, which contain messages that no client sent to them.
	DeadLetterTopics []string
	// LossyStores means that responses from the stores may be lost. Any claim call may then have created a claim that no
	// client received, and a release may succeed although its claim had expired, or be rejected after it took effect.
	LossyStores bool
	// Outages are the intervals in which a store stopped. A claim call that overlaps one may succeed with the messages of
	// one segment, after its write to another segment has created a claim that no client receives.
	Outages []Span
	// Limit is the time limit for checking one part. The default is a minute.
	Limit time.Duration
	// Dir, if set, is the directory for visualizations of violations, and is created if needed. Label prefixes their
	// file names.
	Dir, Label string
}

// Violation is a part of a history that no correct system could produce.
type Violation struct {
	// Model and Part identify what was checked.
	Model, Part string
	// Text is the smallest history found that shows the violation, with the longest legal order of its operations.
	Text string
	// File is the path of the visualization, if there is one.
	File string
}

// String returns a multi-line description of the violation.
func (v *Violation) String() string {
	where := ""
	if v.File != "" {
		where = "\nvisualized in " + v.File
	}
	return fmt.Sprintf("the %s model rejects the history of %s\n%s%s", v.Model, v.Part, v.Text, where)
}

// Report is the result of Check.
type Report struct {
	Violations []*Violation
	// Parts and Operations count what was checked, by model.
	Parts, Operations map[string]int
	// Slowest is how long the slowest part took.
	Slowest time.Duration
}

// String summarizes what was checked.
func (r *Report) String() string {
	var b strings.Builder
	for _, m := range slices.Sorted(maps.Keys(r.Parts)) {
		fmt.Fprintf(&b, "%s: %d operations in %d parts; ", m, r.Operations[m], r.Parts[m])
	}
	return b.String() + fmt.Sprintf("slowest part %v", r.Slowest.Round(time.Millisecond))
}

const defaultLimit = time.Minute

// step is one operation of a part. It is porcupine's input, and includes the outcome, so there is no separate output.
type step interface {
	span() *Span
	// String describes the call and its outcome.
	String() string
	// readOnly reports whether the step can be removed without making a legal history illegal.
	readOnly() bool
}

// part is a partition of the history that is checked independently.
type part struct {
	model, key string
	states     porcupine.Model
	steps      []step
	// implied is the number of operations that were omitted from steps because their legality follows from the rest.
	implied int
	// hints help to understand a violation.
	hints []string
}

// Check checks a history against all models.
func Check(h *History, o Options) (*Report, error) {
	if o.Limit == 0 {
		o.Limit = defaultLimit
	}
	rep := &Report{Parts: make(map[string]int), Operations: make(map[string]int)}
	for _, p := range slices.Concat(logParts(h, &o), cursorParts(h, &o), leaseParts(h), nameParts(h), namespaceParts(h, &o), streamParts(h)) {
		rep.Parts[p.model]++
		rep.Operations[p.model] += len(p.steps) + p.implied
		began := time.Now()
		res := porcupine.CheckOperationsTimeout(p.states, operations(p.steps), o.Limit)
		rep.Slowest = max(rep.Slowest, time.Since(began))
		if res == porcupine.Ok {
			continue
		}
		v, err := p.violation(res, &o, len(rep.Violations))
		if err != nil {
			return rep, err
		}
		rep.Violations = append(rep.Violations, v)
	}
	return rep, nil
}

func operations(steps []step) []porcupine.Operation {
	out := make([]porcupine.Operation, len(steps))
	for i, s := range steps {
		out[i] = porcupine.Operation{ClientId: s.span().Client, Input: s, Call: int64(s.span().Call), Return: int64(s.span().Return)}
	}
	return out
}

// maxVisualized is the maximum number of violations that one check visualizes.
const maxVisualized = 8

// violation shrinks and describes a part that failed its check.
func (p *part) violation(res porcupine.CheckResult, o *Options, number int) (*Violation, error) {
	v := &Violation{Model: p.model, Part: p.key}
	if res == porcupine.Unknown {
		v.Text = fmt.Sprintf("check timed out after %v: %d operations", o.Limit, len(p.steps))
		return v, nil
	}
	small := p.shrink(o.Limit)
	_, info := porcupine.CheckOperationsVerbose(p.states, operations(small), o.Limit)
	v.Text = p.describe(small, &info)
	if o.Dir == "" || number >= maxVisualized {
		return v, nil
	}
	if err := os.MkdirAll(o.Dir, 0o750); err != nil {
		return nil, err
	}
	v.File = filepath.Join(o.Dir, fmt.Sprintf("%s-%s-%d.html", o.Label, p.model, number+1))
	return v, porcupine.VisualizePath(p.states, info, v.File)
}

const (
	shrinkAttempts = 400
	shrinkTime     = 10 * time.Second
)

// shrink removes read-only steps as long as the remaining history is still illegal.
func (p *part) shrink(limit time.Duration) []step {
	end, attempts := time.Now().Add(shrinkTime), 0
	illegal := func(steps []step) bool {
		attempts++
		return porcupine.CheckOperationsTimeout(p.states, operations(steps), limit) == porcupine.Illegal
	}
	best := p.steps
	for size := len(best) / 2; size > 0; size /= 2 {
		for at := 0; at < len(best) && attempts < shrinkAttempts && time.Now().Before(end); {
			var fewer []step
			for i, s := range best {
				if i < at || i >= at+size || !s.readOnly() {
					fewer = append(fewer, s)
				}
			}
			if len(fewer) < len(best) && illegal(fewer) {
				best = fewer
				continue
			}
			at += size
		}
	}
	return best
}

const (
	// shownBefore and shownAfter limit how many operations describe prints before and after the point of failure.
	shownBefore = 14
	shownAfter  = 8
)

// describe formats the longest legal order of steps, and the steps that cannot follow it.
func (p *part) describe(steps []step, info *porcupine.LinearizationInfo) string {
	var order []step
	for _, partition := range info.PartialLinearizationsOperations() {
		for _, ops := range partition {
			if len(ops) > len(order) {
				order = order[:0:0]
				for i := range ops {
					if s, ok := ops[i].Input.(step); ok {
						order = append(order, s)
					}
				}
			}
		}
	}
	var b strings.Builder
	for _, hint := range p.hints {
		fmt.Fprintf(&b, "  %s\n", hint)
	}
	fmt.Fprintf(&b, "  %d operations, of which these can be put in order:\n", len(steps))
	if n := len(order) - shownBefore; n > 0 {
		fmt.Fprintf(&b, "    (%d more before)\n", n)
	}
	for _, s := range order[max(0, len(order)-shownBefore):] {
		fmt.Fprintf(&b, "    %s\n", line(s))
	}
	rest := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return slices.Contains(order, s) })
	slices.SortFunc(rest, func(a, b step) int { return cmp.Compare(a.span().Return, b.span().Return) })
	b.WriteString("  and then none of these can be next:\n")
	for _, s := range rest[:min(len(rest), shownAfter)] {
		fmt.Fprintf(&b, "    %s\n", line(s))
	}
	if n := len(rest) - shownAfter; n > 0 {
		fmt.Fprintf(&b, "    (%d more)\n", n)
	}
	return b.String()
}

func line(s step) string {
	until := "open"
	if r := s.span().Return; r != Open {
		until = fmt.Sprintf("%.6f", r.Seconds())
	}
	return fmt.Sprintf("[%.6f, %s] client %d: %s", s.span().Call.Seconds(), until, s.span().Client, s)
}

// deterministic returns a model in which each operation has at most one next state.
func deterministic[S any, T step](initial S, next func(S, T) (S, bool), equal func(a, b S) bool) porcupine.Model {
	return nondeterministic(initial, func(s S, t T) []S {
		if n, ok := next(s, t); ok {
			return []S{n}
		}
		return nil
	}, equal)
}

// nondeterministic returns a model in which an operation may have several next states. An operation without one is
// illegal.
func nondeterministic[S any, T step](initial S, next func(S, T) []S, equal func(a, b S) bool) porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{initial} },
		StepContext: func(_ context.Context, state, input, _ any) []any {
			s, ok1 := state.(S)
			t, ok2 := input.(T)
			if !ok1 || !ok2 {
				return nil
			}
			var out []any
			for _, n := range next(s, t) {
				out = append(out, n)
			}
			return out
		},
		Equal: func(a, b any) bool {
			x, ok1 := a.(S)
			y, ok2 := b.(S)
			return ok1 && ok2 && equal(x, y)
		},
		DescribeOperation: func(input, _ any) string { return fmt.Sprint(input) },
		DescribeState:     func(state any) string { return fmt.Sprint(state) },
	}
	return m.ToModel()
}

func same[S comparable](a, b S) bool { return a == b }
