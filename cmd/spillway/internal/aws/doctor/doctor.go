// Package doctor says what is wrong with a deployment in AWS, and how to fix it.
//
// Vocabulary: facts are what package survey found out about a deployment, each a value or the trouble that there was in
// getting it; a finding is the result of one check.
//
// Invariants: checks are pure functions of facts. What could not be checked is unknown, never ok. A finding that is
// not ok says how to fix it, on one line.
package doctor

import (
	"fmt"
	"slices"
)

// Status is the result of a check in a word.
type Status string

// The statuses, best first.
const (
	OK Status = "ok"
	// Unknown: it could not be checked; Fix says what is missing for that.
	Unknown Status = "unknown"
	// Warn: it works, but is not as it should be.
	Warn Status = "warn"
	// Fail: something does not work, or data is at risk.
	Fail Status = "fail"
)

// Finding is the result of one check.
type Finding struct {
	// Check names it, as in "table.ttl".
	Check  string `json:"check"`
	Status Status `json:"status"`
	// Subject is what was checked, such as a table's name; empty where there is just one.
	Subject string `json:"subject,omitempty"`
	// Message says what was found, on one line.
	Message string `json:"message"`
	// Fix says how to fix it, on one line; empty if Status is OK.
	Fix string `json:"fix,omitempty"`
}

// Examine makes all checks.
func Examine(f *Facts) []Finding {
	return slices.Concat(
		checkCaller(f), checkClock(f), checkStack(f), checkAPI(f), checkVersion(f),
		checkTable(f), checkBucket(f), checkFunctions(f), checkSchedules(f), checkLeaderRan(f), checkAlarms(f), checkRights(f),
	)
}

// Count counts the findings of a status.
func Count(list []Finding, s Status) int {
	n := 0
	for i := range list {
		if list[i].Status == s {
			n++
		}
	}
	return n
}

// check is a check under way: its name and what it looks at.
type check struct{ name, subject string }

func (c check) ok(format string, args ...any) Finding {
	return Finding{Check: c.name, Status: OK, Subject: c.subject, Message: fmt.Sprintf(format, args...)}
}

func (c check) bad(s Status, fix, format string, args ...any) Finding {
	return Finding{Check: c.name, Status: s, Subject: c.subject, Message: fmt.Sprintf(format, args...), Fix: fix}
}

// of is the finding about a fact that is either right or wrong; permission is the IAM action that reading it takes.
func (c check) of(t *Trouble, permission string, right bool, wrong Finding, ok string) Finding {
	switch {
	case t != nil:
		return c.unchecked(t, permission, "")
	case !right:
		return wrong
	}
	return c.ok("%s", ok)
}

// unchecked is the finding about a fact with a trouble. Absent, if not empty, is what to do where the thing does not
// exist, which then is a failure; permission is the IAM action that reading it takes.
func (c check) unchecked(t *Trouble, permission, absent string) Finding {
	switch {
	case t.Kind == Absent && absent != "":
		return c.bad(Fail, absent, "does not exist")
	case t.Kind == Denied:
		return c.bad(Unknown, "allow yourself "+permission, "not checked: permission denied")
	case t.Kind == Unasked:
		return c.bad(Unknown, t.Text, "not checked")
	}
	return c.bad(Unknown, "run this again; if it fails again, check that AWS can be reached", "not checked: %s", t.Text)
}
