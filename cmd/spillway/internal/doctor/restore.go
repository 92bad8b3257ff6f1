package doctor

import (
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
)

// spareDays is how much longer than the table's history a bucket may keep deleted objects, so that a restore has time to finish.
const spareDays = 1

// restoreIsOff reports whether both halves of a restore window are off, and the stack does not ask for one. One half
// without the other is never intended: it costs money and cannot restore anything.
func restoreIsOff(f *Facts) bool {
	known := f.Table.Failure == nil && f.RecoveryDays.Failure == nil && f.Bucket.Failure == nil && f.Versions.Failure == nil
	return known && f.RecoveryDays.Value == 0 && !f.Versions.Value && !f.Stack.Value.NeedsRestore
}

func checkRecovery(f *Facts) Finding {
	c, period := check{"table.recovery", f.TableName}, f.RecoveryDays
	if restoreIsOff(f) {
		return c.ok("there is no restore window: data deleted by mistake cannot be recovered; %s adds one", f.Stack.Value.Manager.Setting("recoveryDays"))
	}
	off := c.bad(Warn, setRecovery(f, intendedDays(f)), "point-in-time recovery is off: data deleted by mistake is lost")
	return c.expect(period.Failure, "dynamodb:DescribeContinuousBackups", period.Value > 0, off, "point-in-time recovery is on, for "+days(period.Value))
}

// checkVersions checks the bucket's half of the restore window, and compares it with the table's if both are on.
func checkVersions(f *Facts) []Finding {
	if restoreIsOff(f) {
		return nil // table.recovery describes both halves
	}
	c := check{"bucket.versions", f.BucketName}
	off := c.bad(Warn, fmt.Sprintf("aws s3api put-bucket-versioning --bucket %s --versioning-configuration Status=Enabled; and %s",
		f.BucketName, expireVersions(intendedDays(f))), "versioning is off: a restored table may point to deleted objects")
	out := []Finding{c.expect(f.Versions.Failure, "s3:GetBucketVersioning", f.Versions.Value, off, "deleted objects are kept for a while")}
	if f.Versions.Value && f.RecoveryDays.Value > 0 {
		out = append(out, checkWindows(f))
	}
	return out
}

func checkWindows(f *Facts) Finding {
	c := check{"bucket.window", f.BucketName}
	if t := f.Kept.Failure; t != nil {
		return c.unchecked(t, "s3:GetLifecycleConfiguration", "")
	}
	table, bucket := f.RecoveryDays.Value, f.Kept.Value
	switch {
	case bucket.Days < table:
		fix := fmt.Sprintf("raise NoncurrentDays of the rule %q to %d", bucket.Rule, table)
		if bucket.Days > 0 {
			fix += ", or discard the table's older history: " + setRecovery(f, bucket.Days)
		}
		return c.bad(Warn, fix, "the table can be restored for %s, but deleted objects for only %s: a restore to an earlier time lacks message bodies",
			days(table), days(bucket.Days))
	case bucket.BilledDays == restorewindow.Forever:
		return c.bad(Warn, expireVersions(table), "deleted objects are kept forever and cost money, but the table can be restored for only %s", days(table))
	case bucket.BilledDays > table+spareDays:
		fix := expireVersions(table)
		if longer := min(bucket.Days, restorewindow.MaxTableDays); longer > table {
			fix += ", or lengthen the table's history: " + setRecovery(f, longer)
		}
		return c.bad(Warn, fix, "deleted objects are kept and billed for %s, but the table can be restored for only %s", days(bucket.BilledDays), days(table))
	}
	return c.ok("the table and the bucket can both be restored for %s", days(table))
}

// intendedDays returns the length to propose for a half of the restore window that is off. That is the length of the other half,
// or else the one that the stack's settings ask for, or else the default.
func intendedDays(f *Facts) int {
	if table := f.RecoveryDays.Value; table > 0 {
		return table
	}
	if bucket := f.Kept.Value.Days; f.Versions.Value && bucket > 0 && bucket != restorewindow.Forever {
		return min(bucket, restorewindow.MaxTableDays)
	}
	var settings map[string]string
	// The settings of a stack say nothing about storage that it has adopted.
	if json.Unmarshal([]byte(f.Outputs[deployed.Output]), &settings) == nil && settings["table"] == "" && !deployed.NoRecovery(settings) {
		if given, err := strconv.Atoi(settings["recoveryDays"]); err == nil {
			return given
		}
	}
	return preset.Defaults(preset.Standard).RecoveryDays
}

// setRecovery returns the command that turns point-in-time recovery on. Without a period, DynamoDB would choose 35 days.
func setRecovery(f *Facts, period int) string {
	return fmt.Sprintf("aws dynamodb update-continuous-backups --table-name %s --point-in-time-recovery-specification "+
		"PointInTimeRecoveryEnabled=true,RecoveryPeriodInDays=%d", f.TableName, period)
}

// expireVersions is not a command, because put-bucket-lifecycle-configuration would replace the bucket's other rules.
func expireVersions(period int) string {
	return "let a lifecycle rule for the whole bucket delete noncurrent versions after " + days(period)
}

func days(n int) string {
	if n == 1 {
		return "1 day"
	}
	return strconv.Itoa(n) + " days"
}
