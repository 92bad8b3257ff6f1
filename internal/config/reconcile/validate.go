package reconcile

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Options are the settings of the server that a dry run imitates.
type Options struct {
	Retention       topics.Retention
	MaxBacklogBytes int64
	Triggers        target.Options
	// CheckTrigger, if set, replaces the validation of targets that Triggers implies.
	CheckTrigger func(context.Context, trigger.Config) error
	// CheckChange, if not nil, validates each change that DryRun makes to a setting of an existing item.
	CheckChange func(item Item, key string) error
	// Warn, if not nil, receives DryRun's warnings about ignored deletions, changes that drop messages, and triggers that keep their mode.
	Warn func(Item, string)
}

// ErrAppliesOnce marks a file whose entries contradict each other.
var ErrAppliesOnce = errors.New("the file can be applied once, but this error would prevent the next start")

// DryRun applies the declarations to a throwaway copy of the records, as a server with the options o would.
// report, if not nil, is called for each change.
func (d Declarations) DryRun(ctx context.Context, records dryrun.Records, o Options, report func(summary string, consequences []string)) error {
	targets := target.New(o.Triggers)
	defer targets.Close()
	options := dryrun.Options{Retention: o.Retention, CheckTrigger: o.CheckTrigger}
	if o.CheckTrigger == nil {
		options.CheckTrigger, options.ReadTimeout = targets.Check, targets.ReadTimeout
	}
	api := dryrun.New(records, options)
	var changed bool
	var refused error
	var kept func(Item, string)
	if report != nil { // otherwise CheckChange would not see a retention that stays pending
		kept = o.Warn
	}
	err := applyAll(ctx, api, d, applyOptions{consequences: report != nil, caution: o.Warn, kept: kept, report: func(change appliedChange) {
		changed = true
		for _, difference := range change.changes {
			if key, _, _ := strings.Cut(difference, ":"); o.CheckChange != nil && refused == nil {
				refused = change.locate(o.CheckChange(change.item(), key))
			}
		}
		if report != nil {
			report(change.describe(), slices.Concat(change.consequences, change.warnings))
		}
	}})
	if err != nil || refused != nil || !changed {
		return cmp.Or(err, refused)
	}
	// Apply the file again. Deletions come last, so a file that deletes what another entry needs succeeds the first
	// time.
	err = applyAll(ctx, api, d, applyOptions{})
	if exit.CodeOf(err) == exit.Usage {
		return exit.Usagef("%v; %w", err, ErrAppliesOnce)
	}
	return err
}

// Preview applies the declarations to a throwaway copy of the records, and returns a client that reads the result.
func (d Declarations) Preview(ctx context.Context, records dryrun.Records, o Options) (*client.Client, error) {
	api := dryrun.New(records, dryrun.Options{Retention: o.Retention})
	if err := applyAll(ctx, api, d, applyOptions{}); err != nil {
		return nil, err
	}
	return NewClient(api), nil
}

// ValidateTargets returns the error of the first trigger whose target the server does not allow.
func (d Declarations) ValidateTargets(o target.Options) (err error) {
	for _, r := range d {
		if r.allowed != nil {
			err = cmp.Or(err, r.locate(r.allowed(o)))
		}
	}
	return err
}

// ValidateAsNew returns the first reason why an entry could not be created.
func (d Declarations) ValidateAsNew() (err error) {
	for _, r := range d {
		err = cmp.Or(err, r.locate(r.invalid))
	}
	return err
}

// ValidateWithoutData rejects entries that could not be created, and warns about those that depend on existing data.
// needsData reports whether there were such warnings.
func (d Declarations) ValidateWithoutData(ctx context.Context, o Options, logger *slog.Logger) (needsData bool, _ error) {
	if err := d.ValidateAsNew(); err != nil {
		return false, err
	}
	applied := map[string]bool{}
	api := dryrun.New(dryrun.NoRecords(), dryrun.Options{Retention: o.Retention})
	for _, r := range d {
		selfContained := r.dependsOnlyOn(applied)
		err := applyAll(ctx, api, []*resource{r}, applyOptions{})
		applied[r.name], needsData = err == nil && !r.deleted, needsData || err != nil
		if r.kind == string(JobQueue) {
			for _, part := range append(JobQueueTopics(r.name), r.name+"/"+r.subscription) {
				applied[part] = applied[r.name]
			}
		}
		switch {
		case err == nil:
		case r.missingDependency != nil:
			logger.Warn(r.missingDependency.Error())
		case selfContained:
			return false, err
		default:
			logger.Warn("the server starts only if its data has what this entry needs: " + err.Error())
		}
	}
	d.LogWarnings(ctx, NewClient(api), logger)
	return needsData, nil
}

// dependsOnlyOn reports whether everything that the entry refers to is among the applied entries, so that existing data
// cannot supply anything that it lacks. It returns false for SQS and SNS resources, whose attributes can refer to more.
func (r *resource) dependsOnlyOn(applied map[string]bool) bool {
	switch r.kind {
	case "schedule": // it needs only its topic, which the file declares
		return true
	case "job-queue": // it creates all that it needs
		return !r.deleted
	case "trigger": // it has the name of its subscription
		if !applied[r.name] {
			return false
		}
	case "topic", "link", "subscription":
	default:
		return false
	}
	return !r.deleted && !slices.ContainsFunc(r.topics, func(name string) bool { return name != "" && name != r.name && !applied[name] })
}

// ValidateEntries returns the error of the first entry that is invalid regardless of the data. An entry that is valid only
// as an update is accepted if its resource exists.
func (d Declarations) ValidateEntries(ctx context.Context, records dryrun.Records, o Options) error {
	options := dryrun.Options{Retention: o.Retention}
	withoutData, err := rejectedEntries(ctx, dryrun.New(dryrun.NoRecords(), options), d)
	if err != nil {
		return err
	}
	// If the store fails, the entries that were not reached count as valid: none of them is applied anyway.
	withData, _ := rejectedEntries(ctx, dryrun.New(records, options), d)
	for _, r := range d {
		if r.allowed != nil {
			if err := r.allowed(o.Triggers); err != nil {
				return r.locate(err)
			}
		}
		// A schedule needs only its topic, which the file declares.
		if withData[r] != nil && (r.invalid != nil || r.schedule != "" && withoutData[r] != nil) {
			return withData[r]
		}
	}
	return nil
}
