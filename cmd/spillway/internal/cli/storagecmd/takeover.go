package storagecmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
)

type takeoverFlags struct {
	storage     storageflags.Flags
	options     fleet.TakeoverOptions
	dryRun, yes bool
}

// takeoverResult is the JSON output of `spillway takeover`.
type takeoverResult struct {
	Store  string `json:"store"`
	Bucket string `json:"bucket,omitempty"`
	DryRun bool   `json:"dry_run"`
	// PreviousGate and PreviousChosen are the state of the store's gate, and the bucket's chosen store, before the takeover.
	PreviousGate    bucketowner.State `json:"previous_gate,omitempty"`
	PreviousChosen  string            `json:"previous_chosen,omitempty"`
	PreviousBucket  string            `json:"previous_bucket,omitempty"`
	MissingMessages uint64            `json:"missing_messages,omitempty"`
	// NewSegments is nil after a dry run.
	NewSegments *system.RenewReport `json:"new_segments,omitempty"`
}

// TakeoverCommand returns `spillway takeover`.
func TakeoverCommand(env *app.Env) *cobra.Command {
	var f takeoverFlags
	c := &cobra.Command{
		Use:   "takeover",
		Short: "Let a restored database or table take over its bucket, and continue in new segments",
		Long: `Make a PostgreSQL database or a DynamoDB table the chosen store of its bucket, which is the only one that deletes
objects there. Run this after a restore with the tools of PostgreSQL or DynamoDB, or when the status reports a closed
deletion gate. The chosen store deletes every object that only other stores refer to, so never let a rehearsal or a
staging system take over the bucket of a deployment that is in use.

A takeover also resumes the triggers, SNS deliveries and outboxes that a copy holds back. "spillway resume-copy" does
only that.

First, all topics continue in new segments, so that no new message gets the ID of a lost one. This also happens if the
store is already the chosen one, and it is all that happens on PostgreSQL without a bucket. The exception is the first
takeover of a store that is in use and whose bucket has never had a chosen store, as after an upgrade.

The command opens the storage directly, and servers can keep running. It can take a minute, and can be repeated if it
is interrupted. It refuses while "spillway restore --stack" is unfinished: resume or cancel that instead.

To give a copy its own bucket, stop its servers, copy all objects of the original bucket, and name the new one with
--bucket. The original bucket is not touched. For a database, the command verifies that no server is running, and that
the new bucket has the bodies of all its messages.

The exit code is 6 if a damaged topic could not be given new segments.`,
		Example: `  spillway takeover --postgres postgres://spillway@db.internal/restored --bucket bodies
  spillway takeover --postgres postgres://spillway@db.internal/staging --bucket copy-of-bodies
  spillway takeover --config /etc/spillway/spillway.yaml --dry-run
  spillway takeover --aws --table NAME --bucket NAME --yes`,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("endpoint") {
				return exit.Usagef("--endpoint: this command opens the storage directly; use --postgres or --aws")
			}
			storage, err := storageflags.Shared(env, c, &f.storage)
			if err != nil {
				return err
			}
			if storage == nil {
				return exit.Usagef("name the storage with --postgres or --aws; a data folder needs no takeover")
			}
			return takeOver(c.Context(), env, *storage, &f)
		},
	}
	fs := c.Flags()
	fs.BoolVar(&f.options.AllowMissing, "allow-missing", false, "accept a copy of the bucket that lacks the bodies of some messages")
	fs.BoolVar(&f.options.IgnoreRestore, "ignore-restore", false, "take over despite an unfinished restore of a stack; only if that stack no longer exists")
	fs.BoolVar(&f.dryRun, "dry-run", false, "print what would happen, and change nothing")
	fs.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	f.storage.RegisterPostgres(fs)
	f.storage.RegisterAWS(fs, "use a DynamoDB table and an S3 bucket")
	servercmd.AddConfigFlag(env, c, "use the storage that this configuration `file` of a server names", func(s *servercmd.ConfiguredServer, _ []string) error {
		return s.ApplyStorage(fs)
	})
	return c
}

func takeOver(ctx context.Context, env *app.Env, storage fleet.Storage, f *takeoverFlags) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	bucket, o := storage.Bucket.Name, f.options
	o.Progress = func(step string) { env.Notify("%s", step) }
	approved := false
	o.Approve = func(t *fleet.Takeover) (bool, error) {
		for _, line := range takeoverNotices(t, bucket) {
			env.Notify("%s", render.Printable(line))
		}
		// New segments alone lose nothing.
		if !f.dryRun && !f.yes && changesChoice(t) {
			if err := env.Confirm(ctx, takeoverEffect(t, bucket)); err != nil {
				return false, err
			}
		}
		approved = !f.dryRun
		return approved, nil
	}
	t, err := fleet.TakeOver(ctx, storage, o)
	if err != nil {
		if approved && ctx.Err() != nil { // only "interrupted" is printed in place of err
			env.Notify("the takeover may be unfinished: run the same command again")
		}
		return err
	}

	out := takeoverResult{Store: t.Store, Bucket: bucket, DryRun: f.dryRun, PreviousBucket: t.PreviousBucket, MissingMessages: t.MissingMessages}
	if t.Gate != nil {
		out.PreviousGate, out.PreviousChosen = t.Gate.State, t.Gate.Chosen
	}
	if f.dryRun {
		return c.PrintResult(env.Stdout, out, func() string { return "would " + takeoverEffect(t, bucket) + "\n" })
	}
	out.NewSegments = &t.Renewed
	if err := c.PrintResult(env.Stdout, out, func() string { return takeoverText(t, bucket) }); err != nil {
		return err
	}
	for _, d := range t.Renewed.Damaged {
		env.Warn(render.Unrenewed(d.Topic, d.Reason) + "; repair that with spillway fsck, and run this command again")
	}
	if len(t.Renewed.Damaged) > 0 {
		return &exit.SilentError{Code: exit.Partial}
	}
	return nil
}

// changesChoice reports whether the takeover does more than open new segments.
func changesChoice(t *fleet.Takeover) bool {
	return t.Gate != nil && (t.Gate.State != bucketowner.StateOpen || t.PreviousBucket != "")
}

// takeoverNotices describes the current state, and what the user should consider before the takeover.
func takeoverNotices(t *fleet.Takeover, bucket string) []string {
	switch {
	case t.Gate == nil:
		return []string{t.Store + " holds its message bodies itself, so there is no bucket to take over"}
	case t.PreviousBucket != "":
		lines := []string{fmt.Sprintf("bucket %s is a copy of bucket %s, which is not touched", bucket, t.PreviousBucket)}
		if t.Gate.Chosen != "" {
			lines = append(lines, fmt.Sprintf("bucket %s names %s as its chosen store; go ahead only if that store uses another bucket", bucket, t.Gate.Chosen))
		}
		if t.MissingMessages > 0 {
			lines = append(lines, fmt.Sprintf("bucket %s lacks the bodies of %s, which will be unreadable", bucket, render.MessageCount(t.MissingMessages)))
		}
		return lines
	case t.Gate.State == bucketowner.StateOpen:
		return []string{t.Store + " is already the chosen store of bucket " + bucket}
	}
	lines := []string{"bucket " + bucket + " has no chosen store"}
	if t.Gate.Chosen == t.Store && t.Gate.State == bucketowner.StateClosed {
		lines[0] = "bucket " + bucket + " was last used by another state of " + t.Store + ", such as the one before a restore"
	} else if t.Gate.Chosen != "" {
		lines[0] = "the chosen store of bucket " + bucket + " is " + t.Gate.Chosen
	}
	if t.Gate.Reason != "" {
		lines = append(lines, fmt.Sprintf("the deletion gate of %s is %s: %s", t.Store, t.Gate.State, t.Gate.Reason))
	}
	if t.SignOfCopy != "" && t.Gate.State == bucketowner.StateClosed {
		lines = append(lines, t.Store+" may be a copy: "+t.SignOfCopy)
	}
	if t.Gate.HoldsDeliveries {
		lines = append(lines, t.Store+" holds back its triggers, SNS deliveries and outboxes, which the takeover resumes; spillway resume-copy does only that")
	}
	lines = append(lines, "any other store that uses the bucket will lose the bodies of its newer messages, so stop its servers")
	if t.CompletesUpgrade() {
		lines = append(lines, "if this store was restored, run this command a second time, so that no new message gets the ID of a lost one")
	}
	return append(lines, "if this store was restored, spillway fsck shows whether the bucket still has all that it needs")
}

// takeoverEffect returns a clause that follows "This will" or "would".
func takeoverEffect(t *fleet.Takeover, bucket string) string {
	const segments = "open new segments for all its topics"
	if !changesChoice(t) {
		return "keep the data of " + t.Store + " as it is, and " + segments
	}
	effect := "let " + t.Store + " take over bucket " + bucket
	if t.PreviousBucket != "" {
		effect += " in place of bucket " + t.PreviousBucket
	}
	if !t.CompletesUpgrade() {
		effect += ", " + segments
	}
	return effect + ", and have its servers delete every object in " + bucket + " that only other stores refer to"
}

func takeoverText(t *fleet.Takeover, bucket string) string {
	text := "opened new segments for " + render.Plural(uint64(t.Renewed.Topics), "topic") + "\n"
	if t.Renewed.Topics == 0 {
		text = "opened no new segments\n"
	}
	if changesChoice(t) {
		text += t.Store + " has taken over bucket " + bucket + "\n"
	}
	return text
}
