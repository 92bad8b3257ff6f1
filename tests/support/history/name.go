package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The name model: a name refers to nothing, to a resource, or to a resource that is being deleted, which Get does not
// find but List may still return. Create makes a resource with a new ID if there is none, and returns an existing one
// that has the same config. Delete marks the resource that it finds, and then frees the name if it still refers to that
// resource. Any call may complete a deletion that has begun. Deleting the parent atomically frees the name, whether or
// not it was in use.
//
// A create or delete with an unknown outcome is not a step of its own. It takes effect when another step needs it to,
// at most once, and not before it was called. Taking effect earlier would not change any observation.

const nameModel = "name"

// nameState is the state of a name. It must be comparable, so its lists are encoded as strings.
type nameState struct {
	// id is the resource that the name refers to, or "". A resource from a create with an unknown outcome has a
	// placeholder ID that begins with "#" until its real ID is observed.
	id, config string
	deleting   bool
	// used lists the IDs that the name has referred to, each as " id". marks lists the deletions in progress, each as "
	// number:id".
	used, marks string
	// consumed is the sorted list of tokens for the calls with an unknown outcome that have taken effect.
	consumed string
}

func (s nameState) String() string {
	switch {
	case s.id == "":
		return "nothing"
	case s.deleting:
		return s.id + ", being deleted"
	}
	return s.id
}

func (s nameState) placeholder() bool { return strings.HasPrefix(s.id, "#") }

// nameStep is a step of a Name operation. A deletion has two steps, and the second frees the name.
type nameStep struct {
	*Name
	number  int
	second  bool
	unknown *unknownCalls
}

// unknownCalls holds the calls about one name whose outcomes are unknown.
type unknownCalls struct {
	// creates holds the call times of creates by config, and deletes those of deletes.
	creates map[string][]time.Duration
	deletes []time.Duration
}

// readOnly implements step.
func (t nameStep) readOnly() bool {
	return t.Kind == Get || t.Kind == List || t.Outcome == Rejected
}

// String implements step.
func (t nameStep) String() string {
	verb := [...]string{"create", "delete", "get", "list", "delete parent"}[t.Kind]
	if t.Kind == Create {
		verb += " " + t.Config
	}
	if t.second {
		verb = "free the name after the delete"
	}
	switch {
	case t.Outcome == Rejected && t.Kind == Create:
		return verb + ": exists with another config"
	case t.Outcome == Rejected, t.Kind == List && t.ID == "":
		return verb + ": not found"
	}
	return strings.TrimSuffix(verb+": ok "+t.ID, " ")
}

// maxUnknownCalls is the most calls with an unknown outcome that one step can need: a delete followed by a create.
const maxUnknownCalls = 2

// nextName applies a step, after the fewest calls with an unknown outcome that make it legal.
func nextName(s nameState, t nameStep) []nameState {
	before := []nameState{s}
	for range maxUnknownCalls + 1 {
		var after, changed []nameState
		for _, b := range before {
			if n, ok := t.apply(b); ok {
				after = append(after, n)
			}
			changed = append(changed, t.afterUnknownCall(b)...)
		}
		if len(after) > 0 {
			return after
		}
		before = changed
	}
	return nil
}

// afterUnknownCall returns the states that can follow s through one call with an unknown outcome that began before the
// step returned.
func (t nameStep) afterUnknownCall(s nameState) []nameState {
	if s.id != "" && !s.deleting {
		n, ok := s.consume("d", t.unknown.deletes, t.Return)
		n.deleting = true
		if !ok {
			return nil
		}
		return []nameState{n}
	}
	var out []nameState
	for _, config := range slices.Sorted(maps.Keys(t.unknown.creates)) {
		if n, ok := s.consume("c"+config, t.unknown.creates[config], t.Return); ok {
			n.id, n.config, n.deleting = "#", config, false
			for strings.Contains(n.marks+" ", ":"+n.id+" ") {
				n.id += "#"
			}
			out = append(out, n)
		}
	}
	return out
}

// consume uses up one of the calls that token stands for. It returns false if none is left.
func (s nameState) consume(token string, calls []time.Duration, until time.Duration) (nameState, bool) {
	n := 0
	for _, call := range calls {
		if call <= until {
			n++
		}
	}
	tokens := strings.Fields(s.consumed)
	for _, have := range tokens {
		if have == token {
			n--
		}
	}
	if n <= 0 {
		return s, false
	}
	tokens = append(tokens, token)
	slices.Sort(tokens)
	s.consumed = strings.Join(tokens, " ")
	return s, true
}

// apply applies the step itself, and reports whether it is legal.
func (t nameStep) apply(s nameState) (nameState, bool) {
	there := s.id != "" && !s.deleting
	switch {
	case t.Kind == Create && t.Outcome == Rejected:
		return s, there && s.config != t.Config
	case t.Kind == Create && there && s.config != t.Config:
		return s, false
	case t.Kind == Create && !there:
		return t.create(s)
	case t.second:
		return t.free(s)
	case t.Kind == Delete && t.Outcome == Rejected, t.Kind == List && t.ID == "":
		return notFound(s)
	case t.Kind == Delete:
		if s.id == "" {
			return s, false
		}
		s.deleting, s.marks = true, fmt.Sprintf("%s %d:%s", s.marks, t.number, s.id)
		return s, true
	case t.Kind == Clear && t.Outcome == OK:
		s.id, s.config, s.deleting = "", "", false
		return s, true
	case t.Outcome == Rejected: // a Get, or a Clear: the name cannot exist without its parent
		return s, !there
	case t.Kind == Get && !there:
		return s, false
	}
	return t.matchID(s)
}

// notFound applies a response that the name does not exist. Either it was free, or its deletion has now completed.
func notFound(s nameState) (nameState, bool) {
	if s.deleting {
		s.id, s.config, s.deleting = "", "", false
	}
	return s, s.id == ""
}

// matchID applies a response with an ID, which must be the current ID or replace a placeholder.
func (t nameStep) matchID(s nameState) (nameState, bool) {
	switch {
	case s.id == "" || t.ID == "":
		return s, false
	case s.id == t.ID:
		return s, true
	case !s.placeholder() || s.usedBefore(t.ID):
		return s, false
	}
	s.used += " " + t.ID
	s.marks = strings.TrimSuffix(strings.ReplaceAll(s.marks+" ", ":"+s.id+" ", ":"+t.ID+" "), " ")
	s.id = t.ID
	return s, true
}

// usedBefore reports whether the name has ever referred to id.
func (s nameState) usedBefore(id string) bool { return strings.Contains(s.used+" ", " "+id+" ") }

func (t nameStep) create(s nameState) (nameState, bool) {
	if s.usedBefore(t.ID) {
		return s, false
	}
	s.id, s.config, s.deleting = t.ID, t.Config, false
	s.used += " " + t.ID
	return s, true
}

// free applies the end of a deletion. The marked resource is gone, whether this call or another one removed it.
func (t nameStep) free(s nameState) (nameState, bool) {
	prefix := fmt.Sprintf(" %d:", t.number)
	at := strings.Index(s.marks, prefix)
	if at < 0 {
		return s, false
	}
	id, _, _ := strings.Cut(s.marks[at+len(prefix):], " ")
	s.marks = s.marks[:at] + s.marks[at+len(prefix)+len(id):]
	if s.id == id {
		s.id, s.config, s.deleting = "", "", false
	}
	return s, true
}

func nameParts(h *History) []part {
	steps := make(map[string][]step)
	unsure := make(map[string]*unknownCalls)
	for i, n := range h.Names {
		u := unsure[n.Name]
		if u == nil {
			u = &unknownCalls{creates: make(map[string][]time.Duration)}
			unsure[n.Name] = u
		}
		switch {
		case n.Kind == Create && n.Outcome == Unknown:
			u.creates[n.Config] = append(u.creates[n.Config], n.Call)
		case (n.Kind == Delete || n.Kind == Clear) && n.Outcome == Unknown:
			u.deletes = append(u.deletes, n.Call)
		case n.Outcome == Unknown || n.Outcome == NoEffect:
		default:
			steps[n.Name] = append(steps[n.Name], nameStep{Name: n, number: i, unknown: u})
			if n.Kind == Delete && n.Outcome == OK {
				steps[n.Name] = append(steps[n.Name], nameStep{Name: n, number: i, second: true, unknown: u})
			}
		}
	}
	var out []part
	for _, name := range slices.Sorted(maps.Keys(steps)) {
		p := part{
			model: nameModel, key: name, steps: steps[name],
			states: nondeterministic(nameState{}, nextName, same[nameState]),
		}
		for _, config := range slices.Sorted(maps.Keys(unsure[name].creates)) {
			p.hints = append(p.hints, fmt.Sprintf("creates of %s with unknown outcome, at %v", config, unsure[name].creates[config]))
		}
		if d := unsure[name].deletes; len(d) > 0 {
			p.hints = append(p.hints, fmt.Sprintf("deletes with unknown outcome, at %v", d))
		}
		out = append(out, p)
	}
	return out
}
