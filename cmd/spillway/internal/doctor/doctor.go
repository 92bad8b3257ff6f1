// Package doctor diagnoses a server, or a deployment on AWS or on PostgreSQL, and says how to fix its problems.
//
// Checks are pure functions of the facts that the packages survey and pgsurvey, and ReadChecklist, collect. A check that
// lacks its facts reports Unknown, never OK. Every finding other than OK has a one-line fix.
package doctor

import (
	"fmt"
	"slices"
)

// Status classifies the result of a check.
type Status string

// The statuses, best first.
const (
	OK Status = "ok"
	// Unknown means that the check could not run; Fix says what it needs.
	Unknown Status = "unknown"
	// Warn means that the deployment works but needs attention.
	Warn Status = "warn"
	// Fail means that something does not work or that data is at risk.
	Fail Status = "fail"
)

// Finding is the result of one check.
type Finding struct {
	// Check is the name of the check, such as "table.ttl".
	Check  string `json:"check"`
	Status Status `json:"status"`
	// Subject identifies the checked resource, such as a table. It is empty if the check needs no subject.
	Subject string `json:"subject,omitempty"`
	// Message describes the result in one line.
	Message string `json:"message"`
	// Fix describes the remedy in one line. It is empty if Status is OK.
	Fix string `json:"fix,omitempty"`
}

// Examine runs all checks of a deployment on AWS.
func Examine(f *Facts) []Finding {
	return slices.Concat(
		checkCaller(f), checkClock(f), checkStack(f), checkAPI(f), checkURLs(f), checkVersion(f),
		checkTable(f), checkWarming(f), checkBucket(f), checkFunctions(f), checkSchedules(f), checkLeaderRan(f), checkAlarms(f),
		checkStackChecklist(f), checkSources(f), checkTriggers(f), checkRights(f), checkLatency(f),
	)
}

// Count returns the number of findings with status s.
func Count(list []Finding, s Status) int {
	n := 0
	for i := range list {
		if list[i].Status == s {
			n++
		}
	}
	return n
}

// check builds the findings for one check name and subject.
type check struct{ name, subject string }

func (c check) ok(format string, args ...any) Finding {
	return Finding{Check: c.name, Status: OK, Subject: c.subject, Message: fmt.Sprintf(format, args...)}
}

func (c check) bad(s Status, fix, format string, args ...any) Finding {
	return Finding{Check: c.name, Status: s, Subject: c.subject, Message: fmt.Sprintf(format, args...), Fix: fix}
}

// expect returns the finding for a pass-or-fail fact. permission is the IAM action needed to read the fact.
func (c check) expect(t *LookupError, permission string, passed bool, failure Finding, ok string) Finding {
	switch {
	case t != nil:
		return c.unchecked(t, permission, "")
	case !passed:
		return failure
	}
	return c.ok("%s", ok)
}

// unchecked returns the finding for a fact that could not be read. If absent is not empty, a missing resource is a
// failure and absent is its fix. permission is the IAM action needed to read the fact.
func (c check) unchecked(t *LookupError, permission, absent string) Finding {
	switch {
	case t.Kind == Absent && absent != "":
		return c.bad(Fail, absent, "does not exist")
	case t.Kind == Denied:
		return c.bad(Unknown, "allow yourself "+permission, "not checked: permission denied")
	case t.Kind == NotLookedUp:
		return c.bad(Unknown, t.Text, "not checked")
	}
	return c.bad(Unknown, "run this again; if it fails again, check that AWS can be reached", "not checked: %s", t.Text)
}
