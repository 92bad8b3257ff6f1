package backupcmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/fsckreport"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/pkg/local"
)

// bucketSource is a continuous backup.
type bucketSource struct {
	bucket   local.BackupBucket
	run      *backupRun
	want     local.RestoreSelection
	mode     restoreMode
	restored local.Restored
	renewed  local.RenewReport
	// missing has the objects and files that the restore has skipped, and findings has their effects.
	missing  []string
	findings []*fsck.Finding
}

func (s *bucketSource) restore(ctx context.Context, dir string) (err error) {
	options := local.RestoreOptions{Selection: s.want, Drill: s.mode.drill, Progress: func(done, total int) {
		s.run.status.Store(fmt.Sprintf("%d of %s", done, render.Plural(uint64(total), "file")))
	}}
	if s.mode.allowMissing {
		options.OnMissing = func(name string) {
			s.missing = append(s.missing, name)
		}
	}
	s.restored, err = s.mode.restorer(&s.renewed).RestoreFromBucket(stall.CountDownloads(ctx, &s.run.copied), s.bucket, options, dir)
	slices.Sort(s.missing)
	return err
}

// findAffectedMessages checks the restored folder. It prints the findings, or keeps them for the JSON output.
func (s *bucketSource) findAffectedMessages(ctx context.Context, env *app.Env, checkStorage servercmd.CheckFunc) (err error) {
	out := fsckreport.NewPrinter(&s.run.Config, env.Stdout)
	defer s.run.StartSpinner(env, false, out.State).End()
	out.Result.Summary, err = checkStorage(ctx, servercmd.ServerOptions{Options: local.Options{Dir: s.run.data}}, fsck.Options{}, func(string) {}, out)
	if err != nil {
		return fmt.Errorf("the folder was restored, but its check failed; list the affected messages with spillway fsck: %w", err)
	}
	s.findings = out.Result.Findings
	if !s.run.JSON {
		_, err = io.WriteString(env.Stdout, out.End())
	}
	return err
}

func (s *bucketSource) stateTime() time.Time { return s.restored.Time.Time() }

// bucketRestoreResult is the JSON output of a restore from a bucket.
type bucketRestoreResult struct {
	From        string            `json:"from"`
	To          string            `json:"to"`
	Time        string            `json:"time"`
	LastShipped string            `json:"last_shipped"`
	Generation  string            `json:"generation"`
	Warning     string            `json:"warning"`
	NewSegments local.RenewReport `json:"new_segments"`
	Drill       bool              `json:"drill,omitempty"`
	Missing     []string          `json:"missing,omitempty"`
	Findings    []*fsck.Finding   `json:"findings,omitempty"`
}

func (s *bucketSource) printRestored(w io.Writer, to string) error {
	r := bucketRestoreResult{
		From: s.run.file, To: to, Generation: s.restored.Generation, Drill: s.mode.drill, Missing: s.missing, Findings: s.findings,
		Time: formatRestoreTime(s.stateTime()), LastShipped: formatRestoreTime(s.restored.LastShipped.Time()),
		NewSegments: s.renewed,
	}
	r.Warning = "messages produced after " + r.Time + " are lost; messages acknowledged after that time are delivered again"
	return s.run.PrintResult(w, r, func() string {
		var b strings.Builder
		for _, name := range r.Missing {
			fmt.Fprintf(&b, "not restored: %s\n", render.Printable(name))
		}
		fmt.Fprintf(&b, "restored %s to %s as of %s\nthe last time that was shipped is %s (%s)\n%s\n",
			r.From, r.To, r.Time, r.LastShipped, render.RelativeTime(ageOf(s.restored.LastShipped.Time())), r.Warning)
		b.WriteString(describeRenewal(s.renewed))
		if r.Drill {
			fmt.Fprintf(&b, "this is a drill: a server on %s never ships to %s\n", r.To, r.From)
			b.WriteString("it holds back its triggers, SNS deliveries and outboxes until you run spillway resume-copy\n")
		}
		return b.String()
	})
}

func (s *bucketSource) close() {}

// ageOf is never negative, although the clock of the server may be ahead.
func ageOf(t time.Time) time.Duration { return max(time.Since(t), 0).Round(time.Second) }
