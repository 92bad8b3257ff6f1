package doctor_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
)

const forever = restorewindow.Forever

func kept(days, billed int) doctor.Fact[restorewindow.Bucket] {
	return fact(restorewindow.Bucket{Days: days, Rule: "expire", BilledDays: billed})
}

// find returns the finding of a check, or the zero value.
func find(findings []doctor.Finding, check string) doctor.Finding {
	if i := slices.IndexFunc(findings, func(f doctor.Finding) bool { return f.Check == check }); i >= 0 {
		return findings[i]
	}
	return doctor.Finding{}
}

func TestRestoreWindowsAreCompared(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		table        int
		bucket       doctor.Fact[restorewindow.Bucket]
		status       doctor.Status
		message, fix string // the fix must end like this
	}{
		"equal":                 {3, kept(3, 3), doctor.OK, "both be restored for 3 days", ""},
		"a spare day":           {35, kept(36, 36), doctor.OK, "35 days", ""},
		"the table is longer":   {35, kept(3, 3), doctor.Warn, "deleted objects for only 3 days", "RecoveryPeriodInDays=3"},
		"by one day":            {2, kept(1, 2), doctor.Warn, "for only 1 day:", "RecoveryPeriodInDays=1"},
		"archived at once":      {3, kept(0, 3), doctor.Warn, "lacks message bodies", `of the rule "expire" to 3`},
		"the bucket is longer":  {3, kept(5, 5), doctor.Warn, "billed for 5 days", "RecoveryPeriodInDays=5"},
		"beyond DynamoDB's":     {3, kept(90, 90), doctor.Warn, "billed for 90 days", "RecoveryPeriodInDays=35"},
		"the table cannot grow": {35, kept(90, 90), doctor.Warn, "billed for 90 days", "after 35 days"},
		"some never expire":     {3, kept(3, forever), doctor.Warn, "kept forever", "after 3 days"},
		"denied":                {3, trouble[restorewindow.Bucket](doctor.Denied, ""), doctor.Unknown, "denied", "s3:GetLifecycleConfiguration"},
	} {
		f := healthy()
		f.RecoveryDays, f.Kept = fact(c.table), c.bucket
		if got := find(doctor.Examine(f), "bucket.window"); got.Status != c.status || !strings.Contains(got.Message, c.message) || !strings.HasSuffix(got.Fix, c.fix) {
			t.Errorf("%s: got %+v, want %s with %q and %q", name, got, c.status, c.message, c.fix)
		}
	}
}

func TestFixesProposeMatchingWindows(t *testing.T) {
	t.Parallel()
	unreadable := trouble[restorewindow.Bucket](doctor.Denied, "")
	for name, c := range map[string]struct {
		table     int
		versioned bool
		bucket    doctor.Fact[restorewindow.Bucket]
		settings  string
		want      string
	}{
		"the bucket's":                  {0, true, kept(5, 5), `{"recoveryDays":"9"}`, "5"},
		"the most that DynamoDB allows": {0, true, kept(90, 90), "", "35"},
		"the table's":                   {14, false, kept(1, 1), `{"recoveryDays":"9"}`, "14"},
		"the stack's":                   {0, false, kept(1, 1), `{"recoveryDays":"9"}`, "9"},
		"the stack's default":           {0, true, unreadable, `{}`, "35"},
		"adopted storage":               {0, true, unreadable, `{"table":"t","recoveryDays":"9"}`, "35"},
		"a lean stack":                  {0, true, unreadable, `{"preset":"lean"}`, "35"},
		"nothing to go by":              {0, true, kept(forever, forever), "", "35"},
	} {
		f := healthy()
		f.RecoveryDays, f.Versions, f.Kept, f.Outputs = fact(c.table), fact(c.versioned), c.bucket, map[string]string{deployed.Output: c.settings}
		findings := doctor.Examine(f)
		if fix := find(findings, "table.recovery").Fix; c.table == 0 && !strings.HasSuffix(fix, "Enabled=true,RecoveryPeriodInDays="+c.want) {
			t.Errorf("%s: the table's fix is %q, want %s days", name, fix, c.want)
		}
		if fix := find(findings, "bucket.versions").Fix; !c.versioned && !strings.HasSuffix(fix, "after "+c.want+" days") {
			t.Errorf("%s: the bucket's fix is %q, want %s days", name, fix, c.want)
		}
	}
}
