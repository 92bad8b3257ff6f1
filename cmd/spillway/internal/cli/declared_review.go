package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

const (
	// reviewTimeout limits how long a review delays the response to a change that has already been made.
	reviewTimeout = 5 * time.Second
	// maxUndone limits the number of entries that one warning names.
	maxUndone = 8
)

// reviewer returns a function that warns about manual changes that the configuration file will undo, or nil if the file
// declares nothing. The function applies the affected entries to a throwaway copy of the data, so it reports exactly
// what the next start would do.
func reviewer(declared []*resource, retention topics.Retention) server.Reviewer {
	if len(declared) == 0 {
		return nil
	}
	return func(ctx context.Context, records meta.Store, change rest.Change) string {
		concerned := slices.DeleteFunc(slices.Clone(declared), func(r *resource) bool { return !r.concerns(change) })
		if len(concerned) == 0 {
			return ""
		}
		ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
		defer cancel()
		var undone []string
		dryRun := func(entries []*resource) error {
			undone = nil
			return applyAll(ctx, dryrun.New(records, dryrun.Options{Retention: retention}), entries, applyOptions{report: func(a appliedChange) {
				if a.concerns(change) {
					undone = append(undone, a.describe())
				}
			}})
		}
		err := dryRun(concerned)
		if err != nil { // an entry may need something that another entry would create first
			err = dryRun(declared)
		}
		switch {
		case err != nil && (ctx.Err() != nil || exit.CodeOf(err) != exit.Usage):
			return "the configuration file may undo this at the next start or reload; see what it would change with: spillway serve --check"
		case err != nil:
			return fmt.Sprintf("the configuration file can no longer be applied, so the server's next start will fail: %v", err)
		case len(undone) > 0:
			return "the configuration file will undo this at the next start or reload, unless you edit it: it " + abridged(undone, maxUndone, "; ")
		case change.Renamed:
			return staleNameWarning(concerned, change.Names[0])
		}
		return ""
	}
}

// staleNameWarning returns the warning for a rename that leaves a link. The file does not undo such a rename, but its
// entry follows the link from then on.
func staleNameWarning(concerned []*resource, old string) string {
	for _, r := range concerned {
		if (r.kind == "topic" || r.kind == "queue") && r.name == old {
			return fmt.Sprintf("the configuration file declares the %s %s (%s), which is a link now: every start or reload applies that entry "+
				"to the topic that the link leads to, unless you rename it in the file", r.kind, old, r.Where())
		}
	}
	return ""
}

// concerns reports whether a change can affect what applying the entry does.
func (r *resource) concerns(change rest.Change) bool {
	return slices.ContainsFunc(r.topics, func(name string) bool { return slices.Contains(change.Names, name) }) &&
		(change.Subscription == "" || change.Subscription == r.subscription) &&
		(change.Schedule == "" || change.Schedule == r.schedule)
}
