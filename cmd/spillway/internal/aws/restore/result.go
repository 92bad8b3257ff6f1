package restore

import (
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/system"
)

// State says how far a restore has come. The values are stored, except StateCancelled; see storedCancelled.
type State string

// The states of a restore.
const (
	// StatePlanned is the result of a dry run of a restore that has not started.
	StatePlanned    State = "planned"
	StateUnfinished State = "unfinished"
	StateFinished   State = "finished"
	StateCancelled  State = "cancelled"
)

// Result describes a restore. It is the JSON output of the command.
type Result struct {
	State  State  `json:"state"`
	Stack  string `json:"stack"`
	Bucket string `json:"bucket"`
	// Time is the restored time. It is zero for a switch to an existing table.
	Time     time.Time `json:"time,omitzero"`
	OldTable string    `json:"old_table"`
	NewTable string    `json:"new_table"`
	// Steps describes what a dry run would do.
	Steps []string `json:"steps,omitempty"`

	// Undeleted counts the objects that were undeleted, except by runs that were interrupted.
	Undeleted int `json:"undeleted"`
	// Findings has the first maxFindings findings of fsck that affect messages, and MoreFindings counts the others.
	Findings     []*fsck.Finding    `json:"findings,omitempty"`
	MoreFindings int                `json:"more_findings,omitempty"`
	NewSegments  system.RenewReport `json:"new_segments"`
	// Declarations says what was changed for the services' current declarations, and where the new table differs from them.
	Declarations []string `json:"declarations,omitempty"`
	// OldTableDeleted means that someone has deleted the old table during the restore, so the fields below say nothing.
	OldTableDeleted bool `json:"old_table_deleted,omitempty"`
	// Topics has the topics that differ between the tables, ordered by name.
	Topics []TopicLoss `json:"topics,omitempty"`
	// StaleFiles has the keys of the Parquet files that only the old table has written. The new one may export their messages again.
	StaleFiles []string `json:"stale_files,omitempty"`
	// Servers has the servers that were still registered in the old table after the switch.
	Servers []string `json:"servers_on_old_table,omitempty"`

	// GoBackUntil is when the bucket may begin to lose the bodies of the old table. It is zero if it never does.
	GoBackUntil time.Time `json:"go_back_until,omitzero"`
	// OldTableCost is in US dollars a month.
	OldTableCost float64  `json:"old_table_monthly_usd,omitempty"`
	Commands     Commands `json:"commands"`
}

// Commands are the shell commands with which the user can continue. Those that do not apply are empty.
type Commands struct {
	// Switch must be run before Resume, in a checkout. It is set for a stack that `make deploy` has deployed.
	Switch string `json:"switch,omitempty"`
	Resume string `json:"resume,omitempty"`
	// Cancel is set while the stack uses the old table.
	Cancel string `json:"cancel,omitempty"`
	GoBack string `json:"go_back,omitempty"`
	// DeleteUnusedTable deletes the old table of a finished restore, or the new table of a cancelled one.
	DeleteUnusedTable string `json:"delete_unused_table,omitempty"`
}

// command returns a restore command for a stack. The names of stacks, tables and regions need no quotes.
func (r *Restorer) command(stack, flags string) string {
	return "spillway restore --stack " + stack + " --region " + r.AWS.Region + " " + flags
}

// resumeCommand has an absolute time, because a relative one would select another state.
func (r *Restorer) resumeCommand(j *journal, allowMissing bool) string {
	flags := "--time " + FormatTime(j.Time)
	if j.Time.IsZero() {
		flags = "--table " + j.NewTable
	}
	return r.command(j.Stack, flags+flagIf(allowMissing, "--allow-missing"))
}

// flagIf returns a flag with a leading space, or "" if it is not set.
func flagIf(set bool, flag string) string {
	if !set {
		return ""
	}
	return " " + flag
}

func (r *Restorer) deleteTableCommand(table string) string {
	flags := " --region " + r.AWS.Region + " --table-name " + table
	return "aws dynamodb update-table" + flags + " --no-deletion-protection-enabled && aws dynamodb delete-table" + flags
}
